//! Arguments of `nostr-gateway bench`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueEnum};
use nostr_gateway_protocol::input;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Scenario {
    /// Signature verifications per second on one core, to compare with publish. Needs no relay
    Verify,
    /// Publish --events events and wait for their OKs
    Publish,
    /// Queries by id, by author and kind, by hashtag and by kind in equal parts, until EOSE
    Query,
    /// Typical queries of clients: home feed, thread, catch-up, hashtag and author, and the mix above
    Clients,
    /// The empty filter: the newest of all events
    Newest,
    /// Full-text search (NIP-50)
    Search,
    /// Live delivery to --subscribers connections, at a fixed rate and at full speed
    Fanout,
    /// Many open connections without traffic
    Idle,
}

#[derive(Debug, Clone, Args)]
pub struct BenchArgs {
    /// The relay to measure
    #[arg(default_value = "ws://127.0.0.1:4869")]
    pub url: String,
    /// Scenarios to run, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SCENARIO")]
    pub only: Vec<Scenario>,

    /// Events to publish
    #[arg(long, default_value_t = 50_000, value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    pub events: u64,
    /// Publish this many events first, without measuring
    #[arg(long, default_value_t = 0, value_name = "N",
          value_parser = clap::value_parser!(u64).range(0..=100_000_000))]
    pub prefill: u64,
    /// Number of different authors
    #[arg(long, default_value_t = 3_000, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub authors: u32,
    /// Seed for generating the events
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub seed: u64,
    /// Where to cache signed events for the next run [default: nostr-gateway-bench in the system's temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub cache: Option<PathBuf>,

    /// Connections that publish or query at the same time
    #[arg(long, default_value_t = 4, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub clients: u32,
    /// Events in flight per publishing connection
    #[arg(long, default_value_t = 64, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=4_096))]
    pub in_flight: u32,
    /// Seconds for each of query, clients, newest, search and fanout at a fixed rate
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS", value_parser = seconds)]
    pub duration: f64,
    /// Acknowledge TCP packets from the relay immediately (Linux). Without it, a relay that uses Nagle's
    /// algorithm sometimes waits 40 ms, as with an ordinary client
    #[arg(long)]
    pub quick_ack: bool,
    /// Connections that receive all events of fanout
    #[arg(long, default_value_t = 100, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub subscribers: u32,
    /// Events per second of fanout at a fixed rate
    #[arg(long, default_value_t = 200, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub rate: u32,
    /// Events of fanout at full speed
    #[arg(long, default_value_t = 10_000, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub burst: u32,
    /// Connections to open in idle
    #[arg(long, visible_alias = "connections", default_value_t = 10_000, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub idle_connections: u32,

    /// Process id of a relay on this machine, to report its CPU time and private memory (Linux). With
    /// --data-dir, the size of that directory too
    #[arg(long, value_name = "PID")]
    pub pid: Option<u32>,
    /// Write the results as JSON to this file, or with - to standard output instead of the table
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Also publish thousands of meaningless events to a relay on another machine
    #[arg(long)]
    pub yes: bool,
}

fn seconds(text: &str) -> Result<f64, String> {
    let with_unit = |_| input::duration(text).map(|duration| duration.as_secs_f64());
    match text.parse::<f64>().or_else(with_unit) {
        Ok(seconds) if (0.1..=86_400.0).contains(&seconds) => Ok(seconds),
        _ => Err("must be 0.1 to 86400 seconds".to_owned()),
    }
}

impl BenchArgs {
    pub fn runs(&self, scenario: Scenario) -> bool {
        self.only.is_empty() || self.only.contains(&scenario)
    }

    /// Number of events at a fixed rate. They are created in advance and kept in memory, so there are at most
    /// a million.
    pub fn paced_events(&self) -> u32 {
        (self.duration * f64::from(self.rate)).ceil().min(1e6) as u32
    }

    pub fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.duration)
    }

    /// Number of events in the data set. Without publish and prefill, the relay is assumed to have the events
    /// of an earlier run.
    pub fn set_size(&self) -> u64 {
        if self.prefill > 0 && !self.runs(Scenario::Publish) {
            self.prefill
        } else {
            self.prefill + self.events
        }
    }

    /// Whether the benchmark publishes events to the relay.
    pub fn publishes(&self) -> bool {
        self.prefill > 0
            || [Scenario::Publish, Scenario::Fanout, Scenario::Idle].iter().any(|s| self.runs(*s))
    }

    pub fn needs_relay(&self) -> bool {
        self.prefill > 0 || self.only != [Scenario::Verify]
    }
}
