//! Permanently deletes events that are stored, held for review or a job, or kept as expired versions. Peers and
//! relays cannot bring them back.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    UnlistedEvent, delivered_by, matches::MatchPager, require_topic, selection, shortened, unlisted,
};
use crate::{
    commands::{
        Audited, Command, CommandError, Context, LongCommand, Needs,
        preview::{self, Counter, EventCount, Irreversible, Preview, Previewed},
    },
    pipeline::{EventWriter, Placement, Removal, Role},
    plural::pluralize,
    protocol::{Event, Filter, PublicKey, TopicName, kinds::WALLET_TOKEN},
    tasks,
};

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
    /// Also deletes what an age alone spares.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub include_current: bool,
}

/// Whether the event is part of an owner's present state, however old it is.
fn is_current(event: &Event, owners: &BTreeSet<PublicKey>) -> bool {
    owners.contains(&event.pubkey) && (event.identifier().is_some() || event.kind == WALLET_TOKEN)
}

impl Delete {
    /// Whether it selects by age alone, and so leaves the owners' current events.
    pub fn spares_current(&self) -> Result<bool, CommandError> {
        let Filter { ids, authors, kinds, tags, until, .. } = selection(&self.filter)?;
        let has_others = ids.is_some() || authors.is_some() || kinds.is_some() || !tags.is_empty();
        Ok(until.is_some() && !has_others && !self.include_current)
    }
}

impl Irreversible for Delete {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let filter = selection(&self.filter)?;
        let topic = self.topic.as_ref();
        require_topic(counter, &self.topic).await?;
        let mut action = format!("deletes for good {}", preview::selection(&filter));
        action.extend(topic.map(|topic| format!(", in the topic {topic}")));

        if let Some(peer) = &self.peer {
            let ids = delivered_by(counter, peer, &self.filter, topic).await?;
            let action = format!("{action}, delivered by the peer {peer}");
            return Ok(Preview::deleting(action, counter.stored(&ids).await?).on_replicas(counter));
        }

        let spares_current = self.spares_current()?;
        let mut current = 0;
        let mut is_deleted = |event: &Event, _: &Placement| {
            let is_current = is_current(event, &counter.owners);
            current += u64::from(is_current);
            !(spares_current && is_current)
        };
        let mut events = counter.matching(filter, topic, Role::Operator, &mut is_deleted).await?;
        for UnlistedEvent { event, is_private } in unlisted(counter, &self.filter, topic).await? {
            events.add(EventCount::one(&event, &counter.owners, is_private));
        }

        let what = format!("the owners' current profiles, lists, articles and wallets ({current})");
        let note = if spares_current {
            format!("it spares {what}; --include-current deletes them, too")
        } else {
            format!("among them are {what}")
        };
        Ok(Preview::deleting(action, events).on_replicas(counter).note_if(current > 0, note))
    }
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
        let spared = if self.spares_current()? { gateway.owners().await? } else { BTreeSet::new() };
        let mut matches = MatchPager::open(gateway, &self.filter, &self.topic).await?;

        let (steps, mut count) = (gateway.begin(self), Logged(0));
        let delete_all = async {
            // Waiting events come first, so that one which is released now is found among the stored ones.
            let mut page = match &self.peer {
                Some(peer) => {
                    delivered_by(gateway, peer, &self.filter, self.topic.as_ref()).await?
                }
                None => {
                    let events = unlisted(gateway, &self.filter, self.topic.as_ref()).await?;
                    events.iter().map(|unlisted| unlisted.event.id).collect()
                }
            };
            loop {
                let stored = if self.peer.is_none() { matches.next().await? } else { Vec::new() };
                if page.is_empty() && stored.is_empty() {
                    break;
                }
                page.extend(
                    stored.iter().filter(|event| !is_current(event, &spared)).map(|event| event.id),
                );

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
