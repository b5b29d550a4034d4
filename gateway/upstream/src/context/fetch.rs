//! Requests a relay's stored context in batches.
//!
//! A relay cuts a long response without saying so. Any response that is as long as its longest so far may therefore
//! be cut, and that batch is requested again in halves.

use std::{
    collections::{BTreeSet, HashSet},
    mem::discriminant,
    sync::atomic::Ordering,
};

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{
    Event, Filter, PublicKey,
    context::{self, MAX_ANSWERS, Want},
    references::Reference,
};

use super::{
    note::person_of,
    people,
    session::{BYTES_PER_VALUE, Failure, Session, Shape},
};
use crate::{
    backfill::{BackfillError, MIN_CAP, Pager, Reply},
    relays::{Answer, Fetched, Priority, RequestFailure},
};

/// Limit on the event JSON of one response that is kept in memory. A longer response is treated as cut.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Pages and checks for the answers of one kind to one note.
const MAX_PAGES: usize = 200;

fn shape(want: &Want) -> Shape {
    (discriminant(want), discriminant(want.reference()))
}

struct BatchResult {
    /// The events in the response, from which the next batch gets its size. 0 if the response is surely complete.
    count: usize,
    /// The relay may have more.
    is_cut: bool,
}

/// The events of one request.
#[derive(Default)]
struct Received {
    events: Vec<Event>,
    bytes: usize,
}

impl Received {
    fn add(&mut self, event: Event) {
        self.bytes += event.json().len();
        if self.bytes <= MAX_RESPONSE_BYTES {
            self.events.push(event);
        }
    }
}

