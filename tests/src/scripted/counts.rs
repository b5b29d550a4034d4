//! Counts what a scripted relay received and sent.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Mutex,
};

use serde_json::Value;

/// Limit for stored REQ and NEG-OPEN messages.
const MAX_REQUESTS: usize = 10_000;

/// A snapshot of the counts.
#[derive(Clone, Debug, Default)]
pub struct Counts {
    /// Accepted TCP connections, without those for the NIP-11 document.
    pub connections: u64,
    /// Currently open connections.
    pub open: u64,
    /// The maximum number of concurrent connections.
    pub max_open: u64,
    /// Connections that were refused because too many were open.
    pub turned_away: u64,
    /// Requests for the NIP-11 document.
    pub documents: u64,
    /// Messages by their first element.
    pub verbs: BTreeMap<String, u64>,
    /// Messages that are not JSON.
    pub malformed: u64,
    /// How often each event was received, by id.
    pub events: BTreeMap<String, u64>,
    /// The same ids, in the order of their first arrival.
    pub arrivals: Vec<String>,
    /// The latest REQ and NEG-OPEN messages.
    pub requests: VecDeque<Value>,
    /// The maximum number of concurrent subscriptions on one connection.
    pub subscriptions: usize,
    /// Length of the longest message.
    pub max_message_len: usize,
    /// Public keys that authenticated, in hexadecimal.
    pub authenticated: Vec<String>,
    /// Reasons of failed authentications.
    pub auth_failures: Vec<String>,
    /// Events sent to clients.
    pub events_sent: u64,
    /// The text of these events.
    pub event_bytes_sent: u64,
    /// Filters in all REQ and COUNT messages.
    pub filters: u64,
    /// How often a limit, an outage or a needless NOTICE of its habits has affected a client.
    pub disturbances: u64,
}

impl Counts {
    pub(super) const fn record_sent(&mut self, json: &str) {
        self.events_sent += 1;
        self.event_bytes_sent += json.len() as u64;
    }

    pub fn verb(&self, verb: &str) -> u64 {
        self.verbs.get(verb).copied().unwrap_or_default()
    }

    /// Number of all messages.
    pub fn messages(&self) -> u64 {
        self.verbs.values().sum()
    }
}

/// The live counts, shared by all connections.
#[derive(Default)]
pub(super) struct SharedCounts(Mutex<Counts>);

impl SharedCounts {
    pub fn snapshot(&self) -> Counts {
        self.0.lock().unwrap().clone()
    }

    pub fn add<T>(&self, change: impl FnOnce(&mut Counts) -> T) -> T {
        change(&mut self.0.lock().unwrap())
    }

    /// Counts a message of this length.
    pub fn message(&self, message: &Value, length: usize) {
        self.add(|counts| {
            let verb = message[0].as_str().unwrap_or("?");
            *counts.verbs.entry(verb.to_owned()).or_default() += 1;
            counts.max_message_len = counts.max_message_len.max(length);
            if matches!(verb, "REQ" | "COUNT") {
                let elements = message.as_array().map_or(0, Vec::len);
                counts.filters += elements.saturating_sub(2) as u64;
            }
            match verb {
                "REQ" | "NEG-OPEN" => {
                    if counts.requests.len() == MAX_REQUESTS {
                        counts.requests.pop_front();
                    }
                    counts.requests.push_back(message.clone());
                }
                "EVENT" => {
                    let id = message[1]["id"].as_str().unwrap_or_default().to_owned();
                    if !counts.events.contains_key(&id) {
                        counts.arrivals.push(id.clone());
                    }
                    *counts.events.entry(id).or_default() += 1;
                }
                _ => {}
            }
        });
    }
}
