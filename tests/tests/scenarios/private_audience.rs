//! Tests that what is written for a private topic stays in it, whatever else its client does with it.

use nostr_gateway_tests::{
    Gateway, REPLY_TIMEOUT, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    poll_until,
    scripted::Script,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::json;

use crate::{
    common::sharing::{builder, npub},
    phone::{self, phone_on},
    private_topics::{becomes, invite},
    sharing::{assert_not_joined, in_topic, locate, neighbor_of, sorted_ids, wait_until_located},
};

const SITE: &str = "https://client.example";

async fn owned_by(owner: &Keys, name: &str, tables: &str) -> Gateway {
    let owners = format!("['{}']", npub(owner));
    let gateway = builder(name).set("relay", "owners", &owners).table(tables).start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    gateway
}

async fn program(url: &str, agent: &str) -> RawClient {
    RawClient::try_connect_with(url, &[("User-Agent", agent)]).await.unwrap()
}

fn answer(keys: &Keys, kind: u16, tag: &str, to: &Event) -> Event {
    event(keys, kind, "", &[&[tag, &to.id.to_hex()]], now())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversation_reaches_the_members_only() {
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let relay = ScriptedRelay::start(Script::default()).await;
    let stream = format!("[[upstream]]\nname = 'up'\nurls = ['{}']\ndirection = 'up'", relay.url());
    let a = owned_by(&alice, "a", &stream).await;
    let b =
        neighbor_of(&a, builder("b").set("relay", "owners", &format!("['{}']", npub(&bob)))).await;
    let stranger = neighbor_of(&a, builder("stranger")).await;
    b.command(&["topic", "join", &invite(&a, false).await]).await.assert_success();
    a.command(&["topic", "allow", "den", SITE]).await.assert_success();
    let mut watcher = RawClient::connect_from_page(&a.url(), "https://other.example").await;
    watcher.req("live", &[json!({})]).await;
    let mut root = RawClient::connect_from_page(&a.url(), SITE).await;
    let mut den = RawClient::connect_from_page(&a.topic_url("den"), SITE).await;

    // Either order, and each copy only after the OK for the other.
    let (first, second) = (note(&alice, "topic first"), note(&alice, "root first"));
    den.publish_accepted(&first).await;
    assert!(root.publish(&first).await.1.starts_with("duplicate: "));
    root.publish_accepted(&second).await;
    den.publish_accepted(&second).await;
    let protected = event(&alice, 1, "protected", &[&["-"]], now());
    den.publish_rejected(&protected, "auth-required").await;
    den.authenticate(&alice, &a.url()).await;
    assert_eq!(den.publish(&protected).await, (true, String::new()));
    let article = |text, age| event(&alice, 30_023, text, &[&["d", "plan"]], now() - age);
    den.publish_accepted(&article("first version", 9)).await;
    let newer = article("second version", 0);
    root.publish_accepted(&newer).await;
    let mut private = vec![first.clone(), second.clone(), protected.clone(), newer];
    becomes(&b, &private).await;

    let mut at_b = program(&b.url(), "client").await;
    at_b.authenticate(&bob, &b.url()).await;
    let address = format!("30023:{}:plan", alice.public_key());
    for answer in [
        answer(&bob, 1, "e", &first),
        answer(&bob, 7, "e", &protected),
        answer(&bob, 1, "q", &second),
        event(&bob, 6, &events::json(&first), &[], now()),
        event(&bob, 1_111, "comment", &[&["A", &address]], now()),
        event(&bob, 1, &format!("see nostr:{}", second.id.to_bech32().unwrap()), &[], now()),
        event(&bob, 1, "protected reply", &[&["-"], &["e", &protected.id.to_hex()]], now()),
    ] {
        let (accepted, text) = at_b.publish(&answer).await;
        assert!(accepted && text.contains("private topic den"), "{answer:?}: {text}");
        private.push(answer);
    }
    becomes(&a, &private).await;
    let deletion = answer(&alice, 5, "e", &private.remove(2));
    root.publish_accepted(&deletion).await;
    private.push(deletion);
    becomes(&b, &private).await;

    // A list is no answer. It waits like every event of this client, so nothing earlier is still held.
    let bookmarks = answer(&alice, 10_003, "e", &first);
    let warning = "warning: this event is public, although it names a private one";
    assert_eq!(root.publish(&bookmarks).await, (true, warning.to_owned()));
    assert_eq!(watcher.live("live").await["id"], bookmarks.id.to_hex());
    wait_until_located(&a, &bookmarks, "/deliveries/0/state", "delivered").await;
    stranger.command(&["topic", "sync", "town"]).await.assert_success();
    let mut there = RawClient::connect(&stranger.url()).await;
    assert_eq!(sorted_ids(&mut there, json!({})).await, events::ids([&bookmarks]));
    assert_eq!(relay.ids(), events::ids([&bookmarks]));

    let id = first.id.to_bech32().unwrap();
    a.command(&["share", &id, "--topic", "cats"]).await.assert_fails(1, &["not joined"]);
    let protected = private[9].id.to_hex();
    a.command(&["share", &protected, "--topic", "town"]).await.assert_fails(1, &["NIP-70"]);
    assert_eq!(
        a.command(&["share", &id, "--topic", "town", "--json"]).await.json()["audience"],
        "public"
    );
    wait_until_located(&b, &first, "/audience", "public").await;
    stranger.command(&["topic", "sync", "town"]).await.assert_success();
    assert_eq!(sorted_ids(&mut there, json!({})).await, events::ids([&bookmarks, &first]));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_clients_of_private_topics_wait_even_after_a_crash() {
    let owner = Keys::generate();
    let mut gateway = owned_by(&owner, "gateway", "").await;
    program(&gateway.topic_url("den"), "member")
        .await
        .publish_accepted(&note(&owner, "private"))
        .await;
    let (waits, other) = (note(&owner, "waits"), note(&owner, "does not wait"));
    program(&gateway.url(), "other").await.publish_accepted(&other).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&other]));
    program(&gateway.url(), "member").await.publish_accepted(&waits).await;
    gateway.sigkill().await;
    let gateway = gateway.restart().await;
    wait_until_located(&gateway, &waits, "/topics/0/name", "town").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_phone_and_an_unauthenticated_guest_or_reader_wait_for_the_private_copy() {
    // All three are owners, because the rule shares only their events at once from any client.
    let [owner, guest, reader] = [(); 3].map(|()| Keys::generate());
    let gateway = builder("gateway")
        .open_access()
        .set("relay", "owners", &format!("{:?}", [&owner, &guest, &reader].map(npub)))
        .set("relay", "phone_listen", "'127.0.0.1:0'")
        .table(&format!("[[private_topic]]\nname = 'den'\nreaders = ['{}']", npub(&reader)))
        .start()
        .await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    gateway.command(&["topic", "allow", "den", &npub(&guest)]).await.assert_success();
    let phone_url = phone_on(&gateway, &owner).await;
    let remote = async || {
        let headers = [("X-Forwarded-For", "203.0.113.7")];
        RawClient::try_connect_with(&gateway.url(), &headers).await.unwrap()
    };

    // The copies come from a client that the gateway cannot link to the first, as after a change of address.
    let mut den = program(&gateway.topic_url("den"), "unrelated").await;
    let mut audiences = Vec::new();
    for (row, author, mut root) in [
        ("phone", &owner, phone::connect(&phone_url, &owner).await),
        ("guest", &guest, remote().await),
        ("reader", &reader, remote().await),
    ] {
        let (secret, marker) = (note(author, "secret"), note(author, "public"));
        root.publish_accepted(&secret).await;
        den.publish_accepted(&secret).await;
        root.publish_accepted(&marker).await;
        wait_until_located(&gateway, &marker, "/topics/0/name", "town").await;
        audiences.push((row, locate(&gateway, &secret).await["audience"].take()));
    }
    assert!(audiences.iter().all(|(_, audience)| audience == "private"), "{audiences:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_stay_private_only_where_that_is_meant() {
    let owner = Keys::generate();
    let relay = ScriptedRelay::start(Script::default()).await;
    let gateway = owned_by(&owner, "gateway", "[[private_topic]]\nname = 'diary'").await;
    let [in_den, in_diary, public, on_relay] =
        ["den", "diary", "public", "relay"].map(|text| note(&owner, text));
    for (topic, event) in
        [("den", &in_den), ("town", &public), ("den", &public), ("den", &on_relay)]
    {
        RawClient::connect(&gateway.topic_url(topic)).await.publish_accepted(event).await;
    }
    let (_, text) = RawClient::connect(&gateway.topic_url("diary")).await.publish(&in_diary).await;
    assert!(text.contains("never shared it"), "{text}");
    RawClient::connect(&relay.url()).await.publish_accepted(&on_relay).await;
    gateway.command(&["sync", &relay.url(), "--topic", "town"]).await.assert_success();
    assert_eq!(locate(&gateway, &on_relay).await["audience"], "private");

    let mut client = program(&gateway.url(), "client").await;
    let shared = [answer(&owner, 1, "e", &public), answer(&owner, 1, "e", &on_relay)];
    for reply in &shared {
        assert_eq!(client.publish(reply).await, (true, String::new()));
    }
    let to_both =
        event(&owner, 1, "", &[&["e", &in_den.id.to_hex()], &["q", &in_diary.id.to_hex()]], now());
    assert_eq!(client.publish(&to_both).await, (true, "stored here only".to_owned()));
    let mut page = RawClient::connect_from_page(&gateway.url(), SITE).await;
    let by_outsider = answer(&owner, 7, "e", &in_den);
    assert_eq!(page.publish(&by_outsider).await, (true, String::new()));
    for unshared in [&to_both, &by_outsider] {
        let place = locate(&gateway, unshared).await;
        assert_eq!((&place["audience"], &place["topics"]), (&json!("private"), &json!([])));
    }

    // Also when the topic is left, and its event is deleted here.
    gateway.command(&["topic", "leave", "den", "--forget-admin-key"]).await.assert_success();
    gateway
        .command(&["delete", &json!({"ids": [in_den.id]}).to_string(), "--yes"])
        .await
        .assert_success();
    let (_, text) = client.publish(&answer(&owner, 1, "e", &in_den)).await;
    assert!(text.contains("has left the private topic"), "{text}");
    client.publish_accepted(&in_den).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&public, &shared[0], &shared[1]]));
}

