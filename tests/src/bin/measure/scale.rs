//! Measures memory, disk space and startup time of a gateway with many events (Linux).

use std::{fs, ops::Range, path::Path, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, events, free_port, http,
    load::{self, Notes},
    proc::written_bytes,
    report::{Row, Samples},
};
use nostr_sdk::Keys;
use rusqlite::{Connection, OpenFlags};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep},
};

use crate::{
    Measurement, named,
    setup::{COMMAND_TIMEOUT, Setup, events_file, status_kib},
};

/// Events in one import.
const BATCH: usize = 1_000_000;
const GIFT_WRAP: u16 = 1_059;

pub fn all(setup: &Setup) -> Vec<Measurement<'_>> {
    vec![
        named("publish", publish(setup)),
        named("notes", retention(setup, 1, 20_000_000, 100_000)),
        named("wraps", retention(setup, GIFT_WRAP, 2_000_000, 1_000)),
        named("start", start(setup)),
        named("growth", growth(setup)),
        named("replica", crate::replica::compare(setup)),
    ]
}

async fn publish(setup: &Setup) -> Vec<Row> {
    let count = setup.events.unwrap_or(setup.or(50_000, 300));
    let gateway = setup.sharing().start().await;
    let before = usage(&gateway, "at the start");
    let report = bench(setup, &gateway, count, 1).await;
    let private = report["server"]["private_bytes"].as_f64().unwrap();
    let after = usage(&gateway, &format!("{count} published"));
    sleep(Duration::from_secs(setup.or(10, 0))).await;
    vec![before, after.figure("private MB in bench", private / 1e6), usage(&gateway, "idle")]
}

/// Publishes events with the command `bench`, and returns its report.
async fn bench(setup: &Setup, gateway: &Gateway, count: usize, seed: u8) -> Value {
    let events = format!("--events={count}");
    let seed = format!("--seed={seed}");
    setup.bench(gateway, &["--only=publish", &events, &seed]).await["publish"].take()
}

struct Published {
    rate: f64,
    p99_ms: f64,
    /// Written for each event.
    kilobytes: f64,
}

struct Turn {
    empty: Published,
    large: Published,
}

/// Publishes to an empty store and to a large one by turns, and then one event a second to the large one.
async fn growth(setup: &Setup) -> Vec<Row> {
    let (stored, count) = (setup.events.unwrap_or(setup.or(500_000, 300)), setup.or(50_000, 100));
    let large = setup.sharing().start().await;
    bench(setup, &large, stored, 1).await;
    // Includes the checkpoint and the search index, which follow the last OK.
    let kilobytes = async |gateway: &Gateway| {
        sleep(Duration::from_secs(setup.or(5, 0))).await;
        written_bytes(gateway) as f64 / 1e3
    };
    let publish = async |gateway: &Gateway, seed: u8| {
        let before = kilobytes(gateway).await;
        let report = bench(setup, gateway, count, seed).await;
        Published {
            rate: report["per_second"].as_f64().unwrap(),
            p99_ms: report["ok"]["p99_ms"].as_f64().unwrap(),
            kilobytes: (kilobytes(gateway).await - before) / count as f64,
        }
    };
    let mut turns = Vec::new();
    for seed in 2..setup.or(5, 3) {
        let empty = publish(&setup.sharing().start().await, seed).await;
        turns.push(Turn { empty, large: publish(&large, seed).await });
    }
    let median = |figure: fn(&Turn) -> f64| Samples::of(turns.iter().map(figure)).median();
    let ratio = median(|turn| turn.large.rate / turn.empty.rate);
    let written = median(|turn| turn.large.kilobytes);
    let (notes, before) = (Notes::sign(setup.or(60, 2)), kilobytes(&large).await);
    load::write(large.url(), notes.clone(), 0, 1, Some(1.0)).await;
    let single = (kilobytes(&large).await - before) / notes.count() as f64;
    vec![
        Row::new(format!("publishing with {stored} stored"), "ratio ≥ 0.8, ≤ 13 kB")
            .figure("ratio to empty", ratio)
            .figure("kB written per event", written)
            .figure("when empty", median(|turn| turn.empty.kilobytes))
            .figure("OK p99 ms", median(|turn| turn.large.p99_ms))
            .figure("p99 when empty", median(|turn| turn.empty.p99_ms))
            .met(ratio >= 0.8 && written <= 13.0),
        Row::new("one event a second", "≤ 30 kB")
            .figure("kB written per event", single)
            .met(single <= 30.0),
    ]
}

