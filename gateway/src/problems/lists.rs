//! The problem of lists that a plugin needs, and that the gateway lacks.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use serde_json::json;

use crate::{
    pipeline::{
        EventReader, EventWriter, PrivateTopics, Role, Scope, StoreError, Viewer,
        budget::UsedLists,
        problems::{Problem, ProblemCode, ProblemSource},
    },
    plural::pluralize,
    protocol::{Filter, PublicKey, kinds},
    store::Store,
};

pub struct MissingLists {
    pub store: Arc<Store>,
    pub private: PrivateTopics,
}

impl MissingLists {
    async fn find(&self) -> Result<Vec<Problem>, StoreError> {
        let used = self.store.budgets().authors().used_lists();
        let mut problems = Vec::new();
        for lists in used.iter().filter(|lists| !lists.are_optional) {
            let missing = self.missing_authors(lists).await?;
            let Some(first) = missing.first() else { continue };

            let UsedLists { plugin, kind, .. } = lists;
            let name = if *kind == kinds::FOLLOW_LIST { "follow" } else { "mute" };

            // The admin listener shows problems, so they have no whole key.
            let mut whose = format!("{:.12}…", first.npub());
            if missing.len() > 1 {
                whose +=
                    &format!(" and {}", pluralize(missing.len() as u64 - 1, "other", "others"));
            }
            let effect = format!(
                "the plugin {plugin} works without the {name} list of {whose}, which is not here"
            );

            let filter = json!({ "kinds": [kind], "authors": ["KEY"] });
            let problem = Problem::new(ProblemCode::PluginListMissing, plugin, effect);
            let command = format!("sync wss://RELAY --filter '{filter}'");
            problems.push(problem.remedy("publish it here, or fetch it from a relay", command));
        }
        Ok(problems)
    }

    async fn missing_authors(&self, lists: &UsedLists) -> Result<Vec<PublicKey>, StoreError> {
        // An owner need not follow anyone, as long as the plugin has some list.
        if lists.authors.is_empty() && lists.includes_owners {
            let owners = Vec::from_iter(self.store.owners().all().iter().copied());
            let has_any = self.has_list(lists.kind, owners.clone()).await?;
            return Ok(if has_any { Vec::new() } else { owners });
        }

        let mut missing = Vec::new();
        for author in &lists.authors {
            if !self.has_list(lists.kind, vec![*author]).await? {
                missing.push(*author);
            }
        }
        Ok(missing)
    }

    /// Plugins read like a web page, so a private list does not count.
    async fn has_list(&self, kind: u16, authors: Vec<PublicKey>) -> Result<bool, StoreError> {
        let viewer = Viewer::new(Role::Page, BTreeSet::new(), &self.private).with_hidden(true);
        let filter =
            Filter { kinds: Some(vec![kind]), authors: Some(authors), ..Filter::default() };
        Ok(self.store.count(vec![filter], Scope::All, viewer.into()).await?.count > 0)
    }
}

impl ProblemSource for MissingLists {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        self.find().boxed()
    }
}
