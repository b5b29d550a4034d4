//! Measures a bridge with context, and a timeline.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay,
    events::{self, event},
    poll_until,
    proc::{cpu_seconds, private_bytes},
    report::{Row, Samples},
    scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::POLL_INTERVAL;
use crate::setup::{Setup, TOPIC, has_stored, settle, stored};

const DAY_S: u64 = 86_400;
const TIMEOUT: Duration = Duration::from_secs(400);
/// Long enough for 0.4.0, which takes half an hour.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(3_600);

fn people(count: usize) -> Vec<Keys> {
    (0..count).map(|_| Keys::generate()).collect()
}

fn old(author: &Keys, kind: u16, text: &str, tags: &[&[&str]]) -> Event {
    event(author, kind, text, tags, events::now() - 90 * DAY_S)
}

fn answer(author: &Keys, kind: u16, to: &Event, at: u64) -> Event {
    event(author, kind, "+", &[&["e", &to.id.to_hex()], &["p", &to.pubkey.to_hex()]], at)
}

/// The time of one of `count` notes that are spread over 29 days.
fn spread(n: usize, count: usize) -> u64 {
    events::now() - 60 - n as u64 * 29 * DAY_S / count as u64
}

pub async fn context(setup: &Setup) -> Vec<Row> {
    let count = setup.or(10_000, 100);
    let (authors, other) = (people(count / 5), Keys::generate());
    let mut wanted = Vec::from_iter(authors.iter().map(|author| old(author, 0, "{}", &[])));
    let (mut notes, mut unrelated) = (Vec::new(), Vec::new());
    for n in 0..count {
        let ([author, fan], at) =
            ([n, n * 7 + 1].map(|n| &authors[n % authors.len()]), spread(n, count));
        let parent = (n % 4 == 0).then(|| old(fan, 1, &n.to_string(), &[]));
        let id = parent.as_ref().map(|parent| parent.id.to_hex()).unwrap_or_default();
        let tags: [&[&str]; 2] = [&["t", "cats"], &["e", &id]];
        let note = event(author, 1, "a note", &tags[..=usize::from(parent.is_some())], at);
        unrelated.extend(
            parent.iter().flat_map(|parent| [5, 7].map(|kind| answer(&other, kind, parent, at))),
        );
        wanted.extend(parent.into_iter().chain([1, 7].map(|kind| answer(fan, kind, &note, at))));
        notes.push(note);
    }
    let relay =
        ScriptedRelay::with_events(Script::default(), &[&notes[..], &wanted, &unrelated].concat())
            .await;
    let bridge = setup.builder("bridge").start().await;
    let near = setup.knowing("near", &[&bridge]).await.start().await;

    let far = setup.knowing("far", &[&near]).await.start().await;
    // Otherwise the two would become neighbors.
    far.command(&["ban", bridge.as_peer().await.split('@').next().unwrap(), "--peer"])
        .await
        .assert_success();
    settle(std::slice::from_ref(&far)).await;

    let (url, started_at) = (relay.url(), Instant::now());
    let add = [
        "upstream",
        "add",
        &url,
        "--topic",
        TOPIC,
        "--direction",
        "both",
        "--context",
        "--filter",
        r##"{"#t":["cats"]}"##,
    ];
    bridge.command(&add).await.assert_success();
    let _ = timeout(TIMEOUT, has_stored(&far, count + wanted.len(), 10 * POLL_INTERVAL)).await;
    let (took, requests) = (started_at.elapsed(), relay.counts().verb("REQ"));
    let mut client = RawClient::connect(&far.topic_url(TOPIC)).await;
    let unrelated = client.count(&[json!({"authors": [other.public_key().to_hex()]})]).await;
    let share = 100.0 * (stored(&far).await - unrelated).saturating_sub(count as u64) as f64
        / wanted.len() as f64;

    let (mut up, mut down) = (Vec::new(), Vec::new());
    client.req("live", &[json!({"authors": [other.public_key().to_hex()], "limit": 0})]).await;
    for note in &notes[..setup.or(15, 1)] {
        let (reply, sent_at) = (answer(&Keys::generate(), 1, note, events::now()), Instant::now());
        client.publish_accepted(&reply).await;
        poll_until("the relay has it", TIMEOUT, async || {
            relay.counts().events.get(&reply.id.to_hex()).copied()
        })
        .await;
        up.push(sent_at.elapsed().as_secs_f64());
        let sent_at = Instant::now();
        relay.publish(&answer(&other, 1, note, events::now()));
        client.live("live").await;
        down.push(sent_at.elapsed().as_secs_f64());
    }
    let (up, down) = (Samples::of(up), Samples::of(down));
    vec![
        Row::new(
            format!("context of {count} notes, two hops"),
            "≥ 99 %, 0 unrelated, ≤ 500 requests",
        )
        .figure("%", share)
        .figure("unrelated", unrelated as f64)
        .figure("all requests", requests as f64)
        .figure("after s", took.as_secs_f64())
        .met(share >= 99.0 && unrelated == 0 && requests <= 500),
        Row::new("replies over the bridge", "to the relay ≤ 3 s, to the member ≤ 5 s")
            .figure("to the relay p50 s", up.median())
            .figure("max s", up.max())
            .figure("to the member max s", down.max())
            .met(up.max() <= 3.0 && down.max() <= 5.0),
    ]
}

