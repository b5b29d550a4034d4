//! Tracks which relays are reachable, even while they are not open: a relay that was closed as unreachable is
//! not opened again at once. If several are unreachable and none is reached, the local network is down, and
//! none is given up.

use std::{collections::BTreeMap, time::Duration};

use nostr_gateway_sys::backoff::doubled;

use super::{plan::RelayHealth, relay_address::RelayAddress};

/// A relay that was never reached is given up after this long.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// A relay that was reached before is given up after this long.
const GIVE_UP_AFTER: Duration = Duration::from_secs(6 * 3_600);
/// How long it is given up the first time; each further time twice as long, up to a day.
const MIN_BACKOFF: Duration = Duration::from_secs(3_600);
const MAX_BACKOFF: Duration = Duration::from_secs(24 * 3_600);
/// With this many relays away and none reached, the network is considered down.
const OFFLINE_THRESHOLD: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Open and serving.
    Reached,
    /// Since when, and whether it was reached before.
    Away {
        since: Duration,
        before: bool,
    },
    Dead {
        until: Duration,
    },
    /// No problem is known.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
struct Record {
    state: State,
    /// How often in a row it was given up.
    given_up: u32,
}

/// Times are on a monotonic clock with any start.
#[derive(Debug, Default)]
pub struct Healths {
    records: BTreeMap<RelayAddress, Record>,
    /// When the network was last found to be down.
    last_offline: Option<Duration>,
}

impl Healths {
    /// Records whether an open relay serves.
    pub fn seen(&mut self, relay: &RelayAddress, serves: bool, now: Duration) {
        let record = self.records.entry(relay.clone());
        let record = record.or_insert(Record { state: State::Unknown, given_up: 0 });
        record.state = match (serves, record.state) {
            (true, _) => {
                record.given_up = 0;
                State::Reached
            }
            (false, State::Reached) => State::Away { since: now, before: true },
            (false, State::Unknown) => State::Away { since: now, before: false },
            (false, state) => state,
        };
    }

    /// Records that a relay is no longer open. One that was away stays so.
    pub fn closed(&mut self, relay: &RelayAddress) {
        if let Some(record) = self.records.get_mut(relay)
            && record.state == State::Reached
        {
            record.state = State::Unknown;
        }
    }

    /// Whether the network is down: several relays are away, and none is reached.
    pub fn is_offline(&self) -> bool {
        let states = || self.records.values().map(|record| record.state);
        let away = states().filter(|state| matches!(state, State::Away { .. })).count();
        away >= OFFLINE_THRESHOLD && !states().any(|state| state == State::Reached)
    }

    /// Gives up relays that were away for too long, tries others again that were given up for long enough,
    /// and drops relays that are no longer needed.
    pub fn advance(&mut self, now: Duration, is_known: impl Fn(&RelayAddress) -> bool) {
        if self.is_offline() {
            self.last_offline = Some(now);
        }
        // Only time counts in which the network was up.
        let online_since = self.last_offline.unwrap_or_default();
        self.records.retain(|relay, record| {
            match record.state {
                State::Away { since, before } => {
                    let max_wait = if before { GIVE_UP_AFTER } else { FIRST_CONNECT_TIMEOUT };
                    if now.saturating_sub(since.max(online_since)) >= max_wait {
                        let pause = doubled(MIN_BACKOFF, record.given_up, MAX_BACKOFF);
                        record.given_up += 1;
                        record.state = State::Dead { until: now + pause };
                        tracing::debug!(%relay, ?pause, "relay given up for a while");
                    }
                }
                State::Dead { until } if until <= now => {
                    tracing::debug!(%relay, "relay may be tried again");
                    record.state = State::Unknown;
                }
                _ => {}
            }
            is_known(relay)
        });
    }

    /// Health for the planner. While the network is down, substitutes would not be reached either.
    pub fn for_planner(&self, now: Duration) -> BTreeMap<RelayAddress, RelayHealth> {
        let mut health = self.now(now);
        if self.is_offline() {
            health.retain(|_, health| *health == RelayHealth::Dead);
        }
        health
    }

    /// Current health. Relays without a record are left out.
    pub fn now(&self, now: Duration) -> BTreeMap<RelayAddress, RelayHealth> {
        let health = |state| match state {
            State::Reached | State::Unknown => RelayHealth::Good,
            State::Away { since, .. } => RelayHealth::Away(now.saturating_sub(since)),
            State::Dead { .. } => RelayHealth::Dead,
        };
        self.records.iter().map(|(relay, record)| (relay.clone(), health(record.state))).collect()
    }

