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
    EventReader, LogEntry, Origin, Role, Scope, Seq, StoreError, StreamRelay, Viewer,
    event::origin::is_from_relay,
    sending::{Chosen, PublishSelection, SendSettings},
    traits::store::context::Referenced,
};
use nostr_gateway_protocol::{
    Event, Filter, PublicKey,
    context::{self, MAX_ANSWERS, PROFILE_KINDS, REPLY_KINDS},
    kinds,
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;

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
    relay: &'s StreamRelay,
    settings: &'s SendSettings,
    reader: &'s dyn EventReader,
    /// A cache of the members' answers to each target; `None` if the target is not an event of the stream.
    targets: HashMap<Reference, Option<Vec<Referenced>>>,
}

impl<'s> AnswerSelection<'s> {
    pub fn new(
        relay: &'s StreamRelay,
        settings: &'s SendSettings,
        reader: &'s dyn EventReader,
    ) -> Self {
        Self { relay, settings, reader, targets: HashMap::new() }
    }

    /// The entries that are meant for the relay, for themselves or as context.
    pub async fn choose_from(
        &mut self,
        selection: &PublishSelection,
        entries: Vec<LogEntry>,
    ) -> Result<Vec<(LogEntry, Chosen)>, StoreError> {
        let now = unix_now();
        let mut all = Vec::new();
        for entry in entries {
            let Ok(chosen) = selection.choose(&entry, now) else { continue };
            if !chosen.only_as_context
                || self.relation(&entry.event, entry.seq).await? == Relation::Context
            {
                all.push((entry, chosen));
            }
        }
        Ok(all)
    }

    fn is_from_relay(&self, origin: &str) -> bool {
        is_from_relay(origin, &self.relay.stream, &self.relay.url)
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
        let mut scopes = Vec::from_iter(self.settings.topics.iter().cloned().map(Scope::Topic));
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
                if self.settings.filter.matches(&own)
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
            reply.is_public_in(&self.settings.topics)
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
        let Self { settings, reader, .. } = self;
        let names = BTreeSet::from([target.clone()]);
        let stored = reader.referenced(names.clone()).await?;
        let Some(note) = stored.of(target).iter().find(|note| note.is_public_in(&settings.topics))
        else {
            return Ok(None);
        };
        let is_of_stream = self.is_from_relay(&note.origin)
            || note.read(*reader).await?.is_some_and(|note| settings.filter.matches(&note));
        if !is_of_stream {
            return Ok(None);
        }
        let mut answers = reader.answers(names).await?.0.remove(target).unwrap_or_default();
        answers.retain(|answer| self.is_of_member(answer));
        Ok(Some(answers))
    }

    pub fn is_of_member(&self, event: &Referenced) -> bool {
        event.is_public_in(&self.settings.topics) && !self.is_from_relay(&event.origin)
    }

    /// Reads what a relay may get. That leaves out what is hidden in this scope.
    async fn scan(&self, filter: Filter, scope: Scope) -> Result<Vec<Event>, StoreError> {
        let viewer = Arc::new(Viewer::from(Role::Relay { gets_local: false }));
        self.reader.scan(vec![filter], scope, viewer).collect(|event| event).await
    }
}
