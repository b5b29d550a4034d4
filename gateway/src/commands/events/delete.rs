//! Permanently deletes events that are stored, or held for review or a job. Peers and relays cannot bring them back.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{delivered_by, matches::MatchPager, shortened, waiting};
use crate::{
    commands::{Audited, Command, CommandError, Context, LongCommand, Needs},
    pipeline::{EventWriter, Removal},
    plural::pluralize,
    protocol::TopicName,
    tasks,
};

/// Why a delete filter cannot have a `search`.
pub const NO_WORDS: &str = "the filter: `search` does not find all matches; delete by \"ids\"";
/// Events deleted per commit. Other writes wait a few milliseconds for it.
const CHUNK: usize = 250;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delete {
    pub filter: String,
    pub topic: Option<TopicName>,
    /// Only what this peer has delivered. An older gateway refuses the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Deleted {
    pub deleted: u64,
}

/// Logs the count, also of an interrupted command.
struct Logged(u64);

impl Drop for Logged {
    fn drop(&mut self) {
        tracing::info!(count = self.0, "deleted events by command");
    }
}

impl LongCommand for Delete {
    type Step = Deleted;
}

impl Command for Delete {
    const NAME: &str = "delete";
    const NEEDS: Needs = Needs::Store;
    type Reply = Deleted;

    /// Deletes the newest events first. When it is interrupted, events deleted so far stay deleted.
    async fn run(&self, gateway: &Context) -> Result<Deleted, CommandError> {
        let mut matches = MatchPager::open(gateway, &self.filter, &self.topic).await?;
        if matches.is_search() {
            return Err(CommandError::invalid(NO_WORDS));
        }
        let (steps, mut count) = (gateway.begin(self), Logged(0));
        let delete_all = async {
            // Waiting events come first, so that one which is released now is found among the stored ones.
            let mut page = match &self.peer {
                Some(peer) => {
                    delivered_by(gateway, peer, &self.filter, self.topic.as_ref()).await?
                }
                None => waiting(gateway, &self.filter, self.topic.as_ref()).await?,
            };
            loop {
                if self.peer.is_none() {
                    page.extend(matches.next().await?.iter().map(|event| event.id));
                }
                if page.is_empty() {
                    break;
                }
                for chunk in page.chunks(CHUNK) {
                    let removal = Removal::Events(chunk.to_vec());
                    let (store, started_at) = (gateway.store.clone(), Instant::now());
                    count.0 += tasks::blocking(move || store.remove(removal)).await??;
                    gateway.record(self.audit(Some(&Deleted { deleted: count.0 })));
                    // Gives other writes their turn. The busier the writer, the longer the pause.
                    tokio::time::sleep(started_at.elapsed().min(Duration::from_secs(1))).await;
                    steps.send(Deleted { deleted: count.0 }).await;
                }
                page.clear();
            }
            Ok(())
        };
        delete_all.await.map_err(|CommandError { error, .. }| {
            let deleted = pluralize(count.0, "event was", "events were");
            CommandError::failed(format!("{error}; {deleted} deleted before"))
        })?;
        Ok(Deleted { deleted: count.0 })
    }

    fn audit(&self, reply: Option<&Deleted>) -> Audited {
        let (filter, deleted) = (shortened(&self.filter), reply.map_or(0, |reply| reply.deleted));
        let mut details = json!({ "filter": filter, "topic": self.topic, "deleted": deleted });
        if let Some(peer) = &self.peer {
            details["peer"] = shortened(peer).into();
        }
        Some((Self::NAME, details))
    }
}
