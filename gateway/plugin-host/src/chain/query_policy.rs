//! Asks the read hooks of plugins about the queries of clients.

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{ClientQuery, QueryPolicy};
use nostr_gateway_protocol::{Filter, Reason};
use nostr_gateway_sys::tasks;

use super::{PluginChain, entry::ChainEntry, progress};
use crate::{
    package::manifest::OnFailure,
    recent::LogAction,
    trace::Answer,
    wasm::{call_error::CallError, instance::Instance, plugin::Plugin, query::Checked},
};

impl QueryPolicy for PluginChain {
    fn checks_queries(&self) -> bool {
        self.shared.checks_queries()
    }

    fn check_query(&self, query: ClientQuery) -> BoxFuture<'_, Result<Vec<Filter>, Reason>> {
        let chain = self.clone();
        tasks::blocking_with_permit(&self.shared.query_permits, move || chain.run_hooks(query))
            .map(|checked| {
                checked.unwrap_or_else(|_| Err(Reason::error("the query could not be checked")))
            })
            .boxed()
    }
}

impl PluginChain {
    /// Asks the plugins in the order of the chain. Each sees the filters as the previous ones have narrowed them.
    pub(crate) fn run_hooks(&self, mut query: ClientQuery) -> Result<Vec<Filter>, Reason> {
        let max_ms = self.shared.services.budget.as_millis() as u64;
        for entry in self.generation().evaluators() {
            if !entry.checks_queries || !entry.applies_to.covers_query(&query) {
                continue;
            }
            let ask = |plugin: &Arc<Plugin>| call_hook(entry, plugin, &query, max_ms);
            let metric_label = |checked: &Checked| {
                if matches!(checked, Checked::Reject(_)) { "reject" } else { "accept" }
            };
            match self.ask_once(entry, ask, metric_label, describe) {
                _ if entry.is_dry_run() => {}
                Some(Checked::Reject(reason)) => return Err(reason),
                Some(Checked::Narrow(filters)) => query.filters = filters,
                None if entry.on_failure == OnFailure::Stop => return Err(progress::failed(entry)),
                Some(Checked::Accept) | None => {}
            }
        }
        Ok(query.filters)
    }
}

fn describe(checked: &Checked) -> Answer {
    match checked {
        Checked::Accept => Answer::Accept,
        Checked::Reject(reason) => Answer::Reject(Some(reason.clone())),
        Checked::Narrow(filters) => Answer::Narrow(serde_json::json!(filters).to_string()),
    }
}

/// Calls one read hook, and logs its verdict. An instance that fails is not used again.
fn call_hook(
    entry: &ChainEntry,
    plugin: &Arc<Plugin>,
    query: &ClientQuery,
    max_ms: u64,
) -> Result<Checked, CallError> {
    let idle = entry.query_instances.lock().pop().filter(|idle| !idle.is_outdated());
    let mut instance = match idle {
        Some(idle) => idle,
        None => Instance::new(plugin)?,
    };
    let checked = instance.check_query(query, max_ms)?;
    entry.query_instances.lock().push(instance);

    let record = |action, text| entry.record_text(action, text);
    let address = query.address;
    match &checked {
        Checked::Reject(reason) => {
            record(LogAction::RejectQuery, format!("from {address}: {reason}"))
        }
        // A live hook may narrow every query, which would fill the log.
        Checked::Narrow(_) if entry.is_dry_run() => {
            record(LogAction::NarrowQuery, format!("from {address}"))
        }
        _ => {}
    }
    Ok(checked)
}
