//! Tests direct messages between gateways: cards, delivery and retries.

use std::{
    net::UdpSocket,
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway::protocol::{
    EventId,
    inbox::{InboxReply, Offer},
};
use nostr_gateway_tests::{
    Network, REPLY_TIMEOUT, RawClient,
    events::{self, event, now, wrap_for},
    median, poll_until, report,
};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    common::{
        inbox::{deliver, direct, direct_inbox, log_in, offer, open_inbox, send},
        sharing::{builder, npub},
    },
    nat::start_iroh_relay,
    phone,
    sharing::{locate, neighbor_of, sorted_ids, wait_until_located},
    sync_differences::with_clock,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn messages_cross_an_iroh_relay_and_wait_for_the_recipient() {
    let network = Network::create();
    let host = network.add("relay", 1, 1);
    let (_relay, url) = start_iroh_relay(&host).await;
    let [left, right] = [("a", 2), ("b", 3)].map(|(name, n)| Arc::new(network.add(name, n, 1)));
    let at = |name, host| {
        builder(name).namespace(host).set("endpoint", "iroh_relays", &format!("{url:?}"))
    };
    let mut a = at("a", left.clone()).start().await;
    let mut b = neighbor_of(&a, at("b", right.clone())).await;
    let mut alice = open_inbox(&a, Keys::generate(), &[]).await;
    let mut bob = open_inbox(&b, Keys::generate(), &[]).await;
    assert!(!events::json(&bob.card).contains(&b.endpoint), "the inbox has its own key");
    for client in [&mut alice.client, &mut bob.client] {
        poll_until("the topic has carried both cards", REPLY_TIMEOUT, async || {
            (client.count(&[json!({"kinds": [30_050]})]).await == 2).then_some(())
        })
        .await;
    }
    network.partition(&left, &right);
    let mut times = Vec::new();
    for _ in 0..3 {
        times.push(send(&mut alice.client, &mut bob).await);
        times.push(send(&mut bob.client, &mut alice).await);
    }
    report(&format!("direct message over an iroh relay: {times:?}"));
    assert!(median(&times) < Duration::from_secs(2), "{times:?}");

    // More than one connection carries, and more than are free of work.
    let mut expected = sorted_ids(&mut bob.client, json!({"kinds": [1_059]})).await;
    b.interrupt().await;
    let pending: Vec<_> = (0..21).map(|_| wrap_for(&bob.keys)).collect();
    for wrap in pending.iter().chain(&pending[..2]) {
        alice.client.publish_accepted(wrap).await;
    }
    let unreachable = "the recipient's gateway cannot be reached";
    wait_until_located(&a, &pending[0], "/deliveries/0/detail", unreachable).await;
    a.sigkill().await;
    let (a, b) = (a.restart().await, b.restart().await);
    let returned_at = Instant::now();
    for wrap in &pending {
        wait_until_located(&a, wrap, "/deliveries/0/state", "delivered").await;
    }
    report(&format!("21 messages after the recipient's return: {:?}", returned_at.elapsed()));
    expected.extend(events::ids(&pending));
    expected.sort();
    for (keys, expected) in [(&bob.keys, expected), (&Keys::generate(), Vec::new())] {
        assert_eq!(
            sorted_ids(&mut log_in(&b, keys).await, json!({"kinds": [1_059]})).await,
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_message_is_delivered_only_if_it_is_approved() {
    let (_recipient, mut bob, _) = direct_inbox(Keys::generate()).await;
    let sender = direct("sender").start().await;
    let mut client = RawClient::connect(&sender.url()).await;
    client.publish_accepted(&bob.card).await;

    // Every gift wrap has a new key, which is outside the web.
    let run = async |line: &str| {
        sender.command(&Vec::from_iter(line.split(' '))).await.assert_success();
    };
    let owner = Keys::generate();
    run(&format!("owner add {}", npub(&owner))).await;
    client.publish_accepted(&event(&owner, 3, "", &[&["p", &"a".repeat(64)]], now())).await;
    run("plugin add web-of-trust --grant lookup").await;
    run("plugin config web-of-trust unknown=hold exempt_kinds=[] on_unready=refuse").await;

    let [rejected, approved] = [(); 2].map(|()| wrap_for(&bob.keys));
    for wrap in [&rejected, &approved] {
        let (_, reason) = client.publish(wrap).await;
        assert!(reason.starts_with("blocked: held for review"), "{reason}");
    }

    // A ban ends the deliveries of all events that are gone.
    run(&format!("ban {}", npub(&Keys::generate()))).await;
    run(&format!("review reject {}", rejected.id)).await;
    run(&format!("review approve {}", approved.id)).await;
    wait_until_located(&sender, &approved, "/deliveries/0/state", "delivered").await;
    assert_eq!(
        sorted_ids(&mut bob.client, json!({"kinds": [1_059]})).await,
        [approved.id.to_hex()]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_valid_card_of_the_recipient_leads_to_an_inbox() {
    let (recipient, mut bob, _) = direct_inbox(Keys::generate()).await;
    let sender = direct("sender").start().await;
    let mut client = RawClient::connect(&sender.url()).await;
    let assert_unknown = async |client: &mut RawClient, user: &Keys| {
        let text = format!("error: no inbox is known for {}; nothing was sent", npub(user));
        assert_eq!(client.publish(&wrap_for(user)).await, (false, text));
    };
    client.publish_rejected(&event(&bob.keys, 1_059, "", &[&["p", "bob"]], now()), "error").await;
    let mut forged = bob.card.clone();
    forged.sig = wrap_for(&bob.keys).sig;
    client.publish_rejected(&forged, "invalid").await;
    assert_unknown(&mut client, &bob.keys).await;

    // A page logs in at Bob's gateway with its own key, and signs a copy of his card.
    let (page, mut copy) = (Keys::generate(), events::value(&bob.card));
    (copy["pubkey"], copy["id"]) = (json!(page.public_key()), json!(null));
    log_in(&recipient, &page).await.publish_accepted(&events::sign(&page, &copy)).await;
    client.publish_accepted(&events::sign(&page, &copy)).await;
    assert_unknown(&mut client, &bob.keys).await;
    let misled = wrap_for(&page);
    client.publish_accepted(&misled).await;
    wait_until_located(&sender, &misled, "/deliveries/0/state", "failed").await;
    // A card that leads to a server in the sender's own network.
    (copy["tags"][3], copy["created_at"]) =
        (json!(["iroh-relay", format!("http://{}", sender.admin)]), json!(now() + 1));
    client.publish_accepted(&events::sign(&page, &copy)).await;
    client.publish_rejected(&wrap_for(&page), "error").await;

    // Copies of a cache are not sent. Jumble names an encryption key before the recipient.
    client.publish_accepted(&bob.card).await;
    let cache = RawClient::try_connect_with(&sender.url(), &[("Host", "localhost")]).await;
    cache.unwrap().publish_accepted(&wrap_for(&bob.keys)).await;
    let tags: &[&[&str]] = &[&["p", &"a".repeat(64)], &["p", &bob.keys.public_key().to_hex()]];
    client.publish_rejected(&event(&page, 1_059, &"x".repeat(140_000), tags, now()), "error").await;
    client.publish_accepted(&event(&page, 1_059, "two tags", tags, now())).await;
    assert_eq!(bob.client.live("messages").await["content"], "two tags");

    let withdrawal = recipient.command(&["inbox", "off", &npub(&bob.keys)]).await.json();
    let late = wrap_for(&bob.keys);
    client.publish_accepted(&late).await;
    client.publish_accepted(&events::sign(&bob.keys, &withdrawal)).await;
    assert_unknown(&mut client, &bob.keys).await;
    // Bob moves to another gateway, and the pending message follows him.
    let (_moved, mut bob, _) = direct_inbox(bob.keys).await;
    client.publish_accepted(&bob.card).await;
    assert_eq!(bob.client.live("messages").await["id"], late.id.to_hex());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn deliveries_end_after_a_week_and_cards_expire() {
    const LATER_S: u64 = 8 * 86_400;
    let builder = direct("sender");
    let later = with_clock(builder.clone(), LATER_S.cast_signed());
    let (mut sender, bob) = (builder.start().await, Keys::generate());
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let tags: &[&[&str]] = &[
        &["d", &iroh::SecretKey::generate().public().to_string()],
        &["expiration", &(now() + 86_400).to_string()],
        &["address", &silent.local_addr().unwrap().to_string()],
    ];
    let (mut client, wrap) = (RawClient::connect(&sender.url()).await, wrap_for(&bob));
    RawClient::connect(&sender.topic_url("town"))
        .await
        .publish_accepted(&event(&bob, 30_050, "", tags, now()))
        .await;
    client.publish_accepted(&wrap).await;
    sender.interrupt().await;
    // The time in which the gateway was off does not count.
    let mut sender = later.clone().start().await;
    poll_until("the delivery is tried again", REPLY_TIMEOUT, async || {
        let place = sender.command(&["where", &wrap.id.to_hex(), "--json"]).await.json();
        let delivery = &place["deliveries"][0];
        assert_eq!(delivery["state"], "pending", "{place}");
        let database = rusqlite::Connection::open(sender.data_dir().join("gateway.db")).unwrap();
        let due_at = database.query_row("SELECT due_at FROM deliveries", [], |row| row.get(0));
        due_at.ok().filter(|due_at: &i64| due_at.cast_unsigned() > now() + LATER_S / 2)
    })
    .await;
    sender.interrupt().await;
    let database = rusqlite::Connection::open(sender.data_dir().join("gateway.db")).unwrap();
    let age = "UPDATE deliveries SET queued_at = queued_at - ?1";
    database.execute(age, [LATER_S.cast_signed()]).unwrap();
    drop(database);
    let sender = later.start().await;
    wait_until_located(&sender, &wrap, "/deliveries/0/state", "failed").await;
    assert!(sender.command(&["waiting"]).await.stdout.contains("gave up after a week"));
    let next =
        event(&Keys::generate(), 1_059, "", &[&["p", &bob.public_key().to_hex()]], now() + LATER_S);
    RawClient::connect(&sender.url()).await.publish_rejected(&next, "error").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backdated_message_is_delivered_or_its_ok_says_why_not() {
    let (_recipient, mut bob, _) = direct_inbox(Keys::generate()).await;
    let (sender, unknown) = (direct("sender").start().await, Keys::generate());
    let mut client = RawClient::connect(&sender.url()).await;
    client.publish_accepted(&bob.card).await;

    let mut queued = Vec::new();
    for (recipient, age_h, is_accepted, start) in [
        (&bob.keys, 241, true, "stored here only: inboxes take no message that old"),
        (&bob.keys, 239, true, "queued"),
        (&bob.keys, 73, true, "queued"),
        (&bob.keys, 71, true, "queued"),
        (&unknown, 73, true, "stored here only: no inbox is known"),
        (&unknown, 71, false, "error: no inbox is known"),
    ] {
        let tags: &[&[&str]] = &[&["p", &recipient.public_key().to_hex()]];
        let wrap = event(&Keys::generate(), 1_059, "sealed", tags, now() - age_h * 3_600);
        let ok = client.publish(&wrap).await;
        assert!(ok.0 == is_accepted && ok.1.starts_with(start), "{age_h} hours: {ok:?}");

        if start == "queued" {
            wait_until_located(&sender, &wrap, "/deliveries/0/state", "delivered").await;
            queued.push(wrap);
        } else if is_accepted {
            assert_eq!(locate(&sender, &wrap).await["deliveries"], json!([]), "{age_h} hours");
        }
    }
    assert_eq!(sorted_ids(&mut bob.client, json!({"kinds": [1_059]})).await, events::ids(&queued));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_for_a_guest_is_refused_until_the_guest_can_read_it() {
    let gateway = builder("gateway").set("relay", "phone_listen", "'127.0.0.1:0'").start().await;
    let guest = Keys::generate();
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let allowed = gateway.command(&["topic", "allow", "den", &npub(&guest), "--json"]).await.json();
    let (mut sender, wrap) = (RawClient::connect(&gateway.url()).await, wrap_for(&guest));

    // The port for phones serves a guest only at the topic's URL, which has no messages from `/`.
    phone::connect(allowed["url"].as_str().unwrap(), &guest).await;
    let refusal = format!("error: no inbox is known for {}; nothing was sent", npub(&guest));
    assert_eq!(sender.publish(&wrap).await, (false, refusal));

    let mut at_root = log_in(&gateway, &guest).await;
    sender.publish_accepted(&wrap).await;
    assert_eq!(at_root.live("messages").await["id"], wrap.id.to_hex());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inbox_takes_only_valid_gift_wraps_for_its_owner() {
    let (_gateway, mut bob, inbox) = direct_inbox(Keys::generate()).await;
    let for_bob = |kind, at| {
        event(&Keys::generate(), kind, "", &[&["p", &bob.keys.public_key().to_hex()]], at)
    };
    let (good, mut forged) = (wrap_for(&bob.keys), wrap_for(&bob.keys));
    forged.sig = good.sig;
    for bad in [forged, for_bob(1, now()), for_bob(1_059, 1_000), wrap_for(&Keys::generate())] {
        assert_eq!(deliver(&inbox, offer(&bad), &bad).await, InboxReply::Refused, "{bad:?}");
    }
    for bad in
        [Offer { length: u32::MAX, ..offer(&good) }, Offer { id: EventId([0; 32]), ..offer(&good) }]
    {
        assert_eq!(deliver(&inbox, bad, &good).await, InboxReply::Refused, "{bad:?}");
    }
    for _ in 0..2 {
        assert_eq!(deliver(&inbox, offer(&good), &good).await, InboxReply::Accepted);
    }
    assert_eq!(sorted_ids(&mut bob.client, json!({})).await, events::ids([&good, &bob.card]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inbox_needs_a_port_of_its_own() {
    let (gateway, user, inbox) = direct_inbox(Keys::generate()).await;
    let (owner, other) = (npub(&user.keys), npub(&Keys::generate()));
    let endpoint = gateway.status().await["addresses"][0].as_str().unwrap().to_owned();
    let own = inbox.ip_addrs().next().unwrap().to_string();
    for (key, address) in [(&owner, &endpoint), (&other, &own)] {
        let result = gateway.command(&["inbox", "on", key, "--address", address]).await;
        result.assert_fails(1, &["a UDP port of its own"]);
    }
    gateway.command(&["inbox", "on", &owner, "--address", &own]).await.assert_success();
}
