//! Tests drafts, credentials, events of groups and copies against web pages that did not write them.

use nostr_gateway_tests::{
    REPLY_TIMEOUT, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    poll_until,
    scripted::Script,
};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    common::{
        sharing::{builder, npub},
        tools_export::{file, lines},
    },
    sharing::{in_topic, sorted_ids},
};

const SITE: &str = "https://client.example";
const OTHER: &str = "https://other.example";

#[tokio::test(flavor = "multi_thread")]
async fn a_page_reads_and_shares_only_what_it_wrote() {
    let owner = Keys::generate();
    let gateway =
        builder("gateway").set("relay", "owners", &format!("['{}']", npub(&owner))).start().await;
    let (url, town) = (gateway.url(), gateway.topic_url("town"));
    let mut own = RawClient::connect_from_page(&url, SITE).await;
    let mut other = RawClient::connect_from_page(&url, OTHER).await;
    // Nothing is hidden yet, so a client that dislikes AUTH does not get one.
    assert!(other.req("live", &[json!({"kinds": [78, 30_024, 24_242, 23_195]})]).await.is_empty());
    assert!(other.req("drafts", &[json!({"kinds": [30_024]})]).await.is_empty());
    let personal = [78, 30_024, 30_298].map(|kind| event(&owner, kind, "secret", &[], now()));
    let readable =
        [event(&owner, 9, "", &[&["h", "group"]], now()), event(&Keys::generate(), 1, "", &[], 9)];
    let passing = [24_242, 23_195].map(|kind| event(&owner, kind, "", &[], now()));
    for event in personal.iter().chain(&readable).chain(&passing) {
        let (accepted, text) = own.publish(event).await;
        assert!(accepted && text.starts_with("stored here only: "), "{}: {text}", event.kind);
    }
    assert_eq!(other.live("live").await["kind"], 23_195, "Wallet Connect is for its recipient");
    assert_eq!(sorted_ids(&mut other, json!({})).await, events::ids(&readable));
    assert_eq!(
        sorted_ids(&mut own, json!({})).await,
        events::ids(personal.iter().chain(&readable))
    );
    // The answer is the same whatever the draft contains.
    for word in ["secret", "absent"] {
        let filter = [json!({"kinds": [30_024], "search": word})];
        assert!(other.refused_req("q", &filter).await.starts_with("auth-required: "));
        assert!(other.refused_count("q", &filter).await.starts_with("auth-required: "));
    }
    // Sandboxed pages share one origin, so none of them is the writer.
    let mut sandboxed = RawClient::connect_from_page(&url, "null").await;
    let anonymous = event(&owner, 1_234, "", &[], now());
    sandboxed.publish_accepted(&anonymous).await;
    assert_eq!(sandboxed.count(&[json!({"ids": [anonymous.id]})]).await, 0);

    let mut at_town = RawClient::connect_from_page(&town, OTHER).await;
    for event in personal.iter().chain(&readable) {
        other.publish_accepted(event).await;
        at_town.publish_accepted(event).await;
    }
    at_town.publish_rejected(&passing[0], "restricted").await;
    assert!(in_topic(&gateway, "town").await.is_empty());
    RawClient::connect_from_page(&town, SITE).await.publish_accepted(&readable[1]).await;
    at_town.authenticate(&owner, &url).await;
    at_town.publish_accepted(&readable[0]).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids(&readable));
    let mut author = RawClient::connect_from_page(&url, OTHER).await;
    author.authenticate(&owner, &url).await;
    assert_eq!(author.count(&[json!({"kinds": [78, 1_234, 30_024, 30_298]})]).await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ok_says_when_no_topic_applies() {
    let owner = Keys::generate();
    let owned = builder("gateway").set("relay", "owners", &format!("['{}']", npub(&owner)));
    let gateway = owned.set("topics", "default", "[]").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(client.publish(&note(&owner, "")).await.1.contains("topics.default"));
    assert_eq!(client.publish(&event(&owner, 1, "", &[&["t", "town"]], now())).await.1, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_count_as_unfetched_until_their_recipient_gets_them() {
    let owner = Keys::generate();
    let mut gateway =
        builder("gateway").set("relay", "owners", &format!("['{}']", npub(&owner))).start().await;
    let mut sender = RawClient::connect(&gateway.url()).await;
    let wraps = [events::wrap_for(&owner), events::wrap_for(&owner)];
    for wrap in &wraps {
        sender.publish_accepted(wrap).await;
    }
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    let reaches = async |count: u64| {
        poll_until(&format!("{count} are unfetched"), REPLY_TIMEOUT, async || {
            let owners = gateway.command(&["owner", "list", "--json"]).await.json();
            (owners["owners"][0]["unfetched_messages"] == count).then_some(())
        })
        .await;
    };
    let mut client = RawClient::connect(&gateway.url()).await;
    client.authenticate(&owner, &gateway.url()).await;
    assert_eq!(client.count(&[json!({"kinds": [1_059]})]).await, 2);
    let status = gateway.command(&["status"]).await.stdout;
    assert!(status.contains("2 direct messages that no client has fetched"), "{status}");
    client.req("stored", &[json!({"ids": [wraps[0].id]})]).await;
    reaches(1).await;
    client.req("live", &[json!({"kinds": [1_059]})]).await;
    client.publish_accepted(&events::wrap_for(&owner)).await;
    client.live("live").await;
    reaches(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_mirror_drafts_without_showing_them_to_pages() {
    let (from, to) = (
        ScriptedRelay::start(Script::default()).await,
        ScriptedRelay::start(Script::default()).await,
    );
    let stream = |name: &str, relay: &ScriptedRelay| {
        format!("[[upstream]]\nname = '{name}'\ndirection = '{name}'\nurls = ['{}']\n", relay.url())
    };
    let gateway =
        builder("gateway").table(&(stream("down", &from) + &stream("up", &to))).start().await;
    let draft = event(&Keys::generate(), 31_234, "", &[&["d", "x"]], now() + 5);
    RawClient::connect(&from.url()).await.publish_accepted(&draft).await;
    poll_until("the other relay has it", REPLY_TIMEOUT, async || {
        let ids = RawClient::connect(&to.url()).await.stored_ids(&[json!({})]).await;
        (ids == [draft.id.to_hex()]).then_some(())
    })
    .await;
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://other.example").await;
    assert_eq!(page.count(&[json!({})]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relays_drafts_and_groups_enter_a_public_topic_only_if_the_filter_asks_for_them() {
    // The last column has the positions of the events that enter.
    let cases = [
        (json!({}), &[0][..]),
        (json!({"kinds": [1, 5]}), &[0]),
        (json!({"kinds": [1, 30_024]}), &[0, 1]),
        (json!({"kinds": [9]}), &[3]),
        (json!({"#h": ["club"]}), &[3]),
        (json!({"kinds": [39_002]}), &[5]),
    ];
    let gateway = builder("gateway").start().await;

    for (number, (mut filter, entering)) in cases.into_iter().enumerate() {
        for command in ["sync", "upstream"] {
            let author = Keys::generate();
            let old_draft = format!("31234:{}:resignation", author.public_key());
            let all = [
                note(&author, "note"),
                event(&author, 30_024, "draft", &[&["d", "letter"]], now()),
                event(&author, 5, "", &[&["a", &old_draft]], now()),
                event(&author, 9, "for the club", &[&["h", "club"]], now()),
                event(&author, 39_000, "", &[&["d", "club"], &["name", "Club"]], now()),
                event(&author, 39_002, "", &[&["d", "club"], &["p", &"a".repeat(64)]], now()),
            ];
            let relay = ScriptedRelay::with_events(Script::default(), &all).await;
            filter["authors"] = json!([author.public_key()]);
            let (url, text, name) = (relay.url(), filter.to_string(), format!("s{number}"));

            let mut line = match command {
                "sync" => vec!["sync", &url],
                _ => vec!["upstream", "add", &url, "--name", &name, "--history", "all"],
            };
            line.extend(["--topic", "town", "--filter", &text]);
            gateway.command(&line).await.assert_success();

            // All that the filter matches is stored, also outside the topic.
            let matching = RawClient::connect(&url).await.stored_ids(&[filter.clone()]).await;
            let mut expected = Vec::from_iter(entering.iter().map(|at| all[*at].id.to_hex()));
            expected.sort();
            let of_author = json!({"authors": [author.public_key()]});
            poll_until("the events are stored", REPLY_TIMEOUT, async || {
                let mut client = RawClient::connect(&gateway.url()).await;
                let stored = sorted_ids(&mut client, of_author.clone()).await;
                matching.iter().chain(&expected).all(|id| stored.contains(id)).then_some(())
            })
            .await;
            let mut town = RawClient::connect(&gateway.topic_url("town")).await;
            assert_eq!(sorted_ids(&mut town, of_author).await, expected, "{command} {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_description_of_a_group_stays_here_when_it_is_published_or_imported() {
    let (gateway, author) = (builder("gateway").start().await, Keys::generate());

    // Kinds 39000 to 39005 describe a group (NIP-29). Those on either side are ordinary.
    let [published, imported] = ["published", "imported"].map(|group| {
        [38_999, 39_000, 39_001, 39_002, 39_005, 39_006]
            .map(|kind| event(&author, kind, "", &[&["d", group]], now()))
    });
    let mut client = RawClient::connect_as(&gateway.url(), &[&author]).await;
    for event in &published {
        client.publish_accepted(event).await;
    }
    let (_dir, path) = file(&lines(&imported));
    gateway.command(&["import", &path]).await.assert_success();

    client.assert_stored(&events::ids(published.iter().chain(&imported))).await;
    let ordinary = [&published[0], &published[5], &imported[0], &imported[5]];
    assert_eq!(in_topic(&gateway, "town").await, events::ids(ordinary));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_to_a_direct_message_stays_here_also_without_a_private_topic() {
    let gateway = builder("gateway").start().await;
    let (sender, recipient) = (Keys::generate(), Keys::generate());
    let message = event(&sender, 4, "sealed", &[&["p", &recipient.public_key().to_hex()]], now());
    let public = note(&sender, "public");
    let [to_message, to_public] =
        [&message, &public].map(|to| event(&recipient, 7, "+", &[&["e", &to.id.to_hex()]], now()));

    let mut client = RawClient::connect_as(&gateway.url(), &[&sender, &recipient]).await;
    for sent in [&message, &public, &to_message, &to_public] {
        client.publish_accepted(sent).await;
    }
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&public, &to_public]));
}
