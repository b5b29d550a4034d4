//! Tests plugins in the running gateway: verdicts for outgoing events, key-value store, lookups, topic
//! visits, and plugins that misbehave.

use std::{
    cell::Cell,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, best_of_three, events, median, poll_until,
    report,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio_tungstenite::tungstenite::Error;

use crate::GATEWAY;

/// Timeout for a few events between processes on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Installs a fixture plugin, which behaves as an event's content says.
fn fixture(builder: GatewayBuilder, name: &str, world: &str, manifest: &str) -> GatewayBuilder {
    let component = format!("{name}.wasm");
    let built =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins").join(name).join(&component);
    let folder = builder.plugin_folder(name);
    fs::copy(built, folder.join(&component)).unwrap();
    let text = format!(
        "id = \"{name}\"\nversion = \"1.0.0\"\nworld = \"{world}\"\nfile = \"{component}\"\n\
         {manifest}\n[limits]\ntime_ms = 1000\n"
    );
    fs::write(folder.join("plugin.toml"), text).unwrap();
    // Capabilities other than log, config and clock must be granted by the operator.
    let granted = format!("[{name}]\ngrant = [\"kv\", \"lookup\"]\n");
    fs::write(builder.data_dir().join("grants.toml"), granted).unwrap();
    // Generous, because the machine may be busy.
    builder.set("plugins", "budget_ms", "5000")
}

fn misbehaving(builder: GatewayBuilder, directions: &str) -> GatewayBuilder {
    let manifest = format!(
        "capabilities = [\"log\", \"config\", \"clock\"]\n[applies_to]\ndirections = {directions}"
    );
    fixture(builder, "fixtures", "event-filter", &manifest)
}

fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name)
        .topics(&["town", "village"])
        .set("topics", "default", r#"["town"]"#)
        .set("sync", "interval_s", "2")
}

async fn knowing(builder: GatewayBuilder, known: &Gateway) -> GatewayBuilder {
    let status = known.status().await;
    let address = status["addresses"][0].as_str().unwrap();
    builder.set("discovery", "peers", &format!("[\"{}@{address}\"]", known.endpoint))
}

fn note(content: &str) -> Event {
    events::note(&Keys::generate(), content)
}

/// The ids of these events that a query at this URL returns, sorted.
async fn held(url: &str, of: &[&Event]) -> Vec<String> {
    let ids: Vec<_> = of.iter().map(|event| event.id.to_hex()).collect();
    let mut found = RawClient::connect(url).await.stored_ids(&[json!({ "ids": ids })]).await;
    found.sort();
    found
}

fn ids(of: &[&Event]) -> Vec<String> {
    let mut ids: Vec<_> = of.iter().map(|event| event.id.to_hex()).collect();
    ids.sort();
    ids
}