#[tokio::test(flavor = "multi_thread")]
async fn files_keep_events_in_their_own_private_topic() {
    let owner = Keys::generate();
    let old = owned_by(&owner, "old", "").await;
    let secret = note(&owner, "secret");
    let message = event(&owner, 4, "", &[], now());
    let deletion = answer(&owner, 5, "e", &message);
    RawClient::connect(&old.topic_url("den")).await.publish_accepted(&secret).await;
    let mut client = RawClient::connect(&old.url()).await;
    let (_, text) = client.publish(&message).await;
    assert!(text.starts_with("stored here only: "), "{text}");
    client.publish_accepted(&deletion).await;
    let file = old.config_file().with_extension("jsonl");
    std::fs::write(&file, old.command(&["export"]).await.stdout).unwrap();
    let file = file.to_str().unwrap();

    // Another admin's topic of the same name, and a gateway that joins the right one later.
    let (other, new) = (owned_by(&owner, "other", "").await, builder("new").start().await);
    for gateway in [&other, &new] {
        let imported = gateway.command(&["import", file, "--topic", "town"]).await;
        assert!(imported.stdout.contains("1 stay private"), "{imported:?}");
        RawClient::connect(&gateway.url()).await.assert_stored(&events::ids([&secret])).await;
        RawClient::connect_as(&gateway.url(), &[&owner])
            .await
            .assert_stored(&events::ids([&secret, &deletion]))
            .await;
        let mut page = RawClient::connect_from_page(&gateway.url(), SITE).await;
        assert_eq!(page.count(&[json!({})]).await, 0);
    }
    assert!(in_topic(&other, "den").await.is_empty());
    old.command(&["delete", "{}", "--yes"]).await.assert_success();
    new.command(&["topic", "join", &invite(&old, false).await]).await.assert_success();
    new.command(&["import", file]).await.assert_success();
    poll_until("it is in its topic", REPLY_TIMEOUT, async || {
        (in_topic(&new, "den").await == events::ids([&secret])).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_ends_as_its_client_meant() {
    let owner = Keys::generate();
    let relay = ScriptedRelay::start(Script::default()).await;
    let gateway = owned_by(&owner, "gateway", "").await;
    let mut watcher = RawClient::connect_from_page(&gateway.url(), SITE).await;
    watcher.req("live", &[json!({})]).await;
    let mut den = program(&gateway.topic_url("den"), "member").await;
    let mut root = program(&gateway.url(), "member").await;
    let mut other = program(&gateway.url(), "other").await;

    let secret = note(&owner, "another program writes it back, and a reply comes early");
    let reply = answer(&owner, 1, "e", &secret);
    root.publish_accepted(&secret).await;
    root.publish_accepted(&reply).await;
    other.publish_accepted(&secret).await;
    den.publish_accepted(&secret).await;
    wait_until_located(&gateway, &reply, "/topics/0/name", "den").await;

    let old = event(&Keys::generate(), 1, "stays local", &[], now() - 3_600);
    root.publish_accepted(&old).await;
    assert_eq!(watcher.live("live").await["id"], old.id.to_hex());

    let public = note(&owner, "a timeline in the private topic brings it back");
    RawClient::connect(&relay.url()).await.publish_accepted(&public).await;
    root.publish_accepted(&public).await;
    gateway.command(&["sync", &relay.url(), "--topic", "den"]).await.assert_success();
    assert_eq!(watcher.live("live").await["id"], public.id.to_hex());
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&public]));
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_private_events_are_remembered() {
    let owner = Keys::generate();
    let mut gateway = owned_by(&owner, "gateway", "").await;
    let article = |age| event(&owner, 30_023, "", &[&["d", "plan"]], now() - age);
    RawClient::connect(&gateway.topic_url("den")).await.publish_accepted(&article(9)).await;
    let isolated = note(&owner, "of an unknown topic");
    let mut line = events::value(&isolated);
    line["private"] = json!([{"topic": "unknown"}]);
    let file = gateway.config_file().with_extension("jsonl");
    std::fs::write(&file, line.to_string()).unwrap();
    gateway.command(&["import", file.to_str().unwrap()]).await.assert_success();
    gateway.command(&["delete", "{}", "--yes"]).await.assert_success();
    gateway.interrupt().await;
    let gateway = gateway.restart().await;

    let address = format!("30023:{}:plan", owner.public_key());
    let in_den = [event(&owner, 1_111, "", &[&["A", &address]], now()), article(0)];
    let mut client = program(&gateway.url(), "other").await;
    for event in in_den.iter().chain([&answer(&owner, 7, "e", &isolated), &isolated]) {
        client.publish_accepted(event).await;
        assert_eq!(locate(&gateway, event).await["audience"], "private");
    }
    assert_eq!(in_topic(&gateway, "den").await, events::ids(&in_den));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_whose_table_is_removed_stays_private_until_it_is_listed() {
    let keys = Keys::generate();
    let mut gateway = builder("gateway").table("[[private_topic]]\nname = 'diary'").start().await;
    let marker = note(&keys, "marker");
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&marker).await;

    for start in ["first start without the table", "second start"] {
        gateway.interrupt().await;
        gateway =
            gateway.restart_with(|old| old.no_tables().set("topics", "join_on_visit", "2")).await;
        let secret = note(&keys, start);
        RawClient::connect(&gateway.topic_url("diary")).await.publish_accepted(&secret).await;

        assert_eq!(locate(&gateway, &secret).await["audience"], "private", "{start}");
        let mut page = RawClient::connect_from_page(&gateway.url(), SITE).await;
        assert_eq!(sorted_ids(&mut page, json!({})).await, events::ids([&marker]), "{start}");
        assert_not_joined(&gateway, "diary", SITE).await;
    }

    gateway.interrupt().await;
    let gateway = gateway.restart_with(|old| old.topics(&["town", "diary"])).await;
    let (public, url) = (note(&keys, "public"), gateway.topic_url("diary"));
    RawClient::connect(&url).await.publish_accepted(&public).await;
    assert_eq!(locate(&gateway, &public).await["audience"], "public");
    RawClient::connect_from_page(&url, SITE).await.assert_stored(&events::ids([&public])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_shares_what_was_shared_and_nothing_else() {
    let owner = Keys::generate();
    let old = builder("old").table("[[private_topic]]\nname = 'den'").start().await;
    let new = builder("new").start().await;
    let for_group = |text| event(&owner, 9, text, &[&["h", "group"]], now());
    let (secret, in_group) = (note(&owner, "secret"), for_group("local"));
    let public = [answer(&owner, 1, "e", &secret), for_group("public")];
    RawClient::connect(&old.topic_url("den")).await.publish_accepted(&secret).await;
    RawClient::connect(&old.url()).await.publish_accepted(&in_group).await;
    for event in &public {
        RawClient::connect(&old.topic_url("town")).await.publish_accepted(event).await;
    }
    let file = old.config_file().with_extension("jsonl");
    let lines = old.command(&["export"]).await.stdout + &events::json(&for_group("unmarked"));
    std::fs::write(&file, lines).unwrap();
    for _ in 0..2 {
        new.command(&["import", file.to_str().unwrap()]).await.assert_success();
        assert_eq!(in_topic(&new, "town").await, events::ids(&public));
    }
}
