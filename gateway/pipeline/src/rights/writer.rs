//! Applies and saves changes of rights, and reports the rights that need the operator's attention.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_sys::plural::pluralize;
use tokio::sync::watch;

use super::{Edit, Right, RightState, Rights, RightsChange, RightsError, RightsStore, SavedRights};
use crate::{
    Budgets, StoreError,
    problems::{Problem, ProblemCode, ProblemSource, Severity},
};

const SAVE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The only writer of [`Rights`].
pub struct RightsWriter {
    rights: Rights,
    store: Box<dyn RightsStore>,
    /// They are told of the owners and the listed keys.
    budgets: Budgets,
    /// Revocations that apply, but are not saved yet. The lock serializes changes.
    unsaved: tokio::sync::Mutex<Vec<Edit>>,
    /// Why saving them has failed.
    failure: watch::Sender<Option<String>>,
}

/// What a change has done.
#[derive(Debug, Clone, Copy)]
pub struct Applied {
    pub has_changed: bool,
    /// The connections that were closed.
    pub disconnected: usize,
}

impl RightsWriter {
    /// Adds the saved rights to those of the configuration.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn load(
        rights: Rights,
        store: Box<dyn RightsStore>,
        budgets: Budgets,
    ) -> Result<Self, StoreError> {
        let saved = Arc::new(store.load().await?);
        let writer = Self {
            rights,
            store,
            budgets,
            unsaved: Default::default(),
            failure: Default::default(),
        };
        writer.replace(saved);
        writer.announce();
        Ok(writer)
    }

    pub const fn rights(&self) -> &Rights {
        &self.rights
    }

    /// Checks the guards of a change without making it.
    ///
    /// # Errors
    /// When it would be refused.
    pub fn check(&self, change: RightsChange) -> Result<(), RightsError> {
        change.edits(&self.rights.snapshot()).map(drop)
    }

    /// Applies a change to all connections, and saves it.
    ///
    /// # Errors
    /// When a guard refuses it, or the store fails. A revocation then still applies, and nothing else does.
    pub async fn change(&self, change: RightsChange) -> Result<Applied, RightsError> {
        let mut unsaved = self.unsaved.lock().await;
        let before = self.rights.snapshot();
        let is_revocation = change.is_revocation();
        let edits = change.edits(&before)?;

        let mut after = SavedRights::clone(&before.saved);
        edits.iter().for_each(|edit| after.apply(edit.clone()));
        let after = Arc::new(after);
        let has_changed = after != before.saved;

        // Access ends even if the disk is full.
        if is_revocation {
            let disconnected = self.replace(after);
            self.announce();
            unsaved.extend(edits);
            self.save(&mut unsaved, &[]).await.map_err(RightsError::Unsaved)?;
            return Ok(Applied { has_changed, disconnected });
        }

        // Access begins only when it is saved. But a ban ends before, or an event could be recorded as banned after the
        // store has deleted the records of that ban.
        if edits.iter().any(|edit| matches!(edit, Edit::Unban(_))) {
            self.replace(after.clone());
        }
        let saved = self.save(&mut unsaved, &edits).await;
        let disconnected = self.replace(if saved.is_ok() { after } else { before.saved.clone() });
        self.announce();
        saved.map(|()| Applied { has_changed, disconnected }).map_err(RightsError::Store)
    }

    /// Saves revocations again until the store takes them. Never returns.
    pub async fn retry_unsaved(self: Arc<Self>) {
        let mut failure = self.failure.subscribe();
        while failure.wait_for(Option::is_some).await.is_ok() {
            tokio::time::sleep(SAVE_RETRY_DELAY).await;
            match self.save(&mut *self.unsaved.lock().await, &[]).await {
                Ok(()) => tracing::info!("saved the rights that were revoked"),
                Err(error) => tracing::debug!(%error, "cannot save the rights that were revoked"),
            }
        }
    }

    /// Commits the unsaved revocations, and then these edits.
    async fn save(&self, unsaved: &mut Vec<Edit>, edits: &[Edit]) -> Result<(), StoreError> {
        if unsaved.is_empty() && edits.is_empty() {
            return Ok(());
        }

        if let Err(error) = self.store.save([unsaved.as_slice(), edits].concat()).await {
            self.failure.send_replace((!unsaved.is_empty()).then(|| error.to_string()));
            return Err(error);
        }

        unsaved.clear();
        self.failure.send_replace(None);
        Ok(())
    }

    /// Returns how many connections that has closed.
    fn replace(&self, saved: Arc<SavedRights>) -> usize {
        self.rights.update(|snapshot| {
            snapshot.ban_changes += u64::from(snapshot.saved.bans != saved.bans);
            snapshot.saved = saved;
        })
    }

    /// Tells the parts that act on a change, once it is known to last.
    fn announce(&self) {
        let snapshot = self.rights.snapshot();
        let owners = snapshot.owners();
        if *self.budgets.owners().all() != owners {
            self.budgets.owners().set(owners);
            self.budgets.authors().mark_outdated();
        }
        self.budgets.authors().set_listed(snapshot.listed());
        self.rights.0.changed.send_replace(());
    }

    fn unconfirmed_problem(&self) -> Option<Problem> {
        let snapshot = self.rights.snapshot();
        if snapshot.saved.unconfirmed.is_empty() {
            return None;
        }

        let unconfirmed = snapshot.all().filter(|(_, state)| *state == RightState::Unconfirmed);
        let rights = Vec::from_iter(unconfirmed.map(|(right, _)| right));
        if rights.is_empty() {
            return None;
        }

        let count = pluralize(rights.len() as u64, "right", "rights");
        let effect = format!(
            "keys or web sites have no access, because they may have been removed before a restore or \
             repair ({count})"
        );
        // Most owners use no phone.
        let are_all_owners = rights.iter().all(|right| matches!(right, Right::Owner(_)));
        let problem = Problem::new(ProblemCode::AccessUnconfirmed, "", effect)
            .severity(if are_all_owners { Severity::Warning } else { Severity::Serious })
            .remedy("run `access confirm` after you have checked them", "access list");
        Some(problem)
    }

    fn unsaved_problem(&self) -> Option<Problem> {
        let why = self.failure.borrow().clone()?;
        let effect = format!("a ban or revocation is not saved, so a restart would undo it: {why}");
        let problem = Problem::new(ProblemCode::AccessUnsaved, "", effect);
        Some(problem.remedy("keep the gateway running, and find out why it cannot write", "doctor"))
    }
}

impl ProblemSource for RightsWriter {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problems = self.unconfirmed_problem().into_iter().chain(self.unsaved_problem());
        std::future::ready(Ok(problems.collect())).boxed()
    }
}
