//! Previews of the commands for events and keys. That of `delete` is beside its selection.

use std::slice;

use super::{Counter, Irreversible, Preview, Previewed, describe::usual_destination, destination};
use crate::{
    commands::{
        CommandError,
        events::{Import, Share, event_id},
        hiding::Unhide,
        owner::{InboxOff, OwnerRemove},
        review::ReviewDecide,
        rules::{Allow, Ban, Unallow},
    },
    pipeline::{
        PendingReview, ReviewQueue, Role,
        rights::{self, Right, RightsChange},
    },
    protocol::{EventId, Filter, PublicKey, TopicName},
    relay::RuleTarget,
    tasks,
};

const OTHERS_FILES: &str = "their files from other gateways are evicted beyond files.others_bytes, even if no member has a \
    copy; to keep them, first add the key to files.keep_authors, and restart";

fn by_author(key: PublicKey) -> Filter {
    Filter { authors: Some(vec![key]), ..Filter::default() }
}

impl Irreversible for Ban {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        match self.target(counter).await? {
            RuleTarget::Key(key) if counter.owners.contains(&key) => Err(CommandError::refused(
                format!("{} is an owner, and cannot be banned", key.npub()),
            )),
            RuleTarget::Key(key) => {
                counter
                    .core()?
                    .rights
                    .check(RightsChange::Ban(rights::Ban::Key(key), String::new()))?;
                Ok(ban_of_key(counter, key).await?.on_replicas(counter))
            }
            RuleTarget::Event(id) => Ok(ban_of_event(counter, id).await?.on_replicas(counter)),
            RuleTarget::Address(_) | RuleTarget::Peer(_) => Ok(Preview::default()),
        }
    }
}

async fn ban_of_key(counter: &Counter<'_>, key: PublicKey) -> Previewed {
    let rules = counter.core()?.moderation.rules();
    let is_banned = |id: &EventId| !rules.allowed_events.contains_key(id);

    let mut events = counter
        .matching(by_author(key), None, Role::Operator, &mut |event, _| is_banned(&event.id))
        .await?;
    let held = counter.store.held_events().await?;
    events
        .add(counter.held(
            held.iter().filter(|held| held.event.pubkey == key && is_banned(&held.event.id)),
        ));

    let action = format!("bans the key {}, and deletes its events", key.npub());
    let is_event = counter.store.locate(EventId(key.0)).await?.is_some();
    Ok(Preview::deleting(action, events)
        .note_if(is_event, "these digits are the id of an event; to ban that, add --event"))
}

async fn ban_of_event(counter: &Counter<'_>, id: EventId) -> Previewed {
    let store = counter.store.clone();
    let mut ids = tasks::blocking(move || store.reposts_to_ban(id)).await??;
    ids.push(id);

    let mut events = counter.stored(&ids).await?;
    let held = counter.store.held_events().await?;
    events.add(counter.held(held.iter().filter(|held| ids.contains(&held.event.id))));
    Ok(Preview::deleting(format!("bans the event {id}, and deletes it with its reposts"), events))
}

impl Irreversible for Allow {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let (RuleTarget::Event(id), _) = self.0.check()? else { return Ok(Preview::default()) };
        let Some(held) = find_held(counter, id).await? else { return Ok(Preview::default()) };
        approval(counter, &held)
    }
}

impl Irreversible for Unallow {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let (target @ RuleTarget::Key(key), _) = self.0.check()? else {
            return Ok(Preview::default());
        };
        if !target.is_allowed(&counter.core()?.moderation) || counter.owners.contains(&key) {
            return Ok(Preview::default());
        }

        let events = counter.all(by_author(key), None).await?;
        if events.count == 0 {
            return Ok(Preview::default());
        }
        let action =
            format!("lets retention and storage.max_bytes remove the events of {}", key.npub());
        Ok(Preview::of(action)
            .events(events)
            .note("their wallets, lists and reports are no longer spared"))
    }
}

impl Irreversible for ReviewDecide {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let id = event_id(&self.id)?;
        let held = find_held(counter, id).await?;
        let held =
            held.ok_or_else(|| CommandError::unknown(format!("{id} is not waiting for review")))?;

        if self.approve {
            return approval(counter, &held);
        }
        Ok(Preview::deleting(format!("deletes the held event {id}"), counter.held([&held])))
    }
}

