//! Tests that a search finds what was meant: people by their names, links and mentions, and every match by paging.

use std::collections::BTreeSet;

use nostr_gateway_tests::{
    GatewayBuilder, RawClient,
    events::{event, now},
};
use nostr_sdk::{
    Event, Keys, RelayUrl, ToBech32,
    nips::nip19::{Nip19Event, Nip19Profile},
};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::{search::find, sharing::npub},
};

const REMOTE: (&str, &str) = ("X-Forwarded-For", "203.0.113.7");

fn profile(keys: &Keys, fields: Value, age_s: u64) -> Event {
    event(keys, 0, &fields.to_string(), &[], now() - age_s)
}

fn follow_list(owner: &Keys, followed: &Keys, age_s: u64) -> Event {
    event(owner, 3, "", &[&["p", &followed.public_key().to_hex()]], now() - age_s)
}

/// Publishes the events, and waits until they are searchable.
async fn publish_all(client: &mut RawClient, events: impl IntoIterator<Item = &Event>) {
    for event in events {
        client.publish_accepted(event).await;
    }
    let last = Keys::generate();
    let word = format!("last{}", &last.public_key().to_hex()[..12]);
    client.publish_accepted(&event(&last, 1, &word, &[], now())).await;
    find(client, &word, 1).await;
}

/// The places in `events` of the results, in their order.
async fn places(client: &mut RawClient, filter: Value, events: &[Event]) -> Vec<usize> {
    let found = client.req("places", &[filter]).await;
    let place = |found: &Value| events.iter().position(|event| found["id"] == event.id.to_hex());
    found.iter().map(|found| place(found).unwrap()).collect()
}

#[tokio::test]
async fn people_rank_by_name_and_then_by_being_followed() {
    let owner = Keys::generate();
    let owners = format!("['{}']", npub(&owner));
    let gateway =
        GatewayBuilder::new(GATEWAY, "people").set("relay", "owners", &owners).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;

    // In the expected order, which is from the oldest to the newest.
    let table = [
        (json!({"name": "𝓑𝓪𝓴𝓮𝓻 🥖", "about": "soil and weather ".repeat(50)}), true),
        (json!({"name": "x", "display_name": "BAKER"}), false),
        (json!({"name": "bakery of the town"}), true),
        (json!({"name": "Tom Baker"}), false),
        (json!({"name": "Baker Street Irregulars"}), false),
        (json!({"name": "bakers"}), false),
        (json!({"name": "Ann", "about": "a baker"}), true),
        (json!({"name": "Ben", "about": "baker baker", "lud16": "ben@baker.example"}), false),
    ];
    let (mut profiles, mut followed) = (Vec::new(), Vec::new());
    for (place, (fields, is_followed)) in (0..).zip(table) {
        let keys = Keys::generate();
        profiles.push(profile(&keys, fields, 100 - place));
        followed.extend(is_followed.then(|| keys.public_key().to_hex()));
    }
    let tags = Vec::from_iter(followed.iter().map(|key| ["p", key.as_str()]));
    let list = event(&owner, 3, "", &Vec::from_iter(tags.iter().map(|tag| &tag[..])), now());
    publish_all(&mut client, profiles.iter().chain([&list])).await;

    for (search, limit, expected) in [
        ("baker", 20, &[0, 1, 2, 3, 4, 5, 6, 7][..]),
        ("baker", 2, &[0, 1]),
        ("-street -tom -soil baker", 20, &[1, 2, 5, 6, 7]),
        ("baker tom", 20, &[3]),
        ("ben@baker.example", 20, &[7]),
        (&profiles[5].pubkey.to_bech32().unwrap(), 20, &[5]),
    ] {
        let filter = json!({"kinds": [0], "search": search, "limit": limit});
        assert_eq!(places(&mut client, filter, &profiles).await, expected, "{search}");
    }

    // Among notes, they come first within their page.
    profiles.push(event(&owner, 1, "baker baker baker", &[], now()));
    publish_all(&mut client, profiles.last()).await;
    let mixed = places(&mut client, json!({"search": "baker"}), &profiles).await;
    assert_eq!(mixed, [0, 1, 3, 4, 6, 8, 7]);
}

