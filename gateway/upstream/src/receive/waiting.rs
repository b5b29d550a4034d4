//! Serves the events of a relay that wait for the jobs of plugins.
//!
//! It fetches the profiles of their authors, which a job may need, and requests the context of those that are
//! released. It also fetches refused ones again when they are due.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    convert::Infallible,
    time::Duration,
};

use nostr_gateway_protocol::{Event, EventId, Filter, PublicKey, references::Reference};
use nostr_gateway_sys::{backoff::doubled, clock::unix_now};
use tokio::time::sleep;

use super::{
    UpstreamRelay,
    intake::IntakeBatch,
    waiting_events::{WaitingEvent, person_behind},
};
use crate::{
    backfill::BackfillError,
    relays::{Answer, Connection, Fetched, Priority},
};

/// Between two rounds while events wait. It also lets new ones share their requests.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Between two rounds otherwise, for refusals whose backoff has ended, and after failures.
const MAX_INTERVAL: Duration = Duration::from_secs(600);
/// Authors or ids in one request: so few that no usual limit of a relay cuts the answer.
const MAX_VALUES: usize = 100;

/// What one connection knows of the waiting events.
#[derive(Default)]
struct Followed {
    /// The store has been asked for those of earlier connections.
    is_loaded: bool,
    events: HashMap<EventId, WaitingEvent>,
    /// The people with waiting events whose profiles the relay has been asked for.
    asked: HashSet<PublicKey>,
}

impl UpstreamRelay {
    /// Never returns.
    pub(super) async fn serve_waiting_events(&self, client: &Connection) -> Infallible {
        let mut followed = Followed::default();
        let mut retries = self.source.retries();
        // The first round does not see what has become due in its own second.
        retries.mark_changed();
        let mut failures = 0;
        loop {
            // Boxed, because most streams never have such events.
            match Box::pin(self.serve_once(client, &mut followed)).await {
                Ok(has_more) => {
                    failures = 0;
                    if !has_more && followed.events.is_empty() {
                        tokio::select! {
                            () = self.source.waiting.has_new() => {}
                            Ok(()) = retries.changed() => {}
                            () = sleep(MAX_INTERVAL) => {}
                        }
                    }
                }
                Err(error) => {
                    let stream = &*self.source.stream;
                    let url = &*self.source.url;
                    tracing::debug!(stream, url, %error, "cannot fetch for waiting events; retrying");
                    failures += 1;
                }
            }
            // The backfill goes on only when a round has seen that events have left the queue.
            let longest =
                if self.source.waiting.has_room() { MAX_INTERVAL } else { 30 * MIN_INTERVAL };
            sleep(doubled(MIN_INTERVAL, failures, longest)).await;
        }
    }

    /// Gives a visit one round, because it ends before the jobs do.
    pub(super) async fn serve_waiting_events_once(
        &self,
        client: &Connection,
    ) -> Result<(), BackfillError> {
        self.serve_once(client, &mut Followed::default()).await.map(drop)
    }

    /// Returns whether more refused events may be due.
    async fn serve_once(
        &self,
        client: &Connection,
        followed: &mut Followed,
    ) -> Result<bool, BackfillError> {
        let began_at = unix_now();
        self.update(followed).await?;
        let people = BTreeSet::from_iter(followed.events.values().filter_map(|event| event.person));
        followed.asked.retain(|person| people.contains(person));
        let new = Vec::from_iter(people.into_iter().filter(|key| !followed.asked.contains(key)));
        for people in new.chunks(MAX_VALUES) {
            let profiles = Filter {
                kinds: Some(vec![0]),
                authors: Some(people.to_vec()),
                ..Filter::default()
            };
            self.fetch_again(client, profiles).await?;
            followed.asked.extend(people);
        }
        if !followed.events.is_empty() {
            self.source.set_profiles_fetched(began_at);
        }
        if !self.source.waiting.has_room() {
            return Ok(true);
        }
        let store = &self.backfill.store;
        let key = &self.backfill.key;
        let now = unix_now();
        let mut ids = store.due_retries(key.clone(), now, MAX_VALUES).await?;
        if ids.is_empty() {
            return Ok(false);
        }
        ids.sort_unstable();
        self.fetch_again(client, Filter { ids: Some(ids.clone()), ..Filter::default() }).await?;
        store.end_retries(key.clone(), ids, now).await?;
        Ok(true)
    }

    /// Adds the new waiting events, and removes those that have left the queue.
    async fn update(&self, followed: &mut Followed) -> Result<(), BackfillError> {
        let store = &self.backfill.store;
        let key = &self.backfill.key;
        if !followed.is_loaded {
            for event in store.waiting_events(key.clone()).await? {
                followed.events.insert(event.id, self.waiting_event(&event));
            }
            followed.is_loaded = true;
        }
        // Before the store is read, so that it has these.
        followed.events.extend(self.source.waiting.take_new().into_iter().map(|new| (new.id, new)));
        if !followed.events.is_empty() {
            let waiting = HashSet::<EventId>::from_iter(store.waiting_ids(key.clone()).await?);
            let ended = followed.events.keys().filter(|id| !waiting.contains(id));
            let names = ended.map(|id| Reference::Id(*id)).collect();
            let stored = self.backfill.reader.referenced(names).await?;
            for (id, event) in followed.events.extract_if(|id, _| !waiting.contains(id)) {
                if stored.of(&Reference::Id(id)).is_empty() {
                    continue;
                }
                self.source.taken.count_release();
                if let Some((context, note)) = self.source.context.as_ref().zip(event.note) {
                    context.add_note(note);
                }
            }
        }
        self.source.waiting.set_followed(followed.events.len());
        Ok(())
    }

    fn waiting_event(&self, event: &Event) -> WaitingEvent {
        let note = match &self.source.context {
            Some(context) if self.demand.borrow().selects(event) => Some(context.note_of(event)),
            _ => None,
        };
        WaitingEvent { id: event.id, person: person_behind(event), note }
    }

    /// Fetches and submits events, also those that were refused before.
    async fn fetch_again(&self, client: &Connection, filter: Filter) -> Result<(), BackfillError> {
        let mut batch = IntakeBatch::of_context(&self.source);
        // Some relays keep old versions of profiles.
        let filter = Filter { limit: Some(5 * MAX_VALUES as u64), ..filter };
        let mut fetch = client.fetch(&[filter], Priority::Live);
        let answer = loop {
            match batch.drain_while(fetch.next()).await? {
                Fetched::Event(event) => batch.send_again(event, 0).await,
                Fetched::End(answer) => break answer,
            }
        };
        batch.drain().await;
        let failed = batch.take_settled().iter().filter_map(|(_, result)| result.failed()).count();
        match answer {
            Answer::Partial(cause) | Answer::Refused(cause) => Err(cause.into()),
            Answer::Complete { .. } if failed > 0 => Err(BackfillError::NotTaken(failed)),
            Answer::Complete { .. } => Ok(()),
        }
    }
}
