//! Options, gateway configurations and helpers that the groups share.

use std::{
    borrow::Borrow,
    fs,
    io::{BufWriter, Write},
    path::PathBuf,
    process::Command,
    sync::Arc,
    time::Duration,
};

use clap::Args;
use nostr_gateway_tests::{Child, Gateway, GatewayBuilder, Namespace, Testnet, events};
use nostr_sdk::Event;
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

pub const TOPIC: &str = "town";
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Time limit for gateways to connect; beyond it the measurement fails.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Additional time for the first reconciliations and for the swarm's topology to settle.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Rate limits for clients over the network, to be disabled.
const UNLIMITED: [&str; 5] = [
    "messages_per_s",
    "bytes_per_s",
    "messages_per_s_per_ip",
    "bytes_per_s_per_ip",
    "events_per_minute_per_ip",
];

#[derive(Args)]
pub struct Setup {
    /// Smoke test: a few seconds and events each, without comparison with the goals
    #[arg(long)]
    pub quick: bool,
    /// Gateway binary
    #[arg(long, default_value_t = beside("nostr-gateway"))]
    pub gateway: String,
    /// topics: binary of the private DHT
    #[arg(long, default_value_t = beside("dht-testnet"))]
    pub dht_testnet: String,
    /// topics: events per second in `forty` and `crowd`, instead of their own
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    pub rate: Option<u8>,
    /// topics: duration of each flood in `flood`, instead of ten minutes
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub seconds: Option<u16>,
    /// streams: followed people in `network`
    #[arg(long, default_value_t = 500)]
    pub follows: usize,
    /// plugins: folder of a plugin to measure in `call` and `alone`, instead of the built-in ones
    #[arg(long)]
    pub plugin: Option<PathBuf>,
    /// refusals: pairs of runs, with and without recording
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u8).range(1..))]
    pub pairs: u8,
    /// scale, and `apply` in plugins: number of events, instead of each measurement's own
    #[arg(long)]
    pub events: Option<usize>,
    /// scale: retention limit in `notes` and `wraps`
    #[arg(long)]
    pub max_events: Option<usize>,
}

/// Returns the path of a program beside this one. Prefers the build of this package.
pub fn beside(name: &str) -> String {
    let here = std::env::current_exe().unwrap();
    let own = here.with_file_name(format!("{name}-under-test"));
    let path = if own.exists() { own } else { here.with_file_name(name) };
    path.display().to_string()
}

impl Setup {
    /// Returns the first value in a full run, the second in a quick one.
    pub fn or<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Returns the time after the last event was sent at which missing ones count as lost. It is generous in
    /// quick runs, because they may share the machine.
    pub fn delivery_timeout(&self, seconds: u64) -> Duration {
        Duration::from_secs(self.or(seconds, 60))
    }

    /// Configures a gateway without topics.
    pub fn plain(&self, name: &str) -> GatewayBuilder {
        GatewayBuilder::new(&self.gateway, name).env("RUST_LOG", "warn")
    }

    /// Configures a gateway that shares all events in the topic.
    pub fn sharing(&self) -> GatewayBuilder {
        self.builder("A").share_all().set("topics", "default", &format!("[{TOPIC:?}]"))
    }

    /// Configures a gateway in the topic, without peers.
    pub fn builder(&self, name: &str) -> GatewayBuilder {
        self.unlimited(name).unset("endpoint", "idle_timeout_s").topics(&[TOPIC])
    }

    /// Configures a gateway without rate limits, for clients that are not local: in network namespaces, or with TLS.
    pub fn unlimited(&self, name: &str) -> GatewayBuilder {
        UNLIMITED.iter().fold(self.plain(name), |builder, rate| builder.set("rates", rate, "0"))
    }

    /// Configures a gateway with these peers.
    pub async fn knowing(&self, name: &str, known: &[&Gateway]) -> GatewayBuilder {
        let mut peers = Vec::new();
        for gateway in known {
            peers.push(format!("{:?}", gateway.as_peer().await));
        }
        self.builder(name).set("discovery", "peers", &format!("[{}]", peers.join(", ")))
    }

    /// Starts `count` gateways on loopback, each configured with up to two earlier ones as peers.
    pub async fn swarm(&self, count: usize) -> Vec<Gateway> {
        self.swarm_with(count, |builder| builder).await
    }

    /// Starts such a swarm with other settings.
    pub async fn swarm_with(
        &self,
        count: usize,
        change: fn(GatewayBuilder) -> GatewayBuilder,
    ) -> Vec<Gateway> {
        let mut gateways: Vec<Gateway> = Vec::new();
        for n in 0..count {
            let mut known: Vec<_> = gateways.last().into_iter().collect();
            if n > 1 {
                known.push(&gateways[n / 2 - 1]);
            }
            let builder = self.knowing(&n.to_string(), &known).await;
            gateways.push(change(builder).start().await);
        }
        settle(&gateways).await;
        gateways
    }

    /// Runs the command `bench` against a gateway, and returns its report.
    pub async fn bench(&self, gateway: &Gateway, arguments: &[&str]) -> Value {
        let mut command = Command::new(&self.gateway);
        command.args(["bench", &gateway.url(), "--json=-"]).args(arguments);
        command.args(["--authors", self.or("3000", "20"), "--pid", &gateway.pid().to_string()]);
        command.arg("--cache").arg(gateway.config_file().parent().unwrap());
        let mut bench = Child::spawn("bench", command);
        assert!(bench.exit(COMMAND_TIMEOUT).await.success(), "{:?}", bench.stderr());
        serde_json::from_str(&bench.stdout().join("\n")).unwrap()
    }

    /// Starts a gateway on a separate host that discovers peers in a DHT.
    pub async fn on_host(&self, host: &Arc<Namespace>, dht: &Testnet) -> Gateway {
        let name = host.address().to_string();
        self.builder(&name).dht(dht).namespace(host.clone()).start().await
    }
}

/// Waits until each gateway has a neighbor and the swarm has settled.
pub async fn settle(gateways: &[Gateway]) {
    for gateway in gateways {
        gateway.wait_for_neighbors(TOPIC, 1, JOIN_TIMEOUT).await;
    }
    sleep(SETTLE_TIME).await;
}

/// Number of events that a gateway has stored since it started.
pub async fn stored(gateway: &Gateway) -> u64 {
    gateway.metric(r#"nostr_gateway_events_total{outcome="stored""#).await
}

/// Waits until a gateway has stored `count` events since it started, and returns that moment.
pub async fn has_stored(gateway: &Gateway, count: usize, interval: Duration) -> Instant {
    let end = Instant::now() + Duration::from_secs(180);
    loop {
        let stored = stored(gateway).await;
        if stored >= count as u64 {
            return Instant::now();
        }
        if Instant::now() >= end {
            // The store's own count tells a lost event from a wrong metric.
            let status = gateway.status().await;
            panic!("counted {stored} of {count} events; the status is {status}");
        }
        sleep(interval).await;
    }
}

/// Writes events to a file in a temporary directory, which is deleted when the first value is dropped.
pub fn events_file<E: Borrow<Event>>(all: impl IntoIterator<Item = E>) -> (TempDir, String) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("events.jsonl");
    let mut file = BufWriter::new(fs::File::create(&path).unwrap());
    for event in all {
        writeln!(file, "{}", events::json(event.borrow())).unwrap();
    }
    file.flush().unwrap();
    (dir, path.display().to_string())
}

/// Reads a field of the gateway's `/proc/PID/status`.
pub fn status_kib(gateway: &Gateway, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{}/status", gateway.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}
