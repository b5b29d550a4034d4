//! Simulates power failures: records all writes of a gateway, and rebuilds its files as the disk may contain
//! them after a power failure at some moment.

use std::{
    fs::File,
    io::Read,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until, report};
use nostr_sdk::Keys;
use rusqlite::Connection;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use crate::{
    GATEWAY,
    clients::{Author, assert_served},
    gateway,
    image::{Disk, Flushes},
    ledger::{Accepted, Fate, Ids, Ledger},
    random::Random,
    rounds, tables,
    trace::{self, Step},
};

/// Runs the gateway under strace.
const TRACED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/faults/traced");
/// Default number of power failures, for a run of all tests, and the maximum per recording.
const ROUNDS: usize = 30;
const ROUNDS_EACH: usize = 50;
/// A gateway is started on one in this many rebuilt directories.
const START_EVERY: usize = 6;
const PUBLISHERS: usize = 3;
/// After two seconds without writes, the gateway copies and truncates a write-ahead log of this size.
const LARGE_LOG: u64 = 8 << 20;
const PAUSE: Duration = Duration::from_millis(2_600);
const SOON: Duration = Duration::from_secs(60);

/// All steps of a gateway, from its first start until it was killed.
struct Recording {
    data_dir: PathBuf,
    ledger: Ledger,
    steps: Vec<Step>,
}

/// Starts a gateway under strace. `inject` is an option of strace that makes system calls fail.
async fn start_traced(record: &Path, inject: &str) -> Gateway {
    gateway(TRACED, "recorded")
        .env("TRACE_GATEWAY", GATEWAY)
        .env("TRACE_RECORD", record.to_str().unwrap())
        .env("TRACE_INJECT", inject)
        .start()
        .await
}

