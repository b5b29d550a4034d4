//! Measures what a picture costs among many, and how a transfer delays notes.

use std::{cell::Cell, time::Duration};

use data_encoding::{BASE64, HEXLOWER};
use nostr_gateway_tests::{
    Gateway, RawClient, events, http, poll_until,
    proc::cpu_seconds,
    report::{Row, Samples},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::{
    Measurement, named,
    setup::{Setup, status_kib},
};

const TIMEOUT: Duration = Duration::from_secs(600);
const PICTURE_BYTES: usize = 4_096;
const NOTE_INTERVAL: Duration = Duration::from_millis(20);

pub fn all(setup: &Setup) -> Vec<Measurement<'_>> {
    vec![named("cost", cost(setup)), named("delay", delay(setup))]
}

/// Two members of a private topic.
struct Pair {
    author: Gateway,
    member: Gateway,
    keys: Keys,
    uploads: Cell<usize>,
}

impl Pair {
    async fn start(setup: &Setup, others_bytes: usize) -> Self {
        let author = setup.builder("author").start().await;
        let member =
            setup.builder("member").set("files", "others_bytes", &others_bytes.to_string());
        let member = member.start().await;
        author.command(&["topic", "create", "den", "--private"]).await.assert_success();
        let invite = author.command(&["topic", "invite", "den"]).await.stdout;
        member.command(&["topic", "join", invite.trim()]).await.assert_success();
        member.wait_for_neighbors("den", 1, TIMEOUT).await;
        Self { author, member, keys: Keys::generate(), uploads: Cell::new(0) }
    }

    /// Uploads a new file. Returns its hash, and a note that names it.
    async fn upload(&self, bytes: usize) -> (String, Event) {
        let number = self.uploads.replace(self.uploads.get() + 1);
        let body = format!("GIF89a{number:10}{}", "a".repeat(bytes - 16));
        let hash = HEXLOWER.encode(&Sha256::digest(&body));
        let expiration = (events::now() + 600).to_string();
        let tags: [&[&str]; 3] = [&["t", "upload"], &["x", &hash], &["expiration", &expiration]];
        let token = events::json(&events::event(&self.keys, 24_242, "", &tags, events::now()));
        let token = format!("Nostr {}", BASE64.encode(token.as_bytes()));
        let reply = http::with_body(
            &self.author.relay,
            "PUT",
            "/upload",
            &[("Authorization", &token)],
            &body,
        )
        .await;
        assert_eq!(reply.status, 200, "{}", reply.body);
        let note = events::event(&self.keys, 1, "", &[&["x", &hash]], events::now());
        (hash, note)
    }

    async fn wait_for_file(&self, hash: &str) {
        let path = self.member.data_dir().join("files").join(hash);
        poll_until("the member has the file", TIMEOUT, async || path.exists().then_some(())).await;
    }

    /// Returns the milliseconds of processor time for each picture, at the author and at the member.
    async fn post(&self, count: usize) -> [f64; 2] {
        let used = || [&self.author, &self.member].map(cpu_seconds);
        let before = used();
        let mut client = RawClient::connect(&self.author.topic_url("den")).await;
        let mut hashes = Vec::new();
        for _ in 0..count {
            let (hash, note) = self.upload(PICTURE_BYTES).await;
            client.publish_accepted(&note).await;
            hashes.push(hash);
        }
        for hash in &hashes {
            self.wait_for_file(hash).await;
        }
        [0, 1].map(|at| (used()[at] - before[at]) * 1e3 / count as f64)
    }

    /// The milliseconds that notes take to a client of the member, until `work` is done.
    async fn delays_during(&self, work: impl Future<Output = ()>) -> Vec<f64> {
        let mut writer = RawClient::connect(&self.author.topic_url("den")).await;
        let mut reader = RawClient::connect(&self.member.topic_url("den")).await;
        let keys = Keys::generate();
        reader.req("notes", &[json!({"authors": [keys.public_key().to_hex()]})]).await;
        let mut delays = Vec::new();
        let is_done = Cell::new(false);
        let notes = async {
            let mut ticks = interval(NOTE_INTERVAL);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !is_done.get() {
                ticks.tick().await;
                let note = events::note(&keys, &delays.len().to_string());
                let sent_at = Instant::now();
                tokio::join!(writer.publish_accepted(&note), reader.live("notes"));
                delays.push(sent_at.elapsed().as_secs_f64() * 1e3);
            }
        };
        tokio::join!(notes, async {
            work.await;
            is_done.set(true);
        });
        delays
    }
}

/// Each member is at its limit, so that it evicts a file for each new one.
async fn cost(setup: &Setup) -> Vec<Row> {
    let (few, many, turn) = setup.or((300, 30_000, 200), (30, 60, 20));
    let large = Pair::start(setup, many * PICTURE_BYTES).await;
    large.post(many).await;
    let mut turns = Vec::new();
    for _ in 0..setup.or(setup.pairs, 1) {
        let small = Pair::start(setup, few * PICTURE_BYTES).await;
        small.post(few).await;
        turns.push((small.post(turn).await, large.post(turn).await));
    }
    let row = |at: usize, name, gateway| {
        let ratio = Samples::of(turns.iter().map(|(few, many)| many[at] / few[at])).median();
        Row::new(name, "30,000 stored against 300: at most 1.3")
            .figure("few ms", Samples::of(turns.iter().map(|(few, _)| few[at])).median())
            .figure("many ms", Samples::of(turns.iter().map(|(_, many)| many[at])).median())
            .figure("ratio", ratio)
            .figure("anonymous MB", status_kib(gateway, "RssAnon:") * 1_024.0 / 1e6)
            .met(ratio <= 1.3)
    };
    vec![
        row(0, "a picture at its author", &large.author),
        row(1, "a picture at a member", &large.member),
    ]
}

async fn delay(setup: &Setup) -> Vec<Row> {
    let bytes = setup.or(50_000_000, 1_000_000);
    let pair = Pair::start(setup, bytes).await;
    let mut quiet = Vec::new();
    let mut busy = Vec::new();
    let mut seconds = Vec::new();
    for _ in 0..setup.or(setup.pairs, 1) {
        let (hash, note) = pair.upload(bytes).await;
        quiet.extend(pair.delays_during(sleep(Duration::from_secs(2))).await);
        let started_at = Instant::now();
        let transfer = async {
            RawClient::connect(&pair.author.topic_url("den")).await.publish_accepted(&note).await;
            pair.wait_for_file(&hash).await;
        };
        busy.extend(pair.delays_during(transfer).await);
        seconds.push(started_at.elapsed().as_secs_f64());
    }
    let notes = busy.len();
    let [quiet, busy] = [quiet, busy].map(|delays| Samples::of(delays).percentile(0.99));
    let row = Row::new("notes beside a transfer of 50 MB", "p99 within 50 ms of that without")
        .figure("quiet p99 ms", quiet)
        .figure("busy p99 ms", busy)
        .figure("notes", notes as f64)
        .figure("transfer s", Samples::of(seconds).median());
    vec![row.met(busy - quiet <= 50.0)]
}
