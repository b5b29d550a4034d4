//! Compares scans, counts and id sets with a naive filter in memory, on random events and filters.
//!
//! A failed case is printed with its seed, which reproduces it.

mod plans;
mod world;

use std::{
    cell::{Cell, RefCell},
    cmp::Reverse,
    collections::HashSet,
    sync::Arc,
    thread,
    time::Instant,
};

use nostr_gateway_pipeline::{Count, IdSet, PrivateTopics, Scope, StoreError, Viewer};
use nostr_gateway_protocol::{
    Event, Filter, VerifiedEvent, client_message, search::Search, test_events::Author,
};
use rusqlite::Connection;

use super::{
    conditions::Conditions,
    limits::{QueryEnd, ScanBudget, TimeAndRowLimit},
    matches::{Matches, Wanted},
};
use crate::{database::open, memory::MemoryIndex, tag_index::TagIndex};
use world::{Dice, Held, SHAPES, World, empty_store, topic, write};

impl World {
    /// All events that match the filter, ignoring its limit.
    fn naive<'w>(
        &'w self,
        filter: &Filter,
        scope: &Scope,
        viewer: &Viewer,
    ) -> Vec<&'w VerifiedEvent> {
        // The parties of a message read it in any topic.
        let is_message =
            |event: &Event| nostr_gateway_protocol::kinds::is_for_parties_only(event.kind);
        let in_scope = |held: &Held| {
            let is_open = !held.private || is_message(&held.event);
            match scope {
                Scope::Topic(name) => {
                    held.topics.contains(name.as_str()) && (is_open || viewer.may_read_topic(name))
                }
                Scope::All => {
                    is_open || held.topics.iter().any(|name| viewer.may_read_topic(&topic(name)))
                }
            }
        };
        let reads_newer = |event: &Event| {
            filter.ids.is_none()
                && event.identifier().is_some()
                && self.held.iter().take_while(|held| held.event.id != event.id).any(|held| {
                    let newer = &held.event;
                    (newer.pubkey, newer.kind, newer.identifier())
                        == (event.pubkey, event.kind, event.identifier())
                        && in_scope(held)
                })
        };
        let phrases = filter.words().map(phrases);
        self.held
            .iter()
            .filter(|held| {
                filter.matches(&held.event)
                    && in_scope(held)
                    && !reads_newer(&held.event)
                    && phrases.as_ref().is_none_or(|phrases| has_words(held, phrases))
            })
            .map(|held| &held.event)
            .filter(|event| {
                !event.is_expired(1_000_000_000) && (!is_message(event) || viewer.is_party(event))
            })
            .collect()
    }

    fn try_cases(&self, seed: u64) {
        let connection = self.connection();
        let forgetful = MemoryIndex::default();
        for case in 0..cases() {
            let mut dice = Dice(seed ^ case << 20);
            let mut filters: Vec<_> =
                (0..=dice.roll(8).saturating_sub(5)).map(|_| self.filter(&mut dice)).collect();
            let searching = filters.iter().position(|filter| filter.words().is_some());
            if let Some(n) = searching {
                filters = vec![filters.swap_remove(n)];
            }
            let viewer = self.viewer(&mut dice);
            let scope = match dice.roll(8) {
                0 => Scope::Topic(topic("x")),
                1 => Scope::Topic(topic("secret")),
                2 if dice.one_in(8) => Scope::Topic(topic("nowhere")),
                _ => Scope::All,
            };
            let forgets = dice.one_in(8) && searching.is_none();
            let memory = if forgets { &forgetful } else { &*self.store.memory };
            let scan_budget = if dice.one_in(3) { ScanBudget::USUAL } else { small(&mut dice) };
            let asked = Asked {
                connection: &connection,
                memory,
                scope: &scope,
                viewer: &viewer,
                scan_budget,
            };
            if let Err(wrong) = self.try_case(&asked, &filters, &mut dice) {
                let texts: Vec<_> =
                    filters.iter().map(|f| serde_json::to_string(f).unwrap()).collect();
                panic!(
                    "{wrong}\n  store {:?}, seed {seed}, case {case}\n  {scope:?}, {viewer:?}\n  \
                     {scan_budget:?}\n  {texts:#?}",
                    self.shape.name
                );
            }
        }
    }

    fn try_case(
        &self,
        asked: &Asked<'_>,
        filters: &[Filter],
        dice: &mut Dice,
    ) -> Result<(), String> {
        let Asked { connection, memory, scope, viewer, scan_budget } = *asked;
        let stop = TimeAndRowLimit::new(|| false, None, u64::MAX);
        let mut found: Vec<_> = filters.iter().map(|f| self.naive(f, scope, viewer)).collect();
        if filters[0].words().is_some() {
            // Only the search knows the order of its matches.
            let newest_first = found[0].clone();
            let all = Filter { limit: None, ..filters[0].clone() };
            let (ranked, _) = asked.scan(&[all])?;
            let mut sorted = ranked.clone();
            sorted.sort_unstable();
            found[0].sort_unstable_by(|a, b| a.json().cmp(b.json()));
            let expected: Vec<_> = found[0].iter().map(|event| event.json().clone()).collect();
            same("search", &sorted, &expected)?;
            let by_rank: Vec<_> =
                ranked.iter().map(|json| found[0][sorted.binary_search(json).unwrap()]).collect();
            found[0] = by_rank;

            // A limit takes the best profiles, but the newest of other events.
            if !super::search::is_for_profiles(&filters[0]) {
                let limit = filters[0].limit.map_or(usize::MAX, |l| usize::try_from(l).unwrap());
                let page = HashSet::<_>::from_iter(newest_first.iter().take(limit).map(|e| e.id));
                found[0].sort_by_key(|event| !page.contains(&event.id));
            }
        }

        // One filter finds no event twice, and hashing is slow in a debug build.
        let is_single = filters.len() == 1;
        let (mut expected, mut seen, mut cut) = (Vec::new(), HashSet::new(), false);
        for (filter, found) in filters.iter().zip(&found) {
            let limit = filter.limit.map_or(usize::MAX, |l| usize::try_from(l).unwrap());
            cut |= found.len() > limit;
            let taken = found.iter().take(limit).filter(|event| is_single || seen.insert(event.id));
            expected.extend(taken.map(|event| event.json().clone()));
        }
        let (sent, complete) = asked.scan(filters)?;
        same("scan", &sent, &expected)?;
        if complete && cut {
            return Err("the scan claims to be complete".into());
        }
        let below = |(filter, found): (&Filter, &Vec<_>)| {
            filter.matches_nothing() || filter.limit.is_none_or(|limit| limit > found.len() as u64)
        };
        if !complete && filters.iter().zip(&found).all(below) {
            return Err("the scan does not know that it is complete".into());
        }

        let failed = |error: StoreError| error.to_string();
        let all = if is_single {
            found[0].len()
        } else {
            found.iter().flatten().map(|event| event.id).collect::<HashSet<_>>().len()
        };
        let counted =
            super::count::run(connection, memory, filters, scope, viewer, scan_budget, &stop)
                .map_err(failed)?;
        same("count", &counted.count, &(all as u64))?;

        let limit = filters[0].limit.map_or(usize::MAX, |l| usize::try_from(l).unwrap());
        let mut expected: Vec<_> =
            found[0].iter().take(limit).map(|event| (event.created_at, event.id)).collect();
        // The exact number, one less, or plenty.
        let max = match dice.roll(3) {
            0 => expected.len().saturating_sub(1),
            1 => expected.len(),
            _ => 1_000,
        };
        let filter = &filters[0];
        let ids =
            super::ids::run(connection, memory, filter, scope, viewer, max, scan_budget, &stop)
                .map_err(failed)?;
        match ids {
            IdSet::TooMany if expected.len() > max => Ok(()),
            IdSet::TooMany => Err("too many ids".into()),
            IdSet::All(mut ids) => {
                // Both usually have this order already.
                ids.sort_unstable_by_key(|&(created_at, id)| (Reverse(created_at), id));
                expected.sort_unstable_by_key(|&(created_at, id)| (Reverse(created_at), id));
                same("ids", &ids, &expected)
            }
        }
    }
}

