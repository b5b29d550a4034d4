//! Decides when the relays that are not open are visited. Has no I/O. Times are Unix seconds, because a laptop
//! sleeps.
//!
//! A relay is visited after each start, then daily, and when it gets a new author. The notes of all relays come first,
//! then context, and then deletions.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use nostr_gateway_protocol::context::Want;
use nostr_gateway_sys::backoff::doubled;

use super::{relay_address::RelayAddress, relay_authors::PlannedQuery, status::VisitStatus};
use crate::receive::VisitError;

pub(super) const VISIT_INTERVAL_S: u64 = 86_400;
const MIN_BACKOFF: Duration = Duration::from_secs(120);
const MAX_BACKOFF: Duration = Duration::from_secs(6 * 3_600);
/// Lookups at one relay are gathered for this long after a visit.
const MIN_LOOKUP_INTERVAL_S: u64 = 5;
/// Wants that wait for one relay. The next daily pass finds further ones.
const MAX_WANTS: usize = 5_000;
/// After so many failures in a row, wants are left to the next daily pass: old hints often name dead relays.
const MAX_LOOKUP_FAILURES: u32 = 3;

/// What a visit is for. The first ones go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Errand {
    Notes,
    /// Named events.
    Lookup,
    /// The context of stored notes. It waits until the notes of all relays are there.
    Answers,
    /// Those of stored events, at a relay that is not read for notes.
    Deletions,
}

#[derive(Debug, Clone, Copy, Default)]
struct Due {
    at: u64,
    failures: u32,
}

impl Due {
    const fn after(seconds: u64, now: u64) -> Self {
        Self { at: now + seconds, failures: 0 }
    }

    fn fail(&mut self, now: u64) {
        self.at = now + doubled(MIN_BACKOFF, self.failures, MAX_BACKOFF).as_secs();
        self.failures = self.failures.saturating_add(1);
    }

    /// A later time was set while the clock was ahead.
    const fn has_come(self, now: u64) -> bool {
        self.at <= now || self.at > now + VISIT_INTERVAL_S
    }
}

#[derive(Debug, Default)]
struct Record {
    /// `None` if the relay is not asked for that.
    notes: Option<Due>,
    answers: Option<Due>,
    deletions: Option<Due>,
    lookup: Due,
    wants: Vec<Want>,
    /// How many of them the last lookup has requested. Later ones wait for the next.
    requested_wants: usize,
    /// Relays with more authors go first.
    authors: usize,
    is_open: bool,
    in_flight: Option<Errand>,
    /// Its queries have changed during that visit.
    is_outdated: bool,
}

impl Record {
    /// The errands whose time has come, each with its failures in a row.
    fn due(&self, now: u64) -> impl Iterator<Item = (Errand, u32)> {
        let lookup = if self.wants.is_empty() { None } else { Some(self.lookup) };
        let all = [
            (Errand::Notes, self.notes),
            (Errand::Lookup, lookup),
            (Errand::Answers, self.answers),
            (Errand::Deletions, self.deletions),
        ];
        all.into_iter().filter_map(move |(errand, due)| {
            let due = due.filter(|due| due.has_come(now) && !self.is_open)?;
            Some((errand, due.failures))
        })
    }

    fn dues(&mut self) -> impl Iterator<Item = &mut Due> {
        self.notes.iter_mut().chain(&mut self.answers).chain(&mut self.deletions)
    }

    /// Drops the requested wants, unless the lookup has failed and is repeated.
    fn settle_wants(&mut self) {
        let is_repeated = (1..MAX_LOOKUP_FAILURES).contains(&self.lookup.failures);
        if !is_repeated {
            self.wants = self.wants.split_off(self.requested_wants);
        }
    }

