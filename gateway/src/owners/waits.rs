//! Describes what events wait for, since when, and what ends each wait.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    DeliveryStatus, OwnerService,
    report::{describe, target_name},
};
use crate::{
    clock::unix_now,
    commands::format::duration,
    pipeline::{Awaited, StoreError, problems::argument},
    protocol::{EventId, TopicName},
    store::{
        owners::deliveries::{Channel, DeliveryState, Destination},
        waiting::{Wait, WaitingEvent},
    },
    upstream::StreamVerdict,
};

/// For each queue, so that a full one hides no other. Further waits are only counted, and further failures left out.
const MAX_LISTED: usize = 200;
/// Streams have no rows, so their next log entries are examined, each with several queries.
const MAX_STREAM_ENTRIES: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Queue {
    Review,
    Job,
    Sharing,
    Delivery,
    Stream,
}

/// One wait of an event.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WaitStatus {
    pub id: EventId,
    pub queue: Queue,
    pub waits_for: String,
    /// Unix seconds.
    pub since: u64,
    /// What ends the wait.
    pub ends: String,
}

impl fmt::Display for WaitStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = duration(unix_now().saturating_sub(self.since));
        write!(f, "has waited {age} for {}; {}", self.waits_for, self.ends)
    }
}

impl WaitStatus {
    pub(super) fn of_stream(id: EventId, stream: &StreamVerdict) -> Option<Self> {
        let StreamVerdict { name, url, pending_since, .. } = stream;
        Some(Self {
            id,
            queue: Queue::Stream,
            waits_for: format!("the stream {name} to send it to {url}"),
            since: (*pending_since)?,
            ends: format!(
                "it is sent when the stream is not paused and the relay takes events: see `nostr-gateway upstream show {name}`"
            ),
        })
    }
}

#[derive(Serialize, Deserialize)]
pub struct WaitingEvents {
    /// Of streams, it counts only the next events.
    pub total: usize,
    /// Oldest first.
    pub events: Vec<WaitStatus>,
    /// The deliveries that have failed and were not dismissed, also to relays of other people. Newest first.
    pub failed: Vec<DeliveryStatus>,
    /// Private topics keep no queue, so their events are not listed one by one.
    #[serde(default)]
    pub topics: Vec<TopicWait>,
}

/// A private topic whose new events stay here for now.
#[derive(Serialize, Deserialize)]
pub struct TopicWait {
    pub name: TopicName,
    pub reason: String,
}

impl OwnerService {
    /// The events in all five queues.
    pub async fn waiting(&self) -> Result<WaitingEvents, StoreError> {
        let streams = &self.setup.streams;
        let mut events = self.waits_in_store(None).await?;
        for event in streams.next_events(MAX_STREAM_ENTRIES).await? {
            // The cursor stays before an event that the relay has answered, while an earlier one is open.
            let answers = self.setup.store.deliveries().of_event(event.id).await?;
            let mut verdicts = streams.explain(&event).await?;
            verdicts.retain(|stream| answers.iter().all(|answer| answer.to.target != stream.url));
            events.extend(
                verdicts.iter().filter_map(|stream| WaitStatus::of_stream(event.id, stream)),
            );
        }
        let total = events.len();
        events.sort_by_key(|event| event.since);
        let mut counts = HashMap::<Queue, usize>::new();
        events.retain(|event| {
            let count = counts.entry(event.queue).or_default();
            *count += 1;
            *count <= MAX_LISTED
        });
        let mut failed = self.setup.store.deliveries().undelivered().await?;
        failed.retain(|delivery| delivery.state == DeliveryState::Failed);
        let failed = failed.into_iter().take(MAX_LISTED).map(describe).collect();
        Ok(WaitingEvents { total, events, failed, topics: self.topic_waits().await? })
    }

