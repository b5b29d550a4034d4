//! Carries data over from the database that a restore has set aside, as `rules.rs` declares.

mod aside;
mod rows;
pub mod rules;
mod sending;

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{Audience, PendingReview, StoreError};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use parking_lot::Mutex;

pub use aside::{Aside, StoredRequest};
pub use rows::TableRows;
pub use sending::{NewerEvents, UnsentEvent, Withholdings};

use crate::{
    Store,
    events::{audience, event_rows},
    waiting::review_queue,
};

impl Store {
    /// Saves [`Aside::private_ids`] with those of their topics that are the `same` here. It applies from the next
    /// start. Returns those that are stored here as local events, which the caller must make private again.
    pub async fn keep_private(
        &self,
        mut keys: Vec<(EventId, Vec<TopicName>)>,
        same: &BTreeSet<TopicName>,
    ) -> Result<Vec<Event>, StoreError> {
        keys.iter_mut().for_each(|(_, topics)| topics.retain(|topic| same.contains(topic)));
        let local = Arc::new(Mutex::new(Vec::new()));
        let found = local.clone();
        let saved = self.change(move |connection| {
            let mut insert = connection
                .prepare("INSERT OR IGNORE INTO removed_private (key, topics) VALUES (?1, ?2)")?;
            for (key, topics) in &keys {
                let Some(row) = event_rows::row_of(connection, key)? else {
                    insert.execute((key.0, serde_json::json!(topics).to_string()))?;
                    continue;
                };
                if matches!(audience::of_row(connection, row)?, Audience::Local(_)) {
                    found.lock().push(event_rows::read_event(connection, row)?);
                }
            }
            Ok(keys.len())
        });
        saved.await?;
        Ok(std::mem::take(&mut local.lock()))
    }

    /// Adds [`Aside::reviews`] to the review queue, also beyond its limits.
    pub async fn keep_reviews(&self, reviews: Vec<PendingReview>) -> Result<(), StoreError> {
        let saved = self.writes.change(move |connection, changed| {
            for review in &reviews {
                review_queue::put(connection, changed, review)?;
            }
            Ok(reviews.len())
        });
        saved.await.map(drop)
    }
}
