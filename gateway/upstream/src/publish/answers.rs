//! Selects what a stream with `context` sends beside the events of its filter: the answers to its events, and
//! the profiles of their authors.
//!
//! For example, a stream brings notes with a hashtag into a topic. A member's reply lacks that hashtag, but should reach
//! the relay. Here, "of a member" means public in the stream's topics, and not delivered by this relay.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use nostr_gateway_pipeline::{
    Audience, DroppedEvent, EventReader, LogEntry, Origin, PublishCursor, Reach, Role, Scope, Seq,
    StoreError, Viewer, budget, context::Referenced,
};
use nostr_gateway_protocol::{
    Event, Filter, PublicKey,
    context::{self, MAX_ANSWERS, PROFILE_KINDS, REPLY_KINDS},
    kinds,
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{PublishSelection, RelayPublisher, RelayPublisherConfig};
use crate::quota::DailyQuota;

/// This many of an author's newest events show whether the relay needs their profile.
const MAX_AUTHOR_EVENTS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    Unrelated,
    /// It answers a note that has [`MAX_ANSWERS`] earlier ones of its kind from members.
    OverLimit,
    Context,
}

/// Decides about one page of the log.
pub struct AnswerSelection<'s> {
    choice: &'s PublishSelection,
    reader: &'s dyn EventReader,
    /// A cache of the members' answers to each target; `None` if the target is not an event of the stream.
    targets: HashMap<Reference, Option<Vec<Referenced>>>,
}

impl<'s> AnswerSelection<'s> {
    pub fn new(choice: &'s PublishSelection, reader: &'s dyn EventReader) -> Self {
        Self { choice, reader, targets: HashMap::new() }
    }

    /// How an event that the filter does not select belongs to the stream.
    pub async fn relation(&mut self, event: &Event, seq: Seq) -> Result<Relation, StoreError> {
        // A request to delete or to vanish is always context: its targets may have been sent, and can no longer be
        // looked up.
        if kinds::is_request(event.kind) {
            return Ok(Relation::Context);
        }
        if PROFILE_KINDS.contains(&event.kind) {
            self.relation_of_profile(event.pubkey, seq).await
        } else {
            self.relation_of_answer(event, seq).await
        }
    }

    /// A profile is context if the stream sends a post of its author.
    async fn relation_of_profile(
        &mut self,
        author: PublicKey,
        seq: Seq,
    ) -> Result<Relation, StoreError> {
        let mut scopes = Vec::from_iter(self.choice.topics.iter().cloned().map(Scope::Topic));
        if scopes.is_empty() {
            scopes.push(Scope::All);
        }
        for scope in scopes {
            let filter = Filter {
                authors: Some(vec![author]),
                limit: Some(MAX_AUTHOR_EVENTS),
                ..Filter::default()
            };
            let mut posts = self.scan(filter, scope).await?;
            posts.retain(|own| context::has_context(own.kind));
            for own in posts {
                if self.choice.filter.matches(&own)
                    || self.relation_of_answer(&own, seq).await? == Relation::Context
                {
                    return Ok(Relation::Context);
                }
            }
        }
        Ok(Relation::Unrelated)
    }

    /// Whether a member's event is a reply that the stream sends.
    pub async fn is_sent_reply(&mut self, event: &Event) -> Result<bool, StoreError> {
        if !REPLY_KINDS.contains(&event.kind) || context::answered(event).is_empty() {
            return Ok(false);
        }
        let stored = self.reader.referenced([Reference::Id(event.id)].into()).await?;
        let is_of_member = |reply: &&Referenced| {
            reply.is_public_in(&self.choice.topics)
                && !matches!(Origin::of_log_name(&reply.origin), Origin::Upstream { .. })
        };
        let Some(seq) = stored.all().find(is_of_member).map(|reply| reply.seq) else {
            return Ok(false);
        };
        Ok(self.relation_of_answer(event, seq).await? == Relation::Context)
    }

    async fn relation_of_answer(
        &mut self,
        event: &Event,
        seq: Seq,
    ) -> Result<Relation, StoreError> {
        let mut relation = Relation::Unrelated;
        for target in context::answered(event) {
            if !self.targets.contains_key(&target) {
                let answers = self.answers_to(&target).await?;
                self.targets.insert(target.clone(), answers);
            }
            let Some(answers) = &self.targets[&target] else { continue };
            let earlier =
                answers.iter().filter(|other| other.kind == event.kind && other.seq < seq);
            if earlier.count() < MAX_ANSWERS {
                return Ok(Relation::Context);
            }
            relation = Relation::OverLimit;
        }
        Ok(relation)
    }

    async fn answers_to(&self, target: &Reference) -> Result<Option<Vec<Referenced>>, StoreError> {
        let Self { choice, reader, .. } = self;
        let names = BTreeSet::from([target.clone()]);
        let stored = reader.referenced(names.clone()).await?;
        let Some(note) = stored.of(target).iter().find(|note| note.is_public_in(&choice.topics))
        else {
            return Ok(None);
        };
        let is_of_stream = choice.is_from_relay(&note.origin)
            || note.read(*reader).await?.is_some_and(|note| choice.filter.matches(&note));
        if !is_of_stream {
            return Ok(None);
        }
        let mut answers = reader.answers(names).await?.0.remove(target).unwrap_or_default();
        answers.retain(|answer| self.is_of_member(answer));
        Ok(Some(answers))
    }