    /// The private topics that are paused, or whose mail has not left.
    async fn topic_waits(&self) -> Result<Vec<TopicWait>, StoreError> {
        let private = &self.setup.routing.private;
        let mut waits = Vec::new();
        for name in private.names().into_iter().filter(|name| private.is_joined(name)) {
            if let Some(pause) = private.pause(&name) {
                waits.push(TopicWait { name, reason: pause.to_owned() });
            } else if let Ok(mailbox) = self.setup.gossip.mailbox(&name) {
                let status = mailbox.status(&BTreeMap::new()).await?;
                if status.waiting_mail().next().is_some() {
                    waits.push(TopicWait { name, reason: status.summary });
                }
            }
        }
        Ok(waits)
    }

    /// The waits of all events or of one, except for streams.
    pub(super) async fn waits_in_store(
        &self,
        only: Option<EventId>,
    ) -> Result<Vec<WaitStatus>, StoreError> {
        let waiting = self.setup.store.waiting_events(only).await?;
        let describe = |WaitingEvent { id, wait, since }| {
            let Reason { queue, waits_for, ends } = self.reason(id, wait);
            WaitStatus { id, queue, waits_for, since, ends }
        };
        Ok(waiting.into_iter().map(describe).collect())
    }

    fn reason(&self, id: EventId, wait: Wait) -> Reason {
        match wait {
            Wait::Review { reason } => Reason {
                queue: Queue::Review,
                waits_for: format!("your review, held by {reason}"),
                ends: format!(
                    "`nostr-gateway review approve {id}` publishes it, and `review reject` deletes it"
                ),
            },
            Wait::Job { plugin } => Reason {
                queue: Queue::Job,
                waits_for: format!("a check by the plugin {plugin}"),
                ends: "its job decides, or the event is rejected after a day of running time"
                    .to_owned(),
            },
            Wait::NewAuthor => Reason {
                queue: Queue::Sharing,
                waits_for: "signs that its client is only a cache".to_owned(),
                ends: "without them, it is shared after five seconds".to_owned(),
            },
            Wait::PrivateCopy => Reason {
                queue: Queue::Sharing,
                waits_for: "its client to send it to a private topic, too".to_owned(),
                ends: "otherwise the usual rules apply after two seconds".to_owned(),
            },
            Wait::Answer(Awaited::Target) => Reason {
                queue: Queue::Sharing,
                waits_for: "the event that it answers, which may be private".to_owned(),
                ends: format!(
                    "it follows that event when it arrives; `nostr-gateway share {id}` makes it public, and `--topic NAME` sends it to a private topic instead"
                ),
            },
            Wait::Answer(Awaited::History) => self.history(),
            Wait::Delivery { to, detail } => self.delivery(&to, &detail),
        }
    }

    fn delivery(&self, to: &Destination, detail: &str) -> Reason {
        let target = target_name(to);
        let mut waits_for = match to.channel {
            Channel::Inbox => format!("the inbox of {target}"),
            Channel::Outbox => format!("the relay lists of {target} and the people it mentions"),
            Channel::Relay | Channel::Stream => format!("the relay {target}"),
        };
        if !detail.is_empty() {
            waits_for += &format!(" ({detail})");
        }
        let ends = if to.channel == Channel::Inbox || self.outbox().config.enabled {
            "the gateway keeps trying, and gives up after a week of running time"
        } else {
            "it is sent if you turn on outbox.enabled within a week"
        };
        Reason { queue: Queue::Delivery, waits_for, ends: ends.to_owned() }
    }

    /// The wait of an answer for the private topics that were restored.
    fn history(&self) -> Reason {
        let topics = self.setup.routing.private.catching_up();
        let names = Vec::from_iter(topics.iter().map(|topic| topic.as_str())).join(", ");
        let first = topics.first().map(|topic| argument(topic.as_str())).unwrap_or_default();
        Reason {
            queue: Queue::Sharing,
            waits_for: format!(
                "the history of {names}, because it may answer a private event there"
            ),
            ends: format!(
                "it is shared when the topic has caught up with a member, or after \
                 `nostr-gateway topic confirm --share-answers {first}`"
            ),
        }
    }
}

struct Reason {
    queue: Queue,
    waits_for: String,
    ends: String,
}
