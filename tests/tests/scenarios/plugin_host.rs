//! Tests plugins in the running gateway: verdicts for outgoing events, key-value store, lookups and topic
//! visits.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio_tungstenite::tungstenite::Error;

use crate::{
    common::plugin_host::{SOON, builder, fixture, note},
    sync::reconcile,
};

fn misbehaving(builder: GatewayBuilder, directions: &str) -> GatewayBuilder {
    let manifest = format!(
        "capabilities = [\"log\", \"config\", \"clock\"]\n[applies_to]\ndirections = {directions}"
    );
    fixture(builder, "fixtures", "event-filter", &manifest)
}

async fn knowing(builder: GatewayBuilder, known: &Gateway) -> GatewayBuilder {
    let status = known.status().await;
    let address = status["addresses"][0].as_str().unwrap();
    builder.set("discovery", "peers", &format!("[\"{}@{address}\"]", known.endpoint))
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
    let keys = Keys::generate();
    let own = |content| events::note(&keys, content);
    let (stays, goes) = (own("out:reject:not outside"), own("out:"));
    let (silent, narrowed) = (own("out:shadow"), own("out:route:village"));
    let broken = own("out:panic");
    // Published on `/`: stored, but not in the topics for which the plugin withholds it.
    let mut client = RawClient::connect_as(&a.url(), &[&keys]).await;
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
    poll_until("the event is at B", SOON, async || {
        (held(&b.url(), &all).await == ids(&[&goes])).then_some(())
    })
    .await;
    // Reconciliation transfers what gossip does not.
    for topic in ["town", "village"] {
        reconcile(&b, topic).await;
    }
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
    let mut client = RawClient::connect_as(&gateway.url(), &[&keys]).await;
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
    let keys = Keys::generate();
    let own = ["shadow", "of a client"].map(|content| events::note(&keys, content));
    let ephemeral = events::event(&Keys::generate(), 20_001, "shadow", &[], events::now());
    let mut listener = RawClient::connect(&a.url()).await;
    listener.req("live", &[json!({"kinds": [20_001]})]).await;
    let mut client = RawClient::connect_as(&a.url(), &[&keys]).await;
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
    reconcile(&a, "town").await;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_policy_routes_events_and_restricts_visits() {
    let gateway =
        fixture(builder("A"), "fixtures-topics", "topic-policy", "capabilities = [\"log\"]")
            .set("topics", "join_on_visit", "2")
            .start()
            .await;
    let keys = Keys::generate();
    let [routed, usual] = ["to:village", "to nobody"].map(|content| events::note(&keys, content));
    let mut client = RawClient::connect_as(&gateway.url(), &[&keys]).await;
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