    fn is_of_member(&self, event: &Referenced) -> bool {
        event.is_public_in(&self.choice.topics) && !self.choice.is_from_relay(&event.origin)
    }

    /// Reads what a relay may get. That leaves out what is hidden in this scope.
    async fn scan(&self, filter: Filter, scope: Scope) -> Result<Vec<Event>, StoreError> {
        let viewer = Arc::new(Viewer::from(Role::Relay { gets_local: false }));
        self.reader.scan(vec![filter], scope, viewer).collect(|event| event).await
    }

    /// The answers that were stored before the notes in this page. They were unrelated then.
    pub async fn early_answers(
        &mut self,
        page: &[LogEntry],
        from: &PublishCursor,
    ) -> Result<Vec<LogEntry>, StoreError> {
        let Self { choice, reader, .. } = *self;
        let notes = page.iter().filter(|entry| {
            choice.filter.matches(&entry.event) || choice.is_from_relay(&entry.origin)
        });
        let answers =
            reader.answers(notes.flat_map(|entry| context::names(&entry.event)).collect()).await?;
        let mut early = Vec::new();
        for answer in Vec::from_iter(answers.all().filter(|answer| answer.seq < page[0].seq)) {
            let is_in_history = answer.seq > from.started_at || answer.created_at >= from.since;
            if is_in_history
                && let Some(entry) = self.entry_of(answer).await?
                && !choice.filter.matches(&entry.event)
                && self.relation_of_answer(&entry.event, entry.seq).await? == Relation::Context
            {
                early.push(entry);
            }
        }
        Ok(early)
    }

    /// The profiles of these authors that were stored before `seq`. Later ones come with the log.
    pub async fn profiles(
        &self,
        authors: BTreeSet<PublicKey>,
        seq: Seq,
    ) -> Result<Vec<LogEntry>, StoreError> {
        let stored = self
            .reader
            .referenced(authors.into_iter().flat_map(context::profile).collect())
            .await?;
        let mut profiles = Vec::new();
        for profile in Vec::from_iter(stored.all().filter(|profile| profile.seq < seq)) {
            profiles.extend(self.entry_of(profile).await?);
        }
        Ok(profiles)
    }

    /// The first log entry of an event that may be sent, with a topic of the stream.
    pub async fn entry_of(&self, event: &Referenced) -> Result<Option<LogEntry>, StoreError> {
        if !self.is_of_member(event) {
            return Ok(None);
        }
        let topic =
            self.choice.topics.iter().find(|topic| event.placement.topics.contains(topic)).cloned();
        let filter = Filter { ids: Some(vec![event.id]), limit: Some(1), ..Filter::default() };
        let scope = topic.clone().map_or(Scope::All, Scope::Topic);
        let Some(found) = self.scan(filter, scope).await?.pop() else { return Ok(None) };
        Ok(Some(LogEntry {
            seq: event.seq,
            event: Arc::new(found),
            topic,
            reach: Reach::first(Audience::Public),
            origin: event.origin.as_str().into(),
        }))
    }
}

impl RelayPublisher {
    /// Queues a page of the log, with its context. It is safe to cancel, because it changes nothing before its last
    /// wait.
    pub(super) async fn take_with_context(&mut self, page: &[LogEntry]) -> Result<(), StoreError> {
        let RelayPublisherConfig { choice, reader, seen, context: Some(quota), .. } = &self.start
        else {
            return Ok(());
        };
        let mut selection = AnswerSelection::new(choice, &**reader);
        let now = unix_now();
        let mut entries = selection.early_answers(page, &self.cursor).await?;
        for entry in page {
            let is_selected = choice.wants(entry, &self.cursor, now);
            let may_be_context = !is_selected && choice.may_send(entry, &self.cursor, now);
            let is_context = may_be_context
                && selection.relation(&entry.event, entry.seq).await? == Relation::Context;
            if is_selected || is_context {
                entries.push(entry.clone());
            }
        }
        entries.retain(|entry| !seen(&entry.event.id));
        let posts = entries.iter().filter(|entry| context::has_context(entry.event.kind));
        let profiles = selection
            .profiles(posts.map(|entry| entry.event.pubkey).collect(), page[0].seq)
            .await?;
        let mut left = quota.left().await?;
        for entry in profiles.iter().chain(&entries) {
            // The quota is only for context. Deletions are exempt, because they must reach what was sent.
            let is_free =
                choice.filter.matches(&entry.event) || kinds::is_request(entry.event.kind);
            if !is_free && left == 0 {
                let url = choice.url.clone();
                let reason = DailyQuota::REACHED.to_owned();
                self.dropped.push(DroppedEvent { url, id: entry.event.id, at: now, reason });
                continue;
            }
            let is_queued = self.publish_queue.take(entry, Instant::now());
            if is_queued && !is_free {
                left = left.saturating_sub(budget::cost(&entry.event));
                quota.charge(budget::cost(&entry.event));
            }
        }
        Ok(())
    }
}
