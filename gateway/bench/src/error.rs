//! Errors that end a measurement. Each text is one line and says how to fix the problem.

use std::{io, path::PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("{url:?} is not a relay URL ({why}); write it like ws://127.0.0.1:4869")]
    Url { url: String, why: String },
    #[error("{url}: cannot connect ({why}); start the relay, or give the URL of a running one")]
    Unreachable { url: String, why: String },
    #[error("{url}: the relay refused the websocket ({why})")]
    Refused { url: String, why: String },
    #[error("{url}: the relay closed the connection during {phase} ({why}); see its log")]
    Closed { url: String, phase: &'static str, why: String },
    #[error("{url}: no response for {seconds} s during {phase}{notice}; is the relay overloaded?")]
    Silent { url: String, phase: &'static str, seconds: u64, notice: String },
    #[error("{url}: the relay rejects the events ({reason}); {advice}")]
    EventsRefused { url: String, reason: String, advice: &'static str },
    #[error("{url}: the relay rejects a query during {phase} ({reason}); {advice}")]
    QueryRefused { url: String, phase: &'static str, reason: String, advice: &'static str },
    #[error(
        "{0}: not on this machine; use --yes to publish thousands of meaningless events there \
         (--only query,clients,search publishes nothing)"
    )]
    NotLoopback(String),
    #[error(
        "{0}: this gateway would share thousands of meaningless events; measure one with an empty \
         data directory, discovery.dht and discovery.mdns off, and no peers or streams to relays"
    )]
    Shares(String),
    #[error(
        "{wanted} connections need more open files than the limit of {limit}; raise it \
         (ulimit -n), or lower --idle-connections"
    )]
    OpenFiles { wanted: u64, limit: u64 },
    #[error("--pid {pid}: {why}")]
    Process { pid: u32, why: String },
    #[error("{}: {source}; use --cache DIR to store the events elsewhere", path.display())]
    Cache { path: PathBuf, source: io::Error },
    #[error("--data-dir {}: {source}", path.display())]
    DataDir { path: PathBuf, source: io::Error },
    #[error("--json {}: {source}", path.display())]
    Output { path: PathBuf, source: io::Error },
    #[error("cannot start: {0}")]
    System(#[from] io::Error),
}

/// How to fix a rejection, by its machine-readable prefix (NIP-01).
pub fn advice(reason: &str) -> &'static str {
    match reason.split(':').next().unwrap_or_default() {
        "auth-required" => "allow this address without authentication; bench has no account there",
        "pow" => "disable proof of work; bench does none",
        "rate-limited" => "raise the relay's limits for this address",
        "blocked" | "restricted" => "allow everybody to publish and read during the measurement",
        "invalid" => "the relay's limits are too low, see its configuration",
        _ => "see the relay's configuration and log",
    }
}
