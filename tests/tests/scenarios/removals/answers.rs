//! Tests answers that wait because their unknown target may be private: which ones wait, and what ends the wait.

use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    poll_until,
};
use nostr_sdk::{
    Event, Keys, Kind, RelayUrl, ToBech32,
    nips::{
        nip01::Coordinate,
        nip19::{Nip19Coordinate, Nip19Event},
    },
};
use serde_json::json;

use super::support::{
    HINT, admin, admin_on, admit, answer_to, gets, json_of, machine, post, publish_waiting,
    waiting_in, with_fixed_ports,
};
use crate::{
    common::tools_export::{file, lines},
    plugin_review::with_plugin,
    private_people::{SOON, run},
    private_topics::{self, becomes},
    problems::support::{DAY_S, arrives, publish, relay, relay_list, with_outbox},
    sharing::{in_topic, locate, sorted_ids, wait_until_located},
    sync_differences::with_clock,
};

const SITE: &str = "https://client.example";

/// An owner whose outbox sends to a relay.
struct Writer {
    keys: Keys,
    relay: ScriptedRelay,
    list: Event,
}

impl Writer {
    /// Starts the owner's gateway, without a private topic.
    async fn start() -> (Gateway, Self) {
        let keys = Keys::generate();
        let relay = relay().await;
        let list = relay_list(&keys, &[&relay]);
        let gateway = with_fixed_ports(with_outbox(&keys)).start().await;
        publish(&gateway, &list).await;
        (gateway, Self { keys, relay, list })
    }

    async fn start_as_admin() -> (Gateway, Self) {
        let (gateway, writer) = Self::start().await;
        run(&gateway, "topic create den --private").await;
        (gateway, writer)
    }

    /// An event that names an unknown one in a tag.
    fn tagging(&self, kind: u16, tag: &str, hint: &str) -> Event {
        let value = match tag {
            "a" | "A" => format!("30023:{}:plan", Keys::generate().public_key()),
            _ => unknown().id.to_hex(),
        };
        event(&self.keys, kind, "", &[&[tag, &value, hint]], now())
    }

    /// Publishes a note that is deferred at least as long as all earlier events, and waits for it at the relay.
    async fn flush(&self, gateway: &Gateway) -> Event {
        post(gateway, "makes this program a client of the private topic").await;
        let marker = note(&self.keys, &format!("marker {}", unknown().id));
        publish(gateway, &marker).await;
        arrives(&self.relay, &marker).await;
        marker
    }

    /// Checks that neither the public topic nor the relay has learned of these events.
    async fn assert_untold(&self, gateway: &Gateway, events: &[Event]) {
        self.flush(gateway).await;
        let town = in_topic(gateway, "town").await;
        let counts = self.relay.counts();
        let requests = json!(counts.requests).to_string();
        for event in events {
            let id = event.id.to_hex();
            assert!(!town.contains(&id) && !counts.events.contains_key(&id), "shared: {event:?}");
            let target = event.tags.first().and_then(|tag| tag.content()).unwrap_or(&id);
            assert!(!requests.contains(&id) && !requests.contains(target), "requested: {event:?}");
        }
    }
}

