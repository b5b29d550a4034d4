//! Connects the parts of a starting gateway with the list of problems.

use std::sync::Arc;

use super::Startup;
use crate::{
    app::GatewayCore,
    gossip::{self, Gossip, config::IrohRelays},
    pipeline::problems::ProblemSource,
    problems::{
        Internet, MissingLists, Problems, SharedDrafts, TunnelWarning, clock::ClockMonitor,
    },
};

impl Startup<'_> {
    /// Starts the list of problems. `sources` are the parts that have started after gossip.
    pub(super) fn watch_problems(
        &self,
        gossip: &Arc<Gossip>,
        sources: [Arc<dyn ProblemSource>; 10],
    ) -> Arc<Problems> {
        let GatewayCore { store, plugins, relays, rights, private, .. } = self.local.clone();
        let clock = Arc::new(ClockMonitor::default());
        let mut servers = gossip::doctor::servers(&self.config.endpoint);
        // The comparison connects directly, which a server behind a proxy must not see.
        let proxy = &self.local.client_options.proxy;
        servers.retain(|server| {
            server.parse().is_ok_and(|url| matches!(proxy.url_for(&url), Ok(None)))
        });
        self.spawn_until_stop("clock", clock.clone().run(servers, gossip.network_changes()));
        self.spawn_until_stop("running time", store.clone().record_running_time());

        let tunnel = Arc::new(TunnelWarning(self.tunnel_warning.clone()));
        let drafts = Arc::new(SharedDrafts {
            access: self.config.access.clone(),
            budgets: self.local.ingest.budgets().clone(),
        });
        let lists = Arc::new(MissingLists { store: store.clone(), private });
        let mut all: Vec<Arc<dyn ProblemSource>> =
            vec![store, gossip.clone(), plugins, clock, tunnel, rights, drafts, lists];
        all.push(self.obedience.clone());
        all.extend(sources);
        let gossip = gossip.clone();
        let has_iroh_relays = self.config.endpoint.iroh_relays != IrohRelays::Disabled;
        let problems = Problems::new(self.data_dir, all, move || {
            if relays.is_any_connected() || !gossip.iroh_relays().is_empty() {
                Internet::Reachable
            } else if has_iroh_relays {
                Internet::Unreachable
            } else {
                Internet::Unknown
            }
        });
        self.spawn_until_stop("problems", problems.clone().run());
        problems
    }
}
