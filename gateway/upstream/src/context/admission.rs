//! Decides which events from a relay are context, and submits those that the limits allow.

use std::collections::{BTreeSet, HashMap};

use nostr_gateway_pipeline::{
    StoreError,
    budget::{self, Class},
    context::{ByReference, Referenced},
};
use nostr_gateway_protocol::{
    Event, PublicKey,
    context::{self, MAX_ANSWERS, Want},
    kinds,
    references::{self, Reference},
};

use super::{
    RelayContext, people,
    session::{Failure, Session},
};
use crate::{backfill::BackfillError, intake::IntakeBatch};

impl RelayContext {
    /// Whether a deletion request names a stored event of its author.
    pub async fn has_target(&self, request: &Event) -> bool {
        let targets = self.stream.reader.referenced(references::of(request)).await;
        targets.map_or(true, |targets| targets.all().any(|event| event.author == request.pubkey))
    }
}

impl Session<'_> {
    /// Whether an event is where the stream would put it. What members have written in private counts as
    /// missing, so that requests reveal nothing about it.
    fn has(&self, Referenced { placement, .. }: &Referenced) -> bool {
        self.relay.source.topics.iter().all(|topic| placement.topics.contains(topic))
            && (!placement.audience.is_private()
                || placement.is_from_relay && !self.relay.source.is_public())
    }

    /// The events among these wants that the stream has.
    pub async fn stored(&self, wants: &[Want]) -> Result<ByReference, StoreError> {
        let events = wants.iter().filter(|want| matches!(want, Want::Event(_)));
        let mut stored = self
            .context
            .stream
            .reader
            .referenced(events.map(|want| want.reference().clone()).collect())
            .await?;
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
        let (stream, source) = (&self.context.stream, &self.relay.source);
        let wants_of = |event: &Event| Vec::from_iter(Want::met_by(event).filter(&is_wanted));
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
        let (rules, mut new) = (
            source.rules_version(),
            Vec::from_iter(events.iter().map(|event| (event.id, wants_of(event)))),
        );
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
        let mut counts: HashMap<(Reference, u16), usize> = HashMap::new();
        let (mut left, mut batch) = (stream.quota.left().await?, IntakeBatch::of_context(source));
        for event in events {
            let mut has_room =
                kinds::is_request(event.kind) || source.class_of(&event.pubkey) != Class::Stranger;
            for want in wants_of(&event) {
                let Want::Answers(target) = want else {
                    has_room = true;
                    continue;
                };
                let same =
                    answers.of(&target).iter().filter(|e| e.kind == event.kind && self.has(e));
                let count = counts.entry((target, event.kind)).or_insert_with(|| same.count());
                has_room |= *count < MAX_ANSWERS;
                *count += 1;
            }
            if !has_room {
                self.context.status.lock().over_limit += 1;
            } else if left > 0 {
                left = left.saturating_sub(budget::cost(&event));
                batch.send(event, 0).await;
            }
        }
        batch.drain().await;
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
        Ok(stored
            .all()
            .filter(|event| context::has_context(event.kind))
            .map(|event| event.author)
            .collect())
    }
}
