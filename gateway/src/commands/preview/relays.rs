//! Previews of the commands that exchange events with other relays.

use super::{
    Counter, EventCount, Irreversible, Preview, Previewed,
    describe::{self, relay_name, usual_destination},
    destination, selection,
};
use crate::{
    clock::unix_now,
    commands::{
        CommandError, key_or_peer::check_not_secret, owner::bring::OwnerBring, problem::Resolve,
        sync::RelaySync, timeline::TimelineOn,
    },
    pipeline::{Placement, Role, WayOut, problems::ProblemCode},
    protocol::{Event, Filter, TopicName},
};

/// See `docs/spec/sharing.md`: what a relay serves is no secret.
pub(super) const FETCHED_LISTS_STAY_PUBLIC: &str =
    "profiles and lists that were fetched before count as public, so streams may send them";

pub(super) fn has_private(counter: &Counter<'_>, topics: &[TopicName]) -> bool {
    topics.iter().any(|topic| counter.private.contains(topic))
}

/// Where the events are that a command sends.
pub(super) fn source(counter: &Counter<'_>, topics: &[TopicName]) -> Result<String, CommandError> {
    if has_private(counter, topics) {
        return Err(CommandError::refused("private topics are never sent to relays"));
    }
    Ok(describe::source(&counter.private, topics))
}

/// The stored events that `sync` may send. Plugins may withhold some of them.
async fn sendable(
    counter: &Counter<'_>,
    filter: Filter,
    topic: Option<&TopicName>,
    gets_local: bool,
) -> Result<EventCount, CommandError> {
    let now = unix_now();
    let mut is_sent = |event: &Event, _: &Placement| WayOut::Relay.bars(event, now).is_none();
    counter.matching(filter, topic, Role::Relay { gets_local }, &mut is_sent).await
}

impl Irreversible for RelaySync {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let relay = relay_name(&self.url)?;
        let filter = self.selection()?;
        let topics = self.topic.as_slice();
        topics.iter().try_for_each(|topic| counter.require_joined(topic))?;

        let events = selection(&filter);
        let place = match topics {
            [] if !self.local => usual_destination(counter)?,
            topics => destination(&counter.private, topics),
        };
        let fetching = format!("fetches from {relay} {events}, and shares them in {place}");
        if !self.up {
            return Ok(Preview::of(fetching)
                .note_if(has_private(counter, topics), FETCHED_LISTS_STAY_PUBLIC));
        }

        let source = source(counter, topics)?;
        let gets_local = filter.authors.is_some();
        Ok(Preview::of(format!("sends to {relay} what it lacks of {events}, in {source}"))
            .events(sendable(counter, filter, self.topic.as_ref(), gets_local).await?)
            .note_if(
                gets_local,
                "that includes local events, because the filter names their authors",
            )
            .note_if(self.down, format!("it also {fetching}")))
    }
}

impl Irreversible for OwnerBring {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        check_not_secret(counter, self.key).await?;

        let npub = self.key.npub();
        let action = match &self.topic {
            Some(topic) => {
                counter.require_joined(topic)?;
                format!(
                    "shares the profile, follows, relay lists and all posts of {npub} that the relays have, of any age, in {}",
                    destination(&counter.private, self.topic.as_slice())
                )
            }
            None => format!("fetches the events of {npub}, and shares them in no topic"),
        };
        Ok(Preview::of(action)
            .note_if(has_private(counter, self.topic.as_slice()), FETCHED_LISTS_STAY_PUBLIC)
            .note_if(
                !counter.owners.contains(&self.key),
                "the key becomes an owner, whose phone can read all private topics",
            ))
    }
}

impl Irreversible for TimelineOn {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        self.check_key(counter).await?;
        Ok(Preview::of(format!("tells relays the key {}, to find who it follows", self.key.npub())))
    }
}

impl<const RETRY: bool> Irreversible for Resolve<RETRY> {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let mut problems = self.select(counter).await?;
        problems.retain(|problem| {
            matches!(
                problem.code,
                ProblemCode::DeliveryFailed
                    | ProblemCode::StreamUnsent
                    | ProblemCode::RelayLostEvents
            )
        });
        if problems.is_empty() {
            return Ok(Preview::default());
        }

        let action = if RETRY {
            "sends the events of these failed deliveries again"
        } else {
            "gives up these deliveries, so that `problem retry` no longer finds them"
        };
        let notes = problems.into_iter().map(|problem| problem.effect).collect();
        Ok(Preview { notes, ..Preview::of(action) })
    }
}
