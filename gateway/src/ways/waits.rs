//! Describes what events wait for, since when, and what ends each wait.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{DeliveryStatus, Owed, OwedEvent, Recipient, Ways, location::target_name};
use crate::{
    clock::unix_now,
    commands::format::duration,
    pipeline::{Awaited, StoreError, StreamRelay, problems::argument},
    protocol::{EventId, TopicName},
    store::{
        owners::deliveries::{Channel, DeliveryState, Destination},
        waiting::{Wait, WaitingEvent},
    },
    upstream::{StreamReport, StreamState},
};

/// For each queue, so that a full one hides no other. Further waits are only counted, and further failures left out.
const MAX_LISTED: usize = 200;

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

#[derive(Serialize, Deserialize)]
pub struct WaitingEvents {
    /// The waits in queues and streams.
    pub total: usize,
    /// The search has stopped at a limit, so more may wait.
    #[serde(default)]
    pub is_partial: bool,
    /// Oldest first.
    pub events: Vec<WaitStatus>,
    /// The deliveries that have failed and were not dismissed, also to relays of other people. Newest first.
    pub failed: Vec<DeliveryStatus>,
    /// Topics and their mail keep no queue, so their events are not among the others.
    #[serde(default)]
    pub topics: Vec<TopicWait>,
}

/// A topic whose new events stay here for now.
#[derive(Serialize, Deserialize)]
pub struct TopicWait {
    pub name: TopicName,
    pub reason: String,
    #[serde(default)]
    pub is_public: bool,
    /// The first of the events that it owes.
    #[serde(default)]
    pub events: BTreeSet<EventId>,
}

impl Ways {
    /// The events that wait to be stored or shared, or that a way out owes.
    pub async fn waiting(&self) -> Result<WaitingEvents, StoreError> {
        let mut events = self.waits_before_sharing(None).await?;
        let owed = self.owed().await?;
        let topics = self.by_topic(&owed);
        events.extend(owed.events.into_iter().filter_map(|event| self.wait_of(event)));

        let total = events.len();
        events.sort_by_key(|event| event.since);
        let mut counts = HashMap::<Queue, usize>::new();
        events.retain(|event| {
            let count = counts.entry(event.queue).or_default();
            *count += 1;
            *count <= MAX_LISTED
        });
        let mut failed = self.store.deliveries().undelivered().await?;
        failed.retain(|delivery| delivery.state == DeliveryState::Failed);
        let failed = failed.into_iter().take(MAX_LISTED).map(DeliveryStatus::from).collect();
        Ok(WaitingEvents { total, is_partial: owed.is_partial, events, failed, topics })
    }

    /// Groups what topics and their mail owe by topic, under its first obstacle.
    fn by_topic(&self, owed: &Owed) -> Vec<TopicWait> {
        let mut topics = BTreeMap::new();
        for (name, reason) in owed.obstacles.iter().cloned() {
            let is_public = !self.routing.private.contains(&name);
            topics.entry(name.clone()).or_insert(TopicWait {
                name,
                reason,
                is_public,
                events: BTreeSet::new(),
            });
        }

        for OwedEvent { id, to, .. } in &owed.events {
            if let Recipient::Topic(name) | Recipient::Mail(name) = to
                && let Some(topic) = topics.get_mut(name)
                && topic.events.len() < MAX_LISTED
            {
                topic.events.insert(*id);
            }
        }
        topics.into_values().collect()
    }

    /// `None` for topics and mail, which have lines of their own.
    pub(super) fn wait_of(&self, OwedEvent { id, to, since }: OwedEvent) -> Option<WaitStatus> {
        let WaitDescription { queue, waits_for, ends } = match to {
            Recipient::Topic(_) | Recipient::Mail(_) => return None,
            Recipient::Delivery(to, detail) => self.delivery(&to, &detail),
            Recipient::Stream(relay) => self.stream(&relay),
            Recipient::StoppedBy(stream) => WaitDescription {
                queue: Queue::Stream,
                waits_for: format!(
                    "your decision, because the stream {stream} no longer sends it by itself"
                ),
                ends: format!(
                    "once the stream sends, `nostr-gateway problem retry stream_unsent {stream}` lets it go"
                ),
            },
        };
        Some(WaitStatus { id, queue, waits_for, since, ends })
    }