#[derive(Clone, Copy)]
struct Asked<'a> {
    connection: &'a Connection,
    memory: &'a MemoryIndex,
    scope: &'a Scope,
    viewer: &'a Viewer,
    scan_budget: ScanBudget,
}

impl Asked<'_> {
    /// The events sent for a REQ, and whether the scan reports them as complete.
    fn scan(&self, filters: &[Filter]) -> Result<(Vec<Arc<str>>, bool), String> {
        let Asked { connection, memory, scope, viewer, scan_budget } = *self;
        let stop = TimeAndRowLimit::new(|| false, None, u64::MAX);
        let sent = RefCell::new(Vec::new());
        let send = |json| {
            sent.borrow_mut().push(json);
            Ok::<_, QueryEnd>(())
        };
        let answer =
            super::scan::run(connection, memory, filters, scope, viewer, scan_budget, &stop, send);
        let (_, complete) = answer.map_err(|end| format!("scan: {end:?}"))?;
        Ok((
            sent.into_inner(),
            complete == nostr_gateway_protocol::client_message::Completeness::Finish,
        ))
    }
}

/// The terms of a search as they occur in [`Held::words`], and whether each is excluded.
fn phrases(search: &Search) -> Vec<(String, bool)> {
    let mut phrases = Vec::new();
    for term in search.terms().iter().filter(|term| !term.words.is_empty()) {
        let end = if term.prefix { "" } else { " " };
        phrases.push((format!(" {}{end}", term.words), term.excluded));
    }
    phrases
}

