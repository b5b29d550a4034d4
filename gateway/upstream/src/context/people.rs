//! Requests what the authors of fetched context have changed: their profiles, and their requests to delete or
//! to vanish. The requests of all other people are never asked for.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    Origin, StoreError, event::origin::is_from_relay, traits::store::context::Referenced,
};
use nostr_gateway_protocol::{
    Filter, PublicKey,
    context::{self, PROFILE_KINDS, Want},
    kinds::{DELETION, VANISH},
};

use super::{Note, note::person_of, session::Session};

/// Selects the changes of these people.
pub(super) fn changes_of(people: &[PublicKey], since: Option<u64>) -> Filter {
    let kinds = BTreeSet::from_iter(PROFILE_KINDS.into_iter().chain([DELETION, VANISH]));
    let authors = BTreeSet::from_iter(people.iter().copied());
    Filter {
        kinds: Some(Vec::from_iter(kinds)),
        authors: Some(Vec::from_iter(authors)),
        since,
        ..Filter::default()
    }
}

/// The wants that stand for a person's changes.
pub(super) fn wants_of(person: PublicKey) -> [Want; 2] {
    context::profile(person).map(Want::Event)
}

impl Session<'_> {
    /// The authors of these notes and of their stored context, as far as this relay may be asked about them.
    pub async fn people_of(&self, notes: &[Note]) -> Result<BTreeSet<PublicKey>, StoreError> {
        let reader = &self.context.stream.reader;
        let mut people = BTreeSet::new();
        let mut named = BTreeSet::new();
        let mut answered = BTreeSet::new();
        for want in notes.iter().flat_map(|note| &note.wants) {
            match (want, person_of(want)) {
                (_, Some(person)) => people.insert(person),
                (Want::Event(reference), None) => named.insert(reference.clone()),
                (Want::Answers(reference), None) => answered.insert(reference.clone()),
            };
        }
        let named = reader.referenced(named).await?;
        let answers = reader.answers(answered).await?;
        // With `follow`, each answer is on few of very many relays.
        let is_following = self.context.stream.is_following();
        let named = named.all().filter(|event| self.is_fetched(event));
        let answers = answers.all().filter(|event| {
            if is_following { self.is_from_here(event) } else { self.is_fetched(event) }
        });
        people.extend(named.chain(answers).map(|event| event.author));
        Ok(people)
    }

    fn is_from_here(&self, event: &Referenced) -> bool {
        is_from_relay(&event.origin, &self.relay.source.stream, &self.context.url)
    }

    /// Whether a relay has delivered the event, and this one may learn that.
    fn is_fetched(&self, event: &Referenced) -> bool {
        self.is_from_here(event)
            || !event.placement.audience.is_private()
                && matches!(Origin::of_log_name(&event.origin), Origin::Upstream { .. })
    }
}
