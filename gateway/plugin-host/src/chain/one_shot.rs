//! Calls a plugin outside the pipeline: about a query, a visit or a rotation.

use std::{sync::Arc, time::Instant};

use nostr_gateway_pipeline::metrics::{PluginIdLabels, PluginLabels};

use super::{PluginChain, entry::ChainEntry};
use crate::{
    recent::LogAction,
    trace::{Answer, Subject},
    wasm::{call_error::CallError, plugin::Plugin},
};

impl PluginChain {
    /// Runs `ask`, which calls an instance, and counts its result under the name that `label` returns. `describe` is
    /// for the trace. Returns `None` if the plugin failed, or may not run at the moment.
    pub(crate) fn ask_once<T>(
        &self,
        entry: &ChainEntry,
        ask: impl FnOnce(&Arc<Plugin>) -> Result<T, CallError>,
        label: impl FnOnce(&T) -> &'static str,
        describe: impl FnOnce(&T) -> Answer,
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
            Ok(result) => {
                entry.health.succeeded();
                count(label(&result));
                entry.trace(Subject::Other, || describe(&result));
                Some(result)
            }
            Err(failure) => {
                count("failed");
                let labels = PluginIdLabels { plugin: entry.id.clone() };
                self.metrics().plugin_traps.get_or_create(&labels).inc();
                entry.trace(Subject::Other, || Answer::Failed(failure.to_string()));
                plugin.shared.log.recent.add_text(LogAction::Failed, failure.to_string());
                entry.health.failed(&plugin.shared.log, &failure, permit);
                None
            }
        }
    }
}