#[tokio::test]
async fn the_order_reveals_neither_the_owner_nor_a_private_follow_list() {
    let [owner, friend, secret_friend, stranger] = [(); 4].map(|()| Keys::generate());
    let owners = format!("['{}']", npub(&owner));
    let builder = GatewayBuilder::new(GATEWAY, "follows").set("relay", "owners", &owners);
    let gateway = builder.open_access().start().await;
    let url = gateway.url();
    let mut local = RawClient::connect(&url).await;
    let profiles = [(&friend, 30), (&secret_friend, 20), (&stranger, 10)]
        .map(|(keys, age_s)| profile(keys, json!({"name": "sam"}), age_s));
    publish_all(&mut local, profiles.iter().chain([&follow_list(&owner, &friend, 10)])).await;

    let mut page = RawClient::connect_from_page(&url, "https://client.example").await;
    let mut remote = RawClient::try_connect_with(&url, &[REMOTE]).await.unwrap();
    let origin = ("Origin", "https://client.example");
    let mut remote_page = RawClient::try_connect_with(&url, &[REMOTE, origin]).await.unwrap();
    let sam = || json!({"kinds": [0], "search": "sam"});
    assert_eq!(places(&mut local, sam(), &profiles).await, [0, 2, 1]);
    assert_eq!(places(&mut page, sam(), &profiles).await, [0, 2, 1]);
    assert_eq!(places(&mut remote, sam(), &profiles).await, [2, 1, 0]);
    assert_eq!(places(&mut remote_page, sam(), &profiles).await, [2, 1, 0]);
    remote.authenticate(&owner, &url).await;
    assert_eq!(places(&mut remote, sam(), &profiles).await, [0, 2, 1]);

    // A newer list in a private topic changes nothing for those who cannot read it.
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let mut den = RawClient::connect(&gateway.topic_url("den")).await;
    den.publish_accepted(&follow_list(&owner, &secret_friend, 0)).await;
    assert_eq!(places(&mut page, sam(), &profiles).await, [0, 2, 1]);
    let mixed = json!({"search": "sam"});
    assert_eq!(places(&mut page, mixed, &profiles).await, [0, 2, 1]);
}

#[tokio::test]
async fn links_mentions_addresses_and_invoices_find_only_their_notes() {
    let gateway = GatewayBuilder::new(GATEWAY, "pasted").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (keys, friend) = (Keys::generate(), Keys::generate().public_key());
    let hint = [RelayUrl::parse("wss://relay.example").unwrap()];
    let nprofile = Nip19Profile::new(friend, hint.clone()).to_bech32().unwrap();
    let invoice = format!("lnbc10n1{}", "pq7".repeat(120));
    let bitcoin = "bc1qar0srrr7xfkvy5l643lydnw9re59gtzzwf5mdq";

    let quoted = event(&keys, 1, "worth quoting", &[], now() - 60);
    let nevent = Nip19Event::new(quoted.id).relays(hint).to_bech32().unwrap();
    let message = event(&keys, 4, "x", &[&["p", &friend.to_hex()]], now());
    let mut events = vec![quoted];
    for text in [
        format!("nostr:{nevent}"),
        format!("thanks, nostr:{nprofile}!"),
        format!("pay lightning:{invoice}"),
        format!("pay {invoice}q"),
        format!("or {bitcoin}"),
        "https://www.video.example/watch?v=abc123&si=mine".to_owned(),
        "https://www.video.example/watch?v=other".to_owned(),
        "a long introduction to https://blog.example/post".to_owned(),
        "https://blog.example/post/comments".to_owned(),
    ] {
        events.push(event(&keys, 1, &text, &[], now()));
    }
    publish_all(&mut client, events.iter().chain([&message])).await;
    client.authenticate(&keys, &gateway.url()).await;

    for (search, expected) in [
        (events[0].id.to_bech32().unwrap(), &[0, 1][..]),
        (format!("nostr:{}", friend.to_bech32().unwrap()), &[2]),
        (format!("thanks {}", friend.to_hex()), &[2]),
        (format!("nostr:{}", npub(&Keys::generate())), &[]),
        (invoice.to_uppercase(), &[3]),
        (format!("pay -{invoice}"), &[4]),
        (format!("bitcoin:{bitcoin}"), &[5]),
        ("https://video.example/watch?v=abc123&si=yours".to_owned(), &[6]),
        ("https://video.example/watch?v=abc123&from=app".to_owned(), &[6]),
        ("https://blog.example/post".to_owned(), &[8, 9]),
        (message.id.to_hex(), &[]),
    ] {
        let filter = json!({ "search": search });
        assert_eq!(client.count(std::slice::from_ref(&filter)).await, expected.len() as u64);
        assert_eq!(places(&mut client, filter, &events).await, expected, "{search}");
    }
}

/// Pages as Jumble does: it sorts each page by time, and then asks for what is older.
#[tokio::test]
async fn paging_reaches_every_match_in_whatever_order_they_arrived() {
    const NOTES: u64 = 300;
    let gateway = GatewayBuilder::new(GATEWAY, "paging").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let (keys, start) = (Keys::generate(), now());
    let notes = Vec::from_iter((0..NOTES).map(|n| {
        let text = format!("coffee {}", "and more ".repeat((n * 7 % 40) as usize));
        event(&keys, 1, &text, &[], start - n * 37 % NOTES * 1_000)
    }));
    publish_all(&mut client, &notes).await;

    let mut unseen = BTreeSet::from_iter(notes.iter().map(|note| note.created_at.as_secs()));
    let mut until = start;
    while !unseen.is_empty() {
        let filter = json!({"kinds": [1], "search": "coffee", "until": until, "limit": 70});
        let page =
            Vec::from_iter(places(&mut client, filter, &notes).await.iter().map(|at| &notes[*at]));
        assert!(page.is_sorted_by_key(|note| note.content.len()), "the best come first");

        let times = BTreeSet::from_iter(page.iter().map(|note| note.created_at.as_secs()));
        assert_eq!(times, unseen.iter().rev().take(70).copied().collect());
        unseen = &unseen - &times;
        until = times.first().unwrap() - 1;
    }
}
