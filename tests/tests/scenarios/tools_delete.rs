//! Tests `scan` and `delete`, with and without a running gateway.

use std::{fs, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::UnixListener,
    sync::mpsc,
};

use crate::{
    GATEWAY,
    common::tools_export::{file, ids, lines},
    sync::reconcile,
};

const SOON: Duration = Duration::from_secs(60);

fn hex(events: &[&Event]) -> Vec<String> {
    events.iter().map(|event| event.id.to_hex()).collect()
}

async fn count(gateway: &Gateway) -> u64 {
    let mut client = RawClient::connect(&gateway.url()).await;
    client.count(&[json!({})]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_results_are_equal_online_and_offline() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let start = events::now() - 10_000;
    // More than a page, with many events in one second.
    let notes: Vec<_> = (0..1_300)
        .map(|n| events::event(&alice, 1, &format!("number {n}"), &[], start + n / 700))
        .collect();
    let to_bob = bob.public_key().to_hex();
    let secret = events::event(&alice, 4, "cipher", &[&["p", &to_bob]], start + 50);
    let apple = events::event(&bob, 1, "an apple a day", &[], start + 60);
    let mut all = lines(&notes);
    all.extend(lines(&[secret.clone(), apple.clone()]));
    let (_dir, path) = file(&all);
    let mut gateway = builder.clone().start().await;
    gateway.command(&["import", &path]).await.assert_success();
    poll_until("the words are indexed", SOON, async || {
        let found = gateway.command(&["scan", r#"{"search":"apple"}"#]).await;
        (ids(&found.stdout) == hex(&[&apple])).then_some(())
    })
    .await;

    let of_bob = format!(r#"{{"authors":["{to_bob}"]}}"#);
    let questions: [&[&str]; 7] = [
        &["scan", "{}"],
        &["scan", "{}", "--count"],
        &["scan", r#"{"kinds":[1],"limit":3}"#],
        &["scan", r#"{"kinds":[1],"limit":900}"#, "--count", "--json"],
        &["scan", r#"{"kinds":[4]}"#],
        &["scan", &of_bob, "--json"],
        &["scan", r#"{"search":"apple"}"#],
    ];
    let mut online = Vec::new();
    for question in questions {
        let answer = gateway.command(question).await;
        answer.assert_success();
        online.push(answer.stdout);
    }
    let mut expected: Vec<_> = notes.iter().map(|note| (note.created_at, note.id)).collect();
    // NIP-01: for equal timestamps the lowest id is first.
    expected.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)));
    let mut newest_first = hex(&[&apple, &secret]);
    newest_first.extend(expected.iter().map(|(_, id)| id.to_hex()));
    assert_eq!(
        ids(&online[0]),
        newest_first,
        "each event once, in order, including direct messages"
    );
    assert_eq!(online[1].trim(), "1302");
    assert_eq!(ids(&online[2])[0], apple.id.to_hex());
    assert_eq!(ids(&online[2]).len(), 3);
    assert_eq!(serde_json::from_str::<Value>(&online[3]).unwrap()["count"], 900);
    assert_eq!(ids(&online[4]), hex(&[&secret]));
    assert_eq!(ids(&online[5]), hex(&[&apple]));
    gateway.command(&["scan", "{\"kinds\":"]).await.assert_fails(2, &["the filter"]);
    gateway.command(&["scan", "{}", "--topic", "nowhere"]).await.assert_fails(1, &["nowhere"]);

    gateway.interrupt().await;
    for (question, before) in questions.iter().zip(&online) {
        let answer = builder.command(question).await;
        assert!(answer.stderr.contains("using the files in"), "{answer:?}");
        assert_eq!(&answer.stdout, before, "{question:?}");
    }
    builder.command(&["scan", "{\"kinds\":"]).await.assert_fails(2, &["the filter"]);
    // The search index is rebuilt, and the command waits for it.
    for name in ["search.db", "search.db-wal", "search.db-shm"] {
        let _ = fs::remove_file(builder.data_dir().join(name));
    }
    let answer = builder.command(&["scan", r#"{"search":"number 7"}"#]).await;
    answer.assert_success();
    assert!(answer.stdout.contains("number 7"), "{answer:?}");
    let none = builder.clone().set("storage", "search", "false");
    none.command(&["scan", r#"{"search":"apple"}"#]).await.assert_fails(1, &["search is disabled"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_events_return_only_when_published_or_imported_again() {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let now = events::now();
    let old = events::event(&alice, 1, "old", &[], now - 3 * 86_400);
    let new = events::event(&alice, 1, "new", &[], now - 60);
    let of_bob: Vec<_> =
        (0..600).map(|n| events::event(&bob, 1, &n.to_string(), &[], now - 1_000 + n)).collect();
    let mut all = lines(&of_bob);
    all.extend(lines(&[old.clone(), new.clone()]));
    let (_dir, path) = file(&all);
    let mut gateway = builder.clone().start().await;
    gateway.command(&["import", &path]).await.assert_success();
    let filter = format!(r#"{{"authors":["{}"]}}"#, bob.public_key().to_hex());

    let counted = gateway.command(&["delete", &filter, "--dry-run", "--json"]).await.json();
    assert_eq!(counted, json!({"matches": 600, "deleted": 0}));
    let unsure = gateway.command(&["delete", &filter]).await;
    unsure.assert_fails(2, &["600 events match", "--yes"]);
    gateway.command(&["delete"]).await.assert_fails(2, &["FILTER"]);
    gateway.command(&["delete", "{", "--yes"]).await.assert_fails(2, &["the filter"]);
    let words = gateway.command(&["delete", r#"{"search":"old"}"#, "--yes"]).await;
    assert_eq!(words.code, Some(2), "{words:?}");
    assert_eq!(count(&gateway).await, 602, "nothing must be deleted yet");

    let deleted = gateway.command(&["delete", &filter, "--yes"]).await;
    assert_eq!(deleted.stdout, "deleted 600 events\n", "{deleted:?}");
    let mut client = RawClient::connect_as(&gateway.url(), &[&bob]).await;
    assert_eq!(client.stored_ids(&[json!({})]).await, hex(&[&new, &old]));
    let aged = gateway.command(&["delete", "--older-than", "2d", "--yes", "--json"]).await.json();
    assert_eq!(aged, json!({"matches": 1, "deleted": 1}));
    // The author can publish a deleted event again.
    client.publish_accepted(&of_bob[7]).await;
    assert_eq!(count(&gateway).await, 2);
    let again = gateway.command(&["delete", &filter, "--yes"]).await;
    assert_eq!(again.stdout, "deleted 1 event\n");

    gateway.interrupt().await;
    let deleted = builder.command(&["delete", "{}", "--yes"]).await;
    assert_eq!(deleted.stdout, "deleted 1 event\n", "{deleted:?}");
    assert!(deleted.stderr.contains("using the files in"));
    let back = builder.command(&["import", &path, "--json"]).await.json();
    assert_eq!(back["added"], 602, "an import must restore deleted events: {back}");
}

/// Neighbors and relays that still have the events do not bring them back, not even after a restart.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_events_do_not_return_from_neighbors_or_relays() {
    let (keys, start) = (Keys::generate(), events::now() - 500);
    let note = |n: u64| events::event(&keys, 1, &n.to_string(), &[], start + n);
    let all: Vec<_> = (0..40).map(note).collect();
    let mut relay = ReferenceRelay::start(&all[..20]).await;
    let a = GatewayBuilder::new(GATEWAY, "A").topics(&["town", "bridged"]);
    let a = a.set("sync", "interval_s", "2").upstream("relay", &relay.url(), "bridged");
    let mut a = a.start().await;
    let peers = format!("[{:?}]", a.as_peer().await);
    let b = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]).set("sync", "interval_s", "2");
    let b = b.set("discovery", "peers", &peers).start().await;
    let mut on_b = RawClient::connect(&b.topic_url("town")).await;
    for event in &all[20..] {
        on_b.publish_accepted(event).await;
    }
    poll_until("A has everything", SOON, async || (count(&a).await == 40).then_some(())).await;

    let (some, mut kept): (Vec<_>, Vec<_>) = all.iter().partition(|note| {
        let created_at = note.created_at.as_secs() - start;
        created_at % 2 == 0
    });
    let filter = json!({ "ids": hex(&some) }).to_string();
    let deleted = a.command(&["delete", &filter, "--yes"]).await;
    assert_eq!(deleted.stdout, "deleted 20 events\n", "{deleted:?}");

    // Later events show that the relay and the neighbor have sent events since then.
    let later = [100, 101, 102, 103].map(note);
    for round in 0..2 {
        let [from_b, from_relay] = [&later[2 * round], &later[2 * round + 1]];
        on_b.publish_accepted(from_b).await;
        relay.load(from_relay).await;
        kept.extend([from_b, from_relay]);
        if round == 0 {
            relay.restart().await;
        } else {
            // A comes back at another port, so it must know where B is.
            a.log_line(SOON, |line| line.contains("saved a neighbor")).await;
            a.sigkill().await;
            a = a.restart().await;
        }
        let expected = events::ids(kept.iter().copied());
        let held = async || {
            let mut client = RawClient::connect(&a.url()).await;
            let mut held = client.stored_ids(&[json!({"limit": 500})]).await;
            held.sort();
            held
        };
        poll_until("only later events have arrived", SOON, async || {
            (held().await == expected).then_some(())
        })
        .await;
        reconcile(&a, "town").await;
        a.wait_for_stream("relay", "the backfill has ended", SOON, |stream| {
            stream["relays"][0]["catch_up"]["completed_at"].is_u64()
        })
        .await;
        assert_eq!(held().await, expected, "round {round}");
    }
    assert_eq!(on_b.count(&[json!({})]).await, 22, "the neighbor must keep its events");
}

/// Answers like a gateway of 0.4.0 with three matching events, and passes on the requests that it knows.
async fn serve_older_gateway(listener: UnixListener, requests: mpsc::UnboundedSender<Value>) {
    loop {
        let mut socket = BufReader::new(listener.accept().await.unwrap().0);
        let (mut line, mut length) = (String::new(), 0);
        while socket.read_line(&mut line).await.unwrap() > "\r\n".len() {
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            line.clear();
        }
        // A command first connects only to see whether a gateway runs.
        if length == 0 {
            continue;
        }

        let mut body = vec![0; length];
        socket.read_exact(&mut body).await.unwrap();
        let request: Value = serde_json::from_slice(&body).unwrap();
        let (status, reply) = match request["command"].as_str().unwrap() {
            "scan" => (200, json!({ "count": 3 })),
            "delete" => (200, json!({ "deleted": 3 })),
            name => {
                (400, json!({ "cause": "wrong", "error": format!("there is no command {name:?}") }))
            }
        };
        if status == 200 {
            requests.send(request).unwrap();
        }

        let reply = reply.to_string();
        let response =
            format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{reply}", reply.len());
        socket.write_all(response.as_bytes()).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_gateway_counts_with_a_scan_and_does_not_delete_by_age_alone() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    fs::create_dir_all(builder.data_dir()).unwrap();
    let listener = UnixListener::bind(builder.data_dir().join("control.sock")).unwrap();
    let (sender, mut requests) = mpsc::unbounded_channel();
    tokio::spawn(serve_older_gateway(listener, sender));

    let by_age = builder.command(&["delete", "--older-than", "30d", "--yes"]).await;
    by_age.assert_fails(1, &["older version", "profiles and lists", "restart it"]);
    assert!(requests.is_empty());

    let by_kind = builder.command(&["delete", r#"{"kinds":[7]}"#, "--yes", "--json"]).await;
    assert_eq!(by_kind.json(), json!({ "matches": 3, "deleted": 3 }));
    let [scan, delete] = [(); 2].map(|()| requests.try_recv().unwrap());
    assert_eq!(
        json!([scan["command"], scan["count"], scan["waiting"]]),
        json!(["scan", true, true])
    );
    assert_eq!(json!([delete["command"], delete["filter"]]), json!(["delete", scan["filter"]]));
}
