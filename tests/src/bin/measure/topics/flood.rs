//! Measures what a flood costs a gateway with default budgets, and what a large web of trust costs.

#[allow(dead_code, reason = "the scenarios use the rest")]
#[path = "../../../../tests/scenarios/common/malformed_peers.rs"]
mod plain;

use std::{fs, sync::Arc, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, Network, RawClient,
    events::{self, event, now},
    load::{self, Latencies, Listener, Notes},
    proc::cpu_seconds,
    report::{Row, Samples},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use crate::setup::{Setup, TOPIC, events_file, has_stored, settle, status_kib};
use plain::Peer;

/// The default burst, plus a quarter.
const MAX_MB: f64 = 250.0 * 1.25;
/// The honest neighbor refuses older events, so that it carries none of the flood.
const HONEST_MAX_AGE_S: u64 = 1_800;
const FLOOD_AGE_S: u64 = 2_000;
/// Notes per second of the followed author, and of the honest stranger.
const RATE: usize = 2;

pub async fn flood(setup: &Setup) -> Vec<Row> {
    let mut rows = Vec::new();
    for plain_peers in [0, 1, setup.or(20, 3)] {
        rows.push(flood_from(setup, plain_peers).await);
    }
    rows
}

fn owned_by(builder: GatewayBuilder, owner: &Keys) -> GatewayBuilder {
    builder.set("relay", "owners", &format!("['{}']", owner.public_key().to_hex()))
}

fn follow_list(author: &Keys, followed: &[String]) -> Event {
    let tags: Vec<[&str; 2]> = followed.iter().map(|key| ["p", key.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    event(author, 3, "", &tags, now())
}

fn junk(size: usize) -> Event {
    let keys = Keys::generate();
    let word = format!("{} ", &keys.public_key().to_hex()[..9]);
    event(&keys, 1, &word.repeat(size / 10), &[], now() - FLOOD_AGE_S)
}

fn directory_bytes(gateway: &Gateway) -> u64 {
    let files = fs::read_dir(gateway.data_dir()).unwrap();
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}

/// Floods without end: through the gateway if there is one, otherwise from the peers in turn.
async fn send_junk(gateway: Option<&Gateway>, peers: &[Peer]) {
    if let Some(gateway) = gateway {
        let mut client = RawClient::connect(&gateway.topic_url(TOPIC)).await;
        loop {
            let mut ids = Vec::new();
            for _ in 0..64 {
                let event = junk(20_000);
                client.send_event(&event).await;
                ids.push(event.id.to_hex());
                tokio::task::yield_now().await;
            }
            for id in ids {
                client.ok(&id).await;
            }
        }
    }
    for peer in peers.iter().cycle() {
        peer.say(events::json(&junk(3_000))).await;
        tokio::task::yield_now().await;
    }
}

/// Without plain peers, a gateway floods.
async fn flood_from(setup: &Setup, plain_peers: usize) -> Row {
    let seconds = setup.seconds.map_or(setup.or(600, 4), usize::from);
    let duration = Duration::from_secs(seconds as u64);
    // Plain peers run in this process, on loopback.
    let network = (plain_peers == 0).then(|| Network::available("bytes downloaded")).flatten();
    let hosts = network
        .as_ref()
        .map(|network| [1, 2, 3].map(|n| Arc::new(network.add(&format!("h{n}"), n, n))));
    let on = |builder: GatewayBuilder, at: usize| match &hosts {
        Some(hosts) => builder.namespace(hosts[at].clone()),
        None => builder,
    };
    let (owner, friend) = (Keys::generate(), Keys::generate());
    let target = on(owned_by(setup.builder("A"), &owner), 0).start().await;
    let honest = on(setup.knowing("honest", &[&target]).await, 1);
    let honest = honest.set("limits", "max_past_s", &HONEST_MAX_AGE_S.to_string()).start().await;

    let earlier = |keys: &Keys| -> Vec<Event> {
        (0..100).map(|n| event(keys, 1, "earlier", &[], now() - 900 + n)).collect()
    };
    let (mut kept, known) = (earlier(&owner), earlier(&friend));
    kept.push(follow_list(&owner, &[friend.public_key().to_hex()]));
    for (gateway, events) in [(&target, &kept), (&honest, &known)] {
        let mut client = RawClient::connect(&gateway.topic_url(TOPIC)).await;
        for event in events {
            client.publish_accepted(event).await;
        }
    }
    has_stored(&target, kept.len() + known.len(), Duration::from_millis(100)).await;

    let (mut flooder, mut peers) = (None, Vec::new());
    if plain_peers == 0 {
        // The limit keeps it from filling the disk.
        let builder = on(setup.knowing("flooder", &[&target]).await, 2).without_budgets();
        flooder = Some(builder.set("storage", "max_bytes", "2000000000").start().await);
    }
    for _ in 0..plain_peers {
        peers.push(Peer::join(&target, TOPIC).await);
    }
    settle(flooder.as_slice()).await;
    let followed = Notes::sign_by(RATE * seconds, Some(&friend));
    let strangers = Notes::sign(RATE * seconds);
    let url = target.topic_url(TOPIC);
    let listeners =
        [Listener::start(&url, &followed).await, Listener::start(&url, &strangers).await];
    if let Some(hosts) = &hosts {
        hosts[0].nft(
            "table inet wire { counter wire { }\nchain input { type filter hook input priority 0; \
             meta l4proto udp counter name wire; }\n}\n",
        );
    }

    let (size, from) = (directory_bytes(&target), Instant::now());
    let write = |notes: &Arc<Notes>| {
        load::write(honest.topic_url(TOPIC), notes.clone(), 0, 1, Some(RATE as f64))
    };
    let second_half = async {
        sleep(duration / 2).await;
        let before = cpu_seconds(&target);
        sleep(duration / 2).await;
        100.0 * (cpu_seconds(&target) - before) / (duration / 2).as_secs_f64()
    };
    let flooding = timeout(duration, send_junk(flooder.as_ref(), &peers));
    let (_, (), (), cpu) = tokio::join!(flooding, write(&followed), write(&strangers), second_half);
    load::wait_for_delivery(&listeners.each_ref(), Duration::from_secs(5)).await;
    let growth = directory_bytes(&target).saturating_sub(size) as f64 / 1e6;
    let downloaded = hosts.as_ref().map(|hosts| hosts[0].traffic().bytes as f64 / 1e6);
    let [of_friend, of_stranger] =
        listeners.each_ref().map(|listener| Latencies::of([listener], from, Instant::now()));
    let arrived = 100.0 * (1.0 - of_stranger.missing as f64 / strangers.count() as f64);
    let ids = events::ids(kept.iter().chain(&known));
    let left = RawClient::connect(&url).await.count(&[json!({"ids": ids})]).await;
    let lost = (kept.len() + known.len()) as u64 - left;

    // A flood that stays within the budget shows nothing.
    let over_budget = target.status().await["budgets"]["delivered"][TOPIC]["over_budget"].clone();
    let over_budget = over_budget.as_f64().unwrap_or(0.0)
        + target.metric(r#"nostr_gateway_frames_dropped_total{cause="budget for strangers""#).await
            as f64;
    let is_bounded = over_budget > 0.0
        && growth <= MAX_MB
        && downloaded.is_none_or(|mb| mb <= MAX_MB)
        && lost == 0;
    let p99 = of_friend.percentile(0.99);
    let is_unharmed = p99 <= 1_000.0 && of_friend.missing == 0 && arrived >= 95.0 && cpu <= 5.0;
    let goal = "≤ 312 MB, none lost, p99 ≤ 1 s, 95 % arrive, ≤ 5 % of a core";
    let row = match plain_peers {
        0 => Row::new("flood from a gateway", goal),
        1 => Row::new("flood from a plain peer", goal),
        _ => Row::new(format!("flood from {plain_peers} plain peers"), "≤ 312 MB, none lost"),
    };
    let mut row = row.figure("growth MB", growth);
    row.figures.extend(downloaded.map(|mb| ("downloaded MB", mb)));
    row.figure("over budget", over_budget)
        .figure("missing", lost as f64)
        .figure("followed p99 ms", p99)
        .figure("followed not arrived", of_friend.missing as f64)
        .figure("stranger arrived %", arrived)
        .figure("% of a core", cpu)
        .met(is_bounded && (is_unharmed || plain_peers > 1))
}

pub async fn trust(setup: &Setup) -> Vec<Row> {
    vec![web_of_trust(setup).await, missing_parent(setup).await]
}

/// Compares two gateways with the same follow lists, of which one has an owner.
async fn web_of_trust(setup: &Setup) -> Row {
    let (pairs, each): (usize, usize) = setup.or((40, 5_000), (2, 500));
    let owner = Keys::generate();
    let (mut lists, mut friends) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        let followed: Vec<_> = (1..=each).map(|n| format!("{:064x}", pair * each + n)).collect();
        for friend in [Keys::generate(), Keys::generate()] {
            lists.push(follow_list(&friend, &followed));
            friends.push(friend.public_key().to_hex());
        }
    }
    lists.push(follow_list(&owner, &friends));
    let (_dir, file) = events_file(lists);
    let mut gateways = Vec::new();
    for builder in [setup.builder("none"), owned_by(setup.builder("web"), &owner)] {
        builder.command(&["import", &file, "--no-topics"]).await.assert_success();
        gateways.push(builder.start().await);
    }
    sleep(Duration::from_secs(setup.or(30, 1))).await;
    let [without, with] = [0, 1].map(|n| status_kib(&gateways[n], "RssAnon:") * 1_024.0 / 1e6);
    Row::new(format!("web of trust, {} keys", pairs * each), "≤ 20 MB more")
        .figure("MB without", without)
        .figure("MB more", with - without)
        .met(with - without <= 20.0)
}

/// The parents are older than the history that is taken of strangers, so only a lookup brings them.
async fn missing_parent(setup: &Setup) -> Row {
    let old = |_| event(&Keys::generate(), 1, "parent", &[], now() - 90 * 86_400);
    let parents: Vec<Event> = (0..setup.or(30, 2)).map(old).collect();
    let neighbor = setup.builder("neighbor").start().await;
    let mut client = RawClient::connect(&neighbor.topic_url(TOPIC)).await;
    for parent in &parents {
        client.publish_accepted(parent).await;
    }
    let gateway = setup.knowing("A", &[&neighbor]).await.start().await;
    settle(std::slice::from_ref(&gateway)).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut times = Vec::new();
    for parent in &parents {
        let (id, started_at) = (parent.id.to_hex(), Instant::now());
        let is_stored = !client.req(&id, &[json!({"ids": [id]})]).await.is_empty();
        if is_stored || timeout(setup.delivery_timeout(5), client.live(&id)).await.is_ok() {
            times.push(started_at.elapsed().as_secs_f64() * 1e3);
        }
        // Stays below the limit on lookups per client.
        sleep(Duration::from_secs(1)).await;
    }
    let (missing, times) = (parents.len() - times.len(), Samples::of(times));
    Row::new("missing parent at a neighbor", "≤ 1 s")
        .figure("p50 ms", times.median())
        .figure("max ms", times.max())
        .figure("missing", missing as f64)
        .met(missing == 0 && times.max() <= 1_000.0)
}
