//! State of a relay and its current connection, for status requests, for publishing events, and for choosing
//! relays.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::progress::Stage;
use crate::{
    context::ContextStatus,
    receive::intake::IntakeStats,
    relays::{Connection, RelayClientStats},
};

/// The newest seconds of which the relay returns only part of the events. Each is logged once.
const MAX_INCOMPLETE_SECONDS: usize = 10;

/// Current state of a relay of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RelayState {
    /// Connecting, or the relay has not answered yet.
    #[default]
    Connecting,
    /// Connected, and running a backfill; live events arrive meanwhile.
    CatchingUp,
    /// Connected, and the backfill is complete.
    Live,
    /// Connected, but the relay answers nothing, or closes our subscriptions.
    Refusing,
    /// Not connected; the next attempt follows after a delay.
    Away,
    /// Not running.
    Ended,
}

/// Progress of the backfill.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CatchUpStatus {
    /// `negentropy` or `paging`; `None` before the first backfill.
    pub way: Option<Cow<'static, str>>,
    /// Number of queries that are complete, and of all queries.
    pub done: usize,
    pub parts: usize,
    /// Events fetched on this connection.
    pub fetched: u64,
    /// Events that the relay lists (NIP-77) or counts (NIP-45), but does not send.
    pub withheld: u64,
    /// Events that wait for the jobs of plugins. The backfill pauses while they are many.
    pub waiting: u64,
    /// How far back the backfill has come, in Unix seconds.
    pub reached: Option<u64>,
    /// When all queries were last complete, in Unix seconds.
    pub completed_at: Option<u64>,
    /// The newest second with more events than the relay returns at once, in Unix seconds, until a `sync` has
    /// fetched them.
    pub crowded_at: Option<u64>,
    /// Why the last attempt ended early, or what the relay does wrong.
    pub trouble: Option<String>,
    /// Why events are missing. Unlike `trouble`, it leaves out what the backfill gets around.
    #[serde(skip)]
    pub gap: Option<String>,
    /// That is because the relay demands access for all of the stream's events.
    #[serde(skip)]
    pub is_locked_out: bool,
    #[serde(skip)]
    pub stage: Stage,
    /// The backfill of this connection has counted its queries. Until then, 0 of 0 says nothing.
    #[serde(skip)]
    pub is_counted: bool,
}

impl CatchUpStatus {
    /// The state of a relay that serves our subscriptions.
    const fn state(&self) -> RelayState {
        if self.is_counted && self.done == self.parts {
            RelayState::Live
        } else {
            RelayState::CatchingUp
        }
    }
}

/// One relay, for `status`. Times are Unix seconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RelayStatus {
    pub url: String,
    pub state: RelayState,
    pub connected_since: Option<u64>,
    /// Since when it is not connected.
    pub away_since: Option<u64>,
    /// Failed attempts since the last connection.
    pub attempts: u32,
    pub error: Option<String>,
    /// The relay's last NOTICE.
    pub notice: Option<String>,
    pub software: Option<String>,
    pub negentropy: bool,
    /// The limits that the relay has shown without announcing them.
    pub learned_limits: BTreeMap<String, usize>,
    pub last_event_at: Option<u64>,
    pub received: u64,
    pub new: u64,
    pub known: u64,
    pub refused: BTreeMap<Cow<'static, str>, u64>,
    pub catch_up: CatchUpStatus,
    /// `None` for a stream without context.
    pub context: Option<ContextStatus>,
    /// Useless messages from the relay, and bytes, over all connections.
    pub mismatched: u64,
    pub unasked: u64,
    pub malformed: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl RelayStatus {
    /// Whether it has sent all events, and their context.
    pub fn is_complete(&self) -> bool {
        self.state == RelayState::Live
            && self.context.as_ref().is_none_or(|context| context.complete)
    }

    /// Its backfill and its context, each `None` if it is done.
    pub(crate) fn open_stages(&self) -> impl Iterator<Item = Option<Stage>> {
        let is_read = self.state == RelayState::Live;
        let context = self
            .context
            .iter()
            .map(move |context| (!is_read || !context.complete).then_some(context.stage));
        std::iter::once((!is_read).then_some(self.catch_up.stage)).chain(context)
    }

    /// What has last gone wrong with it.
    pub fn obstacle(&self) -> Option<&str> {
        let of_context = self.context.as_ref().and_then(|context| context.problem.as_deref());
        self.error.as_deref().or(self.catch_up.trouble.as_deref()).or(of_context)
    }
}

