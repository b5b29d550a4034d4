//! Calls a plugin outside the pipeline: about a query, a visit or a rotation.

use std::{sync::Arc, time::Instant};

use nostr_gateway_pipeline::metrics::{PluginIdLabels, PluginLabels};

use super::{PluginChain, entry::ChainEntry};
use crate::{
    recent::LogAction,
    wasm::{call_error::CallError, plugin::Plugin},
};

impl PluginChain {
    /// Runs `ask`, which calls an instance, and counts the answer under the name that
    /// `verdict` returns. Returns `None` if the plugin failed, or may not run at the moment.
    pub(crate) fn ask_once<T>(
        &self,
        entry: &ChainEntry,
        ask: impl FnOnce(&Arc<Plugin>) -> Result<T, CallError>,
        verdict: impl FnOnce(&T) -> &'static str,
    ) -> Option<T> {
        let count = |verdict| {
            let labels = PluginLabels { plugin: entry.id.clone(), verdict };
            self.metrics().plugin_calls.get_or_create(&labels).inc();
        };
        let permit = entry.health.breaker.may_run(Instant::now());
        let Some((plugin, permit)) = entry.plugin().zip(permit) else {
            count("failed");
            return None;
        };
        let _span = tracing::debug_span!("plugin", name = %entry.id).entered();
        match ask(plugin) {
            Ok(answer) => {
                entry.health.succeeded();
                count(verdict(&answer));
                Some(answer)
            }
            Err(failure) => {
                count("failed");
                let labels = PluginIdLabels { plugin: entry.id.clone() };
                self.metrics().plugin_traps.get_or_create(&labels).inc();
                plugin.shared.log.recent.add_text(LogAction::Failed, failure.to_string());
                entry.health.failed(&plugin.shared.log, &failure, permit);
                None
            }
        }
    }
}