async fn find_held(
    counter: &Counter<'_>,
    id: EventId,
) -> Result<Option<PendingReview>, CommandError> {
    Ok(counter.store.pending(Some(id)).await?.pop())
}

fn approval(counter: &Counter<'_>, held: &PendingReview) -> Previewed {
    let routing = &counter.core()?.routing;
    let place = |topics: &[TopicName]| destination(&counter.private, topics);
    let mut not_joined = held.placement.topics.clone();
    not_joined.retain(|name| !routing.is_joined(name));

    // A private topic that is not joined still has readers here.
    let entered = place(&routing.joined_among(&held.placement.topics));
    let verb = if not_joined.is_empty() { "shares it in" } else { "adds it to" };
    let action = format!("approves the held event {}, and {verb} {entered}", held.event.id);
    let note = format!("no other gateway gets it in {}, which is not joined", place(&not_joined));
    Ok(Preview::of(action).events(counter.held([held])).note_if(!not_joined.is_empty(), note))
}

impl Irreversible for Share {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let id = event_id(&self.id)?;
        let events = counter.stored(&[id]).await?;
        let Some(stored) = counter.store.locate(id).await? else {
            return Err(CommandError::unknown(format!("the event {id} is not stored here")));
        };

        let Some(topic) = &self.topic else {
            Self::waiting_answer(counter, id).await?;
            return Ok(Preview::of(format!("makes the waiting answer {id} public")).events(events));
        };
        counter.require_joined(topic)?;
        Self::check_event(&stored.event, counter.private.way_out(topic))?;

        let place = destination(&counter.private, slice::from_ref(topic));
        Ok(Preview::of(format!("shares the event {id} in {place}"))
            .events(events)
            .note_if(!counter.private.contains(topic), "anyone can then read it"))
    }
}

impl Irreversible for Unhide {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let id = event_id(&self.id)?;
        Ok(Preview::of(format!("shows the event {id} and its reposts again"))
            .on_replicas(counter)
            .events(counter.stored(&[id]).await?)
            .note("streams that have withheld them send them to their relays"))
    }
}

impl Irreversible for Import {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        self.topics.iter().flatten().try_for_each(|name| counter.require_joined(name))?;

        let preview = match self.topics.as_deref() {
            Some([]) => Preview::of("stores the file's events, and adds them to no public topic")
                .note("a stream that sends all public events also sends these"),
            Some(topics) => Preview::of(format!("shares the file's events in {}", destination(&counter.private, topics)))
                .note("that includes local events, and those that are stored already")
                .note("protected events (NIP-70) enter no public topic, and stored ones stay in their own"),
            None => Preview::of(format!("shares the file's events in {}", usual_destination(counter)?))
                .note("exported events return to their own topics; --no-topics keeps all out of public topics"),
        };

        // The command line reads a file only once, so it asks without events.
        let events = if self.events.is_empty() { None } else { Some(self.count(counter).await?) };
        Ok(Preview { events, ..preview }
            .note("private events stay private; deletions and newer versions remove stored events"))
    }
}

impl Irreversible for OwnerRemove {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let npub = self.key.npub();
        if !counter.owners.contains(&self.key) {
            return Err(CommandError::unknown(format!("{npub} is not an owner")));
        }
        counter.core()?.rights.check(RightsChange::Revoke(Right::Owner(self.key)))?;

        let streams = counter.configured_streams()?;
        let has_timeline =
            streams.iter().any(|stream| stream.is_timeline() && stream.follow.contains(&self.key));
        let events = counter.all(by_author(self.key), None).await?;

        Ok(Preview::of(format!("lets retention and storage.max_bytes remove the events of {npub}"))
            .events(events)
            .note_if(events.private > 0, OTHERS_FILES)
            .note("the key of their inbox, if they have one, is deleted")
            .note_if(events.unsent > 0, "their pending events are still sent")
            .note_if(
                has_timeline,
                "the timeline goes on fetching the people they follow, until it is turned off",
            ))
    }
}

impl Irreversible for InboxOff {
    async fn preview(&self, _: &Counter<'_>) -> Previewed {
        Ok(Preview::of(format!("deletes the key of the inbox of {}", self.key.npub()))
            .note("its card never works again; stored messages stay"))
    }
}
