//! Tests that the gateway sends as a good client does, and notices a relay that has lost events.

use nostr_gateway_tests::{
    CountingProxy, ScriptedRelay, events,
    scripted::{Auth, OnEvent, Script},
};
use nostr_sdk::Keys;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

use super::support::{
    arrives, bridge, builder, eventually, has_problem, note, publish, relay, relay_list, run,
    wait_for_problem, wait_until_acknowledged, wait_until_visible, with_outbox,
};

#[tokio::test(flavor = "multi_thread")]
async fn at_most_eight_events_are_unanswered() {
    let mut relay = ScriptedRelay::start(Script::on_event(OnEvent::Silence)).await;
    relay.stop();
    let gateway = builder("A").table(&bridge(&relay.url())).start().await;
    let backlog = Vec::from_iter((0..30).map(|n| note(&n.to_string())));
    for event in &backlog {
        publish(&gateway.topic_url("town"), event).await;
    }

    relay.restart().await;
    arrives(&relay, &backlog[0]).await;
    // An event in the other direction gives the rest of the burst time to arrive.
    let marker = note("marker");
    relay.publish(&marker);
    wait_until_visible(&gateway.url(), &marker, true).await;
    let unanswered = relay.counts().events.len();
    assert!(unanswered <= 8, "{unanswered} events are unanswered");

    relay.change(|script| script.event = OnEvent::Store);
    relay.hang_up();
    for event in &backlog {
        arrives(&relay, event).await;
    }
}

/// Serves the relay at exactly this path, until the test ends. Returns the URL without a path.
async fn serve_at(path: &'static str, relay: &ScriptedRelay) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    let target = relay.url().replace("ws://", "");
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, path, target.clone()));
        }
    });
    url
}

async fn forward(client: TcpStream, path: &str, target: String) -> std::io::Result<()> {
    let (mut client, mut request) = (BufReader::new(client), String::new());
    client.read_line(&mut request).await?;
    if request.split(' ').nth(1) != Some(path) {
        return client.write_all(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
    }

    let mut relay = TcpStream::connect(target).await?;
    relay.write_all(request.as_bytes()).await?;
    copy_bidirectional(&mut client, &mut relay).await.map(drop)
}

async fn assert_reached(served: &'static str, written: &str) {
    let (relay, ours) = (relay().await, note("ours"));
    let url = serve_at(served, &relay).await + written;
    let gateway = builder("A").table(&bridge(&url)).start().await;
    publish(&gateway.topic_url("town"), &ours).await;
    arrives(&relay, &ours).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_keeps_its_trailing_slash() {
    assert_reached("/relay/", "/relay/").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_path_falls_back_to_the_form_without_a_slash() {
    assert_reached("/relay", "/relay/").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owners_long_list_is_offered_despite_an_announced_limit() {
    let script = Script::default().limits(json!({"max_message_length": 10_000}));
    let (relay, owner) = (ScriptedRelay::start(script).await, Keys::generate());
    let gateway = with_outbox(builder("A"), &owner).start().await;
    publish(&gateway.url(), &relay_list(&owner, &relay, 60)).await;

    for (count, age) in [(100, 5), (200, 0)] {
        let keys = Vec::from_iter((0..count).map(|_| Keys::generate().public_key().to_hex()));
        let tags = Vec::from_iter(keys.iter().map(|key| ["p", key]));
        let tags = Vec::from_iter(tags.iter().map(<[_; 2]>::as_slice));
        let list =
            events::event(&owner, 3, &format!("{count} follows"), &tags, events::now() - age);
        publish(&gateway.url(), &list).await;
        arrives(&relay, &list).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_inbox_relay_that_demands_authentication_gets_a_throwaway_key() {
    let (own, owner) = (relay().await, Keys::generate());
    let gateway = with_outbox(builder("A"), &owner).start().await;
    publish(&gateway.url(), &relay_list(&owner, &own, 60)).await;

    let mut keys = Vec::new();
    for to_write in [false, true, true] {
        let script = Script { auth: Auth { to_read: false, to_write }, ..Script::default() };
        let (inbox, friend) = (ScriptedRelay::start(script).await, Keys::generate());
        publish(&gateway.topic_url("town"), &relay_list(&friend, &inbox, 60)).await;
        let tags: &[&[&str]] = &[&["p", &friend.public_key().to_hex()]];
        let mention = events::event(&owner, 1, &format!("AUTH: {to_write}"), tags, events::now());
        publish(&gateway.url(), &mention).await;
        arrives(&inbox, &mention).await;
        keys.extend(inbox.counts().authenticated);
    }
    assert!(keys.len() == 2 && keys[0] != keys[1], "{keys:?}");
}

/// Replaces the relay by one that has only the first of its events.
async fn assert_refilled_only_on_request(script: Script, direction: &str) {
    let mut before = ScriptedRelay::start(script.clone()).await;
    let proxy = CountingProxy::start(&before.url(), None).await;
    let gateway =
        builder("A").table(&bridge(&proxy.url()).replace("both", direction)).start().await;
    let notes = ["kept", "lost 1", "lost 2", "lost 3"].map(note);
    for event in &notes {
        publish(&gateway.topic_url("town"), event).await;
        arrives(&before, event).await;
    }
    wait_until_acknowledged(&gateway, &notes[3]).await;

    let after = ScriptedRelay::with_events(script, &notes[..1]).await;
    proxy.redirect_to(&after.url());
    before.stop();
    let marker = note("marker");
    wait_for_problem(&gateway, "relay_lost_events").await;
    publish(&gateway.topic_url("town"), &marker).await;
    arrives(&after, &marker).await;
    assert_eq!(after.ids(), events::ids([&notes[0], &marker]));

    run(&gateway, "problem retry relay_lost_events bridge").await;
    for event in &notes {
        arrives(&after, event).await;
    }
    assert!(eventually(async || !has_problem(&gateway, "relay_lost_events").await).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_that_has_lost_events_is_refilled_only_on_request() {
    tokio::join!(
        assert_refilled_only_on_request(Script::default(), "up"),
        assert_refilled_only_on_request(Script::with_negentropy(), "both"),
    );
}