    /// How long until a relay that was given up is tried again.
    pub fn retry_in(&self, relay: &RelayAddress, now: Duration) -> Option<Duration> {
        match self.records.get(relay)?.state {
            State::Dead { until } => Some(until.saturating_sub(now)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::relay_address::AddressRules;
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn relay() -> RelayAddress {
        AddressRules::default().read("wss://relay.example.org").unwrap()
    }

    fn health(healths: &Healths, now: Duration) -> Option<RelayHealth> {
        healths.now(now).get(&relay()).copied()
    }

    #[test]
    fn a_relay_that_returns_is_healthy_again() {
        let mut healths = Healths::default();
        assert_eq!(health(&healths, SECOND), None);
        healths.seen(&relay(), false, SECOND);
        healths.seen(&relay(), false, 4 * SECOND);
        assert_eq!(health(&healths, 5 * SECOND), Some(RelayHealth::Away(4 * SECOND)));
        healths.seen(&relay(), true, 6 * SECOND);
        assert_eq!(health(&healths, 7 * SECOND), Some(RelayHealth::Good));
    }

    #[test]
    fn a_relay_that_is_never_reached_is_given_up_for_longer_each_time() {
        let mut healths = Healths::default();
        let mut now = SECOND;
        for hours in [1, 2, 4, 8, 16, 24, 24] {
            healths.seen(&relay(), false, now);
            now += FIRST_CONNECT_TIMEOUT - SECOND;
            healths.advance(now, |_| true);
            assert!(matches!(health(&healths, now), Some(RelayHealth::Away(_))));
            now += SECOND;
            healths.advance(now, |_| true);
            assert_eq!(health(&healths, now), Some(RelayHealth::Dead));
            assert_eq!(healths.retry_in(&relay(), now), Some(hours * 3_600 * SECOND));
            now += hours * 3_600 * SECOND - SECOND;
            healths.advance(now, |_| true);
            assert_eq!(health(&healths, now), Some(RelayHealth::Dead));
            now += SECOND;
            healths.advance(now, |_| true);
            assert_eq!(health(&healths, now), Some(RelayHealth::Good));
        }
        healths.seen(&relay(), true, now);
        healths.seen(&relay(), false, now);
        now += GIVE_UP_AFTER;
        healths.advance(now, |_| true);
        assert_eq!(healths.retry_in(&relay(), now), Some(MIN_BACKOFF), "the backoff is reset");
    }

    #[test]
    fn a_relay_that_was_reached_before_is_given_up_later() {
        let mut healths = Healths::default();
        healths.seen(&relay(), true, SECOND);
        healths.seen(&relay(), false, SECOND);
        healths.advance(SECOND + FIRST_CONNECT_TIMEOUT, |_| true);
        assert_eq!(
            health(&healths, SECOND + FIRST_CONNECT_TIMEOUT),
            Some(RelayHealth::Away(FIRST_CONNECT_TIMEOUT))
        );
        healths.advance(SECOND + GIVE_UP_AFTER, |_| true);
        assert_eq!(health(&healths, SECOND + GIVE_UP_AFTER), Some(RelayHealth::Dead));
    }

    #[test]
    fn no_relay_is_given_up_while_the_network_is_down() {
        let mut healths = Healths::default();
        let name = |n: usize| format!("wss://relay{n}.example.org");
        let relays: Vec<_> =
            (0..6).map(|n| AddressRules::default().read(&name(n)).unwrap()).collect();
        for relay in &relays {
            healths.seen(relay, true, SECOND);
            healths.seen(relay, false, SECOND);
        }
        let day = 24 * 3_600 * SECOND;
        healths.advance(day, |_| true);
        assert!(healths.for_planner(day).is_empty());
        assert!(healths.now(day).values().all(|health| matches!(health, RelayHealth::Away(_))));
        // One returns. The others now have their full time.
        healths.seen(&relays[0], true, day);
        healths.advance(day + GIVE_UP_AFTER - SECOND, |_| true);
        let health = healths.for_planner(day + GIVE_UP_AFTER - SECOND);
        let away = health.values().filter(|health| matches!(health, RelayHealth::Away(_)));
        assert_eq!(away.count(), 5);
        healths.advance(day + GIVE_UP_AFTER, |_| true);
        let dead = healths
            .now(day + GIVE_UP_AFTER)
            .into_values()
            .filter(|h| *h == RelayHealth::Dead)
            .count();
        assert_eq!(dead, 5);
        // A relay that is closed does not show that the network is up.
        healths.closed(&relays[0]);
        for relay in &relays[1..] {
            healths.seen(relay, false, 3 * day);
        }
        healths.advance(3 * day, |_| true);
        for relay in &relays[1..] {
            healths.seen(relay, false, 3 * day);
        }
        assert!(healths.for_planner(3 * day).is_empty());
    }

    #[test]
    fn closed_relays_stay_away_and_unlisted_ones_are_dropped() {
        let mut healths = Healths::default();
        healths.seen(&relay(), false, SECOND);
        healths.advance(100 * SECOND, |_| true);
        assert_eq!(health(&healths, 101 * SECOND), Some(RelayHealth::Away(100 * SECOND)));
        healths.advance(102 * SECOND, |_| false);
        assert_eq!(health(&healths, 102 * SECOND), None);
    }
}
