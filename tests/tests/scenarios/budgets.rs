//! Tests floods against small budgets: the damage is bounded, and other events are stored and stay.
//!
//! What local programs publish is kept, so the gateways that flood need no other settings.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient,
    events::{self, event, note, now},
    poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    bridge::stream,
    common::{
        malformed_peers::Peer,
        sharing::npub,
        sync::{SOON, held, publish},
    },
    problems::support::{arrives, relay},
    sync::{EVENTS_IN, becomes, builder, knowing},
};

/// A quarter of the budget of [`limited`].
const BURST: u64 = 1_000_000;
/// Bytes of content with which an event is announced instead of gossiped.
const LARGE: usize = 5_000;
const DAY: u64 = 86_400;

const OVER_BUDGET: &str = r#"nostr_gateway_syncs_total{cause="over budget""#;
const GOSSIP_REFUSED: &str = r#"nostr_gateway_events_total{origin="gossip",outcome="refused""#;
const GOSSIP_STORED: &str = r#"nostr_gateway_events_total{origin="gossip",outcome="stored""#;
const EVICTED: &str = r#"nostr_gateway_evicted_total{cause="budget""#;
const VIOLATIONS: &str = "nostr_gateway_lies_total";

fn limited(builder: GatewayBuilder) -> GatewayBuilder {
    builder.set("budget", "strangers_bytes", &(4 * BURST).to_string())
}

/// Notes with a new key each.
fn junk(count: usize, size: usize, at: u64) -> Vec<Event> {
    let text = "junk ".repeat(size / 5);
    (0..count).map(|_| event(&Keys::generate(), 1, &text, &[], at)).collect()
}

/// Imports events into `town`. Before the start, this leaves them to reconciliations: a running gateway
/// would also gossip them to its first neighbor.
async fn import(builder: &GatewayBuilder, events: &[Event]) {
    let file = builder.config_file().with_file_name("events.jsonl");
    std::fs::write(&file, String::from_iter(events.iter().map(|e| events::json(e) + "\n")))
        .unwrap();
    builder.command(&["import", file.to_str().unwrap(), "--topic", "town"]).await.assert_success();
}

async fn with_history(events: &[Event]) -> Gateway {
    let builder = builder("source", &[]).await;
    import(&builder, events).await;
    builder.start().await
}

async fn count(gateway: &Gateway) -> u64 {
    RawClient::connect(&gateway.url()).await.count(&[json!({})]).await
}

async fn wait_for_events(gateway: &Gateway, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.url()).await;
    let filter = [json!({"ids": events::ids(events)})];
    poll_until("the events arrive", SOON, async || {
        (client.count(&filter).await == events.len() as u64).then_some(())
    })
    .await;
}

/// Synchronizes `town`, and waits until the budget has ended one more reconciliation.
async fn sync_over_budget(gateway: &Gateway) {
    let before = gateway.metric(OVER_BUDGET).await;
    gateway.command(&["topic", "sync", "town"]).await;
    gateway.wait_for_metric(OVER_BUDGET, before + 1, SOON).await;
}

/// Checks that one neighbor has got most of the burst, and no more, for events with this much content.
async fn assert_one_burst(gateway: &Gateway, size: usize) {
    // With its row and the search index, such an event costs 2.5 to 4 times its content.
    let content = count(gateway).await * size as u64;
    assert!((BURST / 8..=BURST * 2 / 5).contains(&content), "{content} bytes of content");
}

/// Starts a gateway whose owner follows a friend. The restart loads the list before any peer connects.
async fn following(builder: GatewayBuilder, owner: &Keys, friend: &Keys) -> Gateway {
    let mut gateway = builder.set("relay", "owners", &format!("['{}']", npub(owner))).start().await;
    let list = event(owner, 3, "", &[&["p", &friend.public_key().to_hex()]], now());
    publish(&gateway, &[list]).await;
    assert!(gateway.interrupt().await.success());
    gateway.restart().await
}