/// Imports into a running gateway that has a `max_events` limit.
async fn retention(setup: &Setup, kind: u16, count: usize, max_events: usize) -> Vec<Row> {
    let count = setup.events.unwrap_or(setup.or(count, 300));
    let max_events = setup.max_events.unwrap_or(setup.or(max_events, 100));
    let rule = format!("[[retention]]\nkinds = [1, {GIFT_WRAP}]\nmax_events = {max_events}");
    let builder = setup.plain("A").table(&rule);
    let gateway = builder.clone().start().await;
    let oldest = events::now() - count as u64 / 100;
    let mut rows = Vec::new();
    for first in (0..count).step_by(BATCH) {
        let end = count.min(first + BATCH);
        // The result does not matter, because retention refuses events that it would remove at once.
        import(&builder, kind, first..end, oldest).await;
        eprintln!("imported {end}");
        rows.push(usage(&gateway, &format!("{end} of kind {kind}")));
        if first == 0 || end == count {
            sleep(Duration::from_secs(setup.or(40, 0))).await;
            rows.push(usage(&gateway, &format!("{end} of kind {kind}, idle")));
        }
    }
    rows
}

/// Measures the time until the relay's port answers.
async fn start(setup: &Setup) -> Row {
    let count = setup.events.unwrap_or(setup.or(3_000_000, 300));
    let address = format!("127.0.0.1:{}", free_port());
    let builder = setup.plain("A").set("relay", "listen", &format!("{address:?}"));
    fill(&builder, count).await;
    let mut times = Vec::new();
    for _ in 0..setup.or(5, 1) {
        let started_at = Instant::now();
        let mut gateway = builder.spawn();
        while TcpStream::connect(&address).await.is_err() {
            assert!(gateway.is_running(), "the gateway did not start");
            sleep(Duration::from_millis(2)).await;
        }
        http::get(&address, "/").await;
        times.push(started_at.elapsed().as_secs_f64());
        gateway.signal("TERM");
        gateway.exit(COMMAND_TIMEOUT).await;
    }
    let times = Samples::of(times);
    Row::new(format!("start with {count} events"), "")
        .figure("database MB", file_megabytes(&builder.data_dir().join("gateway.db")))
        .figure("median s", times.median())
        .figure("max s", times.max())
}

/// Stores this many notes.
pub async fn fill(builder: &GatewayBuilder, count: usize) {
    let oldest = events::now() - count as u64 / 100;
    for first in (0..count).step_by(BATCH) {
        let is_stored = import(builder, 1, first..count.min(first + BATCH), oldest).await;
        assert!(is_stored, "not all events were stored");
    }
}

/// Returns the keys of an author of the imported events.
pub fn author_keys(author: usize) -> Keys {
    Keys::parse(&format!("{:064x}", author + 1)).unwrap()
}

/// Imports notes by 3,000 authors, or gift wraps by a new key each, with 100 events per second of
/// `created_at`. Returns whether all were stored.
async fn import(builder: &GatewayBuilder, kind: u16, numbers: Range<usize>, oldest: u64) -> bool {
    let sign = |n: usize| {
        let author = if kind == GIFT_WRAP { n } else { n % 3_000 };
        let keys = author_keys(author);
        // 10,007 texts of eight words each, out of 5,000.
        let word = |at: usize| format!("word{}", (n % 10_007 * 8 + at).pow(3) % 1_000_003 % 5_000);
        let text = (0..8).map(word).collect::<Vec<_>>().join(" ");
        let tag = format!("tag{}", n % 50);
        events::event(&keys, kind, &text, &[&["t", tag.as_str()]], oldest + n as u64 / 100)
    };
    // Signed before the import, to leave the processor to the gateway.
    let (_dir, path) = events_file(numbers.map(sign));
    let mut child = builder.spawn_command(&["import", &path, "--no-topics"]);
    child.exit(COMMAND_TIMEOUT).await.success()
}

fn usage(gateway: &Gateway, name: &str) -> Row {
    let path = gateway.data_dir().join("gateway.db");
    let database = Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY).unwrap();
    let count = |table: &str| {
        let query = format!("SELECT count(*) FROM {table}");
        database.query_row(&query, [], |row| row.get::<_, i64>(0)).unwrap() as f64
    };
    Row::new(name, "")
        .figure("events", count("events"))
        .figure("authors", count("authors"))
        .figure("database MB", file_megabytes(&path))
        .figure("search MB", file_megabytes(&path.with_file_name("search.db")))
        .figure("anonymous MB", status_kib(gateway, "RssAnon:") * 1_024.0 / 1e6)
}

fn file_megabytes(path: &Path) -> f64 {
    fs::metadata(path).map_or(0.0, |file| file.len() as f64 / 1e6)
}
