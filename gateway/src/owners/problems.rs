//! The problems of the owners: their waiting answers, inboxes and lists.

use futures_util::{FutureExt, future::BoxFuture};

use super::OwnerService;
use crate::pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, Resolution},
};

impl ProblemSource for OwnerService {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        async {
            let mut problems = Vec::from_iter(self.answer_problems().await?);
            problems.extend(self.closed_inbox().await);
            problems.extend(self.shrunk_list().await?.map(|(problem, _)| problem));
            Ok(problems)
        }
        .boxed()
    }

    fn resolve<'a>(
        &'a self,
        problem: &'a Problem,
        resolution: Resolution,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        async move {
            if !matches!((problem.code, resolution), (ProblemCode::ListShrunk, Resolution::Dismiss))
            {
                return Ok(false);
            }

            if let Some((_, shrunk_at)) = self.shrunk_list().await? {
                self.setup.store.save_dismissal(problem, shrunk_at).await?;
            }
            Ok(true)
        }
        .boxed()
    }
}

impl OwnerService {
    async fn closed_inbox(&self) -> Option<Problem> {
        let inboxes = self.setup.inboxes.lock().await;
        let (inbox, why) =
            inboxes.values().find_map(|inbox| Some((inbox, inbox.status().problem?)))?;
        let effect = format!("the inbox of an owner receives no direct messages: {why}");
        let problem = Problem::new(ProblemCode::InboxClosed, "", effect);
        Some(if inbox.is_cut_off() {
            problem.needs_network().remedy("check the network", "doctor")
        } else {
            problem.remedy(
                "run `inbox off`, or repeat this with the same flags, and sign the new card",
                "inbox on NPUB",
            )
        })
    }

    /// The newest loss that was not dismissed, with its time.
    async fn shrunk_list(&self) -> Result<Option<(Problem, u64)>, StoreError> {
        let store = &self.setup.store;
        let mut lists = Vec::new();
        for owner in store.owners().all().iter() {
            lists.extend(self.shrunk_lists(*owner).await?);
        }
        let Some(list) = lists.into_iter().max_by_key(|list| list.shrunk_at) else {
            return Ok(None);
        };
        let (Some(shrunk_at), Some(loss)) = (list.shrunk_at, list.loss_text()) else {
            return Ok(None);
        };
        if store.dismissed_until(ProblemCode::ListShrunk, "").await? >= Some(shrunk_at) {
            return Ok(None);
        }
        // The identifier of a set may name a person.
        let name = list.name.split(':').next().unwrap_or_default();
        let effect = format!("a list of an owner has lost much: {name} {loss}");
        let (remedy, command) = match store.owners().all().len() {
            1 => ("`lists restore` brings them back, or dismiss this; see the versions", "lists"),
            _ => ("`owner list` shows whose it is; restore or dismiss it", "lists --owner NPUB"),
        };
        let problem = Problem::new(ProblemCode::ListShrunk, "", effect)
            .since(shrunk_at)
            .dismissible()
            .remedy(remedy, command);
        Ok(Some((problem, shrunk_at)))
    }
}
