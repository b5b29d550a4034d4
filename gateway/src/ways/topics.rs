//! Topics as a way out. A topic owes what was published or imported here, until another member has it.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{FutureExt, StreamExt, TryStreamExt, future::try_join_all, stream};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Asked, Details, Effort, Owed, OwedEvent, Recipient, Report, Way, Ways, mail};
use crate::{
    gossip::MailReach,
    pipeline::{
        Audience, StoreError, replicas::is_copied, sending::Standing, traits::files::named_by,
    },
    protocol::{EventId, TopicName},
    store::owners::deferred_sharing::LocatedEvent,
};

/// Unconfirmed events of one topic that are examined, and how many fit into one request to a neighbor.
const MAX_EXAMINED: usize = 1_000;
const IDS_PER_REQUEST: usize = 100;

const UNCONFIRMED: &str =
    "no other member is known to have these events; they get them when they connect";

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TopicReach {
    pub name: TopicName,
    pub private: bool,
    /// It is a private topic that this gateway has left.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
    pub neighbors: usize,
    /// Neighbors that have the event, and those that did not answer.
    pub received: usize,
    pub unknown: usize,
    /// The files of the event that no neighbor has.
    #[serde(default)]
    pub files_lacking: u64,
    /// Why a private topic sends nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// For each member with a mailbox, if this gateway has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mail: Vec<MailReach>,
}

pub(super) struct Topics<'a>(pub &'a Ways);

impl Topics<'_> {
    async fn report(
        &self,
        stored: &LocatedEvent,
        name: &TopicName,
        effort: Effort,
    ) -> Result<Report, StoreError> {
        let Ways { store, routing, gossip, files, .. } = self.0;
        let event = &stored.event;
        let mut reach = TopicReach {
            name: name.clone(),
            private: routing.private.contains(name),
            left: routing.private.contains(name) && !routing.private.is_joined(name),
            neighbors: 0,
            received: 0,
            unknown: 0,
            files_lacking: 0,
            paused: routing.private.pause(name).map(str::to_owned),
            mail: Vec::new(),
        };
        if effort == Effort::Brief {
            return Ok(Report { standing: Standing::Unknown, details: Details::Topic(reach) });
        }

        let answers = gossip.neighbors_with(name, &[event.id]).await;
        reach.neighbors = answers.len();
        reach.received = answers.iter().flatten().filter(|found| !found.is_empty()).count();
        reach.unknown = answers.iter().filter(|answer| answer.is_none()).count();

        let named = named_by(event);
        if reach.private && !named.is_empty() {
            reach.files_lacking = files.lacking_at_neighbors(name, &named).await;
        }

        let standing = if reach.received > 0 {
            Standing::Delivered
        } else if store.topics_owing(event.id).await?.iter().any(|topic| topic == name.as_str()) {
            Standing::Owed { since: event.created_at }
        } else {
            Standing::Unknown
        };
        Ok(Report { standing, details: Details::Topic(reach) })
    }

    /// Gossip and mail deliver events before a reconciliation confirms them, so neighbors and the mailbox are asked.
    async fn owed_in(&self, name: TopicName) -> Result<Owed, StoreError> {
        let Ways { store, routing, gossip, .. } = self.0;
        let mut unconfirmed = store.unconfirmed_in_topic(name.clone(), MAX_EXAMINED).await?;
        let is_cut = unconfirmed.len() == MAX_EXAMINED;
        let pause = routing.private.pause(&name);

        // The members of a paused topic must not learn of new ids.
        if pause.is_none() {
            let ids = Vec::from_iter(unconfirmed.iter().map(|(id, _)| *id));
            for ids in ids.chunks(IDS_PER_REQUEST) {
                let answers = gossip.neighbors_with(&name, ids).await;
                if answers.iter().all(Option::is_none) {
                    break;
                }
                unconfirmed
                    .retain(|(id, _)| answers.iter().flatten().all(|found| !found.contains(id)));
            }
        }

        let mut owed = Owed::default();
        for (id, since) in unconfirmed {
            if !self.is_mailed(&name, id).await? {
                owed.events.push(OwedEvent { id, to: Recipient::Topic(name.clone()), since });
            }
        }
        owed.is_partial = is_cut;

        let obstacle = pause.or((!owed.events.is_empty()).then_some(UNCONFIRMED));
        owed.obstacles.extend(obstacle.map(|reason| (name, reason.to_owned())));
        Ok(owed)
    }

    async fn is_mailed(&self, topic: &TopicName, id: EventId) -> Result<bool, StoreError> {
        let Ok(mailbox) = self.0.gossip.mailbox(topic) else { return Ok(false) };
        let reaches = mailbox.locate(id, &BTreeMap::new()).await?;
        Ok(reaches.iter().any(|reach| mail::standing_of(reach, 0) == Standing::Delivered))
    }
}

impl Way for Topics<'_> {
    fn standing<'a>(&'a self, stored: &'a LocatedEvent, effort: Effort) -> Asked<'a, Vec<Report>> {
        // A topic may have become public since, and its members must not learn this id.
        let is_public = stored.placement.audience == Audience::Public;
        let private = &self.0.routing.private;
        let mut names = stored.placement.topics.clone();
        names.retain(|name| is_public || private.contains(name));

        // A direct message at a private topic's URL is only for the clients there.
        names.retain(|name| {
            !private.contains(name) || private.way_out(name).bars(&stored.event, 0).is_none()
        });
        if is_copied(&stored.event, stored.placement.audience) {
            names.extend(private.replica_topics());
        }

        let report = move |name| async move { self.report(stored, &name, effort).await };
        try_join_all(names.into_iter().map(report)).boxed()
    }

    fn owed(&self) -> Asked<'_, Owed> {
        const TOPICS_AT_ONCE: usize = 8;

        let routing = &self.0.routing;
        let mut names = BTreeSet::from_iter(routing.private.names());
        names.retain(|name| routing.private.is_joined(name));
        names.extend(routing.joined.all().iter().cloned());

        let each = stream::iter(names).map(|name| self.owed_in(name)).buffered(TOPICS_AT_ONCE);
        each.try_collect::<Vec<Owed>>().map(|all| all.map(Owed::merged)).boxed()
    }
}
