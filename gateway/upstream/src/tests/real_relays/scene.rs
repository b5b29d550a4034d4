//! A gateway and a relay with a habit, and the check that every caller must pass there.

use std::{collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{Role, Scope, Viewer};
use nostr_gateway_protocol::Filter;
use nostr_sdk::Event;
use serde_json::{Value, json};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{HOUR, habits::Habit, samples::Sample};
use crate::tests::{
    Gateway, POLL_INTERVAL, Relay, events, gateway::PRIVATE_TOPIC, scripted::Habits,
};

/// For all work, after the relay's failures have passed.
const RECOVERY_TIMEOUT: Duration = HOUR;

pub struct Scene {
    pub gateway: Rc<Gateway>,
    pub relay: Relay,
    /// A correct relay for the lists of a timeline.
    pub index: Relay,
    pub habit: Habit,
    streams: Mutex<Vec<Value>>,
}

/// What a caller says about its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Claim {
    Working,
    Complete,
    /// It names a problem.
    Incomplete,
}

/// The state of a caller's work at one moment.
pub struct Progress {
    pub claim: Claim,
    pub status: Value,
    /// The ids of the events at the destination.
    pub arrived: Vec<String>,
}

impl Scene {
    pub async fn new(habit: Habit) -> Self {
        Self::at(Rc::new(Gateway::with_topics(&["town", PRIVATE_TOPIC]).await), habit)
    }

    /// Creates new relays for a gateway that has no streams.
    pub fn at(gateway: Rc<Gateway>, habit: Habit) -> Self {
        let relay = Relay::new(habit.script.clone(), &[]);
        Self { gateway, relay, index: Relay::empty(), habit, streams: Mutex::default() }
    }

    pub const fn habits(&self) -> &Habits {
        &self.habit.script.habits
    }

    /// Starts a stream beside the others.
    pub async fn add_stream(&self, stream: Value) {
        let mut streams = self.streams.lock().await;
        streams.push(stream);
        self.gateway.apply(&streams).await;
    }

    pub fn put_on_relay(&self, sample: &Sample) {
        sample.events.iter().for_each(|event| self.relay.store(event));
    }

    /// The ids of those events that the gateway has, in a topic or as local copies.
    pub async fn stored(&self, wanted: &[Event]) -> Vec<String> {
        let setup = &self.gateway.setup;
        let viewer = Arc::new(Viewer::new(Role::Program, BTreeSet::new(), &setup.private));
        let filter = json!({"ids": events::ids(wanted), "limit": wanted.len()});
        let filter = Filter::parse(&filter.to_string()).unwrap();
        let scan = setup.reader.scan(vec![filter], Scope::All, viewer);
        scan.collect(|event| event.id.to_string()).await.unwrap()
    }

    /// When work that starts now must be done.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.habit.failing_for() + RECOVERY_TIMEOUT
    }

    /// Waits until all has arrived that the relay gives or takes, and the caller names a problem for the rest.
    /// Fails as soon as it claims to be complete while something is missing.
    pub async fn settle(
        &self,
        caller: &str,
        sample: &Sample,
        progress: impl AsyncFn() -> Progress,
    ) {
        let (started_at, deadline) = (Instant::now(), self.deadline());
        loop {
            next_poll(started_at).await;
            let Progress { claim, status, arrived } = progress().await;
            let missing = sample.missing_from(&arrived);
            let describe = || {
                let (kinds, elapsed) = (sample.kinds_of(&missing), started_at.elapsed());
                format!(
                    "{caller}: {claim:?} after {elapsed:?}, without events of kinds {kinds:?}: {status}"
                )
            };
            assert!(claim != Claim::Complete || missing.is_empty(), "{}", describe());
            if claim != Claim::Working && sample.excuses(&missing) {
                return;
            }
            assert!(Instant::now() < deadline, "timed out: {}", describe());
        }
    }

    /// Publishes an event at the relay, and waits until a stream has brought it.
    pub async fn arrives_live(&self, stream: &str, event: &Event) {
        let (started_at, deadline) = (Instant::now(), self.deadline());
        self.relay.publish(event);
        while self.stored(std::slice::from_ref(event)).await.is_empty() {
            let status = self.gateway.status(stream);
            assert!(
                Instant::now() < deadline,
                "{stream}: no live event with {:?}: {status}",
                event.tags
            );
            next_poll(started_at).await;
        }
    }
}

/// Sleeps longer each time, because some failures last a day.
async fn next_poll(started_at: Instant) {
    sleep(POLL_INTERVAL.max(started_at.elapsed() / 4)).await;
}
