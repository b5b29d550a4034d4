//! Decides which events from a relay are context, and submits those that the limits allow.

use std::collections::{BTreeSet, HashMap};

use nostr_gateway_pipeline::{
    StoreError,
    budget::{self, Class},
    traits::store::context::{ByReference, Referenced},
};
use nostr_gateway_protocol::{
    Event, PublicKey,
    context::{self, MAX_ANSWERS, Want},
    kinds,
    references::Reference,
};

use super::{
    people,
    session::{Failure, Session},
};
use crate::{backfill::BackfillError, receive::intake::IntakeBatch};

/// The number of answers for each target and kind.
type AnswerCounts = HashMap<(Reference, u16), usize>;

impl Session<'_> {
    /// Whether an event is where the stream would put it. What members have written in private counts as missing.
    /// Otherwise the relay could tell from the lack of a request that this gateway has the event.
    fn has(&self, Referenced { placement, .. }: &Referenced) -> bool {
        let source = &self.relay.source;
        let is_in_topics = source.topics.iter().all(|topic| placement.topics.contains(topic));
        let is_copy_of_private_stream = placement.is_from_relay && !source.is_public();
        is_in_topics && (!placement.audience.is_private() || is_copy_of_private_stream)
    }

    /// The events among these wants that the stream has.
    pub async fn stored(&self, wants: &[Want]) -> Result<ByReference, StoreError> {
        let events = wants.iter().filter(|want| matches!(want, Want::Event(_)));
        let references = events.map(|want| want.reference().clone()).collect();
        let mut stored = self.context.stream.reader.referenced(references).await?;
        stored.0.values_mut().for_each(|versions| versions.retain(|event| self.has(event)));
        Ok(stored)
    }

    /// The events among these wants that the stream lacks, sorted.
    pub async fn missing(&self, mut wants: Vec<Want>) -> Result<Vec<Want>, StoreError> {
        let stored = self.stored(&wants).await?;
        wants.retain(|want| matches!(want, Want::Event(name) if stored.of(name).is_empty()));
        wants.sort_unstable();
        Ok(wants)
    }

    /// Submits the wanted events. Returns the authors of the posts among them that are stored now.
    pub async fn admit(
        &self,
        mut events: Vec<Event>,
        is_wanted: impl Fn(&Want) -> bool,
    ) -> Result<BTreeSet<PublicKey>, BackfillError> {
        let stream = &self.context.stream;
        let source = &self.relay.source;
        let wants_of = |event: &Event| Vec::from_iter(Want::met_at_relay(event).filter(&is_wanted));
        // `IntakeSource::submit` drops a deletion request whose target is not stored.
        let is_wanted_request = |event: &Event| {
            kinds::is_request(event.kind) && people::wants_of(event.pubkey).iter().any(&is_wanted)
        };
        events.retain(|event| {
            kinds::barred_for_good(event).is_none()
                && !kinds::is_personal(event.kind)
                && (!wants_of(event).is_empty() || is_wanted_request(event))
        });
        events.iter().for_each(|event| source.seen.insert(&event.id));
        let ids = Vec::from_iter(events.iter().map(|event| Want::Event(Reference::Id(event.id))));
        let stored = self.stored(&ids).await?;
        events.retain(|event| stored.of(&Reference::Id(event.id)).is_empty());

        // Kept for asking again, if the present rules refuse these events.
        let rules = source.rules_version();
        let mut new = Vec::from_iter(events.iter().map(|event| (event.id, wants_of(event))));
        events.retain(|event| !source.is_refused(&event.id));
        let _guard = if events.is_empty() {
            None
        } else {
            source.waiting.room().await;
            Some(stream.admitting.lock().await)
        };

        let targets =
            events.iter().flat_map(wants_of).filter(|want| matches!(want, Want::Answers(_)));
        let answers =
            stream.reader.answers(targets.map(|want| want.reference().clone()).collect()).await?;
        let mut counts = AnswerCounts::new();
        let mut left = stream.quota.left().await?;
        let mut batch = IntakeBatch::of_context(source);
        for event in events {
            let has_room = self.count_answer(&event, wants_of(&event), &answers, &mut counts);
            let is_exempt =
                kinds::is_request(event.kind) || source.class_of(&event.pubkey) != Class::Stranger;
            if !has_room && !is_exempt {
                self.context.status.lock().over_limit += 1;
            } else if left > 0 {
                left = left.saturating_sub(budget::cost(&event));
                batch.send(event, 0).await;
            }
        }
        batch.drain().await;

        // If the rules have just changed, it is unknown which events the old ones have refused.
        new.retain(|(id, _)| {
            source.refusals.contains(rules, &source.url, id) || source.rules_version() != rules
        });
        self.context.add_refused(new.into_iter().flat_map(|(_, wants)| wants), rules);
        if batch.take_settled().iter().any(|(_, result)| result.failed().is_some()) {
            self.fail(Failure::NotStored);
        }
        if source.taken.is_mostly_forged() {
            return Err(BackfillError::Misbehaved(
                "nearly all events it sends are forged".to_owned(),
            ));
        }
        if left == 0 {
            return Err(BackfillError::OverQuota);
        }
        let stored = self.stored(&ids).await?;
        let posts = stored.all().filter(|event| context::has_context(event.kind));
        Ok(posts.map(|event| event.author).collect())
    }

    /// Counts an event for each target that it answers. Returns whether one of them has room for it, or it is
    /// wanted by name.
    fn count_answer(
        &self,
        event: &Event,
        wants: Vec<Want>,
        stored: &ByReference,
        counts: &mut AnswerCounts,
    ) -> bool {
        let mut has_room = false;
        for want in wants {
            let Want::Answers(target) = want else {
                has_room = true;
                continue;
            };
            let same_kind = stored
                .of(&target)
                .iter()
                .filter(|other| other.kind == event.kind && self.has(other));
            let count = counts.entry((target, event.kind)).or_insert_with(|| same_kind.count());
            has_room |= *count < MAX_ANSWERS;
            *count += 1;
        }
        has_room
    }
}