impl Session<'_> {
    /// Requests sorted wants. Returns the authors of the notes and answers among them.
    pub async fn fetch(
        &self,
        mut wants: Vec<Want>,
        since: Option<u64>,
        priority: Priority,
    ) -> Result<BTreeSet<PublicKey>, BackfillError> {
        let stream = &self.context.stream;
        let mut authors = BTreeSet::new();
        let stored = self.stored(&wants).await?;
        // Stored ids are not requested. Stored addresses are, because they may have a newer version.
        wants.retain(|want| match (want, stored.of(want.reference())) {
            (Want::Event(Reference::Id(_)), [event]) => {
                if since.is_none() {
                    authors.insert(event.author);
                }
                false
            }
            _ => true,
        });
        // Each request has wants of one shape, so that the length of the response says something about its filters.
        for mut rest in wants.chunk_by(|a, b| shape(a) == shape(b)) {
            let is_by_tag = matches!(rest.first(), Some(Want::Answers(_)));
            let max_size = || if is_by_tag { self.max_tag_values() } else { self.max_values() };
            let mut size = max_size();
            while rest
                .first()
                .is_some_and(|want| !self.refused_shapes.lock().contains(&shape(want)))
            {
                let batch = &rest[..size.clamp(1, max_size()).min(rest.len())];
                let BatchResult { count, is_cut } =
                    self.fetch_batch(batch, since, priority, &mut authors).await?;
                if is_cut && batch.len() > 1 {
                    size = batch.len() / 2;
                    continue;
                }
                if is_cut {
                    self.fetch_pages(&batch[0], since, priority, &mut authors).await?;
                }
                // Sizes the next batch for a response that is a quarter shorter than the longest so far.
                let longest = self.largest_answer.load(Ordering::Relaxed).max(MIN_CAP as usize);
                let fitting = batch.len() * longest * 3 / 4 / count.max(1);
                size = fitting.min(batch.len() * 4);
                rest = &rest[batch.len()..];
            }
        }
        if since.is_none() && stream.is_following() && self.relay.source.is_public() {
            wants.retain(|want| person_of(want).is_some());
            stream.discover(self.missing(wants).await?);
        }
        Ok(authors)
    }

    /// Fetches these people's new profiles, and their requests to delete or to vanish.
    pub async fn fetch_changes(
        &self,
        people: &[PublicKey],
        since: u64,
        priority: Priority,
    ) -> Result<(), BackfillError> {
        let span = Span { from: since, until: u64::MAX };
        for people in people.chunks(self.max_values()) {
            let mut wants = Vec::from_iter(people.iter().copied().flat_map(people::wants_of));
            wants.sort_unstable();
            for filter in self.client.fit(&people::changes_of(people, None)) {
                let mut received = Received::default();
                let pager = Pager::new(&self.batch, &filter, span);
                let paged = self.read_pages(pager, usize::MAX, priority, &mut received).await;
                self.admit_received(received, &wants).await?;
                match paged {
                    Err(BackfillError::Unanswered(cause)) => self.unanswered(cause)?,
                    paged => paged?,
                }
            }
        }
        Ok(())
    }

    /// Sends one request, and submits its events. Adds their authors to `authors`.
    async fn fetch_batch(
        &self,
        wants: &[Want],
        since: Option<u64>,
        priority: Priority,
        authors: &mut BTreeSet<PublicKey>,
    ) -> Result<BatchResult, BackfillError> {
        let bounded = |filter| Filter { since, limit: Some(MAX_ANSWERS as u64), ..filter };
        let filters = Vec::from_iter(context::filters(wants).into_iter().map(bounded));
        let mut received = Received::default();
        let longest = self.largest_answer.load(Ordering::Relaxed).max(MIN_CAP as usize);
        let fetch = self.batch.fetch(&filters, priority, longest as u64);
        let answer = fetch.for_each(|event| received.add(event)).await?;
        received.events.sort_unstable_by_key(|event| event.id);
        received.events.dedup_by_key(|event| event.id);
        let count = received.events.len();
        if filters.iter().any(|filter| self.client.refused_values(filter) > 0) {
            self.context.has_refused_values.store(true, Ordering::Relaxed);
        }
        // As they were sent.
        let filters = Vec::from_iter(filters.iter().flat_map(|filter| self.client.fit(filter)));
        let matches =
            |filter: &Filter| received.events.iter().filter(|event| filter.matches(event)).count();
        // Counted per filter, because only that gives a lower bound for the relay's limit. The limit may also apply to
        // all filters together, so `is_cut` uses the total.
        let length = filters.iter().map(matches).max().unwrap_or(0).min(MAX_ANSWERS);
        self.largest_answer.fetch_max(length, Ordering::Relaxed);
        let met: HashSet<Want> =
            received.events.iter().flat_map(context::names).map(Want::Event).collect();
        let has_all = wants.iter().all(|want| met.contains(want));
        let is_complete = has_all || answer == Answer::Complete { is_exhaustive: true };
        let exceeds_budget = answer == Answer::Partial(RequestFailure::Cut) && count > 0;
        let is_cut = received.bytes > MAX_RESPONSE_BYTES
            || (count >= longest || exceeds_budget) && !is_complete;
        authors.extend(self.admit_received(received, wants).await?);
        match answer {
            Answer::Complete { .. } => {}
            Answer::Partial(_) if has_all || exceeds_budget => {}
            Answer::Partial(cause) => self.unanswered(cause)?,
            Answer::Refused(cause) => {
                self.unanswered(cause)?;
                self.refused_shapes.lock().extend(wants.first().map(shape));
            }
        }
        Ok(BatchResult { count: if is_complete { 0 } else { count }, is_cut })
    }

    /// Records a request that got no complete response. Fails if further requests would get none either.
    fn unanswered(&self, cause: RequestFailure) -> Result<(), BackfillError> {
        if cause == RequestFailure::Cut {
            return Err(cause.into());
        }

        self.fail(Failure::Unanswered(cause.clone()));
        match cause {
            RequestFailure::Silent(_) | RequestFailure::RateLimited(_) => Err(cause.into()),
            _ => Ok(()),
        }
    }

    /// Reads the answers to one note kind by kind, so that reactions cannot displace replies.
    async fn fetch_pages(
        &self,
        want: &Want,
        since: Option<u64>,
        priority: Priority,
        authors: &mut BTreeSet<PublicKey>,
    ) -> Result<(), BackfillError> {
        let wants = std::slice::from_ref(want);
        let span = Span { from: since.unwrap_or(0), until: u64::MAX };
        for filter in context::filters(wants) {
            for kind in filter.kinds.iter().flatten() {
                let filter = Filter { kinds: Some(vec![*kind]), ..filter.clone() };
                let mut received = Received::default();
                let pager = Pager::new(&self.batch, &filter, span);
                let paged = self.read_pages(pager, MAX_ANSWERS, priority, &mut received).await;
                authors.extend(self.admit_received(received, wants).await?);
                match paged {
                    Err(BackfillError::Unanswered(cause)) => self.unanswered(cause)?,
                    paged => paged?,
                }
            }
        }
        Ok(())
    }

    /// Reads pages until there are no more, or `max_events` have come.
    async fn read_pages(
        &self,
        mut pager: Pager<'_>,
        max_events: usize,
        priority: Priority,
        received: &mut Received,
    ) -> Result<(), BackfillError> {
        for _ in 0..MAX_PAGES {
            let mut fetch = pager.fetch(priority);
            let answer = loop {
                match fetch.next().await? {
                    Fetched::Event(event) if pager.record(&event) => received.add(event),
                    Fetched::Event(_) => {}
                    Fetched::End(answer) => break answer,
                }
            };
            let is_whole = matches!(answer, Answer::Complete { .. });
            let page = pager.advance(&Reply { answer, mismatched: fetch.mismatched() })?;
            let count = received.events.len();
            let is_too_short_to_be_cut = count < MIN_CAP as usize && is_whole;
            let is_enough = count >= max_events || received.bytes > MAX_RESPONSE_BYTES;
            if page.is_last || is_too_short_to_be_cut || is_enough {
                break;
            }
        }
        Ok(())
    }

    async fn admit_received(
        &self,
        received: Received,
        wants: &[Want],
    ) -> Result<BTreeSet<PublicKey>, BackfillError> {
        let bytes = received.bytes + wants.len() * BYTES_PER_VALUE;
        self.transferred.fetch_add(bytes as u64, Ordering::Relaxed);
        // Charges the quota for the bytes that were not kept in memory. If they were free, long events that name
        // thousands of notes could cause endless downloads.
        self.context.stream.quota.charge(received.bytes.saturating_sub(MAX_RESPONSE_BYTES) as u64);
        self.admit(received.events, |want| wants.binary_search(want).is_ok()).await
    }
}