#[derive(Debug)]
struct RelayStatusInner {
    state: RelayState,
    connected_since: Option<u64>,
    away_since: Option<u64>,
    attempts: u32,
    error: Option<String>,
    notice: Option<String>,
    software: Option<String>,
    negentropy: bool,
    last_event_at: Option<u64>,
    catch_up: CatchUpStatus,
    /// Seconds of which the relay returns only part of the events, even if a `sync` has fetched them since.
    crowded: BTreeSet<u64>,
    /// Totals of the connections that have ended.
    ended: RelayClientStats,
}

/// The state of a relay, shared by its task and status requests.
pub(crate) struct RelayStatusTracker {
    now: Mutex<RelayStatusInner>,
    state: watch::Sender<RelayState>,
    client: watch::Sender<Option<Connection>>,
}

impl RelayStatusTracker {
    pub fn new() -> Self {
        let now = RelayStatusInner {
            state: RelayState::Connecting,
            connected_since: None,
            away_since: Some(unix_now()),
            attempts: 0,
            error: None,
            notice: None,
            software: None,
            negentropy: false,
            last_event_at: None,
            catch_up: CatchUpStatus::default(),
            crowded: BTreeSet::new(),
            ended: RelayClientStats::default(),
        };
        Self {
            now: Mutex::new(now),
            state: watch::Sender::new(RelayState::Connecting),
            client: watch::Sender::new(None),
        }
    }

    fn with<T>(&self, change: impl FnOnce(&mut RelayStatusInner) -> T) -> T {
        let mut now = self.now.lock();
        let value = change(&mut now);
        let state = now.state;
        drop(now);

        if self.state.send_if_modified(|known| std::mem::replace(known, state) != state) {
            tracing::debug!(?state, "state of a relay changed");
        }
        value
    }

    pub fn watch(&self) -> watch::Receiver<RelayState> {
        self.state.subscribe()
    }

    pub fn client(&self) -> watch::Receiver<Option<Connection>> {
        self.client.subscribe()
    }

    pub fn state(&self) -> RelayState {
        *self.state.borrow()
    }

    /// Whether the previous attempt failed.
    pub fn has_failed(&self) -> bool {
        self.with(|now| now.attempts > 0)
    }

    pub fn has_problem(&self) -> bool {
        let now = self.now.lock();
        matches!(now.state, RelayState::Refusing | RelayState::Away | RelayState::Ended)
            || now.attempts > 0
            || now.catch_up.gap.is_some()
    }

    pub fn set(&self, state: RelayState) {
        self.with(|now| now.state = state);
    }

    /// Records a new connection. Whether the relay answers is not known yet.
    pub fn connected(&self, client: &Connection) {
        // First, so that ephemeral events are sent as soon as the status shows the connection.
        self.client.send_replace(Some(client.clone()));
        self.with(|now| {
            now.state = RelayState::Connecting;
            now.connected_since = Some(unix_now());
            now.away_since = None;
            now.attempts = 0;
            now.error = None;
            now.software = client.announced().software.clone();
            now.negentropy = client.announced().negentropy;
            now.catch_up = CatchUpStatus {
                completed_at: now.catch_up.completed_at,
                crowded_at: now.catch_up.crowded_at,
                ..CatchUpStatus::default()
            };
        });
    }

    /// Records the end of the connection.
    pub fn lost(&self, client: &Connection) {
        self.client.send_replace(None);
        let stats = client.stats();
        self.with(|now| {
            now.notice = client.last_notice().map(|text| text.to_string()).or(now.notice.take());
            now.ended = now.ended + stats;
        });
    }

    pub fn set_unreachable(&self, error: String, attempts: u32) {
        self.with(|now| {
            now.state = RelayState::Away;
            now.connected_since = None;
            now.away_since.get_or_insert_with(unix_now);
            now.attempts = attempts;
            now.error = Some(error);
        });
    }

    /// The relay is connected, but does not do what was requested.
    pub fn refuses(&self, why: String) {
        self.with(|now| {
            now.state = RelayState::Refusing;
            now.error = Some(why);
        });
    }

    /// The relay does only part of what was requested; `why` tells what is missing.
    pub fn serves_in_part(&self, why: Option<String>) {
        self.with(|now| {
            now.state = now.catch_up.state();
            if why.is_some() {
                now.error = why;
            }
        });
    }

    /// The relay does what was requested.
    pub fn serves(&self) {
        self.serves_in_part(None);
        self.with(|now| now.error = None);
    }

    pub fn record_event(&self) {
        let mut now = self.now.lock();
        now.last_event_at = Some(unix_now());
    }

    pub fn catch_up(&self, change: impl FnOnce(&mut CatchUpStatus)) {
        self.with(|now| {
            change(&mut now.catch_up);

            // A relay that refuses live events stays in that state.
            if matches!(now.state, RelayState::CatchingUp | RelayState::Live) {
                now.state = now.catch_up.state();
            }
        });
    }