/// Records a gateway under load. Its write-ahead log is truncated during a pause, and restarts while events
/// arrive.
async fn record(random: &mut Random, inject: &str) -> Recording {
    let place = TempDir::with_prefix("nostr-gateway-trace-").unwrap();
    let record = place.path().join("record");
    let recorded = start_traced(&record, inject).await;
    let (ledger, accepted) = (Ledger::default(), Accepted::default());
    let urls = [recorded.url(), recorded.topic_url("town")];
    let mut authors: Vec<Author> = (0..PUBLISHERS).map(|_| Author::new(random.fork())).collect();
    for author in &mut authors {
        author.long = 30;
    }
    let clients = async |authors: &mut [Author]| {
        let publishing = authors.iter_mut().zip(urls.iter().cycle());
        join_all(publishing.map(|(author, url)| author.publish(url, &ledger, &accepted))).await;
    };
    let log = recorded.data_dir().join("gateway.db-wal");
    let is_large = async {
        while std::fs::metadata(&log).unwrap().len() < LARGE_LOG {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = clients(&mut authors) => panic!("the gateway has closed its connections"),
        _ = timeout(SOON, is_large) => {}
    }
    sleep(PAUSE).await;
    let has_enough = async {
        log_restarts(&log).await;
        // A slow machine needs longer for these.
        let failed_flushes =
            || std::fs::read_to_string(&record).unwrap().matches("(INJECTED)").count();
        while accepted.ids().len() <= 200 || !inject.is_empty() && failed_flushes() <= 3 {
            sleep(Duration::from_secs(2)).await;
        }
    };
    tokio::select! {
        () = clients(&mut authors) => panic!("the gateway has closed its connections"),
        _ = timeout(2 * SOON, has_enough) => {}
    }
    finish(recorded, &record, ledger, &accepted).await
}

/// Records a gateway that gets all events from a neighbor. A client publishes some of them again and searches
/// for others, right after they have arrived.
async fn record_with_neighbor(random: &mut Random) -> Recording {
    let place = TempDir::with_prefix("nostr-gateway-trace-").unwrap();
    let record = place.path().join("record");
    let recorded = start_traced(&record, "").await;
    let peers = format!("[{:?}]", recorded.as_peer().await);
    let neighbor = gateway(GATEWAY, "neighbor").set("discovery", "peers", &peers).start().await;
    neighbor.wait_for_neighbors("town", 1, SOON).await;
    recorded.wait_for_neighbors("town", 1, SOON).await;
    let mut publisher = RawClient::connect(&neighbor.topic_url("town")).await;
    let mut client = RawClient::connect(&recorded.topic_url("town")).await;
    client.req("live", &[json!({"kinds": [1]})]).await;
    let (keys, ledger, accepted) = (Keys::generate(), Ledger::default(), Accepted::default());
    let mut number = 0;
    while accepted.ids().len() <= 200 {
        number += 1;
        let word = format!("number{number}x");
        let note = events::event(&keys, 1, &word, &[&["r", "x"]], events::now());
        let id = note.id.to_hex();
        ledger.sent(id.clone(), events::now(), Fate::Note);
        publisher.publish_accepted(&note).await;
        assert_eq!(client.live("live").await["id"], id);
        if random.percent(60) {
            let (is_accepted, message) = client.publish(&note).await;
            assert!(is_accepted && message.starts_with("duplicate:"), "{message}");
            accepted.add(id);
        } else if random.percent(20) {
            poll_until("the note is found", SOON, async || {
                let found = client.stored_ids(&[json!({"search": word, "limit": 5})]).await;
                found.contains(&id).then_some(())
            })
            .await;
        }
    }
    finish(recorded, &record, ledger, &accepted).await
}

/// Kills the gateway and reads its record.
async fn finish(
    mut recorded: Gateway,
    record: &Path,
    ledger: Ledger,
    accepted: &Accepted,
) -> Recording {
    let data_dir = recorded.data_dir();
    recorded.sigkill().await;
    let steps = poll_until("strace has written everything", SOON, async || {
        trace::is_complete(record).then(|| trace::read(record, &data_dir))
    })
    .await;
    let answered: Ids = steps.iter().filter_map(accepted_in).cloned().collect();
    let missing: Vec<String> = accepted.ids().difference(&answered).cloned().collect();
    assert!(missing.is_empty(), "not every answer was recorded: {missing:?}");
    Recording { data_dir, ledger, steps }
}

/// Waits until the write-ahead log restarts from its beginning: at least a few seconds, and at most 15,
/// because a slow machine may not get there.
async fn log_restarts(log: &Path) {
    let mut first = None;
    let restarts = async {
        loop {
            // A restart changes the header.
            let mut header = Vec::new();
            File::open(log).unwrap().take(32).read_to_end(&mut header).unwrap();
            if header.len() == 32 && *first.get_or_insert_with(|| header.clone()) != header {
                return sleep(Duration::from_millis(500)).await;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let at_most = timeout(Duration::from_secs(15), restarts);
    let _ = tokio::join!(at_most, sleep(Duration::from_millis(2_500)));
}

/// The state after a power failure.
struct Outage {
    number: usize,
    /// The last steps before it.
    last: String,
    /// A gateway with the rebuilt files, not started yet.
    rebuilt: GatewayBuilder,
    accepted: Ids,
}

fn accepted_in(step: &Step) -> Option<&String> {
    match step {
        Step::Accepted(id) => Some(id),
        _ => None,
    }
}

/// Reads a value of the table `state` from a copy of a database; `None` if there is none to read.
fn state(data_dir: &Path, database: &str, name: &str) -> Option<i64> {
    let copy = TempDir::with_prefix("nostr-gateway-copy-").unwrap();
    for file in [database.to_owned(), format!("{database}-wal")] {
        if data_dir.join(&file).exists() {
            std::fs::copy(data_dir.join(&file), copy.path().join(&file)).unwrap();
        }
    }
    let connection = Connection::open(copy.path().join(database)).ok()?;
    connection.query_row("SELECT value FROM state WHERE name = ?1", [name], |row| row.get(0)).ok()
}

impl Recording {
    /// Picks the steps after which the power fails: during the first start, just after a client got its
    /// answer, and at other times.
    fn moments(&self, count: usize, random: &mut Random) -> Vec<usize> {
        let answers: Vec<usize> =
            (0..self.steps.len()).filter(|n| accepted_in(&self.steps[*n]).is_some()).collect();
        assert!(answers.len() > 200, "hardly anything was published: {}", answers.len());
        let (first, last) = (answers[0] as u64, answers[answers.len() - 1] as u64);
        let mut moments: Vec<usize> = (0..count)
            .map(|_| match random.within(0..100) {
                0..15 => random.within(0..first) as usize,
                15..70 => *random.pick(&answers),
                _ => random.within(first..last) as usize,
            })
            .collect();
        moments.sort_unstable();
        moments
    }

    /// Simulates `count` power failures, and passes the rebuilt files of each to `check`.
    async fn fail_power(
        &self,
        count: usize,
        flushes: Flushes,
        random: &mut Random,
        mut check: impl AsyncFnMut(Outage),
    ) {
        let (mut disk, mut done) = (Disk::new(flushes), 0);
        let mut accepted = Ids::new();
        for (number, moment) in self.moments(count, random).into_iter().enumerate() {
            for step in &self.steps[done..moment + 1] {
                disk.apply(step);
                accepted.extend(accepted_in(step).cloned());
            }
            done = moment + 1;
            let rebuilt = gateway(GATEWAY, &format!("after power failure {number}"));
            std::fs::create_dir_all(rebuilt.data_dir()).unwrap();
            disk.fail(&self.data_dir, &rebuilt.data_dir(), random);
            let last = &self.steps[done.saturating_sub(8)..done];
            let last = last.iter().map(|step| format!("\n  {step}")).collect();
            check(Outage { number, last, rebuilt, accepted: accepted.clone() }).await;
        }
    }

    async fn survives(&self, count: usize, random: &mut Random) {
        self.fail_power(count, Flushes::Work, random, async |outage| {
            let Outage { number, last, rebuilt, accepted } = outage;
            let what = format!("power failure {number} after{last}\n");
            tables::assert_sound(&what, &rebuilt.data_dir(), &self.ledger, &accepted);
            // The lost sequence numbers are assigned again, so the index must not contain them.
            let indexed = state(&rebuilt.data_dir(), "search.db", "cursor").unwrap_or(0);
            let head = state(&rebuilt.data_dir(), "gateway.db", "head").unwrap_or(0);
            assert!(indexed <= head, "{what}the search index is at {indexed}, the log at {head}");
            // Without events, the power failed during the first start.
            if accepted.is_empty() || number.is_multiple_of(START_EVERY) {
                self.serves(rebuilt, &accepted).await;
            }
        })
        .await;
    }

    /// Starts a gateway on rebuilt files. It must have all accepted events, accept another one and find it.
    async fn serves(&self, rebuilt: GatewayBuilder, accepted: &Ids) {
        let gateway = rebuilt.start().await;
        let mut client = RawClient::connect(&gateway.url()).await;
        assert_served(&mut client, &self.ledger.lasting(accepted)).await;
        client.publish_accepted(&events::note(&Keys::generate(), "afterwards")).await;
        poll_until("full-text search works", SOON, async || {
            let found = client.stored_ids(&[json!({"search": "afterwards", "limit": 5})]).await;
            (!found.is_empty()).then_some(())
        })
        .await;
    }
}

/// Splits the power failures into one portion per recording.
fn portions(rounds: usize) -> impl Iterator<Item = usize> {
    (0..rounds).step_by(ROUNDS_EACH).map(move |done| ROUNDS_EACH.min(rounds - done))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn accepted_events_survive_a_power_failure() {
    let test = "accepted_events_survive_a_power_failure";
    let (mut random, rounds, started) = (crate::random(test), rounds(ROUNDS), Instant::now());
    for count in portions(rounds) {
        let recording = record(&mut random, "").await;
        recording.survives(count, &mut random).await;

        // The same checks must detect a disk that ignores flushes of the log.
        let mut noticed = 0;
        let check = async |Outage { rebuilt, accepted, .. }: Outage| {
            let problems = tables::problems(&rebuilt.data_dir(), &recording.ledger, &accepted);
            noticed += usize::from(!problems.is_empty());
        };
        recording.fail_power(10, Flushes::SkipLogs, &mut random, check).await;
        assert!(noticed > 0, "the checks do not detect lost events");
    }
    let time = started.elapsed().as_secs();
    report(&format!("{test}: {rounds} power failures, {time} s"));
}

/// A `duplicate:` is an acknowledgement too, although events of peers are flushed with a delay.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn acknowledged_duplicates_survive_a_power_failure() {
    let test = "acknowledged_duplicates_survive_a_power_failure";
    let (mut random, rounds, started) = (crate::random(test), rounds(ROUNDS), Instant::now());
    for count in portions(rounds) {
        let recording = record_with_neighbor(&mut random).await;
        recording.survives(count, &mut random).await;
    }
    let time = started.elapsed().as_secs();
    report(&format!("{test}: {rounds} power failures, {time} s"));
}

/// After a failed flush, the gateway can still read data that the disk lacks.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn accepted_events_survive_failed_flushes() {
    let test = "accepted_events_survive_failed_flushes";
    let (mut random, rounds, started) = (crate::random(test), rounds(ROUNDS), Instant::now());
    for count in portions(rounds) {
        let every = random.within(15..60);
        let inject = format!("inject=fdatasync:error=EIO:when={every}+{every}");
        let recording = record(&mut random, &inject).await;
        let failed = |step: &&Step| matches!(step, Step::FlushEnded { succeeded: false, .. });
        assert!(recording.steps.iter().filter(failed).count() > 2, "hardly any flush failed");
        recording.survives(count, &mut random).await;
    }
    let time = started.elapsed().as_secs();
    report(&format!("{test}: {rounds} power failures, {time} s"));
}
