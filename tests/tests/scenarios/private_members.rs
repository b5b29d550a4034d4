//! Tests members of a private topic: how their gateways reconnect, and who may read at each of them.

use std::time::Duration;

use futures_util::future::join_all;
use nostr_gateway_tests::{Gateway, RawClient, events, free_port, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::private_topics::{
    becomes, builder, epoch, home, invite, joined, notes, publish, reaches_epoch,
};

const SOON: Duration = Duration::from_secs(60);
const EVIL: &str = "https://evil.example";

/// Waits until a gateway has saved the address of the other one.
async fn remembers(gateway: &Gateway, other: &Gateway) {
    let other = &other.endpoint[..10];
    let wanted = |line: &str| line.contains("saved a neighbor") && line.contains(other);
    gateway.log_line(SOON, wanted).await;
}

/// The sorted endpoint ids of the neighbors, with the discovery method that found each.
async fn neighbors(gateway: &Gateway) -> Vec<(String, String)> {
    let topic = gateway.topic_status("den").await;
    let neighbors = topic["neighbors"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut neighbors: Vec<_> =
        neighbors.map(|one| (text(&one["id"]), text(&one["found_by"]))).collect();
    neighbors.sort();
    neighbors
}

/// The peers in an invite are the only way to start here. Their discovery method reports success and failure.
#[tokio::test(flavor = "multi_thread")]
async fn invite_peers_are_a_discovery_method() {
    let bind = format!("\"127.0.0.1:{}\"", free_port());
    let mut a = builder("A", None).set("endpoint", "bind", &bind).start().await;
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let text = invite(&a, false).await;
    assert!(a.interrupt().await.success());
    let b = builder("B", None).set("discovery", "timeout_ms", "1000").start().await;
    b.command(&["topic", "join", &text]).await.assert_success();
    let step = async |ok: bool| {
        poll_until("the method has this result", SOON, async || {
            let step = b.topic_status("den").await["steps"].get("invite").cloned()?;
            (step["ok"] == ok).then_some(step)
        })
        .await
    };
    let failed = step(false).await;
    let why = "asked 1, none connected within 1000 ms";
    assert_eq!((&failed["result"], &failed["error"]), (&json!(why), &json!(why)), "{failed}");
    assert!(failed["took_ms"].as_u64() >= Some(1_000), "{failed}");
    let steps = b.topic_status("den").await["steps"].clone();
    assert!(steps.get("members").is_none(), "no member is known yet: {steps}");

    let a = a.restart().await;
    b.wait_for_neighbors("den", 1, SOON).await;
    assert_eq!(neighbors(&b).await, [(a.endpoint.clone(), "invite".to_owned())]);
    let done = step(true).await;
    assert!(done["attempts"].as_u64() > failed["attempts"].as_u64(), "{done}");
    assert_eq!((&done["neighbors"], &done["error"]), (&json!(1), &json!(why)), "{done}");
    assert_eq!(b.metric(r#"nostr_gateway_neighbors_found_total{by="invite""#).await, 1);
}

/// B and C know no address, so they have to wait until A connects. They can learn of each other only through A.
#[tokio::test(flavor = "multi_thread")]
async fn members_that_were_dialed_first_meet_each_other() {
    let mut a = home(None).await;
    let text = invite(&a, false).await;
    let mut members = Vec::new();
    for name in ["B", "C"] {
        let bind = format!("\"127.0.0.1:{}\"", free_port());
        let member = builder(name, None).set("endpoint", "bind", &bind).start().await;
        member.command(&["topic", "join", &text]).await.assert_success();
        remembers(&a, &member).await;
        members.push(member);
    }
    assert!(a.interrupt().await.success());
    for member in &mut members {
        assert!(member.interrupt().await.success());
        let database = rusqlite::Connection::open(member.data_dir().join("gateway.db")).unwrap();
        database.execute("DELETE FROM peers", []).unwrap();
    }

    let members = join_all(members.into_iter().map(Gateway::restart)).await;
    let _a = a.restart().await;
    for member in &members {
        member.wait_for_neighbors("den", 2, SOON).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_reconnect_without_dht_and_mdns() {
    let mut a = home(None).await;
    let text = invite(&a, false).await;
    let mut b = joined("B", None, &text).await;
    let c = joined("C", None, &text).await;
    let mut all = notes(3, "before");
    publish(&a, &all).await;
    becomes(&b, &all).await;
    becomes(&c, &all).await;
    for (one, other) in [(&a, &b), (&a, &c), (&b, &c)] {
        remembers(one, other).await;
    }

    // The invite names only A, and A is stopped. Each start uses another port.
    assert!(a.interrupt().await.success() && b.interrupt().await.success());
    let missed = notes(2, "missed");
    publish(&c, &missed).await;
    all.extend(missed);
    let b = b.restart().await;
    becomes(&b, &all).await;
    assert_eq!(neighbors(&b).await, [(c.endpoint.clone(), "remembered".to_owned())]);
    let topic = b.topic_status("den").await;
    let step = &topic["steps"]["remembered"];
    // Later attempts to reach the stopped peer may have failed.
    let went_well = step["attempts"].as_u64() > step["failures"].as_u64();
    assert!(went_well && step["neighbors"] == 1, "{topic}");
    assert!(b.metric("nostr_gateway_neighbors_found_total{by=\"remembered\"").await >= 1);

    // A does not know B's new port, but C is still at its saved address and introduces the two.
    let mut a = a.restart().await;
    a.wait_for_neighbors("den", 2, SOON).await;
    let found = neighbors(&a).await;
    assert!(found.contains(&(c.endpoint.clone(), "remembered".to_owned())), "{found:?}");
    let more = notes(2, "more");
    publish(&a, &more).await;
    all.extend(more);
    becomes(&b, &all).await;

    // Excluded members are no longer contacted.
    a.command(&["topic", "rotate", "den", "--exclude", &c.endpoint, "--grace", "0s"])
        .await
        .assert_success();
    reaches_epoch(&b, 2).await;
    remembers(&a, &b).await;
    assert!(a.interrupt().await.success());
    let a = a.restart().await;
    a.wait_for_neighbors("den", 1, SOON).await;
    assert_eq!(neighbors(&a).await, [(b.endpoint.clone(), "remembered".to_owned())]);
    poll_until("only B was contacted, and connected", SOON, async || {
        let topic = a.topic_status("den").await;
        (topic["steps"]["remembered"]["result"] == "asked 1, 1 connected").then_some(())
    })
    .await;
    let last = notes(1, "without C");
    publish(&a, &last).await;
    all.extend(last);
    becomes(&b, &all).await;
    assert_eq!((epoch(&c).await, neighbors(&c).await), (1, Vec::new()));

    // An excluded gateway can be invited again.
    let again = invite(&a, true).await;
    let unused = c.command(&["topic", "join", &again]).await.stdout;
    assert!(unused.contains("run `topic leave` first"), "{unused}");
    c.command(&["topic", "leave", "den"]).await.assert_success();
    c.command(&["topic", "join", &again]).await.assert_success();
    becomes(&c, &all).await;
}

/// Whether a client can see an event on `/`. REQ, COUNT and NEG-OPEN must agree.
async fn sees(client: &mut RawClient, event: &Event) -> bool {
    let one = [json!({"ids": [event.id.to_hex()]})];
    let stored = client.stored_ids(&one).await;
    let (count, found) = (client.count(&one).await, client.negentropy(&one[0], &[]).await.unwrap());
    assert_eq!(stored.len() as u64, count, "REQ, COUNT and NEG-OPEN disagree");
    assert_eq!(stored, found.only_there, "REQ, COUNT and NEG-OPEN disagree");
    !stored.is_empty()
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_connections_see_a_new_private_topic() {
    let a = builder("A", None).start().await;
    let b = builder("B", None).start().await;
    let mut open = Vec::new();
    for gateway in [&a, &b] {
        // A local program and a web page.
        let mut local = RawClient::connect(&gateway.url()).await;
        let mut page = RawClient::connect_from_page(&gateway.url(), EVIL).await;
        for client in [&mut local, &mut page] {
            assert!(client.req("live", &[json!({})]).await.is_empty());
        }
        open.push((local, page));
    }
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    b.command(&["topic", "join", &invite(&a, false).await]).await.assert_success();
    poll_until("a member lets it in", SOON, async || (epoch(&b).await > 0).then_some(())).await;
    b.wait_for_neighbors("den", 1, SOON).await;
    let passing = events::event(&Keys::generate(), 20_001, "passing", &[], events::now());
    let [note] = &notes(1, "for members")[..] else { panic!() };
    for event in [note, &passing] {
        publish(&a, std::slice::from_ref(event)).await;
        for (local, page) in &mut open {
            assert_eq!(local.live("live").await["id"], event.id.to_hex());
            page.expect_silence().await;
        }
    }
    for (local, page) in &mut open {
        assert!(sees(local, note).await && !sees(page, note).await);
    }
}

/// Remote clients of one gateway, each with a subscription on `/`: a reader of the topic, another
/// authenticated user, and one without authentication.
struct Audience([RawClient; 3]);

impl Audience {
    async fn of(gateway: &Gateway, reader: &Keys) -> Self {
        let from_elsewhere = [("x-forwarded-for", "203.0.113.9")];
        let connect = async || {
            RawClient::try_connect_with(&gateway.url(), &from_elsewhere).await.ok().unwrap()
        };
        let mut clients = [connect().await, connect().await, connect().await];
        for (client, keys) in clients.iter_mut().zip([reader, &Keys::generate()]) {
            client.authenticate(keys, &gateway.url()).await;
            client.clear_buffer();
        }
        for client in &mut clients {
            client.req("live", &[json!({"limit": 0})]).await;
        }
        Self(clients)
    }

    /// Checks that only the reader gets the live event.
    async fn assert_only_reader_receives(&mut self, event: &Event) {
        let [reader, others @ ..] = &mut self.0;
        assert_eq!(reader.live("live").await["id"], event.id.to_hex());
        for other in others {
            other.expect_silence().await;
        }
    }

    /// Checks that only the reader finds the event.
    async fn is_answered(&mut self, event: &Event) {
        for (n, client) in self.0.iter_mut().enumerate() {
            assert_eq!(sees(client, event).await, n == 0, "client {n}");
        }
    }
}

/// Checks that only the reader can query the topic's own URL.
async fn assert_only_readers_see(gateway: &Gateway, reader: &Keys, event: &Event) {
    let elsewhere = [("x-forwarded-for", "203.0.113.9")];
    let url = gateway.topic_url("den");
    let one = [json!({"ids": [event.id.to_hex()]})];
    for (keys, refusal) in [
        (Some(reader), None),
        (Some(&Keys::generate()), Some("restricted: ")),
        (None, Some("auth-required: ")),
    ] {
        let mut client = RawClient::try_connect_with(&url, &elsewhere).await.ok().unwrap();
        if let Some(keys) = keys {
            client.authenticate(keys, &gateway.url()).await;
        }
        match refusal {
            None => {
                assert_eq!(client.stored_ids(&one).await, [event.id.to_hex()]);
                assert_eq!(client.count(&one).await, 1);
            }
            Some(refusal) => {
                for reason in
                    [client.refused_req("q", &one).await, client.refused_count("q", &one).await]
                {
                    assert!(reason.starts_with(refusal), "{reason}");
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_gateway_has_its_own_readers_of_a_private_topic() {
    let (of_a, of_b) = (Keys::generate(), Keys::generate());
    let with_readers = |name, reader: &Keys| {
        let key = reader.public_key().to_hex();
        let table = format!("[[private_topic]]\nname = \"den\"\nreaders = [{key:?}]");
        builder(name, None).open_access().table(&table)
    };
    let a = with_readers("A", &of_a).start().await;
    // Connections that are older than the topic count, too.
    let mut at_a = Audience::of(&a, &of_a).await;
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let mut b = with_readers("B", &of_b).start().await;
    let mut at_b = Audience::of(&b, &of_b).await;
    // Each gateway has its own list of readers; this user is a reader only at A.
    let mut stranger = Audience::of(&b, &of_a).await.0;
    b.command(&["topic", "join", &invite(&a, false).await]).await.assert_success();
    poll_until("a member lets it in", SOON, async || (epoch(&b).await > 0).then_some(())).await;
    b.wait_for_neighbors("den", 1, SOON).await;

    let mut all = Vec::new();
    let passing = events::event(&Keys::generate(), 20_001, "passing", &[], events::now());
    for (writer, event) in
        [(&a, &notes(1, "from A")[0]), (&b, &notes(1, "from B")[0]), (&a, &passing)]
    {
        publish(writer, std::slice::from_ref(event)).await;
        at_a.assert_only_reader_receives(event).await;
        at_b.assert_only_reader_receives(event).await;
        stranger[0].expect_silence().await;
        if event.kind == nostr_sdk::Kind::TextNote {
            all.push(event.clone());
        }
    }
    for event in &all {
        at_a.is_answered(event).await;
        at_b.is_answered(event).await;
        assert!(!sees(&mut stranger[0], event).await);
        assert_only_readers_see(&a, &of_a, event).await;
        assert_only_readers_see(&b, &of_b, event).await;
    }

    // The same holds after a restart.
    assert!(b.interrupt().await.success());
    let b = b.restart().await;
    let mut at_b = Audience::of(&b, &of_b).await;
    b.wait_for_neighbors("den", 1, SOON).await;
    let more = notes(1, "after the restart");
    publish(&a, &more).await;
    at_b.assert_only_reader_receives(&more[0]).await;
    for event in all.iter().chain(&more) {
        at_b.is_answered(event).await;
        assert_only_readers_see(&b, &of_b, event).await;
    }
    becomes(&b, &[all, more].concat()).await;
}
