//! The problems that only a change of the configuration ends.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;

use crate::{
    app::Reload,
    pipeline::{
        Budgets, StoreError,
        problems::{Problem, ProblemCode, ProblemSource, known},
    },
    relay::config::{AccessConfig, AccessRule},
};

impl ProblemSource for Reload {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let state = self.state();
        let mut problems = Vec::new();
        if let Some(first) = state.errors.first() {
            let effect =
                format!("the configuration is rejected, so the previous one is in effect: {first}");
            let problem = Problem::new(ProblemCode::ConfigInvalid, "", effect);
            problems.push(problem.remedy("correct the file; to see all errors", "config reload"));
        }
        if !state.needs_restart.is_empty() {
            let effect = format!("restart required for: {}", state.needs_restart.join(", "));
            let problem = Problem::new(ProblemCode::RestartNeeded, "", effect);
            problems.push(problem.remedy("stop the gateway, and start it again", "run"));
        }
        known(problems)
    }
}

/// Set by the relay when a client has come through a tunnel. It lasts until the restart that the remedy needs.
pub struct TunnelWarning(pub Arc<OnceLock<&'static str>>);

impl ProblemSource for TunnelWarning {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problem = self.0.get().map(|warning| {
            Problem::new(ProblemCode::TunnelDetected, "", *warning).remedy(
                "set access.read and access.write first, then this, and restart",
                "config set relay.proxy_listen 127.0.0.1:4872",
            )
        });
        known(Vec::from_iter(problem))
    }
}

/// Listed while several keys read each other's drafts and wallets.
pub struct SharedDrafts {
    pub access: AccessConfig,
    /// They know the listed keys.
    pub budgets: Budgets,
}

impl ProblemSource for SharedDrafts {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let AccessConfig { read, open_drafts, private_drafts, .. } = self.access;
        let keys = self.budgets.authors().listed().len();
        // With `open_drafts`, the operator has chosen this.
        if read != AccessRule::List || private_drafts || open_drafts || keys < 2 {
            return known(Vec::new());
        }
        let effect =
            format!("the {keys} listed keys can read each other's drafts, wallets and app data");
        known(vec![Problem::new(ProblemCode::DraftsShared, "", effect).remedy(
            "set this and restart, or access.open_drafts if all keys are yours",
            "config set access.private_drafts true",
        )])
    }
}