#[tokio::test(flavor = "multi_thread")]
async fn reconciliation_fetches_one_burst_and_settles() {
    let flooder = with_history(&junk(400, LARGE, now() - 2_000)).await;
    let gateway = limited(builder("A", &[&flooder]).await).start().await;
    gateway.wait_for_metric(OVER_BUDGET, 1, SOON).await;
    sync_over_budget(&gateway).await;
    assert_one_burst(&gateway, LARGE).await;
    let (fetched, stored) = (gateway.metric(EVENTS_IN).await, count(&gateway).await);
    assert!(fetched <= BURST * 5 / 4, "{fetched}");

    for initiator in [&gateway, &flooder, &gateway, &flooder] {
        sync_over_budget(initiator).await;
    }
    assert_eq!((gateway.metric(EVENTS_IN).await, count(&gateway).await), (fetched, stored));
    assert_eq!(gateway.metric(EVICTED).await, 0);
    assert_eq!((flooder.metric(VIOLATIONS).await, gateway.metric(VIOLATIONS).await), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn announcements_bring_one_burst() {
    let rarely = |builder: GatewayBuilder| builder.set("sync", "interval_s", "3600");
    let flooder = rarely(builder("flooder", &[]).await).start().await;
    let first = [note(&Keys::generate(), "first")];
    publish(&flooder, &first).await;
    let gateway = rarely(limited(builder("A", &[&flooder]).await)).start().await;
    wait_for_events(&gateway, &first).await;
    publish(&flooder, &junk(400, LARGE, now())).await;
    let fetched = r#"nostr_gateway_events_total{origin="fetch""#;
    gateway.wait_for_metric(fetched, 1, SOON).await;
    sync_over_budget(&gateway).await;
    assert_one_burst(&gateway, LARGE).await;
    let downloaded = gateway.metric(fetched).await * LARGE as u64;
    assert!(downloaded <= BURST * 5 / 4, "{downloaded}");
    assert_eq!((flooder.metric(VIOLATIONS).await, gateway.metric(VIOLATIONS).await), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn gossip_brings_one_burst_and_does_not_starve_another_topic() {
    const SIZE: usize = 2_000;
    let gateway = limited(builder("A", &[]).await).topics(&["town", "village"]).start().await;
    let flooder = Peer::join(&gateway, "town").await;
    for event in junk(200, SIZE, now()) {
        flooder.say(events::json(&event)).await;
    }
    gateway.wait_for_metric(GOSSIP_REFUSED, 10, SOON).await;
    // A refusal is counted at once, while the events before it may still be in the pipeline.
    gateway.wait_for_metric(GOSSIP_STORED, (BURST / 8).div_ceil(SIZE as u64), SOON).await;
    assert_one_burst(&gateway, SIZE).await;

    let villager = Peer::join(&gateway, "village").await;
    let notes = junk(10, SIZE, now());
    for event in &notes {
        villager.say(events::json(event)).await;
    }
    wait_for_events(&gateway, &notes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn another_neighbor_delivers_during_a_flood() {
    let (owner, friend, stranger) = (Keys::generate(), Keys::generate(), Keys::generate());
    let gateway = following(limited(builder("A", &[]).await), &owner, &friend).await;
    // It carries none of the flood, because that is too old for it.
    let honest = builder("honest", &[&gateway]).await.set("limits", "max_past_s", "1000");
    let honest = honest.start().await;
    let flooder = builder("flooder", &[&gateway]).await.start().await;
    gateway.wait_for_neighbors("town", 2, SOON).await;
    publish(&flooder, &junk(100, LARGE, now() - 2_000)).await;
    sync_over_budget(&gateway).await;
    for round in 0..5 {
        publish(&flooder, &junk(40, LARGE, now() - 2_000)).await;
        let mut notes = Vec::from_iter((0..4).map(|n| note(&stranger, &format!("{round} {n}"))));
        notes.push(note(&friend, &round.to_string()));
        publish(&honest, &notes).await;
        wait_for_events(&gateway, &notes).await;
    }
    assert!(count(&gateway).await < 100, "most of the flood is refused");
}

/// Events of several kinds and dates that mention the owner.
fn mixed_flood(owner: &Keys) -> Vec<Event> {
    let (text, owner) = ("junk ".repeat(2_400), owner.public_key().to_hex());
    let mut flood = Vec::new();
    for at in [now() + 800, now() - 60, now() - 20 * DAY] {
        for kind in [0, 1, 3, 5, 7, 30_023].repeat(15) {
            let keys = Keys::generate();
            let name = keys.public_key().to_hex();
            let tags: [&[&str]; 3] = [&["p", &owner], &["e", &name], &["d", &name]];
            flood.push(event(&keys, kind, &text, &tags, at));
        }
    }
    flood
}

/// With `storage.max_bytes`, that limit evicts the flood. Otherwise a lowered budget does.
async fn kept_and_known_events_survive(has_size_limit: bool) {
    let (owner, friend) = (Keys::generate(), Keys::generate());
    let flooder = builder("flooder", &[]).await.start().await;
    let max_bytes = if has_size_limit { "1500000" } else { "0" };
    let base = builder("A", &[&flooder]).await.set("storage", "max_bytes", max_bytes);
    let mut gateway = following(base, &owner, &friend).await;
    let older = |keys: &Keys| {
        let mut all =
            Vec::from_iter((0..10).map(|n| event(keys, 1, "", &[], now() - 25 * DAY + n)));
        all.push(event(keys, 0, "{}", &[], now() - 26 * DAY));
        all
    };
    let (kept, known) = ([older(&owner), older(&Keys::generate())].concat(), older(&friend));
    publish(&gateway, &kept).await;
    publish(&flooder, &known).await;
    wait_for_events(&gateway, &known).await;

    let flood = mixed_flood(&owner);
    publish(&flooder, &flood).await;
    if has_size_limit {
        gateway.wait_for_metric(r#"nostr_gateway_evicted_total{cause="size""#, 30, SOON).await;
    } else {
        wait_for_events(&gateway, &flood).await;
        assert!(gateway.interrupt().await.success());
        gateway = gateway.restart_with(|b| b.set("budget", "strangers_bytes", "1000000")).await;
        gateway.wait_for_metric(EVICTED, 230, SOON).await;
    }
    // The flood that was dated ahead keeps out no new event.
    let new = [note(&friend, "new")];
    publish(&flooder, &new).await;
    wait_for_events(&gateway, &new).await;
    publish(&gateway, &[event(&Keys::generate(), 1, "old and local", &[], now() - 99 * DAY)]).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.assert_stored(&events::ids(kept.iter().chain(&known))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_and_known_events_survive_eviction_by_budget() {
    kept_and_known_events_survive(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kept_and_known_events_survive_eviction_by_size() {
    kept_and_known_events_survive(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_takes_thirty_days_of_strangers() {
    let history = [0, 2, 29, 32, 400].map(|days| junk(3, 100, now() - days * DAY));
    let source = with_history(&history.concat()).await;
    let newcomer = builder("newcomer", &[&source]).await.start().await;
    let wanted = events::ids(&history[..3].concat());
    becomes(&newcomer, &wanted).await;
    for initiator in [&newcomer, &source] {
        initiator.command(&["topic", "sync", "town"]).await.assert_success();
    }
    assert_eq!(held(&newcomer).await, wanted);
    let downloaded = newcomer.metric(r#"nostr_gateway_events_total{origin="sync""#).await;
    assert_eq!(downloaded, 9, "older events are not even fetched");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_spends_its_budget_on_recent_events_first() {
    let recent = [junk(15, LARGE, now() - 900), junk(15, LARGE, now() - 2 * DAY)].concat();
    let source = with_history(&[junk(200, LARGE, now() - 10 * DAY), recent.clone()].concat()).await;
    let newcomer = limited(builder("newcomer", &[&source]).await).start().await;
    newcomer.wait_for_metric(OVER_BUDGET, 1, SOON).await;
    RawClient::connect(&newcomer.url()).await.assert_stored(&events::ids(&recent)).await;
    assert_one_burst(&newcomer, LARGE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lifted_topic_gets_the_whole_history_whichever_side_initiates() {
    for archive_initiates in [true, false] {
        // Of two new neighbors, the order of the endpoint ids decides which one initiates.
        let mut pair = Vec::new();
        for name in ["A", "B"] {
            let builder = builder(name, &[]).await.set("sync", "interval_s", "3600");
            let mut gateway = builder.clone().start().await;
            assert!(gateway.interrupt().await.success());
            pair.push((gateway.endpoint.clone(), builder));
        }
        pair.sort_by(|one, other| one.0.cmp(&other.0));
        let archive = pair.remove(usize::from(!archive_initiates)).1;
        let source = pair.remove(0).1;
        let mut all = junk(1, 100, now());
        all.extend([0, 1, 5].map(|kind| {
            let keys = Keys::generate();
            event(&keys, kind, "{}", &[&["e", &keys.public_key().to_hex()]], now() - 400 * DAY)
        }));
        import(&source, &all).await;
        let source = source.start().await;
        let archive = archive.table("[[topic_budget]]\nname = 'town'\nmax_bytes = 0");
        let archive = knowing(archive, &[&source]).await.start().await;
        becomes(&archive, &events::ids(&all)).await;
        assert_eq!((source.metric(VIOLATIONS).await, archive.metric(VIOLATIONS).await), (0, 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_displaces_only_its_own_events() {
    let gateway = builder("A", &[]).await.set("budget", "clients_bytes", "1000000").start().await;
    let url = gateway.url();
    let others = junk(2, 100, now() - 900);
    RawClient::connect(&url).await.publish_accepted(&others[0]).await;
    let mut page = RawClient::connect_from_page(&url, "https://client.example").await;
    page.publish_accepted(&others[1]).await;
    let mut flooder = RawClient::connect_from_page(&url, "https://flood.example").await;
    // Authenticating gives no class.
    let keys = Keys::generate();
    flooder.authenticate(&keys, &url).await;
    for n in 0..60 {
        flooder.publish_accepted(&note(&keys, &format!("{n} {}", "junk ".repeat(4_000)))).await;
    }
    // Each costs more than 50 kB.
    gateway.wait_for_metric(EVICTED, 42, SOON).await;
    assert!((12..=20).contains(&count(&gateway).await));
    RawClient::connect(&url).await.assert_stored(&events::ids(&others)).await;
}

/// Duplicates are not verified, so the author that one claims must not change the class of the stored event.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_keeps_a_stored_event_and_a_forged_copy_does_not() {
    let owner = Keys::generate();
    let base = builder("A", &[]).await.set("relay", "owners", &format!("['{}']", npub(&owner)));
    let mut gateway = base.clone().start().await;
    let peer = Peer::join(&gateway, "town").await;
    let notes = junk(3, 100, now());
    for event in &notes {
        peer.say(events::json(event)).await;
    }
    wait_for_events(&gateway, &notes).await;
    let mut forged = events::value(&notes[1]);
    forged["pubkey"] = json!(owner.public_key().to_hex());
    peer.say(forged.to_string()).await;
    gateway.wait_for_metric(r#"nostr_gateway_events_total{origin="gossip""#, 4, SOON).await;
    import(&base, &notes[..1]).await;

    assert!(gateway.interrupt().await.success());
    let gateway = gateway.restart_with(|b| b.set("budget", "strangers_bytes", "1")).await;
    becomes(&gateway, &events::ids(&notes[..1])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_keeps_its_budget_when_a_relay_returns_it() {
    let relay = relay().await;
    let base = builder("A", &[]).await.open_access();
    let gateway = base.table(&stream("bridge", &relay.url(), "both", "")).start().await;
    let is_live = |stream: &serde_json::Value| stream["relays"][0]["state"] == "live";
    gateway.wait_for_stream("bridge", "it is live", SOON, is_live).await;

    let [of_client, of_peer, marker] =
        ["client", "peer", "marker"].map(|text| note(&Keys::generate(), text));
    let (url, remote) = (gateway.topic_url("town"), [("X-Forwarded-For", "203.0.113.7")]);
    RawClient::try_connect_with(&url, &remote).await.unwrap().publish_accepted(&of_client).await;
    let peer = Peer::join(&gateway, "town").await;
    peer.say(events::json(&of_peer)).await;
    for event in [&of_client, &of_peer] {
        arrives(&relay, event).await;
    }

    // The marker follows the two copies, and is kept like any event that a stream brings first.
    gateway.wait_for_metric(r#"nostr_gateway_events_total{origin="upstream""#, 2, SOON).await;
    relay.publish(&marker);
    wait_for_events(&gateway, &[marker]).await;
    let budgets = poll_until("the marker is counted", SOON, async || {
        Some(gateway.status().await["budgets"].take()).filter(|all| all["kept_events"] != 0)
    })
    .await;
    let pools = budgets["pools"].as_array().unwrap();
    let events_in =
        |name: &str| pools.iter().find(|one| one["pool"] == name).map(|one| &one["events"]);
    let counts = json!([events_in("remote"), events_in("strangers"), budgets["kept_events"]]);
    assert_eq!(counts, json!([1, 1, 1]), "{budgets}");
}