    /// The waits of all events or of one, before any way out may take them.
    pub async fn waits_before_sharing(
        &self,
        only: Option<EventId>,
    ) -> Result<Vec<WaitStatus>, StoreError> {
        let waiting = self.store.waiting_events(only).await?;
        let describe = |WaitingEvent { id, wait, since }| {
            let WaitDescription { queue, waits_for, ends } = self.describe_wait(id, wait)?;
            Some(WaitStatus { id, queue, waits_for, since, ends })
        };
        Ok(waiting.into_iter().filter_map(describe).collect())
    }

    fn describe_wait(&self, id: EventId, wait: Wait) -> Option<WaitDescription> {
        Some(match wait {
            Wait::Review { reason } => WaitDescription {
                queue: Queue::Review,
                waits_for: format!("your review, held by {reason}"),
                ends: format!(
                    "`nostr-gateway review approve {id}` publishes it, and `review reject` deletes it"
                ),
            },
            Wait::Job { plugin } => WaitDescription {
                queue: Queue::Job,
                waits_for: format!("a check by the plugin {plugin}"),
                ends: "its job decides, or the event is rejected after a day of running time"
                    .to_owned(),
            },
            Wait::NewAuthor => WaitDescription {
                queue: Queue::Sharing,
                waits_for: "signs that its client is only a cache".to_owned(),
                ends: "without them, it is shared after five seconds".to_owned(),
            },
            Wait::PrivateCopy => WaitDescription {
                queue: Queue::Sharing,
                waits_for: "its client to send it to a private topic, too".to_owned(),
                ends: "otherwise the usual rules apply after two seconds".to_owned(),
            },
            Wait::Answer(Awaited::Target) => WaitDescription {
                queue: Queue::Sharing,
                waits_for: "the event that it answers, which may be private".to_owned(),
                ends: format!(
                    "it follows that event when it arrives; `nostr-gateway share {id}` makes it public, and `--topic NAME` sends it to a private topic instead"
                ),
            },
            Wait::Answer(Awaited::History) => self.history(),
            Wait::Delivery { .. } => return None,
        })
    }

    fn stream(&self, StreamRelay { stream, url }: &StreamRelay) -> WaitDescription {
        let mut waits_for = format!("the stream {stream} to send it to {url}");
        let ends = match self.streams.show(stream) {
            Some((config, _)) if !config.direction.is_up() => {
                waits_for = format!("the stream {stream}, which only receives now");
                format!("it is sent after `nostr-gateway upstream edit {stream} --direction both`")
            }
            Some((_, StreamReport { state: StreamState::Waiting, reason: Some(why), .. })) => {
                format!("the stream does not run, because {why}")
            }
            _ => format!(
                "it is sent when the stream is not paused and the relay takes events: see `nostr-gateway upstream show {stream}`"
            ),
        };
        WaitDescription { queue: Queue::Stream, waits_for, ends }
    }

    fn delivery(&self, to: &Destination, detail: &str) -> WaitDescription {
        let target = target_name(to);
        let mut waits_for = match to.channel {
            Channel::Inbox => format!("the inbox of {target}"),
            Channel::Outbox => format!("the relay lists of {target} and the people it mentions"),
            Channel::Relay | Channel::Stream => format!("the relay {target}"),
        };
        if !detail.is_empty() {
            waits_for += &format!(" ({detail})");
        }
        let ends = if to.channel == Channel::Inbox || self.deliveries.outbox().config.enabled {
            "the gateway keeps trying, and gives up after a week of running time"
        } else {
            "it is sent if you turn on outbox.enabled within a week"
        };
        WaitDescription { queue: Queue::Delivery, waits_for, ends: ends.to_owned() }
    }

    /// The wait of an answer for the private topics that were restored.
    fn history(&self) -> WaitDescription {
        let topics = self.routing.private.catching_up();
        let names = Vec::from_iter(topics.iter().map(|topic| topic.as_str())).join(", ");
        let first = topics.first().map(|topic| argument(topic.as_str())).unwrap_or_default();
        WaitDescription {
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

struct WaitDescription {
    queue: Queue,
    waits_for: String,
    ends: String,
}
