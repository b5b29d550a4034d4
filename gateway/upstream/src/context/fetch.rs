//! Requests stored context in batches. A relay cuts an answer without saying so, but then it is as long as
//! the longest so far. Such a batch is requested again in halves.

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

use super::session::Session;
use crate::{
    backfill::{BackfillError, MIN_CAP, Pager, fitting, query},
    intake::IntakeBatch,
};

/// Event text of one answer that is kept in memory. A longer answer counts as cut.
const MAX_ANSWER_BYTES: usize = 4 << 20;
/// Pages and checks for the answers of one kind to one note.
const MAX_PAGES: usize = 200;

/// The events of one request.
#[derive(Default)]
struct Answer {
    events: Vec<Event>,
    bytes: usize,
}

impl Answer {
    /// Returns false, because events are submitted only after their admission.
    fn add(&mut self, event: &Event) -> bool {
        self.bytes += event.json().len();
        self.events.extend((self.bytes <= MAX_ANSWER_BYTES).then(|| event.clone()));
        false
    }
}

impl Session<'_> {
    /// Requests sorted wants. Returns the authors of the notes and answers among them.
    pub async fn fetch(
        &self,
        mut wants: Vec<Want>,
        since: Option<u64>,
    ) -> Result<BTreeSet<PublicKey>, BackfillError> {
        let stream = &self.context.stream;
        let mut authors = BTreeSet::new();
        let stored = self.stored(&wants).await?;
        // An address may have a newer version.
        wants.retain(|want| match (want, stored.of(want.reference())) {
            (Want::Event(Reference::Id(_)), [event]) => {
                authors.extend(since.is_none().then_some(event.author));
                false
            }
            _ => true,
        });
        // One shape in a request, so that no refused filter is overlooked beside an accepted one.
        let shape = |want: &Want| (discriminant(want), discriminant(want.reference()));
        for mut rest in wants.chunk_by(|a, b| shape(a) == shape(b)) {
            let mut size = self.max_values;
            while !rest.is_empty() {
                let batch = &rest[..size.clamp(1, self.max_values).min(rest.len())];
                let (count, is_cut) = self.fetch_batch(batch, since, &mut authors).await?;
                if is_cut && batch.len() > 1 {
                    size = batch.len() / 2;
                    continue;
                }
                if is_cut {
                    self.fetch_pages(&batch[0], since, &mut authors).await?;
                }
                // The next answer should be a quarter shorter than the longest.
                let longest = self.largest_answer.load(Ordering::Relaxed).max(MIN_CAP as usize);
                size = (batch.len() * longest * 3 / 4 / count.max(1)).min(batch.len() * 4);
                rest = &rest[batch.len()..];
            }
        }
        if since.is_none() && !stream.config.follow.is_empty() && self.relay.source.is_public() {
            stream.forward(&self.context.url, self.missing(wants).await?);
        }
        Ok(authors)
    }

    /// The events that a subscription has missed while the relay refused it.
    pub async fn missed(
        &self,
        filters: Vec<Filter>,
        since: u64,
    ) -> Result<Vec<Event>, BackfillError> {
        let (since, limit) = (Some(since), Some(MAX_ANSWERS as u64));
        let filters =
            Vec::from_iter(filters.into_iter().map(|filter| Filter { since, limit, ..filter }));
        let (mut unused, mut answer) = (IntakeBatch::new(&self.relay.source), Answer::default());
        query(&self.client, &mut unused, 0, &filters, |event| answer.add(event)).await?;
        Ok(answer.events)
    }

    /// Returns the most events of one filter, and whether the relay may have more.
    async fn fetch_batch(
        &self,
        wants: &[Want],
        since: Option<u64>,
        authors: &mut BTreeSet<PublicKey>,
    ) -> Result<(usize, bool), BackfillError> {
        let (mut filters, mut answer) = (Vec::new(), Answer::default());
        for filter in context::filters(wants) {
            filters.extend(fitting(
                &self.client,
                &Filter { since, limit: Some(MAX_ANSWERS as u64), ..filter },
            )?);
        }
        let mut unused = IntakeBatch::new(&self.relay.source);
        let reply =
            query(&self.client, &mut unused, 0, &filters, |event| answer.add(event)).await?;
        answer.events.sort_unstable_by_key(|event| event.id);
        answer.events.dedup_by_key(|event| event.id);
        let count = answer.events.len();
        let matches =
            |filter: &Filter| answer.events.iter().filter(|event| filter.matches(event)).count();
        // A request may also be limited as a whole, but only a filter shows what the relay returns at least.
        let longest = filters.iter().map(matches).max().unwrap_or(0).min(MAX_ANSWERS);
        let longest =
            self.largest_answer.fetch_max(longest, Ordering::Relaxed).max(MIN_CAP as usize);
        let met: HashSet<Want> =
            answer.events.iter().flat_map(context::names).map(Want::Event).collect();
        let is_complete = reply.is_complete || wants.iter().all(|want| met.contains(want));
        let is_cut = answer.bytes > MAX_ANSWER_BYTES || count >= longest && !is_complete;
        authors.extend(self.admit_answer(answer, wants).await?);
        Ok((if is_complete { 0 } else { count }, is_cut))
    }

    /// Reads the answers to one note kind by kind, so that reactions cannot displace replies.
    async fn fetch_pages(
        &self,
        want: &Want,
        since: Option<u64>,
        authors: &mut BTreeSet<PublicKey>,
    ) -> Result<(), BackfillError> {
        let (wants, span) =
            (std::slice::from_ref(want), Span { from: since.unwrap_or(0), until: u64::MAX });
        let mut unused = IntakeBatch::new(&self.relay.source);
        for filter in context::filters(wants) {
            for kind in filter.kinds.iter().flatten() {
                let filter = Filter { kinds: Some(vec![*kind]), ..filter.clone() };
                let (mut pager, mut answer) =
                    (Pager::new(&self.client, &filter, span), Answer::default());
                for _ in 0..MAX_PAGES {
                    let page = pager.next_page(&mut unused, 0, |event| answer.add(event)).await?;
                    let is_paged = (MIN_CAP as usize..MAX_ANSWERS).contains(&answer.events.len());
                    if page.is_last || !is_paged || answer.bytes > MAX_ANSWER_BYTES {
                        break;
                    }
                }
                authors.extend(self.admit_answer(answer, wants).await?);
            }
        }
        Ok(())
    }

    async fn admit_answer(
        &self,
        answer: Answer,
        wants: &[Want],
    ) -> Result<BTreeSet<PublicKey>, BackfillError> {
        // Otherwise long events that name thousands of notes could cause downloads without end.
        self.context.stream.quota.charge(answer.bytes.saturating_sub(MAX_ANSWER_BYTES) as u64);
        self.admit(answer.events, |want| wants.binary_search(want).is_ok()).await
    }
}