fn unknown() -> Event {
    let keys = Keys::generate();
    note(&keys, &format!("a question of {}", keys.public_key()))
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_with_the_hint_of_a_private_topic_wait_in_every_form_and_on_every_way() {
    let (gateway, writer) = Writer::start_as_admin().await;
    let hint = [RelayUrl::parse(HINT).unwrap()];
    let nevent = Nip19Event::new(unknown().id).relays(hint.clone()).to_bech32().unwrap();
    let article = Coordinate::new(Kind::LongFormTextNote, unknown().pubkey).identifier("plan");
    let naddr = Nip19Coordinate::new(article, hint).to_bech32().unwrap();
    let mut waiting = vec![
        writer.tagging(1, "e", HINT),
        writer.tagging(7, "e", HINT),
        writer.tagging(1_111, "E", HINT),
        writer.tagging(1, "q", HINT),
        writer.tagging(1, "a", HINT),
        writer.tagging(1_111, "A", HINT),
        // Another member may know the topic under another name.
        writer.tagging(1, "e", "wss://gateway.example/nostr/topic/attic"),
        note(&writer.keys, &format!("see nostr:{nevent}")),
        note(&writer.keys, &format!("see nostr:{naddr}")),
    ];
    waiting.push(event(&writer.keys, 1, "no hint", &[&["e", &waiting[0].id.to_hex()]], now()));
    let mut root = RawClient::connect(&gateway.url()).await;
    for answer in &waiting {
        publish_waiting(&mut root, answer).await;
    }
    publish_waiting(&mut root, &waiting[0]).await;

    let [from_page, imported] = [(); 2].map(|()| answer_to(&writer.keys, &unknown()));
    let mut page = RawClient::connect_from_page(&gateway.topic_url("town"), SITE).await;
    publish_waiting(&mut page, &from_page).await;
    let (_dir, path) = file(&lines(std::slice::from_ref(&imported)));
    run(&gateway, &format!("import {path}")).await;
    waiting.extend([from_page, imported]);

    writer.assert_untold(&gateway, &waiting).await;
    assert_eq!(waiting_in(&gateway, "sharing").await, events::ids(&waiting));
    let place = locate(&gateway, &waiting[0]).await;
    assert_eq!(place["topics"], json!([]));
    assert!(place["waits"][0]["ends"].as_str().unwrap().contains("share"), "{place}");
    let mut other_page =
        RawClient::connect_from_page(&gateway.url(), "https://other.example").await;
    assert_eq!(other_page.count(&[json!({"ids": events::ids(&waiting)})]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_answers_do_not_wait() {
    let (gateway, writer) = Writer::start().await;
    let shares = async |client: &mut RawClient, answer: Event| {
        let (is_accepted, text) = client.publish(&answer).await;
        assert!(is_accepted && !text.contains("may be private"), "{text:?} for {answer:?}");
        wait_until_located(&gateway, &answer, "/topics/0/name", "town").await;
    };
    let mut root = RawClient::connect(&gateway.url()).await;
    shares(&mut root, answer_to(&writer.keys, &unknown())).await;

    run(&gateway, "topic create den --private").await;
    gateway.command(&["topic", "join", "old town"]).await.assert_success();
    let mut root = RawClient::connect(&gateway.url()).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    let public = unknown();
    town.publish_accepted(&public).await;
    for answer in [
        writer.tagging(1, "e", ""),
        writer.tagging(1, "e", "wss://relay.example.org"),
        writer.tagging(1, "e", "ws://127.0.0.1:4869/topic/town"),
        writer.tagging(1, "e", "ws://127.0.0.1:4869/topic/old%20town"),
        writer.tagging(5, "e", HINT),
        answer_to(&writer.keys, &public),
    ] {
        shares(&mut root, answer).await;
    }

    // At a public topic's URL, a local program and the authenticated author mean it.
    shares(&mut town, answer_to(&writer.keys, &unknown())).await;
    let mut page = RawClient::connect_from_page(&gateway.topic_url("town"), SITE).await;
    page.authenticate(&writer.keys, &gateway.url()).await;
    shares(&mut page, answer_to(&writer.keys, &unknown())).await;

    let in_den = answer_to(&writer.keys, &unknown());
    private_topics::publish(&gateway, std::slice::from_ref(&in_den)).await;
    // The author's public relay list follows her note into the topic.
    becomes(&gateway, &[in_den, writer.list.clone()]).await;
    assert_eq!(waiting_in(&gateway, "sharing").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approved_answer_still_waits() {
    let gateway = admin_on(with_plugin("").default_sharing("town")).await;
    let author = Keys::generate();
    let target = unknown();
    let answer = event(&author, 1, "hold answer", &[&["e", &target.id.to_hex(), HINT]], now());
    let plain = note(&author, "hold note");
    let mut client = RawClient::connect_as(&gateway.url(), &[&author]).await;
    for held in [&answer, &plain] {
        client.publish_rejected(held, "blocked").await;
        run(&gateway, &format!("review approve {}", held.id)).await;
    }
    wait_until_located(&gateway, &plain, "/topics/0/name", "town").await;
    assert_eq!(waiting_in(&gateway, "sharing").await, events::ids([&answer]));

    private_topics::publish(&gateway, std::slice::from_ref(&target)).await;
    becomes(&gateway, &[target, answer]).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&plain]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_to_a_private_note_that_was_refused_here_stays_private() {
    let gateway = admin_on(with_fixed_ports(with_plugin("").default_sharing("town"))).await;
    let member = machine("member").start().await;
    admit(&gateway, &member, "member").await;

    let (refused, rejected) =
        (post(&member, "get this").await, note(&Keys::generate(), "hold this"));
    run(&gateway, "topic sync den").await;
    RawClient::connect(&gateway.topic_url("den"))
        .await
        .publish_rejected(&rejected, "blocked")
        .await;
    run(&gateway, &format!("review reject {}", rejected.id)).await;

    let author = Keys::generate();
    let answers =
        [refused, rejected].map(|to| event(&author, 6, "", &[&["e", &to.id.to_hex()]], now()));
    let mut client = RawClient::connect_as(&gateway.url(), &[&author]).await;
    for answer in &answers {
        client.publish_accepted(answer).await;
    }
    becomes(&gateway, &answers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_target_or_share_ends_the_wait() {
    let (gateway, writer) = Writer::start_as_admin().await;
    run(&gateway, "topic join cats").await;
    let targets = [(); 6].map(|()| unknown());
    let answers = targets.each_ref().map(|target| answer_to(&writer.keys, target));
    let [to_private, to_public, shared, for_cats, for_den, deleted] = answers.clone();
    let follow_up = event(&writer.keys, 1, "follow-up", &[&["e", &to_private.id.to_hex()]], now());
    let mut root = RawClient::connect(&gateway.url()).await;
    for answer in answers.iter().chain([&follow_up]) {
        publish_waiting(&mut root, answer).await;
    }

    private_topics::publish(&gateway, &targets[..1]).await;
    run(&gateway, &format!("share {} --topic den", for_den.id)).await;
    let private = [targets[0].clone(), to_private, follow_up, for_den];
    for event in &private {
        gets(&gateway, event).await;
    }
    // The author's public relay list follows her notes into the topic.
    let mut den = RawClient::connect(&gateway.topic_url("den")).await;
    assert_eq!(sorted_ids(&mut den, json!({"kinds": [1]})).await, events::ids(&private));

    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&targets[1]).await;
    run(&gateway, &format!("share {}", shared.id)).await;
    for answer in [&to_public, &shared] {
        wait_until_located(&gateway, answer, "/topics/0/name", "town").await;
        arrives(&writer.relay, answer).await;
    }
    run(&gateway, &format!("share {} --topic cats", for_cats.id)).await;
    let mut cats = RawClient::connect(&gateway.topic_url("cats")).await;
    assert_eq!(sorted_ids(&mut cats, json!({"kinds": [1]})).await, events::ids([&for_cats]));
    // Only a waiting answer has a place to go by itself.
    let refused = gateway.command(&["share", &targets[0].id.to_hex()]).await;
    assert!(refused.code != Some(0) && refused.stderr.contains("--topic"), "{refused:?}");

    let deletion = event(&writer.keys, 5, "", &[&["e", &deleted.id.to_hex()]], now());
    root.publish_accepted(&deletion).await;
    writer.assert_untold(&gateway, &[&private[..], &[deleted, deletion]].concat()).await;
    assert_eq!(waiting_in(&gateway, "sharing").await, [""; 0]);
}

/// The first answer of each thread is still deferred when its wait for the target ends.
#[tokio::test(flavor = "multi_thread")]
async fn threads_of_answers_follow_a_target_that_arrives_at_once() {
    let gateway = admin().await;
    let mut root = RawClient::connect(&gateway.url()).await;
    let mut all = Vec::new();
    for _ in 0..10 {
        let target = unknown();
        let mut thread = vec![answer_to(&Keys::generate(), &target)];
        for depth in 0..3 {
            let tags: &[&[&str]] = &[&["e", &thread[depth].id.to_hex()]];
            thread.push(event(&Keys::generate(), 1, "no hint", tags, now()));
        }
        for answer in &thread {
            publish_waiting(&mut root, answer).await;
        }
        private_topics::publish(&gateway, std::slice::from_ref(&target)).await;
        all.extend(thread);
        all.push(target);
    }
    poll_until("no event is waiting", SOON, async || {
        waiting_in(&gateway, "sharing").await.is_empty().then_some(())
    })
    .await;
    assert_eq!(in_topic(&gateway, "town").await, [""; 0]);
    becomes(&gateway, &all).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn time_restarts_and_a_later_public_topic_do_not_end_the_wait() {
    let (mut gateway, writer) = Writer::start_as_admin().await;
    let answers = [HINT, "ws://127.0.0.1:4869/topic/cats"].map(|hint| writer.tagging(1, "e", hint));
    let mut root = RawClient::connect(&gateway.url()).await;
    for answer in &answers {
        publish_waiting(&mut root, answer).await;
    }
    run(&gateway, "topic join cats").await;
    run(&gateway, "topic confirm den --share-answers").await;
    gateway.sigkill().await;

    let mut gateway = gateway.restart_with(|builder| with_clock(builder, 0)).await;
    writer.assert_untold(&gateway, &answers).await;
    gateway.interrupt().await;
    let gateway = gateway.restart_with(|builder| with_clock(builder, 20 * DAY_S)).await;
    writer.assert_untold(&gateway, &answers).await;
    assert_eq!(waiting_in(&gateway, "sharing").await, events::ids(&answers));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reply_through_a_second_gateway_follows_its_target_from_a_member() {
    let mut desktop = admin().await;
    let (mut laptop, writer) = Writer::start().await;
    admit(&desktop, &laptop, "laptop").await;
    laptop.interrupt().await;
    let missed = post(&desktop, "what did the doctor say").await;
    desktop.interrupt().await;

    let laptop = laptop.restart().await;
    let reply = answer_to(&writer.keys, &missed);
    publish_waiting(&mut RawClient::connect(&laptop.url()).await, &reply).await;
    let first = writer.flush(&laptop).await;
    gets(&desktop.restart().await, &reply).await;
    let second = writer.flush(&laptop).await;
    assert_eq!(writer.relay.ids(), events::ids([&writer.list, &first, &second]));
}

#[tokio::test(flavor = "multi_thread")]
async fn many_waiting_answers_block_no_other_deferred_event() {
    let gateway = admin_on(machine("gateway")).await;
    let author = Keys::generate();
    let targets = Vec::from_iter((0..600).map(|n| note(&author, &format!("question {n}"))));
    let answers = Vec::from_iter(targets.iter().map(|target| answer_to(&author, target)));
    let (_dir, path) = file(&lines(&answers));
    run(&gateway, &format!("import {path}")).await;
    assert_eq!(json_of(&gateway, "waiting").await["total"], 600);

    let first_note = note(&Keys::generate(), "shared after five seconds");
    publish(&gateway, &first_note).await;
    private_topics::publish(&gateway, &targets[599..]).await;
    gets(&gateway, &answers[599]).await;
    poll_until("only the note is shared", SOON, async || {
        (in_topic(&gateway, "town").await == events::ids([&first_note])).then_some(())
    })
    .await;
    assert_eq!(json_of(&gateway, "waiting").await["total"], 599);
}