    /// The backfill has not got all events, for this reason.
    pub fn report_gap(&self, why: String) {
        self.catch_up(|status| {
            status.gap = Some(why.clone());
            status.trouble = Some(why);
        });
    }

    /// The relay returns only part of the events of this second. Returns whether that is new.
    pub fn crowded(&self, second: u64) -> bool {
        self.with(|now| {
            let is_news = now.crowded.insert(second)
                && (now.crowded.len() <= MAX_INCOMPLETE_SECONDS
                    || now.crowded.pop_first() != Some(second));
            if is_news {
                now.catch_up.crowded_at = now.catch_up.crowded_at.max(Some(second));
            }
            is_news
        })
    }

    /// A `sync` has fetched everything the relay has since this time.
    pub fn synced(&self, since: u64) {
        self.with(|now| now.catch_up.crowded_at.take_if(|at| *at >= since));
    }

    pub fn status(&self, url: &str, taken: &IntakeStats) -> RelayStatus {
        let client = self.client.borrow().clone();
        let (stats, notice) = match &client {
            Some(client) => (client.stats(), client.last_notice().map(|text| text.to_string())),
            None => (RelayClientStats::default(), None),
        };
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let now = self.now.lock();
        let stats = now.ended + stats;
        RelayStatus {
            url: url.to_owned(),
            state: now.state,
            connected_since: now.connected_since,
            away_since: now.away_since,
            attempts: now.attempts,
            error: now.error.clone(),
            notice: notice.or_else(|| now.notice.clone()),
            software: now.software.clone(),
            negentropy: now.negentropy,
            learned_limits: BTreeMap::new(),
            last_event_at: now.last_event_at,
            received: of(&taken.received),
            new: of(&taken.new),
            known: of(&taken.known),
            refused: taken.refused().into_iter().map(|(why, count)| (why.into(), count)).collect(),
            catch_up: now.catch_up.clone(),
            context: None,
            mismatched: stats.mismatched,
            unasked: stats.unasked,
            malformed: stats.malformed,
            bytes_in: stats.bytes_in,
            bytes_out: stats.bytes_out,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_is_live_only_when_its_queries_are_counted_and_done() {
        let status_tracker = RelayStatusTracker::new();
        status_tracker.serves();
        assert_eq!(status_tracker.state(), RelayState::CatchingUp);
        status_tracker.catch_up(|status| status.fetched = 1);
        assert_eq!(status_tracker.state(), RelayState::CatchingUp);

        let cases =
            [(0, 2, RelayState::CatchingUp), (2, 2, RelayState::Live), (0, 0, RelayState::Live)];
        for (done, parts, state) in cases {
            status_tracker.catch_up(|status| {
                (status.done, status.parts, status.is_counted) = (done, parts, true);
            });
            assert_eq!(status_tracker.state(), state, "{done} of {parts}");
        }
    }

    /// The planner gives up relays that refuse.
    #[test]
    fn a_relay_that_serves_in_part_is_live_and_has_an_error() {
        let status_tracker = RelayStatusTracker::new();
        let error = || status_tracker.status("ws://a", &IntakeStats::default()).error;
        status_tracker.catch_up(|status| status.is_counted = true);
        status_tracker.refuses("too many subscriptions".to_owned());
        assert_eq!(status_tracker.state(), RelayState::Refusing);
        status_tracker.serves_in_part(None);
        assert_eq!(status_tracker.state(), RelayState::Live);
        assert_eq!(error().as_deref(), Some("too many subscriptions"));
        status_tracker.serves_in_part(Some("not this one".to_owned()));
        assert_eq!(
            (status_tracker.state(), error().as_deref()),
            (RelayState::Live, Some("not this one"))
        );
        status_tracker.serves();
        assert_eq!(error(), None);
    }

    /// A repeated backfill finds the same seconds again.
    #[test]
    fn an_incomplete_second_is_new_once_and_shown_until_a_sync() {
        let status_tracker = RelayStatusTracker::new();
        let shown = || status_tracker.status("ws://a", &IntakeStats::default()).catch_up.crowded_at;
        let news = [500, 400, 500, 450].map(|second| status_tracker.crowded(second));
        assert_eq!((news, shown()), ([true, true, false, true], Some(500)));
        status_tracker.synced(501);
        assert_eq!(shown(), Some(500));
        status_tracker.synced(0);
        assert!(!status_tracker.crowded(500));
        assert_eq!(shown(), None);
        assert!(status_tracker.crowded(600));
        assert_eq!(shown(), Some(600));
        // Not each of thousands needs to be logged.
        let told = (1_000..2_000).rev().filter(|second| status_tracker.crowded(*second)).count();
        assert_eq!(told, MAX_INCOMPLETE_SECONDS);
    }
}
