//! Tests relays with a private certificate authority, and relays that require authentication for reading.

use nostr_gateway_tests::{
    RawClient, ScriptedRelay, TlsProxy, events, poll_until, realistic_events,
    scripted::{Auth, Document, Script},
};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    bridge::{assert_has_exactly, stream},
    common::{
        bridge::{FLOW, builder, shown},
        tools_export::{file, lines},
    },
};

/// Uses a relay over TLS for its document, the backfill, live events and publishing.
#[tokio::test(flavor = "multi_thread")]
async fn relays_can_use_a_private_certificate_authority() {
    let mut all = realistic_events(40, events::now() - 3_600);
    let limits = json!({"max_limit": 25});
    let relay = ScriptedRelay::holding(Script::default().limits(limits), &all).await;
    let front = TlsProxy::start(&relay.url()).await;
    let folder = tempfile::tempdir().unwrap();
    let certificate = folder.path().join("ca.pem");
    std::fs::write(&certificate, front.certificate()).unwrap();
    let with_stream = |name| builder(name).table(&stream("s", &front.url(), "both", ""));
    let certificate = format!("{:?}", certificate.display().to_string());
    let trusting = with_stream("trusting").set("upstream_tls", "ca_file", &certificate);
    let (gateway, wary) = tokio::join!(trusting.start(), with_stream("wary").start());

    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    let keys = Keys::generate();
    let (live, own) = (events::note(&keys, "new on the relay"), events::note(&keys, "ours"));
    relay.tell(&live);
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&own).await;
    all.extend([live, own.clone()]);
    assert_has_exactly("the topic", &gateway.topic_url("town"), &all, FLOW).await;
    poll_until("ours at the relay", FLOW, async || {
        relay.ids().contains(&own.id.to_hex()).then_some(())
    })
    .await;
    assert!(relay.counts().documents > 0, "the document was not requested over TLS");

    // The other gateway does not trust the certificate.
    poll_until("why it is away", FLOW, async || {
        let (_, relay) = shown(&wary, "s").await;
        let error = relay["error"].as_str()?.to_owned();
        (relay["state"] == "away" && error.contains("TLS: invalid peer certificate")).then_some(())
    })
    .await;
    let mut there = RawClient::connect(&wary.topic_url("town")).await;
    assert_eq!(there.count(&[json!({})]).await, 0);

    let absent = builder("absent").set("upstream_tls", "ca_file", "\"/nowhere/ca.pem\"");
    let started = absent.command(&["run"]).await;
    assert_ne!(started.code, Some(0), "{started:?}");
    assert!(started.stderr.contains("upstream_tls.ca_file: /nowhere/ca.pem: "), "{started:?}");
}

/// Relays require authentication (NIP-42) for paging and for reconciliation. The gateway authenticates only
/// if the stream allows it; otherwise the refusal is shown.
#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_authenticates_only_if_the_stream_allows_it() {
    let asking = Script { auth: Auth { to_read: true, to_write: false }, ..Script::default() };
    // With a single subscription the backfill comes first, by reconciliation if enough events are stored.
    let document = json!({
        "name": "scripted", "supported_nips": [1, 11, 42, 77], "limitation": {"max_subscriptions": 1},
    });
    let comparing = Script {
        auth: asking.auth,
        document: Document::Json(document),
        ..Script::with_negentropy()
    };
    let all = realistic_events(160, events::now() - 3_600);
    let pages = ScriptedRelay::holding(asking.clone(), &all[..50]).await;
    let compared = ScriptedRelay::holding(comparing, &all).await;
    let stranger = ScriptedRelay::holding(asking, &all[..50]).await;
    let names = ["town", "compared", "stranger"];
    let of = |name: &str, relay: &ScriptedRelay, more: &str| {
        let url = relay.url();
        format!("[[upstream]]\nname = {name:?}\nurls = [{url:?}]\ntopics = [{name:?}]\n{more}\n")
    };
    let gateway = builder("A")
        .topics(&names)
        .table(&of("town", &pages, "auth = true"))
        .table(&of("compared", &compared, "auth = true"))
        .table(&of("stranger", &stranger, ""));
    let (_dir, path) = file(&lines(&all[..130]));
    gateway.command(&["import", &path, "--topic", "compared"]).await.assert_success();
    let gateway = gateway.start().await;
    assert_has_exactly("by pages", &gateway.topic_url("town"), &all[..50], FLOW).await;
    assert_has_exactly("by comparing", &gateway.topic_url("compared"), &all, FLOW).await;
    let live = events::note(&Keys::generate(), "live");
    pages.tell(&live);
    let mut of_pages = all[..50].to_vec();
    of_pages.push(live);
    assert_has_exactly("live", &gateway.topic_url("town"), &of_pages, FLOW).await;
    let (a, b) = (pages.counts(), compared.counts());
    for counts in [&a, &b] {
        assert!(counts.wrong_auths.is_empty() && !counts.authenticated.is_empty(), "{counts:?}");
        assert_eq!(counts.authenticated[0], a.authenticated[0], "the gateway has one key");
    }
    assert_eq!(b.asked[0][0], "NEG-OPEN", "{:?}", b.asked[0]);
    assert_eq!(shown(&gateway, "compared").await.1["catch_up"]["way"], "negentropy");

    poll_until("what the relay wants is shown", FLOW, async || {
        let (_, relay) = shown(&gateway, "stranger").await;
        let error = relay["error"].as_str()?.to_owned();
        (relay["state"] == "refusing" && error.contains("auth-required: who are you?"))
            .then_some(())
    })
    .await;
    assert_eq!(stranger.counts().verb("AUTH"), 0, "the stream does not allow authentication");
    let mut client = RawClient::connect(&gateway.topic_url("stranger")).await;
    assert_eq!(client.count(&[json!({})]).await, 0);
}
