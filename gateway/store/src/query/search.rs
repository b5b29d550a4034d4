//! Answers the `search` of a filter (NIP-50).
//!
//! Clients page by time. So the matches are read newest first like any other index, and only a page of them is
//! ranked. A search for profiles is different: the best of all matches come first, however old they are.

use std::{cmp::Reverse, collections::HashSet, sync::Arc};

use nostr_gateway_pipeline::{Audience, StoreError};
use nostr_gateway_protocol::{Filter, PublicKey, kinds, search::Search};
use nostr_gateway_sys::clock::unix_now;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, QueryLimits},
    matches::{Matches, Wanted},
    merge::{Key, Merge, RangeReader},
    plan::{Planner, Source},
    row_filter,
};
use crate::{
    events::event_rows::RowPosition,
    memory::event_cache::EventRow,
    read::context::named_rows,
    search::{IndexReader, Names, Rank, Text, is_indexed},
};

pub(super) const TIME_AND_KIND: &str = "SELECT created_at, kind FROM events WHERE row = ?1";

/// The range of the events that a search names. The other ranges are the parts of the index.
const NAMED: Key = -1;
/// Bytes of an event's text that its rank depends on. All of it would make a page of articles slow.
const RANKED_BYTES: usize = 4 << 10;
/// Bytes of events that a page keeps in memory until it is ranked. It reads further ones a second time.
const KEPT_BYTES: usize = 1 << 20;

/// The candidates of a search, as ranges of a [`Merge`].
pub(super) struct SearchRanges {
    index: IndexReader,
    /// Newest first.
    named: Vec<RowPosition>,
}

impl SearchRanges {
    fn list(&self) -> Vec<(Key, i64)> {
        let named = self.named.first().map(|newest| (NAMED, newest.created_at));
        self.index.parts().iter().copied().chain(named).collect()
    }

    pub fn page(
        &self,
        range: Key,
        before: RowPosition,
        since: i64,
        size: usize,
    ) -> rusqlite::Result<Vec<RowPosition>> {
        if range != NAMED {
            return self.index.page(range, before, since, size);
        }
        let is_within = |place: &RowPosition| *place < before && place.created_at >= since;
        Ok(self.named.iter().copied().filter(is_within).take(size).collect())
    }
}

/// Whether the best matches of all come first, and not the newest.
pub(super) fn is_for_profiles(filter: &Filter) -> bool {
    filter.kinds.as_deref() == Some(&[kinds::PROFILE])
}

impl<'q> Planner<'q> {
    /// `None` if search is off.
    pub(super) fn search(
        &self,
        search: &Search,
        window: (i64, i64),
        stop: &impl QueryLimits,
    ) -> Result<Option<Source<'q>>, QueryEnd> {
        let Some(index) = self.memory.search.get() else { return Ok(None) };
        let filter = self.conditions.filter;
        let ranges = SearchRanges {
            index: index.reader(search, filter.kinds.as_deref())?,
            named: self.named(search)?,
        };

