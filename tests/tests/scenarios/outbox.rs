//! Tests how an owner's events get to and from the relays in relay lists (NIP-65).

use nostr_gateway_tests::{
    Gateway, REPLY_TIMEOUT, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    free_port, poll_until,
    scripted::{OnEvent, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    bridge::stream,
    common::sharing::{builder, npub},
    problems::support::{
        MINUTE, arrives, publish, relay, relay_list, run, stopped_relay, with_outbox,
    },
    removals::support::{answer_to, publish_waiting},
    sharing::{locate, sorted_ids, wait_until_located},
};

async fn wait_until_exactly(relay: &ScriptedRelay, expected: &[&Event]) {
    let expected = events::ids(expected.iter().copied());
    poll_until("the relay has exactly these", REPLY_TIMEOUT, async || {
        (relay.ids() == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owners_protected_note_is_refused_also_without_a_default_topic() {
    let owner = Keys::generate();
    let gateway = builder("gateway")
        .set("topics", "default", "[]")
        .set("relay", "owners", &format!("['{}']", npub(&owner)))
        .set("outbox", "enabled", "true")
        .start()
        .await;
    let mut client = RawClient::connect_as(&gateway.url(), &[&owner]).await;
    client.publish_rejected(&event(&owner, 1, "protected", &[&["-"]], now()), "blocked").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn notes_reach_write_relays_and_mentioned_users_also_after_a_crash() {
    let start = || ScriptedRelay::start(Script::default());
    let (own, mut theirs, unused) = (start().await, start().await, start().await);
    let (owner, friend) = (Keys::generate(), Keys::generate());
    let list = |keys, write: &ScriptedRelay, read: &ScriptedRelay| {
        event(
            keys,
            10_002,
            "",
            &[&["r", &write.url(), "write"], &["r", &read.url(), "read"]],
            now(),
        )
    };
    let (own_list, their_list) = (list(&owner, &own, &unused), list(&friend, &unused, &theirs));
    own.store(&their_list);
    theirs.stop();
    let mut gateway = builder("gateway")
        .set("relay", "owners", &format!("['{}']", npub(&owner)))
        .set("outbox", "enabled", "true")
        .set("outbox", "allow_private_relays", "true")
        .table("[[private_topic]]\nname = 'den'\n[[route]]\nfilter = { kinds = [9] }\ntopics = ['den']")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let about_friend =
        |kind| event(&owner, kind, "", &[&["p", &friend.public_key().to_hex()]], now());
    let (follows, mention) = (about_friend(3), about_friend(1));
    let withheld = [about_friend(4), about_friend(9), about_friend(31_234), note(&friend, "")];
    for event in withheld.iter().chain([&own_list, &follows, &mention]) {
        client.publish_accepted(event).await;
    }
    wait_until_exactly(&own, &[&their_list, &own_list, &follows, &mention]).await;
    wait_until_located(&gateway, &mention, "/deliveries/1/to", theirs.url().trim_end_matches('/'))
        .await;
    assert_eq!(locate(&gateway, &mention).await["topics"][0]["name"], "town");
    assert_eq!(locate(&gateway, &their_list).await["local"]["reason"], "fetched");
    gateway.sigkill().await;
    theirs.restart().await;
    let gateway = gateway.restart().await;
    wait_until_located(&gateway, &mention, "/deliveries/1/state", "delivered").await;
    wait_until_exactly(&theirs, &[&mention, &own_list]).await;

    let deletion = event(&owner, 5, "", &[&["e", &mention.id.to_hex()]], now());
    RawClient::connect(&gateway.url()).await.publish_accepted(&deletion).await;
    wait_until_exactly(&theirs, &[&mention, &own_list, &deletion]).await;
    assert!(unused.ids().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn bring_copies_without_sharing_and_listed_private_addresses_get_nothing() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let (owner, other) = (Keys::generate(), Keys::generate());
    let wanted = [
        event(&owner, 0, "{}", &[], 1_000),
        event(&owner, 1, "", &[], 1_001),
        event(&owner, 10_002, "", &[&["r", &relay.url()]], 1_002),
        event(&owner, 30_078, "", &[], 1_003),
        event(&other, 1, "", &[&["p", &owner.public_key().to_hex()]], 1_004),
    ];
    wanted.iter().chain([&note(&other, "unrelated")]).for_each(|event| relay.store(event));
    let gateway = builder("gateway").set("outbox", "enabled", "true").start().await;
    let dead = format!("ws://127.0.0.1:{}", free_port());
    let brought = gateway.command(&["owner", "bring", &npub(&owner), &dead, &relay.url()]).await;
    assert!(brought.code == Some(1) && brought.stderr.contains("cannot connect"), "{brought:?}");
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    assert_eq!(sorted_ids(&mut client, json!({})).await, events::ids(&wanted));
    assert!(sorted_ids(&mut town, json!({})).await.is_empty());
    gateway
        .command(&["owner", "bring", &npub(&owner), &relay.url(), "--topic", "town"])
        .await
        .assert_success();
    assert_eq!(sorted_ids(&mut town, json!({})).await, events::ids(&wanted[..3]));

    let new = note(&owner, "new");
    client.publish_accepted(&new).await;
    let why = "the owner has no relay list (kind 10002) with a usable write relay";
    wait_until_located(&gateway, &new, "/deliveries/0/detail", why).await;
    assert!(!relay.ids().contains(&new.id.to_hex()));
}

async fn start_outbox(owner: &Keys, directory: &ScriptedRelay) -> Gateway {
    builder("gateway")
        .set("relay", "owners", &format!("['{}']", npub(owner)))
        .set("outbox", "enabled", "true")
        .set("outbox", "allow_private_relays", "true")
        .set("outbox", "discover", &format!("['{}']", directory.url()))
        .start()
        .await
}

fn vanish(owner: &Keys) -> Event {
    event(owner, 62, "", &[&["relay", "ALL_RELAYS"]], now())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_connection_per_relay_carries_likes_the_relay_list_and_a_request_to_vanish() {
    let start = || ScriptedRelay::start(Script::default());
    let (own, theirs, directory) = (start().await, start().await, start().await);
    let (owner, friend) = (Keys::generate(), Keys::generate());
    let own_list = event(&owner, 10_002, "", &[&["r", &own.url()]], now());
    let their_list = event(&friend, 10_002, "", &[&["r", &theirs.url()]], now());
    directory.store(&own_list);
    directory.store(&their_list);
    let gateway = start_outbox(&owner, &directory).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let mut sent = vec![own_list.clone()];
    for content in ["+", "-", "!"] {
        let like = event(&owner, 7, content, &[&["p", &friend.public_key().to_hex()]], now());
        client.publish_accepted(&like).await;
        sent.push(like);
        for relay in [&own, &theirs] {
            wait_until_exactly(relay, &Vec::from_iter(&sent)).await;
        }
    }
    let request = vanish(&owner);
    client.publish_accepted(&request).await;
    sent.push(request.clone());
    for relay in [&own, &theirs] {
        wait_until_exactly(relay, &Vec::from_iter(&sent)).await;
    }
    wait_until_exactly(&directory, &[&own_list, &their_list, &request]).await;
    assert_eq!([&own, &theirs, &directory].map(|relay| relay.counts().connections), [1, 1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_to_vanish_follows_a_relay_list_that_was_never_stored_here() {
    let start = || ScriptedRelay::start(Script::default());
    let (own, directory, owner) = (start().await, start().await, Keys::generate());
    directory.store(&event(&owner, 10_002, "", &[&["r", &own.url()]], 1_000));
    let (gateway, request) = (start_outbox(&owner, &directory).await, vanish(&owner));
    RawClient::connect(&gateway.url()).await.publish_accepted(&request).await;
    wait_until_exactly(&own, &[&request]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_ends_the_connection_is_given_up_and_delays_no_others() {
    let mut script = Script::default();
    script.habits.max_message = Some(20_000);
    let (own, owner) = (ScriptedRelay::start(script).await, Keys::generate());
    let list = event(&owner, 10_002, "", &[&["r", &own.url()]], now());
    let (long, short) = (note(&owner, &"x".repeat(20_000)), note(&owner, "short"));
    let gateway = start_outbox(&owner, &own).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    for event in [&list, &long, &short] {
        client.publish_accepted(event).await;
    }
    wait_until_exactly(&own, &[&list, &short]).await;
    wait_until_located(&gateway, &long, "/deliveries/0/state", "failed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_and_deletions_at_a_topic_follow_the_first_version() {
    let start = || ScriptedRelay::start(Script::default());
    let (own, theirs) = (start().await, start().await);
    let (owner, friend) = (Keys::generate(), Keys::generate());
    own.store(&event(&friend, 10_002, "", &[&["r", &theirs.url()]], now()));
    let gateway = start_outbox(&owner, &own).await;
    let arrives = async |event: &Event| {
        let has_it = async || theirs.ids().contains(&event.id.to_hex()).then_some(());
        poll_until("the mentioned user's relay has it", REPLY_TIMEOUT, has_it).await;
    };
    let mut root = RawClient::connect(&gateway.url()).await;
    root.publish_accepted(&event(&owner, 10_002, "", &[&["r", &own.url()]], now())).await;
    let first =
        event(&owner, 30_023, "", &[&["d", "x"], &["p", &friend.public_key().to_hex()]], now() - 1);
    root.publish_accepted(&first).await;
    arrives(&first).await;
    let address = format!("30023:{}:x", owner.public_key().to_hex());
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    for (kind, name, value) in
        [(30_023, "d", "x".to_owned()), (5, "a", address), (5, "e", first.id.to_hex())]
    {
        let update = event(&owner, kind, "", &[&[name, &value]], now());
        town.publish_accepted(&update).await;
        arrives(&update).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mention_is_delivered_when_the_index_relay_is_back() {
    let start = || ScriptedRelay::start(Script::default());
    let (own, theirs, mut directory) = (start().await, start().await, start().await);
    let (owner, friend) = (Keys::generate(), Keys::generate());
    directory.store(&event(&friend, 10_002, "", &[&["r", &theirs.url()]], now()));
    directory.stop();
    let gateway = start_outbox(&owner, &directory).await;
    let list = event(&owner, 10_002, "", &[&["r", &own.url()]], now());
    let mention = event(&owner, 1, "hi", &[&["p", &friend.public_key().to_hex()]], now());
    let mut client = RawClient::connect(&gateway.url()).await;
    for event in [&list, &mention] {
        client.publish_accepted(event).await;
    }
    let why = "cannot look up the relays of mentioned users";
    wait_until_located(&gateway, &mention, "/deliveries/0/detail", why).await;
    directory.restart().await;
    wait_until_exactly(&theirs, &[&list, &mention]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_waited_for_the_outbox_is_sent_at_once_and_a_deleted_note_is_no_failure() {
    let (mut own, owner) = (ScriptedRelay::start(Script::default()).await, Keys::generate());
    own.stop();
    let mut gateway = start_outbox(&owner, &own).await;
    let list = event(&owner, 10_002, "", &[&["r", &own.url()]], now());
    let (kept, deleted) = (note(&owner, "kept"), note(&owner, "deleted"));
    let deletion = event(&owner, 5, "", &[&["e", &deleted.id.to_hex()]], now());
    let mut client = RawClient::connect(&gateway.url()).await;
    for event in [&list, &kept, &deleted, &deletion] {
        client.publish_accepted(event).await;
    }
    gateway.interrupt().await;
    // As after some hours with the outbox off.
    let sql = "UPDATE deliveries SET due_at = unixepoch() + 3000, detail = 'outbox.enabled is off' \
               WHERE state = 'pending'";
    rusqlite::Connection::open(gateway.data_dir().join("gateway.db"))
        .unwrap()
        .execute(sql, [])
        .unwrap();
    own.restart().await;
    let gateway = gateway.restart().await;
    wait_until_exactly(&own, &[&list, &kept, &deletion]).await;
    poll_until("no delivery waits or has failed", REPLY_TIMEOUT, async || {
        let waiting = gateway.command(&["waiting", "--json"]).await.json();
        (waiting["total"] == 0 && waiting["failed"] == json!([])).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_note_is_sent_only_if_the_outbox_was_on_when_it_was_written() {
    let (own, owner) = (relay().await, Keys::generate());
    let builder = with_outbox(&owner).set("outbox", "enabled", "false");
    let mut gateway = builder.table("[[private_topic]]\nname = 'den'").start().await;
    let list = relay_list(&owner, &[&own]);
    publish(&gateway, &list).await;

    let targets = ["first", "second"].map(|text| note(&Keys::generate(), text));
    let [earlier, later] = targets.each_ref().map(|target| answer_to(&owner, target));
    let mut client = RawClient::connect(&gateway.url()).await;
    publish_waiting(&mut client, &earlier).await;
    gateway.command(&["config", "set", "outbox.enabled", "true"]).await.assert_success();
    publish_waiting(&mut client, &later).await;
    gateway.interrupt().await;

    // The answers are shared in this order, when their targets prove to be public.
    let gateway = gateway.restart_with(|builder| builder.set("outbox", "enabled", "true")).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    for (target, answer) in targets.iter().zip([&earlier, &later]) {
        town.publish_accepted(target).await;
        wait_until_located(&gateway, answer, "/audience", "public").await;
    }
    arrives(&own, &later).await;
    assert_eq!(locate(&gateway, &earlier).await["deliveries"], json!([]));
    assert!(!own.ids().contains(&earlier.id.to_hex()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_in_a_long_thread_reaches_the_user_of_its_last_tag() {
    let (own, theirs, directory) = (relay().await, relay().await, relay().await);
    let (owner, friend) = (Keys::generate(), Keys::generate());
    directory.store(&relay_list(&friend, &[&theirs]));
    let gateway = start_outbox(&owner, &directory).await;
    publish(&gateway, &relay_list(&owner, &[&own])).await;

    let mut users = Vec::from_iter((0..25).map(|_| Keys::generate().public_key().to_hex()));
    users.push(friend.public_key().to_hex());
    let tags = Vec::from_iter(users.iter().map(|user| ["p", user.as_str()]));
    let reply = event(&owner, 1, "hi", &Vec::from_iter(tags.iter().map(|tag| &tag[..])), now());
    publish(&gateway, &reply).await;
    arrives(&theirs, &reply).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_write_relay_gets_the_current_lists_but_no_delivered_notes() {
    let (first, second, owner) = (relay().await, relay().await, Keys::generate());
    let gateway = with_outbox(&owner).start().await;
    let follows = event(&owner, 3, "", &[], now());
    for sent in [&relay_list(&owner, &[&first]), &note(&owner, "delivered"), &follows] {
        publish(&gateway, sent).await;
        arrives(&first, sent).await;
    }

    let tags: &[&[&str]] = &[&["r", &first.url()], &["r", &second.url()]];
    let moved = event(&owner, 10_002, "", tags, now());
    publish(&gateway, &moved).await;
    wait_until_exactly(&second, &[&moved, &follows]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn where_says_that_the_relay_of_the_outbox_or_of_a_stream_keeps_a_newer_version() {
    let script = Script::on_event(OnEvent::Refuse("replaced: have newer event".to_owned()));
    let (own, bridged) =
        (ScriptedRelay::start(script.clone()).await, ScriptedRelay::start(script).await);
    let owner = Keys::generate();
    let gateway = with_outbox(&owner).table(&stream("s", &bridged.url(), "up", "")).start().await;
    let profile = event(&owner, 0, "{}", &[], now());
    publish(&gateway, &relay_list(&owner, &[&own])).await;
    publish(&gateway, &profile).await;

    for (by, relay) in [("relay", &own), ("stream", &bridged)] {
        let answer = poll_until("the relay has answered", REPLY_TIMEOUT, async || {
            let located = locate(&gateway, &profile).await;
            let mut deliveries = located["deliveries"].as_array()?.iter();
            deliveries.find(|one| one["to"] == relay.url() && one["state"] != "pending").cloned()
        })
        .await;
        let shown = ["by", "state", "detail"].map(|key| &answer[key]);
        assert_eq!(shown, [by, "failed", "the relay keeps a newer version"]);
    }
    let text = gateway.command(&["where", &profile.id.to_hex()]).await.stdout;
    assert_eq!(text.matches("the relay keeps a newer version").count(), 2, "{text}");
    assert_eq!(gateway.command(&["waiting", "--json"]).await.json()["failed"], json!([]));
}

async fn wait_until_idle(gateway: &Gateway) {
    poll_until("no delivery is pending", MINUTE, async || {
        (gateway.command(&["waiting", "--json"]).await.json()["total"] == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_owners_hidden_events_are_neither_delivered_nor_offered() {
    let (own, author) = (relay().await, Keys::generate());
    let gateway = with_outbox(&Keys::generate()).start().await;
    let profile = event(&author, 0, "{}", &[], now());
    let [hidden, shown, marker] = ["hidden", "shown", "marker"].map(|text| note(&author, text));
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    for event in [&profile, &hidden, &shown] {
        town.publish_accepted(event).await;
    }
    for event in [&profile, &hidden] {
        run(&gateway, &format!("hide {}", event.id)).await;
    }

    gateway.add_owner(&author).await;
    let list = relay_list(&author, &[&own]);
    for event in [&list, &marker] {
        publish(&gateway, event).await;
        arrives(&own, event).await;
    }
    wait_until_idle(&gateway).await;
    assert_eq!(own.ids(), events::ids([&list, &marker]));

    let offers = async |event: &Event| locate(&gateway, event).await["can_send_to"].take();
    assert_eq!([offers(&hidden).await, offers(&shown).await], [json!([]), json!([own.url()])]);
    run(&gateway, &format!("unhide {}", hidden.id)).await;
    assert_eq!(offers(&hidden).await, json!([own.url()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_owners_pending_note_is_not_delivered_once_it_is_hidden() {
    let (mut own, author) = (stopped_relay().await, Keys::generate());
    let mut gateway = with_outbox(&Keys::generate()).start().await;
    gateway.add_owner(&author).await;
    let list = relay_list(&author, &[&own]);
    let [hidden, marker] = ["hidden", "marker"].map(|text| note(&author, text));
    for event in [&list, &hidden, &marker] {
        publish(&gateway, event).await;
        wait_until_located(&gateway, event, "/deliveries/0/to", &own.url()).await;
    }

    run(&gateway, &format!("owner remove {}", npub(&author))).await;
    run(&gateway, &format!("hide {}", hidden.id)).await;
    gateway.interrupt().await;
    own.restart().await;
    let gateway = gateway.restart().await;

    arrives(&own, &marker).await;
    wait_until_idle(&gateway).await;
    assert_eq!(own.ids(), events::ids([&list, &marker]));
}
