//! Gateway configuration for the benchmark, and the verification rate used for comparison.

use std::{path::PathBuf, time::Duration};

use nostr_gateway::protocol::{Event, VerifiedEvent};
use nostr_gateway_tests::{Gateway, GatewayBuilder, events};
use tokio::time::{Instant, sleep};

pub const TOPIC: &str = "town";

/// Settings shared by all measurements.
pub struct Setup {
    pub gateway: PathBuf,
    pub quick: bool,
}

impl Setup {
    /// Returns the first value in a full run, the second in a quick one.
    pub fn or<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Configures a gateway in the topic, without peers.
    pub fn builder(&self, name: &str) -> GatewayBuilder {
        GatewayBuilder::new(self.gateway.to_str().unwrap(), name)
            .topics(&[TOPIC])
            .env("RUST_LOG", "warn")
    }
}

/// Configures a stream between the relay and the topic.
pub fn stream(url: &str, direction: &str) -> String {
    format!(
        "[[upstream]]\nname = \"bench\"\nurls = [{url:?}]\ndirection = {direction:?}\n\
         topics = [{TOPIC:?}]\n"
    )
}

/// Writes events to a file in a temporary directory, which is deleted when the first value is dropped.
pub fn file<'a>(
    events: impl IntoIterator<Item = &'a nostr_sdk::Event>,
) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.jsonl");
    let lines: Vec<String> = events.into_iter().map(events::json).collect();
    std::fs::write(&path, lines.join("\n")).unwrap();
    let path = path.to_str().unwrap().to_owned();
    (dir, path)
}

/// Events per second that one core verifies with the gateway's code, measured on this thread.
pub fn verification_rate(events: &[nostr_sdk::Event]) -> f64 {
    let parsed: Vec<Event> = events
        .iter()
        .take(10_000)
        .map(|event| Event::parse(&events::json(event)).expect("a valid event"))
        .collect();
    let count = parsed.len() as f64;
    let start = std::time::Instant::now();
    for event in parsed {
        VerifiedEvent::verify(event).expect("a valid event");
    }
    count / start.elapsed().as_secs_f64()
}

/// Waits until a gateway has stored `count` events since it started.
pub async fn has_stored(gateway: &Gateway, count: usize) -> Instant {
    let end = Instant::now() + Duration::from_secs(180);
    loop {
        let stored = gateway.metric(r#"nostr_gateway_events_total{outcome="stored""#).await;
        if stored >= count as u64 {
            return Instant::now();
        }
        assert!(Instant::now() < end, "stored {stored} of {count} events");
        sleep(Duration::from_millis(50)).await;
    }
}