        if is_for_profiles(filter) && self.in_order {
            let ranked = self.rank_profiles(search, &ranges, window, stop)?;
            return Ok(Some(Source::Ranked(ranked.into_iter())));
        }
        let list = ranges.list();
        let merge = Merge::new(RangeReader::Search(ranges), list, window, self.wanted);
        Ok(Some(Source::Merge(merge)))
    }

    /// The searchable events that the search names by their id or address, newest first.
    fn named(&self, search: &Search) -> rusqlite::Result<Vec<RowPosition>> {
        let mut named = Vec::new();
        for reference in search.named_events() {
            for row in named_rows(self.connection, self.memory, &reference)? {
                let mut select = self.connection.prepare_cached(TIME_AND_KIND)?;
                let (created_at, kind) = select.query_row([row], |found| found.try_into())?;
                named.extend(is_indexed(kind).then_some(RowPosition { created_at, row }));
            }
        }
        named.sort_unstable_by_key(|place| Reverse(*place));
        Ok(named)
    }

    /// All matching profiles, best first.
    fn rank_profiles(
        &self,
        search: &Search,
        ranges: &SearchRanges,
        window: (i64, i64),
        stop: &impl QueryLimits,
    ) -> Result<Vec<RowPosition>, QueryEnd> {
        let followed = self.followed(stop)?;
        let rank = |place, author, names: &Names| {
            (Rank::of_profile(search, names, followed.contains(&author)), place)
        };

        let mut ranked = Vec::from_iter(ranges.named.iter().map(|at| (Rank::of_named(), *at)));
        for (part, _) in ranges.index.parts() {
            stop.check_time()?;
            let profiles = ranges.index.profiles(*part, window, rank)?;
            ranked.extend(profiles.into_iter().filter(|(_, place)| !ranges.named.contains(place)));
        }

        ranked.sort_unstable_by_key(|ranked| Reverse(*ranked));
        Ok(ranked.into_iter().map(|(_, place)| place).collect())
    }

    /// Whom the owners follow, as far as the order of results may show it to the viewer.
    fn followed(&self, stop: &impl QueryLimits) -> Result<HashSet<PublicKey>, QueryEnd> {
        // A public list does not say who owns this relay. The order would, so other machines must be that owner.
        let is_here = self.viewer.role().is_trusted() || self.viewer.site().is_some();
        let owners = self.memory.owners().all();
        let owners = owners.iter().filter(|owner| is_here || self.viewer.keys().contains(owner));

        let mut followed = HashSet::new();
        for owner in owners {
            let (authors, kinds) = (Some(vec![*owner]), Some(vec![kinds::FOLLOW_LIST]));
            let filter = Filter { authors, kinds, ..Filter::default() };
            let conditions = Conditions::new(self.connection, self.memory, &filter, None)?;
            let (now, scan_budget) = (unix_now(), self.scan_budget);
            let wanted = Wanted { events: 1, text: true, in_order: true, now, scan_budget };
            let Self { connection, memory, tags, viewer, .. } = *self;
            let mut lists =
                Matches::new(connection, memory, tags, &conditions, viewer, wanted, stop)?;

            // This is the list that the viewer gets at `/`. The reader of a topic may have no access there.
            if let Some((_, EventRow { json: Some(json), audience, .. })) = lists.next(stop)?
                && (audience == Audience::Public || self.conditions.topic.is_none())
            {
                let list = row_filter::parse(&json)?;
                followed.extend(list.tag_values("p").filter_map(PublicKey::parse));
            }
        }
        Ok(followed)
    }
}

/// Ranks the events of one page.
pub(super) struct RankedPage<'q> {
    planner: Planner<'q>,
    search: &'q Search,
    named: Vec<RowPosition>,
    /// Loaded for the first profile.
    followed: Option<HashSet<PublicKey>>,
    text: Text,
    /// Each with its row, and its JSON if that is kept.
    events: Vec<(Rank, i64, Option<Arc<str>>)>,
    bytes: usize,
}

impl<'q> RankedPage<'q> {
    /// `None` if the matches already come in their final order.
    pub fn of(matches: &Matches<'q>) -> rusqlite::Result<Option<Self>> {
        let planner = matches.planner();
        let filter = planner.conditions.filter;
        let Some(search) = filter.words().filter(|_| !is_for_profiles(filter)) else {
            return Ok(None);
        };
        let named = planner.named(search)?;
        let (text, events) = Default::default();
        Ok(Some(Self { planner, search, named, followed: None, text, events, bytes: 0 }))
    }

    pub fn add(
        &mut self,
        row: i64,
        json: Arc<str>,
        stop: &impl QueryLimits,
    ) -> Result<(), QueryEnd> {
        let event = row_filter::parse(&json)?;
        self.text.read(&event, RANKED_BYTES);

        let rank = if self.named.iter().any(|named| named.row == row) {
            Rank::of_named()
        } else if let Some(names) = &self.text.profile {
            let followed = match &mut self.followed {
                Some(followed) => followed,
                unknown => unknown.insert(self.planner.followed(stop)?),
            };
            Rank::of_profile(self.search, names, followed.contains(&event.pubkey))
        } else {
            Rank::default()
        };
        let rank = rank.with_relevance(self.search, &self.text);

        self.bytes += json.len();
        self.events.push((rank, row, (self.bytes <= KEPT_BYTES).then_some(json)));
        Ok(())
    }

    /// The JSON of the events, best first. Equal ones stay in the order in which they were added.
    pub fn into_events(mut self) -> impl Iterator<Item = Result<Arc<str>, StoreError>> {
        self.events.sort_by_key(|(rank, ..)| Reverse(*rank));
        let connection = self.planner.connection;
        self.events.into_iter().filter_map(|(_, row, kept)| {
            kept.map(Ok).or_else(|| row_filter::json_of(connection, row).transpose())
        })
    }
}