    /// Sets the next times after a visit.
    fn reschedule(&mut self, errand: Errand, result: &Result<(), VisitError>, now: u64) {
        if let Err(VisitError::Unavailable(_)) = result {
            self.dues().filter(|due| due.has_come(now)).for_each(|due| due.fail(now));
            self.lookup.fail(now);
            return;
        }
        let (due, interval) = match errand {
            Errand::Notes => (self.notes.as_mut(), VISIT_INTERVAL_S),
            Errand::Lookup => (Some(&mut self.lookup), MIN_LOOKUP_INTERVAL_S),
            Errand::Answers => (self.answers.as_mut(), VISIT_INTERVAL_S),
            Errand::Deletions => (self.deletions.as_mut(), VISIT_INTERVAL_S),
        };
        match due {
            Some(due) if result.is_ok() => *due = Due::after(interval, now),
            Some(due) => due.fail(now),
            None => {}
        }
        if errand == Errand::Notes
            && result.is_ok()
            && let Some(answers) = &mut self.answers
        {
            *answers = Due::default();
        }
        if self.is_outdated {
            self.hasten();
        }
    }

    /// Makes it due now, or after the visit in flight, unless it is failing.
    fn hasten(&mut self) {
        self.is_outdated = self.in_flight.is_some();
        self.dues().filter(|due| due.failures == 0).for_each(|due| due.at = 0);
    }
}

#[derive(Debug, Default)]
pub(super) struct Visits(BTreeMap<RelayAddress, Record>);

impl Visits {
    /// Records what a relay is asked. A new relay is due at once, and so is one whose authors have changed.
    pub fn assign(
        &mut self,
        relay: &RelayAddress,
        query: &PlannedQuery,
        has_context: bool,
        has_new_authors: bool,
    ) {
        let record = self.0.entry(relay.clone()).or_default();
        record.authors = query.notes.len() + query.answers.len();
        let keep = |due: Option<Due>, is_asked: bool| is_asked.then_some(due.unwrap_or_default());
        record.notes = keep(record.notes, !query.notes.is_empty());
        record.answers = keep(record.answers, has_context && record.authors > 0);
        record.deletions =
            keep(record.deletions, query.notes.is_empty() && !query.deletions.is_empty());
        if has_new_authors {
            record.hasten();
        }
    }

    /// Forgets the relays that are no longer asked, apart from their lookups and how these have failed.
    pub fn retain(&mut self, is_asked: impl Fn(&RelayAddress) -> bool, now: u64) {
        self.0.retain(|relay, record| {
            if !is_asked(relay) {
                record.notes = None;
                record.answers = None;
                record.deletions = None;
            }
            is_asked(relay)
                || record.is_open
                || record.in_flight.is_some()
                || !record.wants.is_empty()
                || !record.lookup.has_come(now)
        });
    }

    pub fn contains(&self, relay: &RelayAddress) -> bool {
        self.0.contains_key(relay)
    }

    /// An open relay needs no visits. Returns the wants that have waited for one.
    pub fn opened(&mut self, relay: &RelayAddress) -> Vec<Want> {
        let record = self.0.entry(relay.clone()).or_default();
        record.is_open = true;
        record.requested_wants = 0;
        std::mem::take(&mut record.wants)
    }

    /// `is_complete`: it has sent all that it has.
    pub fn closed(&mut self, relay: &RelayAddress, is_complete: bool, now: u64) {
        let Some(record) = self.0.get_mut(relay) else { return };
        record.is_open = false;
        let due = Due::after(if is_complete { VISIT_INTERVAL_S } else { 0 }, now);
        record.dues().for_each(|known| *known = due);
    }

    pub fn look_up(&mut self, relay: &RelayAddress, wants: Vec<Want>) {
        let record = self.0.entry(relay.clone()).or_default();
        record.wants.extend(wants.into_iter().take(MAX_WANTS - record.wants.len()));
    }

    pub fn hasten_all(&mut self) {
        self.0.values_mut().for_each(Record::hasten);
    }

    /// Ends all backoffs, because the network is back.
    pub fn retry_failed(&mut self) {
        for due in self.0.values_mut().flat_map(Record::dues).filter(|due| due.failures > 0) {
            *due = Due::default();
        }
    }

    /// The visits that may start, in order: first attempts before retries. `last` is the last errand that may.
    pub fn due(&self, last: Errand, now: u64) -> Vec<(RelayAddress, Errand)> {
        let mut due = Vec::new();
        for (relay, record) in self.0.iter().filter(|(_, record)| record.in_flight.is_none()) {
            let errands = record.due(now).filter(|(errand, _)| *errand <= last);
            let first = errands.map(|(errand, failures)| (failures > 0, errand)).min();
            due.extend(first.map(|first| (first, Reverse(record.authors), relay)));
        }
        due.sort_unstable();
        due.into_iter().map(|((_, errand), _, relay)| (relay.clone(), errand)).collect()
    }