#[tokio::test(flavor = "multi_thread")]
async fn withheld_events_are_stored_but_never_served() {
    let a = misbehaving(builder("A"), r#"["to-topics"]"#).start().await;
    let b = knowing(builder("B"), &a).await.start().await;
    b.wait_for_neighbors("town", 1, SOON).await;
    let (stays, goes) = (note("out:reject:not outside"), note("out:"));
    let (silent, narrowed) = (note("out:shadow"), note("out:route:village"));
    let broken = note("out:panic");
    // Published on `/`: stored, but not in the topics for which the plugin withholds it.
    let mut client = RawClient::connect(&a.url()).await;
    for event in [&stays, &silent, &narrowed, &broken, &goes] {
        client.publish_accepted(event).await;
    }
    // Published at a topic's URL, a rejected event has no other destination.
    let mut in_town = RawClient::connect(&a.topic_url("town")).await;
    let (for_town, secretly) = (note("out:reject:not outside"), note("out:shadow"));
    let (accepted, reason) = in_town.publish(&for_town).await;
    assert_eq!((accepted, reason.as_str()), (false, "blocked: topics [\"town\"] not outside"));
    assert_eq!(in_town.publish(&secretly).await, (true, String::new()));

    let all = [&stays, &silent, &narrowed, &broken, &goes, &for_town, &secretly];
    let stored = ids(&[&stays, &silent, &narrowed, &broken, &goes]);
    assert_eq!(held(&a.url(), &all).await, stored);
    assert_eq!(held(&a.topic_url("town"), &all).await, ids(&[&goes]));
    // Reconciliation transfers what gossip does not. When this event arrives, there was time for both.
    poll_until("the event is at B", SOON, async || {
        (held(&b.url(), &all).await == ids(&[&goes])).then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(held(&b.url(), &all).await, ids(&[&goes]));

    // The plugin is not asked about events that come from the topic.
    let from_b = note("out:reject:too late");
    RawClient::connect(&b.topic_url("town")).await.publish_accepted(&from_b).await;
    poll_until("the event is at A", SOON, async || {
        (held(&a.topic_url("town"), &[&from_b]).await.len() == 1).then_some(())
    })
    .await;
}

/// An event rejected for its private topic must not be stored as a public one.
#[tokio::test(flavor = "multi_thread")]
async fn an_event_rejected_for_a_private_topic_does_not_become_public() {
    let reader = Keys::generate().public_key().to_hex();
    let private = format!(
        "[[private_topic]]\nname = \"family\"\nreaders = [{reader:?}]\n\
         [[route]]\nfilter = {{ kinds = [30000] }}\ntopics = [\"family\"]"
    );
    let gateway = misbehaving(builder("A"), r#"["to-topics"]"#).table(&private).start().await;
    let keys = Keys::generate();
    let secret = |content| events::event(&keys, 30_000, content, &[&["d", content]], events::now());
    let (stays, goes, silent) = (secret("out:reject:no"), secret("out:"), secret("out:shadow"));
    let mut client = RawClient::connect(&gateway.url()).await;
    let ok = client.publish(&goes).await;
    assert!(ok.0, "{ok:?}");
    let (accepted, reason) = client.publish(&stays).await;
    assert_eq!((accepted, reason.as_str()), (false, "blocked: topics [\"family\"] no"));
    assert_eq!(client.publish(&silent).await, ok);
    assert_eq!(held(&gateway.url(), &[&stays, &goes, &silent]).await, ids(&[&goes]));
}

#[tokio::test(flavor = "multi_thread")]
async fn shadow_rejected_events_are_not_stored() {
    let from_relay = [note("shadow"), note("from the relay")];
    let relay = ReferenceRelay::start(&from_relay).await;
    let b = builder("B").start().await;
    let a = misbehaving(knowing(builder("A"), &b).await, r#"["in"]"#)
        .upstream("elsewhere", &relay.url(), "town")
        .start()
        .await;
    a.wait_for_neighbors("town", 1, SOON).await;
    let own = [note("shadow"), note("of a client")];
    let ephemeral = events::event(&Keys::generate(), 20_001, "shadow", &[], events::now());
    let mut listener = RawClient::connect(&a.url()).await;
    listener.req("live", &[json!({"kinds": [20_001]})]).await;
    let mut client = RawClient::connect(&a.url()).await;
    for event in own.iter().chain([&ephemeral]) {
        assert_eq!(client.publish(event).await, (true, String::new()));
    }
    listener.expect_silence().await;
    let by_gossip = [note("shadow"), note("of a neighbor")];
    let mut client = RawClient::connect(&b.topic_url("town")).await;
    for event in &by_gossip {
        client.publish_accepted(event).await;
    }
    let stored = [&from_relay[1], &own[1], &by_gossip[1]];
    let all = [&from_relay, &own, &by_gossip].map(|pair| pair.each_ref());
    let all: Vec<&Event> = all.concat();
    poll_until("all others came", SOON, async || {
        (held(&a.url(), &all).await == ids(&stored)).then_some(())
    })
    .await;
    // Reconciliation with B, which has the event, does not transfer it, either.
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(held(&a.url(), &all).await, ids(&stored));
    // B gets none of the events that A shadow-rejected.
    assert_eq!(held(&b.url(), &[&own[0], &from_relay[0]]).await, ids(&[]));
    // Publishing the event again gives the same answer.
    assert_eq!(RawClient::connect(&a.url()).await.publish(&own[0]).await, (true, String::new()));
}

/// The reason in the fixture's answer.
async fn answer(gateway: &Gateway, content: &str) -> String {
    let (accepted, reason) = RawClient::connect(&gateway.url()).await.publish(&note(content)).await;
    assert!(!accepted, "{content}: {reason}");
    reason.trim_start_matches("blocked: ").to_owned()
}

/// Same as [`answer`], for lookups, which must finish within 20 ms.
async fn looked_up(gateway: &Gateway, content: &str) -> String {
    poll_until("the store answers in time", SOON, async || {
        let said = answer(gateway, content).await;
        (said != "Err(\"cost\")").then_some(said)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn kv_persists_and_lookups_find_authors() {
    let capabilities = "capabilities = [\"log\", \"kv\", \"lookup\"]";
    let gateway =
        fixture(builder("A"), "fixtures-store", "event-filter", capabilities).start().await;
    assert_eq!(answer(&gateway, "set x 17").await, "Ok(())");
    assert_eq!(answer(&gateway, "increment visits 1 3600").await, "Ok(1)");
    assert_eq!(answer(&gateway, "set brief 1 1").await, "Ok(())");

    let (alice, bob) = (Keys::generate(), Keys::generate());
    let (a, b) = (alice.public_key().to_hex(), bob.public_key().to_hex());
    let unknown = "Ok(Author { events: 0, has-profile: false, has-follows: false })";
    assert_eq!(looked_up(&gateway, &format!("author {a}")).await, unknown);
    let mut client = RawClient::connect(&gateway.url()).await;
    let now = events::now();
    client.publish_accepted(&events::event(&alice, 0, "{}", &[], now)).await;
    client.publish_accepted(&events::event(&alice, 3, "", &[&["p", &b]], now)).await;
    client.publish_accepted(&events::note(&alice, "hello")).await;
    let known = "Ok(Author { events: 3, has-profile: true, has-follows: true })";
    assert_eq!(looked_up(&gateway, &format!("author {a}")).await, known);
    assert_eq!(looked_up(&gateway, &format!("count {a},{b} 0,1 0 10")).await, "Ok(2)");
    assert_eq!(looked_up(&gateway, &format!("follows {a} {b}")).await, "Ok(true)");
    assert_eq!(looked_up(&gateway, &format!("follows {b} {a}")).await, "Ok(false)");
    assert_eq!(looked_up(&gateway, &format!("list {a} 10")).await, format!("Ok([\"{b}\"])"));

    let mut gateway = gateway;
    gateway.interrupt().await;
    let mut gateway = gateway.restart().await;
    assert_eq!(answer(&gateway, "get x").await, "Some(\"17\")");
    assert_eq!(answer(&gateway, "increment visits 1 3600").await, "Ok(2)");
    assert_eq!(answer(&gateway, "get brief").await, "None");
    // The store is saved at least every second, so a kill loses no more.
    assert_eq!(answer(&gateway, "set x 18").await, "Ok(())");
    tokio::time::sleep(Duration::from_secs(4)).await;
    gateway.sigkill().await;
    let gateway = gateway.restart_in_place().await;
    assert_eq!(answer(&gateway, "get x").await, "Some(\"18\")");
}

/// Publishes an event, and meanwhile notes of another client until the event is answered. Returns the answer,
/// and how long each of these notes took.
async fn meanwhile(
    bad: &mut RawClient,
    event: &Event,
    good: &mut RawClient,
) -> ((bool, String), Vec<Duration>) {
    let is_answered = Cell::new(false);
    bad.send_event(event).await;
    let id = event.id.to_hex();
    let answer = async {
        let answer = bad.ok(&id).await;
        is_answered.set(true);
        answer
    };
    let others = async {
        let mut took = Vec::new();
        loop {
            let began = Instant::now();
            good.publish_accepted(&note("meanwhile")).await;
            if is_answered.get() {
                return took;
            }
            took.push(began.elapsed());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::join!(answer, others)
}

#[tokio::test(flavor = "multi_thread")]
async fn flooding_the_kv_store_does_not_delay_others() {
    let capabilities = "capabilities = [\"log\", \"kv\", \"lookup\"]\n[applies_to]\nkinds = [7]";
    let gateway =
        fixture(builder("A"), "fixtures-store", "event-filter", capabilities).start().await;
    let mut bad = RawClient::connect(&gateway.url()).await;
    let mut good = RawClient::connect(&gateway.url()).await;
    // One thread is busy for a second; the others continue to store events.
    let mut most = 0;
    for _ in 0..2 {
        let flood = events::event(&Keys::generate(), 7, "flood", &[], events::now());
        let (answer, beside) = meanwhile(&mut bad, &flood, &mut good).await;
        assert_eq!(answer, (false, "error: plugin fixtures-store failed".to_owned()));
        most = most.max(beside.len());
        if most >= 10 {
            break;
        }
        // The machine stalled, so try again. A second failure in a row would suspend the plugin briefly.
        let again = events::event(&Keys::generate(), 7, "get x", &[], events::now());
        assert_eq!(bad.publish(&again).await.1, "blocked: None");
    }
    assert!(most >= 10, "{most} other events during the call");
    let bytes = "nostr_gateway_plugin_kv_bytes{plugin=\"fixtures-store\"}";
    gateway.wait_for_metric(bytes, 100_000, SOON).await;
    assert!(gateway.metric(bytes).await <= 1_048_576);
}

/// The rows read by a lookup and by a call are limited, and endless lookups end with the call's time limit.
pub async fn endless_lookups_do_not_delay_others() {
    let manifest = "capabilities = [\"log\", \"kv\", \"lookup\"]\n[applies_to]\nkinds = [7]";
    let gateway = fixture(builder("A"), "fixtures-store", "event-filter", manifest).start().await;
    let author = Keys::generate();
    let mut good = RawClient::connect(&gateway.url()).await;
    for n in 0..300 {
        good.publish_accepted(&events::event(&author, 1, &format!("{n}"), &[], events::now() - n))
            .await;
    }
    let asks = |more: &str| {
        let content = format!("asks {}{more}", author.public_key().to_hex());
        events::event(&Keys::generate(), 7, &content, &[], events::now())
    };
    // Each lookup counts 300 events, and a call may read 5000 rows.
    let mut bad = RawClient::connect(&gateway.url()).await;
    let (answered, said) = poll_until("it is answered in time", SOON, async || {
        let (_, said) = bad.publish(&asks(" 100")).await;
        let words: Vec<&str> = said.trim_start_matches("blocked: ").split([' ', ',']).collect();
        let answered: u32 = words[0].parse().expect(&said);
        (answered > 0).then_some((answered, said))
    })
    .await;
    assert!(answered <= 16, "{said}");
    assert!(said.ends_with(&format!("{} refused", 100 - answered)), "{said}");

    let (mut took, mut most) = (Vec::new(), 0);
    for _ in 0..2 {
        let (answer, beside) = meanwhile(&mut bad, &asks(""), &mut good).await;
        assert_eq!(answer, (false, "error: plugin fixtures-store failed".to_owned()));
        most = most.max(beside.len());
        took.extend(beside);
        gateway.log_line(SOON, |line| line.contains("it ran longer than 1000 ms")).await;
        // A second failure in a row would suspend the plugin briefly.
        let again = events::event(&Keys::generate(), 7, "get x", &[], events::now());
        assert_eq!(bad.publish(&again).await.1, "blocked: None");
    }
    report(&format!(
        "OKs for other clients during endless lookups: {most}, {:?} each",
        median(&took)
    ));
    assert!(most >= 10, "{took:?}");
    // Waiting for the plugin would take about a second.
    assert!(median(&took) < Duration::from_millis(500), "{took:?}");
}

/// Each plugin is stopped at its limit, the reason is logged, and other clients do not wait.
pub async fn misbehaving_plugins_are_stopped_and_do_not_delay_others() {
    let manifest = "capabilities = [\"log\", \"config\", \"clock\"]\n\
                    [applies_to]\nkinds = [7]";
    let gateway = fixture(builder("A"), "fixtures", "event-filter", manifest).start().await;
    let mut bad = RawClient::connect(&gateway.url()).await;
    best_of_three(async || others_beside_hostile_plugins(&gateway, &mut bad).await).await;
    // Excess log lines are dropped, and the event is accepted.
    bad.publish_accepted(&reaction("flood:very loud")).await;
    let lines = gateway.log().iter().filter(|line| line.contains("very loud")).count();
    assert!((1..200).contains(&lines), "{lines}");
}

fn reaction(content: &str) -> Event {
    events::event(&Keys::generate(), 7, content, &[], events::now())
}

/// Triggers each kind of misbehaviour. The error contains the others' response times without and during it,
/// at the median, the 90th percentile and the maximum, if they are too long.
async fn others_beside_hostile_plugins(
    gateway: &Gateway,
    bad: &mut RawClient,
) -> Result<(), [(Duration, Duration); 3]> {
    let mut good = RawClient::connect(&gateway.url()).await;
    let accepted_in = async |good: &mut RawClient, text: String| {
        let event = note(&text);
        let began = Instant::now();
        good.publish_accepted(&event).await;
        began.elapsed()
    };
    let (mut undisturbed, mut beside) = (Vec::new(), Vec::new());
    for n in 0..60 {
        undisturbed.push(accepted_in(&mut good, format!("undisturbed {n}")).await);
    }
    for (content, cause) in [
        ("loop", "it ran longer than 1000 ms"),
        ("bomb", "it wanted more memory than 64 MiB"),
        ("recurse", "its stack overflowed"),
        ("giant", "it returned more than 262144 bytes"),
        ("panic", "it trapped"),
        ("many", "it routed to 1000 topics"),
    ] {
        let event = reaction(content);
        bad.send_event(&event).await;
        for n in 0..10 {
            beside.push(accepted_in(&mut good, format!("{content} {n}")).await);
        }
        let (accepted, reason) = bad.ok(&event.id.to_hex()).await;
        assert_eq!((accepted, reason.as_str()), (false, "error: plugin fixtures failed"));
        let failed = format!("the plugin failed: {cause}");
        gateway.log_line(SOON, |line| line.contains(&failed)).await;
        // Wait until the plugin works again; it may be suspended briefly.
        poll_until("the plugin works again", SOON, async || {
            let mut client = RawClient::connect(&gateway.url()).await;
            let (_, reason) = client.publish(&reaction("reject:well")).await;
            (reason == "blocked: well").then_some(())
        })
        .await;
    }
    undisturbed.sort();
    beside.sort();
    let took = [29, 54, 59].map(|at| (undisturbed[at], beside[at]));
    let [p50, p90, most] = took;
    report(&format!(
        "others' OK after {:?} at the median, {:?} at the 90th percentile and {:?} at most without hostile \
         plugins; beside them after {:?}, {:?} and {:?}",
        p50.0, p90.0, most.0, p50.1, p90.1, most.1
    ));
    // One of two cores is busy with the plugin, and the machine may have other load: delays of tenths of a
    // second would be a defect, milliseconds are noise.
    let is_undisturbed = p50.1 < p50.0 * 3 + Duration::from_millis(20)
        && p90.1 < p90.0 * 3 + Duration::from_millis(200)
        && most.1 < Duration::from_secs(1);
    if is_undisturbed { Ok(()) } else { Err(took) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_policy_routes_events_and_restricts_visits() {
    let gateway =
        fixture(builder("A"), "fixtures-topics", "topic-policy", "capabilities = [\"log\"]")
            .set("topics", "join_on_visit", "2")
            .start()
            .await;
    let (routed, usual) = (note("to:village"), note("to nobody"));
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_accepted(&routed).await;
    client.publish_accepted(&usual).await;
    let both = [&routed, &usual];
    assert_eq!(held(&gateway.topic_url("village"), &both).await, ids(&[&routed]));
    assert_eq!(held(&gateway.topic_url("town"), &both).await, ids(&[&usual]));

    for name in ["closed", "panic"] {
        match RawClient::try_connect(&gateway.topic_url(name)).await {
            Err(Error::Http(response)) => {
                assert_eq!(response.status().as_u16(), 404);
                let text = String::from_utf8(response.into_body().unwrap()).unwrap();
                assert!(text.contains("a plugin does not allow visits"), "{name}: {text}");
            }
            Err(error) => panic!("{error}"),
            Ok(_) => panic!("{name} may not be visited"),
        }
    }
    drop(RawClient::connect(&gateway.topic_url("open-house")).await);
    assert_eq!(gateway.topic_status("open-house").await["how"], "visit");
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_see_the_authenticated_keys_of_a_client() {
    let gateway = misbehaving(builder("A"), r#"["in"]"#).start().await;
    let keys = Keys::generate();
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(client.publish(&note("keys")).await, (false, "blocked: []".to_owned()));
    client.authenticate(&keys, &gateway.url()).await;
    let proved = format!("blocked: [\"{}\"]", keys.public_key().to_hex());
    assert_eq!(client.publish(&note("keys")).await, (false, proved));
}
