//! Tests that a note travels with its conversation: into topics, to far members, and into the timeline.

use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay, events, poll_until,
    scripted::{Document, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    common::sync::SOON,
    obsolete_copies::{builder, create_den, has, profile, send, wait_for},
    sync::knowing,
};

const OLD_S: u64 = 90 * 86_400;

fn answer(author: &Keys, kind: u16, to: &Event, age_s: u64) -> Event {
    let tags: [&[&str]; 2] = [&["e", &to.id.to_hex()], &["p", &to.pubkey.to_hex()]];
    events::event(author, kind, "an answer", &tags, events::now() - age_s)
}

/// Waits until a topic has exactly these events. The filter causes no lookup.
async fn topic_has(gateway: &Gateway, topic: &str, wanted: &[&Event]) {
    let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
    poll_until(&format!("{} events in {topic}", wanted.len()), SOON, async || {
        let mut ids = client.stored_ids(&[json!({})]).await;
        ids.sort();
        (ids == events::ids(wanted.iter().copied())).then_some(())
    })
    .await;
}

async fn relay_gets(relay: &ScriptedRelay, event: &Event) {
    poll_until("the relay has it", SOON, async || {
        relay.ids().contains(&event.id.to_hex()).then_some(())
    })
    .await;
}

async fn settled_timeline(gateway: &Gateway) -> Value {
    poll_until("the timeline is live", SOON, async || {
        Some(gateway.command_after_edit(&["timeline", "status", "--json"]).await.json())
            .filter(|status| status["state"] == "live")
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_and_public_profiles_follow_into_a_topic() {
    let (ann, bob) = (Keys::generate(), Keys::generate());
    let gateway = builder("A", &ann).set("topics", "join", r#"["town", "cats"]"#).start().await;
    create_den(&gateway).await;
    let (note, secret, name) =
        (events::note(&bob, "cats"), events::note(&bob, "den"), profile(&ann, OLD_S));
    for event in [&profile(&bob, 0), &secret] {
        send(&gateway.topic_url("den"), event).await;
    }
    send(&gateway.topic_url("cats"), &note).await;
    let both: [&[&str]; 2] = [&["e", &note.id.to_hex()], &["e", &secret.id.to_hex()]];
    let mixed = events::event(&ann, 1, "stays private", &both, events::now());
    let report =
        events::event(&ann, 1_984, "", &[&["p", &note.pubkey.to_hex(), "spam"]], events::now());
    let (reply, renamed) = (answer(&ann, 1, &note, 0), profile(&ann, 0));
    for event in [&name, &mixed, &reply, &report] {
        send(&gateway.url(), event).await;
    }
    topic_has(&gateway, "cats", &[&note, &reply, &report, &name]).await;
    send(&gateway.url(), &renamed).await;
    topic_has(&gateway, "cats", &[&note, &reply, &report, &renamed]).await;
    topic_has(&gateway, "town", &[&reply, &report, &renamed]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_context_passes_members_and_their_answers_go_back() {
    let [author, asker, reader] = [(); 3].map(|()| Keys::generate());
    let grandparent = events::event(&asker, 1, "unrelated", &[], events::now() - OLD_S);
    let parent = answer(&asker, 1, &grandparent, OLD_S);
    let (note, names) = (
        answer(&author, 1, &parent, 60),
        [&author, &asker, &reader].map(|keys| profile(keys, OLD_S)),
    );
    let relay = ScriptedRelay::with_events(
        Script::default(),
        &[&parent, &note, &names[0], &names[1]].map(Event::clone),
    )
    .await;
    let mut bridge = builder("bridge", &Keys::generate()).start().await;
    send(&bridge.topic_url("town"), &grandparent).await;
    let near = knowing(builder("near", &reader), &[&bridge]).await.start().await;
    let filter = json!({"authors": [note.pubkey.to_hex()], "kinds": [1]}).to_string();
    let add = [
        "upstream",
        "add",
        &relay.url(),
        "--topic",
        "town",
        "--direction",
        "both",
        "--context",
        "--filter",
        &filter,
    ];
    let added = bridge.command_after_edit(&add).await;
    assert!(added.stderr.contains("members take only the last 30 days"), "{added:?}");
    topic_has(&near, "town", &[&note, &parent, &names[0], &names[1]]).await;

    let (reply, chat) = (answer(&reader, 1, &note, 0), events::note(&reader, "only for members"));
    for event in [&names[2], &chat, &reply] {
        send(&near.url(), event).await;
    }
    relay_gets(&relay, &reply).await;
    relay_gets(&relay, &names[2]).await;
    wait_for(&bridge, &[&chat], &[]).await;
    let text = bridge.command_after_edit(&["where", &chat.id.to_hex()]).await.stdout;
    assert!(
        text.contains("not sent: it does not match the filter, and answers no event"),
        "{text}"
    );

    assert!(bridge.interrupt().await.success());
    let far = knowing(builder("far", &Keys::generate()), &[&near]).await.start().await;
    topic_has(&far, "town", &[&note, &parent, &reply, &chat, &names[0], &names[1], &names[2]])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_timeline_is_complete_local_and_follows_the_list() {
    let [owner, friend, newcomer, stranger] = [(); 4].map(|()| Keys::generate());
    // Three starts within seconds need more filters than a guest sends to an unknown program.
    let document = || Document::Json(json!({"software": "strfry"}));
    let start = || ScriptedRelay::start(Script { document: document(), ..Script::default() });
    let (index, own, theirs) = tokio::join!(start(), start(), start());
    let old = |keys: &Keys, kind, tag: &[&str]| {
        events::event(keys, kind, "", &[tag], events::now() - OLD_S)
    };
    for (keys, relay) in [(&owner, &own), (&friend, &theirs), (&newcomer, &theirs)] {
        index.store(&old(keys, 10_002, &["r", &relay.url()]));
    }
    own.store(&old(&owner, 3, &["p", &friend.public_key().to_hex()]));
    let [mine, parent, too_old] =
        [&owner, &stranger, &friend].map(|keys| old(keys, 1, &["t", "town"]));
    let (mention, name) =
        (old(&stranger, 1, &["p", &mine.pubkey.to_hex()]), profile(&stranger, OLD_S));
    let (note, later) = (answer(&friend, 1, &parent, 60), events::note(&newcomer, "hello"));
    index.store(&name);
    [&mine, &mention, &parent].into_iter().for_each(|event| own.store(event));
    [&note, &too_old, &later].into_iter().for_each(|event| theirs.store(event));

    let gateway = builder("A", &Keys::generate()).start().await;
    let on = [
        "timeline",
        "on",
        &mine.pubkey.to_hex(),
        "--relay",
        &index.url(),
        "--outbox",
        "--allow-private-relays",
    ];
    gateway.command_after_edit(&on[..5]).await.assert_success();
    let status = settled_timeline(&gateway).await;
    assert!(status["problems"].to_string().contains("found no follow list"), "{status}");
    assert!(status["details"].to_string().contains("private addresses"), "{status}");
    assert_eq!(own.counts().connections, 0);

    gateway.command_after_edit(&on).await.assert_success();
    assert_eq!(settled_timeline(&gateway).await["problems"], json!([]));
    for (event, is_stored) in [
        (&mine, true),
        (&mention, true),
        (&note, true),
        (&parent, true),
        (&name, true),
        (&too_old, false),
        (&later, false),
    ] {
        assert_eq!(has(&gateway.url(), event).await, is_stored, "{}", events::json(event));
    }
    let pools = gateway.status().await["budgets"]["pools"].clone();
    assert_eq!([&pools[0]["events"], &pools[1]["events"]], [3, 2], "strangers and known: {pools}");
    own.publish(&events::event(&owner, 3, "", &[&["p", &later.pubkey.to_hex()]], events::now()));
    wait_for(&gateway, &[&later], &[]).await;
    let reply = answer(&owner, 1, &later, 0);
    send(&gateway.url(), &reply).await;
    relay_gets(&theirs, &reply).await;
    topic_has(&gateway, "town", &[&reply]).await;
    gateway.command_after_edit(&["upstream", "pause", "timeline"]).await.assert_success();
    gateway.command_after_edit(&on).await.assert_success();
    settled_timeline(&gateway).await;
    let removed = gateway.command_after_edit(&["owner", "remove", on[2]]).await;
    assert!(removed.stdout.contains("their timeline runs until"), "{removed:?}");
    gateway.command_after_edit(&["owner", "add", on[2]]).await.assert_success();
    gateway.command_after_edit(&["timeline", "off"]).await.assert_success();
    assert_eq!(
        gateway.command_after_edit(&["timeline", "status", "--json"]).await.json()["state"],
        "off"
    );

    // The events, the owner and the outbox stay.
    let owners = gateway.command_after_edit(&["owner", "list", "--json"]).await.json();
    assert!(owners["owners"].to_string().contains(on[2]), "{owners}");
    let after_off = events::note(&owner, "without a timeline");
    send(&gateway.url(), &after_off).await;
    relay_gets(&own, &after_off).await;
    for event in [&mine, &mention, &note, &parent, &name, &later] {
        assert!(has(&gateway.url(), event).await, "{}", events::json(event));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_context_comes_when_the_ban_ends() {
    let [author, first, second] = [(); 3].map(|()| Keys::generate());
    let parents =
        [&first, &second].map(|keys| events::event(keys, 1, "old", &[], events::now() - OLD_S));
    let (notes, name) =
        (parents.each_ref().map(|parent| answer(&author, 1, parent, 60)), profile(&author, OLD_S));
    let relay = ScriptedRelay::with_events(
        Script::default(),
        &[&parents[..], &notes, std::slice::from_ref(&name)].concat(),
    )
    .await;
    let bridge = builder("bridge", &Keys::generate()).start().await;
    let member = knowing(builder("member", &Keys::generate()), &[&bridge]).await.start().await;
    let bans = [(&member, &parents[0]), (&bridge, &parents[1])];
    for (gateway, parent) in bans {
        gateway.command(&["ban", &parent.pubkey.to_hex()]).await.assert_success();
    }
    let filter = json!({"authors": [name.pubkey.to_hex()], "kinds": [1]}).to_string();
    let add = ["upstream", "add", &relay.url(), "--topic=town", "--context", "--filter", &filter];
    bridge.command_after_edit(&add).await.assert_success();
    let mut wanted = vec![&notes[0], &notes[1], &name];
    topic_has(&member, "town", &wanted).await;
    for (gateway, parent) in bans {
        gateway.command_after_edit(&["unban", &parent.pubkey.to_hex()]).await.assert_success();
        wanted.push(parent);
        topic_has(&member, "town", &wanted).await;
    }
}
