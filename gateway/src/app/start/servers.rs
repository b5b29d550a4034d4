//! Starts the parts that clients and the operator connect to: the relay, the page and the admin listener.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use nostr_gateway_files::Files;

use super::Startup;
use crate::{
    admin::Admin,
    app::{GatewayCore, Reload},
    commands::Gateway,
    gossip::Gossip,
    owners::OwnerService,
    page::{ClientCount, Page, RateHistory, Sessions},
    pipeline::{SiteRequests, VisitHandler},
    problems::Problems,
    protocol::limits::Limits,
    relay::{self, Homepage, Management, RateLimits, Relay, RelaySockets},
    subscriptions::Subscriptions,
    upstream::Streams,
};

/// The started parts that only the relay's server still needs.
pub(super) struct RelayServices {
    pub owners: Arc<OwnerService>,
    pub subscriptions: Arc<Subscriptions>,
    pub page: Option<Box<dyn Homepage>>,
    pub site_requests: SiteRequests,
    pub files: Arc<Files>,
    pub problems: Arc<Problems>,
    pub reload: Arc<Reload>,
}

impl Startup<'_> {
    pub(super) fn start_page(
        &self,
        gateway: Arc<Gateway>,
        sessions: Arc<Sessions>,
        reload: Arc<Reload>,
    ) -> Box<dyn Homepage> {
        let Self { metrics, background, .. } = self;
        let rates = RateHistory::new(metrics.clone(), gateway.refusals.clone());
        background.spawn("rates", rates.clone().run(background.token().clone()));
        let clients = ClientCount::new(metrics.clone());
        Box::new(Page { gateway, sessions, rates, reload, clients })
    }

    /// Serves the control socket, and the admin listener if its port is bound.
    pub(super) fn start_admin(
        &self,
        admin_socket: Option<RelaySockets>,
        gateway: Arc<Gateway>,
        problems: Arc<Problems>,
        gossip: &Arc<Gossip>,
        streams: &Arc<Streams>,
    ) {
        let Self { config, metrics, background, .. } = self;
        let GatewayCore { store, plugins, .. } = &self.local;
        let admin = Arc::new(Admin {
            hosts: config.admin.hosts.clone(),
            metrics: metrics.clone(),
            measure: Box::new({
                let gossip = gossip.clone();
                let plugins = plugins.clone();
                let streams = streams.clone();
                let store = store.clone();
                let dropped = metrics.log_lines_dropped.clone();
                move || {
                    dropped.inner().store(crate::log_queue::dropped(), Ordering::Relaxed);
                    store.measure();
                    gossip.measure();
                    plugins.measure();
                    streams.measure();
                }
            }),
            gateway,
            problems,
        });
        match crate::admin::socket::ControlSocket::bind(self.data_dir) {
            Ok(socket) => {
                background.spawn("control", admin.clone().run_control(socket, background.clone()));
            }
            Err(error) => tracing::error!(
                "cannot create the control socket: {error}; commands like `nostr-gateway status` \
                 will not work"
            ),
        }
        if let Some(socket) = admin_socket {
            background.spawn("admin", admin.run(socket, background.clone()));
        }
    }

    pub(super) fn relay(&self, gossip: &Arc<Gossip>, services: RelayServices) -> Relay {
        let RelayServices { owners, subscriptions, page, site_requests, files, problems, reload } =
            services;
        let config = self.config;
        let GatewayCore { store, moderation, ingest, joined, private, .. } = self.local.clone();
        let rooms =
            Arc::new(relay::Rooms::new(gossip.room_keys(), private.clone(), subscriptions.clone()));
        self.background.spawn("rooms", rooms.clone().run(self.background.token().clone()));
        let visit_handler: Option<Arc<dyn VisitHandler>> =
            if config.topics.join_on_visit > 0 { Some(gossip.membership().clone()) } else { None };
        Relay {
            rooms,
            root: owners,
            files: Box::new(move |request, client| {
                let files = files.clone();
                Box::pin(async move { files.answer(request, client).await })
            }),
            query_policy: self.local.plugins.clone(),
            lookup: gossip.lookup(),
            owners: store.owners().clone(),
            rights: private.rights().clone(),
            rates: RateLimits::new(config.rates.clone()),
            management: Management::new(self.rule_editor.clone()),
            page,
            moderation,
            search: config.storage.search,
            syncs: relay::ReconciliationLimits::new(config.relay.max_negentropy_events),
            silent_proxy: AtomicBool::default(),
            tunnel_warning: self.tunnel_warning.clone(),
            tls_warning: Default::default(),
            old_http_warning: Default::default(),
            config: config.relay.clone(),
            name: Box::new(move || reload.in_effect().relay.name.clone()),
            limits: Limits::from(&config.limits),
            ingest,
            review_queue: store.clone(),
            reader: store,
            subscriptions,
            topics: joined,
            visit_handler,
            private,
            site_requests,
            own_urls: self.own_urls.clone(),
            metrics: self.metrics.clone(),
            health: Box::new(move |check| {
                let problems = problems.clone();
                Box::pin(async move { problems.public_health(check).await })
            }),
        }
    }
}
