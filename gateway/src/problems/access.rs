//! The problem of rights that a restore has brought back.

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};

use crate::{
    pipeline::{
        PrivateTopics, ReadRight, StoreError,
        problems::{Problem, ProblemCode, ProblemSource, Severity},
    },
    plural::pluralize,
    protocol::PublicKey,
    store::Store,
};

pub struct UnconfirmedAccess {
    pub store: Arc<Store>,
    pub private: PrivateTopics,
}

impl UnconfirmedAccess {
    /// Whether the right has not been removed since the restore.
    fn exists(&self, ReadRight { topic, holder }: &ReadRight) -> bool {
        match (topic, PublicKey::from_text(holder)) {
            (None, key) => key.is_some_and(|key| self.store.owners().contains(&key)),
            (Some(topic), Some(key)) => {
                self.private.guests(topic).contains(&key)
                    || self.private.readers(topic).contains(&key)
            }
            (Some(topic), None) => self.private.sites().contains(&(topic.clone(), holder.clone())),
        }
    }

    async fn problem(&self) -> Result<Vec<Problem>, StoreError> {
        let mut rights = self.store.unconfirmed_access().await?;
        rights.retain(|right| self.exists(right));
        if rights.is_empty() {
            return Ok(Vec::new());
        }
        let count = pluralize(rights.len() as u64, "right", "rights");
        let effect = format!(
            "guests, readers, sites or owners' phones cannot read private topics, because they may \
             have been removed after the restored backup ({count})"
        );
        // Most owners use no phone.
        let are_all_owners = rights.iter().all(|right| right.topic.is_none());
        let problem = Problem::new(ProblemCode::AccessUnconfirmed, "", effect)
            .severity(if are_all_owners { Severity::Warning } else { Severity::Serious })
            .remedy("run `access confirm` after you have checked them", "access list");
        Ok(vec![problem])
    }
}

impl ProblemSource for UnconfirmedAccess {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        self.problem().boxed()
    }
}