/// Whether an event matches a search, which needs a term that is not excluded.
fn has_words(held: &Held, phrases: &[(String, bool)]) -> bool {
    phrases.iter().any(|(_, excluded)| !*excluded)
        && phrases.iter().all(|(text, excluded)| held.words.contains(text.as_str()) != *excluded)
}

/// Limits so small that every plan is abandoned midway, even in a small store.
fn small(dice: &mut Dice) -> ScanBudget {
    ScanBudget {
        walk_ahead: 1 + dice.roll(8) as i64,
        rows_per_match: dice.roll(4) as i64,
        few_ranges: dice.roll(4),
        few_candidates: dice.roll(4) as u64,
        sample: dice.roll(6),
        max_wait: dice.roll(12) as u64,
    }
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, found: &T, expected: &T) -> Result<(), String> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{what}:\n  found    {found:?}\n  expected {expected:?}"))
}

/// Number of cases per store. CI asks for more.
fn cases() -> u64 {
    let wanted = std::env::var("PLANNER_CASES").ok().map(|text| text.parse().unwrap());
    wanted.unwrap_or(4_000)
}

#[test]
fn the_planner_returns_the_same_events_as_a_naive_filter() {
    const SEED: u64 = 20_240_325;
    thread::scope(|scope| {
        for (shape, seed) in SHAPES.iter().zip(SEED..) {
            scope.spawn(move || World::new(shape, &mut Dice(seed)).try_cases(seed));
        }
    });
}

#[test]
fn a_cached_event_expires() {
    const EXPIRES_AT: u64 = 4_000_000_000;
    let (dir, store) = empty_store();
    let event = Author::new(1).verified(1, 1, &[&["expiration", &EXPIRES_AT.to_string()]], "");
    write(&store, &event, &[], &PrivateTopics::default());
    let connection = open::reader(&dir.path().join("gateway.db")).unwrap();
    let (filter, viewer) = (Filter::default(), Viewer::default());
    let conditions = Conditions::new(&connection, &store.memory, &filter, None).unwrap();
    let stop = TimeAndRowLimit::new(|| false, None, u64::MAX);
    let tags = TagIndex::new(&connection, &store.memory.tags);
    let found_at = |now: u64| {
        let scan_budget = ScanBudget::USUAL;
        let wanted = Wanted { events: 1, text: true, in_order: true, now, scan_budget };
        let mut matches =
            Matches::new(&connection, &store.memory, &tags, &conditions, &viewer, wanted, &stop)
                .unwrap();
        matches.next(&stop).unwrap().map(|(row, _)| row)
    };
    let row = found_at(EXPIRES_AT - 1).unwrap();
    assert!(store.memory.events.get(row).is_some());
    assert_eq!(found_at(EXPIRES_AT), None);
}