pub async fn timeline(setup: &Setup) -> Vec<Row> {
    let (follows, notes_each) = setup.or((500, 100), (30, 2));
    let (index, mut relays) = (ScriptedRelay::start(Script::default()).await, Vec::new());
    for _ in 0..follows / 10 {
        relays.push(ScriptedRelay::start(Script::default()).await);
    }
    let (owner, friends, fans) = (Keys::generate(), people(follows), people(follows));
    friends.iter().chain(&fans).for_each(|keys| index.store(&old(keys, 0, "{}", &[])));
    for (n, friend) in friends.iter().enumerate() {
        let homes = [n, n + 1].map(|n| &relays[n % relays.len()]);
        index.store(&old(friend, 10_002, "", &[&["r", &homes[0].url()], &["r", &homes[1].url()]]));
        for number in 0..notes_each {
            let at = spread(number * follows + n, follows * notes_each);
            let note = event(friend, 1, &format!("note {number} of {n}"), &[], at);
            for event in [answer(&fans[(n + number) % follows], 7, &note, at), note] {
                homes.iter().for_each(|relay| relay.store(&event));
            }
        }
    }
    let keys = Vec::from_iter(friends.iter().map(|friend| friend.public_key().to_hex()));
    let tags = Vec::from_iter(keys.iter().map(|key| ["p", key]));
    index.store(&old(&owner, 3, "", &Vec::from_iter(tags.iter().map(|tag| &tag[..]))));

    let gateway = setup.builder("timeline").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.req("notes", &[json!({"kinds": [1]})]).await;
    let (key, started_at) = (owner.public_key().to_hex(), Instant::now());
    gateway
        .command(&["timeline", "on", &key, "--relay", &index.url(), "--allow-private-relays"])
        .await
        .assert_success();
    client.live("notes").await;
    let first = started_at.elapsed().as_secs_f64();
    drop(client);
    let all = 1 + follows * (3 + 2 * notes_each);
    let mut arrived = 0.0;
    let mut last_count = 0;
    loop {
        let is_complete = is_complete(&gateway).await;
        let count = stored(&gateway).await;
        if count > last_count {
            last_count = count;
            arrived = started_at.elapsed().as_secs_f64();
        }
        if is_complete {
            break;
        }
        assert!(started_at.elapsed() < COMPLETE_TIMEOUT, "the timeline never becomes idle");
        // Each look starts a command, whose cost counts for the gateway.
        sleep(Duration::from_secs(1)).await;
    }
    let (complete, work) = (started_at.elapsed().as_secs_f64(), cpu_seconds(&gateway));
    let missing = all as f64 - stored(&gateway).await as f64;

    let calm = Duration::from_secs(setup.or(90, 1));
    sleep(calm).await;
    let before = cpu_seconds(&gateway);
    sleep(calm).await;
    let idle = 100.0 * (cpu_seconds(&gateway) - before) / calm.as_secs_f64();
    let megabytes = private_bytes(gateway.pid()) as f64 / 1e6;
    vec![
        Row::new(
            format!("timeline, {follows} follows, {all} events"),
            "first ≤ 5 s, all ≤ 60 s, complete ≤ 180 s",
        )
        .figure("first notes s", first)
        .figure("all events s", arrived)
        .figure("complete s", complete)
        .figure("CPU s", work)
        .figure("missing", missing)
        .met(first <= 5.0 && arrived <= 60.0 && complete <= 180.0 && missing == 0.0),
        Row::new("timeline, idle", "≤ 1 % of a core, ≤ 80 MB")
            .figure("% of a core", idle)
            .figure("private MB", megabytes)
            .met(idle <= 1.0 && megabytes <= 80.0),
    ]
}

async fn is_complete(gateway: &Gateway) -> bool {
    let status = gateway.command_after_edit(&["timeline", "status", "--json"]).await.json();
    status["state"] == "live" && status["complete"] == status["relays"]
}