    /// Records the start of a visit. Returns the wants of a lookup.
    pub fn start(&mut self, relay: &RelayAddress, errand: Errand) -> Vec<Want> {
        let record = self.0.entry(relay.clone()).or_default();
        record.in_flight = Some(errand);
        record.is_outdated = false;
        if errand != Errand::Lookup {
            return Vec::new();
        }
        record.requested_wants = record.wants.len();
        record.wants.clone()
    }

    /// Leaves the errand of a visit due.
    pub fn cancel(&mut self, relay: &RelayAddress) {
        if let Some(record) = self.0.get_mut(relay) {
            record.in_flight = None;
        }
    }

    pub fn finish(&mut self, relay: &RelayAddress, result: &Result<(), VisitError>, now: u64) {
        let Some(record) = self.0.get_mut(relay) else { return };
        let Some(errand) = record.in_flight.take() else { return };
        record.reschedule(errand, result, now);
        if errand == Errand::Lookup {
            record.settle_wants();
        }
    }

    /// Whether a relay has yet to be asked for notes, other than by a retry.
    pub fn has_pending_notes(&self, now: u64) -> bool {
        self.0.values().any(|record| record.due(now).any(|due| due == (Errand::Notes, 0)))
    }

    pub fn status(&self, now: u64) -> VisitStatus {
        let mut status = VisitStatus::default();
        for record in self.0.values().filter(|record| !record.is_open) {
            let daily = [record.notes, record.answers, record.deletions];
            if daily.iter().all(Option::is_none) {
                continue;
            }
            let is_pending = |(errand, failures)| errand != Errand::Lookup && failures == 0;
            status.relays += 1;
            status.pending += usize::from(record.due(now).any(is_pending));
            status.failed += usize::from(daily.iter().flatten().any(|due| due.failures > 0));
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::PublicKey;

    use super::*;
    use crate::follow::AddressRules;

    const NOW: u64 = 1_000_000;

    fn assign(visits: &mut Visits, name: &str, authors: u8) -> RelayAddress {
        let relay = AddressRules::default().read(&format!("wss://{name}.example.org")).unwrap();
        let notes = (0..authors).map(|n| PublicKey([n; 32])).collect();
        visits.assign(&relay, &PlannedQuery { notes, ..PlannedQuery::default() }, true, true);
        relay
    }

    #[test]
    fn notes_come_before_answers_and_first_attempts_before_retries() {
        let mut visits = Visits::default();
        let [dead, small] =
            [("dead", 9), ("small", 1)].map(|(name, n)| assign(&mut visits, name, n));
        let notes = |relay: &RelayAddress| (relay.clone(), Errand::Notes);
        assert_eq!(visits.due(Errand::Answers, NOW), [notes(&dead), notes(&small)]);
        for (relay, result) in
            [(&dead, Err(VisitError::Unavailable(String::new()))), (&small, Ok(()))]
        {
            visits.start(relay, Errand::Notes);
            visits.finish(relay, &result, NOW);
        }
        assert!(!visits.has_pending_notes(NOW));
        assert_eq!(visits.due(Errand::Lookup, NOW), []);
        let later = NOW + MIN_BACKOFF.as_secs();
        assert_eq!(visits.due(Errand::Answers, later), [(small, Errand::Answers), notes(&dead)]);
        assert_eq!(visits.status(later), VisitStatus { relays: 2, pending: 1, failed: 1 });
    }

    #[test]
    fn an_author_who_is_added_during_a_visit_causes_another() {
        let mut visits = Visits::default();
        let relay = assign(&mut visits, "a", 1);
        for is_changed in [true, false] {
            visits.start(&relay, Errand::Notes);
            if is_changed {
                assign(&mut visits, "a", 2);
            }
            visits.finish(&relay, &Ok(()), NOW);
            assert_eq!(visits.has_pending_notes(NOW), is_changed);
        }
        assert!(visits.has_pending_notes(NOW + VISIT_INTERVAL_S));
        assert!(visits.has_pending_notes(NOW - 10), "the clock was set back");
    }
}