/// NIP-45 requires this.
#[test]
fn a_count_that_reaches_a_limit_is_marked_as_approximate() {
    let (dir, store) = empty_store();
    for n in 0..50_u64 {
        let event = Author::new(1).verified(n, 1, &[], &n.to_string());
        write(&store, &event, &[], &PrivateTopics::default());
    }
    let connection = open::reader(&dir.path().join("gateway.db")).unwrap();
    let count = |filters: &[&str], until: Option<Instant>, rows: u64| {
        let filters: Vec<_> = filters.iter().map(|text| Filter::parse(text).unwrap()).collect();
        let stop = TimeAndRowLimit::new(|| false, until, rows);
        let (viewer, scan_budget) = (Viewer::default(), ScanBudget::USUAL);
        let scope = Scope::All;
        let Count { count, approximate, .. } = super::count::run(
            &connection,
            &store.memory,
            &filters,
            &scope,
            &viewer,
            scan_budget,
            &stop,
        )
        .unwrap();
        (count, approximate, client_message::count("c", count, approximate, None))
    };
    let exact = |count| (count, false, format!(r#"["COUNT","c",{{"count":{count}}}]"#));
    let about =
        |count| (count, true, format!(r#"["COUNT","c",{{"count":{count},"approximate":true}}]"#));
    assert_eq!(count(&["{}"], None, 50), exact(50));
    assert_eq!(count(&["{}"], None, 49), about(49));
    assert_eq!(count(&[r#"{"kinds":[1]}"#], None, 10), about(10));
    // The limit applies to the whole query; events found before are counted.
    let two = [r#"{"since":40}"#, r#"{"until":9}"#];
    assert_eq!(count(&two, None, 20), exact(20));
    assert_eq!(count(&two, None, 15), about(15));
    let past = Instant::now();
    assert_eq!(count(&["{}"], Some(past), u64::MAX), about(0));
}

/// If nothing matches, no row is read, so reading index entries must also check the time.
#[test]
fn the_time_limit_applies_without_matching_rows() {
    let (dir, store) = empty_store();
    let public = PrivateTopics::default();
    for n in 0..2_000_u64 {
        let author = Author::new(u8::try_from(n % 50).unwrap() + 1);
        // All in one second, as in a burst.
        let event = author.verified(1_000, 1, &[&["t", "x"]], &n.to_string());
        write(&store, &event, &[], &public);
    }
    let connection = open::reader(&dir.path().join("gateway.db")).unwrap();
    let viewer = Viewer::default();
    for filter in [
        // A time scan, the ranges of a tag, and a comparison of both.
        r#"{"kinds":[7,8,9,10,11,12,13,14,15,16]}"#,
        r##"{"#t":["x"],"#e":["y"]}"##,
        "{}",
    ] {
        let filter = Filter::parse(filter).unwrap();
        let conditions = Conditions::new(&connection, &store.memory, &filter, None).unwrap();
        let looks = Cell::new(0);
        let gone = || {
            looks.set(looks.get() + 1);
            looks.get() > 5
        };
        let stop = TimeAndRowLimit::new(gone, None, u64::MAX);
        let wanted = Wanted {
            events: 1,
            text: false,
            in_order: true,
            now: 2_000,
            scan_budget: ScanBudget { walk_ahead: 1_000_000, ..ScanBudget::USUAL },
        };
        let read = || -> Result<(), QueryEnd> {
            let memory = MemoryIndex::default();
            let tags = TagIndex::new(&connection, &store.memory.tags);
            let mut matches =
                Matches::new(&connection, &memory, &tags, &conditions, &viewer, wanted, &stop)?;
            while matches.next(&stop)?.is_some() {}
            Ok(())
        };
        assert!(matches!(read(), Err(QueryEnd::Stopped)), "{filter:?}");
        assert_eq!(looks.get(), 6, "the query must stop at once: {filter:?}");
    }
}
