//! Tests that the operator's decisions apply on all replicas, and what limits that.

use nostr_gateway_tests::{Gateway, RawClient, events, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use super::{
    MARK, NAME, SOON, add, join, kill, post, problems, replica, rules, run, server, serves,
    start_first, visitor, wait_until_ready, wait_until_served,
};
use crate::management::call;

async fn wait_for_warning(gateway: &Gateway, text: &str) {
    poll_until(&format!("a warning has {text:?}"), SOON, async || {
        problems(gateway, "replicas_differ").await.contains(text).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_of_nip_86_applies_on_a_replica_that_was_away() {
    let admin = Keys::generate();
    let admins = format!("[{:?}]", admin.public_key().to_hex());
    let machine = |name| replica(name).set("relay", "admins", &admins);
    let first = start_first(machine("first")).await;
    let mut second = add(&first, machine("second")).await;

    let [key, other_key, id, other_id] = [1, 2, 3, 4].map(|n| format!("{n:064x}"));
    let done = [
        ("banpubkey", json!([key, "spam"])),
        ("allowpubkey", json!([other_key])),
        ("banevent", json!([id])),
        ("allowevent", json!([other_id, "fine"])),
        ("blockip", json!(["192.0.2.0/24"])),
        ("disallowkind", json!([7])),
        ("allowkind", json!([1])),
    ];
    let undone = [
        ("unbanpubkey", json!([key])),
        ("unallowpubkey", json!([other_key])),
        ("unbanevent", json!([id])),
        ("unallowevent", json!([other_id])),
        ("unblockip", json!(["192.0.2.0/24"])),
        ("unlistkind", json!([7])),
        ("unlistkind", json!([1])),
    ];

    for (calls, lines) in [(done, 8), (undone, 1)] {
        kill(&mut second).await;
        for (method, params) in calls {
            call(&first, &admin, method, params).await;
        }

        second = second.restart().await;
        wait_until_ready(&second).await;
        let listed = rules(&second).await;
        assert_eq!((&listed, listed.lines().count()), (&rules(&first).await, lines));
    }

    let audit = std::fs::read_to_string(second.data_dir().join("audit.jsonl")).unwrap();
    assert!(
        audit.contains(&format!(r#""actor":"replica","replica":"{}""#, first.endpoint)),
        "{audit}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_ban_has_deleted_stays_away_although_a_replica_has_missed_the_ban() {
    let first = start_first(replica("first")).await;
    let mut second = add(&first, replica("second")).await;
    let spammer = Keys::generate();
    let spam = post(&first, &spammer, "spam").await;
    wait_until_served(&second.url(), &spam, true).await;

    kill(&mut second).await;
    let key = spammer.public_key().to_hex();
    assert!(run(&first, &["ban", &key, "--dry-run"]).await.contains("on all replicas"));
    run(&first, &["ban", &key]).await;
    run(&first, &["unban", &key]).await;

    let second = second.restart().await;
    wait_until_ready(&second).await;
    assert!(!serves(&second.url(), None, &spam).await && !serves(&first.url(), None, &spam).await);

    // As at a single gateway, its author may publish it again.
    visitor(&second.url(), None).await.publish_accepted(&spam).await;
    wait_until_served(&first.url(), &spam, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_copies_the_ids_and_not_the_filter() {
    let first = start_first(replica("first")).await;
    let mut second = add(&first, replica("second")).await;
    let author = Keys::generate();
    let deleted = post(&first, &author, "deleted").await;
    wait_until_served(&second.url(), &deleted, true).await;

    // The second machine gets this one while it is stopped, so the first does not know it.
    kill(&mut second).await;
    let unknown = events::note(&author, "unknown there");
    second
        .command_with_input(&["import", "-"], events::json(&unknown).as_bytes())
        .await
        .assert_success();
    run(&first, &["delete", "--yes", r#"{"kinds":[1]}"#]).await;

    let second = second.restart().await;
    wait_until_served(&first.url(), &unknown, true).await;
    assert!(!serves(&second.url(), None, &deleted).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_refuses_the_ban_of_its_owner_and_names_what_differs() {
    let first = start_first(replica("first")).await;
    let second = add(&first, replica("second").set("access", "open_to_replies", "true")).await;
    let owner = Keys::generate();
    second.add_owner(&owner).await;
    wait_for_warning(&first, "they differ in [access], owners").await;

    let note = post(&second, &owner, "by the owner").await;
    wait_until_served(&first.url(), &note, true).await;
    run(&first, &["ban", &owner.public_key().to_hex()]).await;
    wait_for_warning(&second, "has refused").await;
    assert!(serves(&second.url(), None, &note).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn different_plugins_topics_and_guests_are_a_warning() {
    let first = start_first(replica("first").blocklist(&[], &["casino"])).await;
    let same = add(&first, replica("same").blocklist(&[], &["casino"])).await;
    assert_eq!(problems(&same, "replicas_differ").await, "");

    let other = add(&first, replica("other").blocklist(&[], &["lottery"])).await;
    run(&other, &["topic", "join", "dogs"]).await;
    run(&other, &["topic", "create", "family", "--private"]).await;
    run(&other, &["topic", "allow", "family", &Keys::generate().public_key().to_hex()]).await;
    wait_for_warning(&other, "they differ in guests, plugins, private topics, public topics").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_decision_from_the_time_alone_applies_but_deletes_nothing_elsewhere() {
    let (first, mut second) = (start_first(replica("first")).await, server("second").start().await);
    let author = Keys::generate();
    let note = post(&first, &author, "stored before they met").await;
    run(&second, &["ban", &author.public_key().to_hex()]).await;

    second.interrupt().await;
    let second = second.restart_with(|builder| builder.table(MARK)).await;
    join(&first, &second).await;
    poll_until("the ban has arrived", SOON, async || {
        run(&first, &["banned"]).await.contains("banned  key").then_some(())
    })
    .await;
    assert!(serves(&first.url(), None, &note).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_hidden_in_its_only_topic_is_not_served_by_the_topic_of_replicas() {
    let gateway = start_first(replica("first")).await;
    let note = post(&gateway, &Keys::generate(), "note").await;
    run(&gateway, &["hide", &note.id.to_hex(), "--topic", "town"]).await;
    assert!(!serves(&gateway.topic_url("replicas"), None, &note).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn hide_and_delete_apply_to_another_private_topic_of_both_replicas() {
    let first = start_first(replica("first")).await;
    let second = add(&first, replica("second")).await;
    run(&first, &["topic", "create", "family", "--private"]).await;
    let invite = first.command(&["topic", "invite", "family"]).await.stdout;
    run(&second, &["topic", "join", invite.trim()]).await;

    let wait_for_count = async |expected| {
        poll_until(&format!("the second serves {expected}"), SOON, async || {
            let mut client = RawClient::connect(&second.topic_url("family")).await;
            (client.count(&[json!({"kinds": [1]})]).await == expected).then_some(())
        })
        .await;
    };
    let [hidden, deleted] = ["hidden", "deleted"].map(|text| events::note(&Keys::generate(), text));
    for note in [&hidden, &deleted] {
        RawClient::connect(&first.topic_url("family")).await.publish_accepted(note).await;
    }
    wait_for_count(2).await;

    run(&first, &["hide", &hidden.id.to_hex()]).await;
    run(&first, &["delete", "--yes", &json!({"ids": [deleted.id]}).to_string()]).await;
    wait_for_count(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_stays_replaced_although_a_replica_has_missed_its_deleted_successor() {
    let first = start_first(replica("first")).await;
    let mut second = add(&first, replica("second")).await;
    let (author, now) = (Keys::generate(), events::now());
    let too_long = "x".repeat(1_025);
    let versions = |time| {
        let identifiers = ["by operator", "by author", &too_long];
        identifiers.map(|d| events::event(&author, 30_023, d, &[&["d", d]], time))
    };
    let (old, new) = (versions(now - 10), versions(now));
    for event in &old {
        visitor(&first.url(), None).await.publish_accepted(event).await;
        wait_until_served(&second.url(), event, true).await;
    }

    kill(&mut second).await;
    let request = events::event(&author, 5, "", &[&["e", &new[1].id.to_hex()]], now);
    for event in new.iter().chain([&request]) {
        visitor(&first.url(), None).await.publish_accepted(event).await;
    }
    run(&first, &["delete", "--yes", &json!({"ids": [new[0].id, new[2].id]}).to_string()]).await;

    let second = second.restart().await;
    wait_until_ready(&second).await;
    for gateway in [&first, &second] {
        let mut client = visitor(&gateway.url(), None).await;
        assert_eq!(client.count(&[json!({"kinds": [30_023]})]).await, 0);
        assert!(!client.publish(&old[1]).await.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_note_that_is_imported_is_hidden_on_all_replicas_until_its_release() {
    let (source, first) = (server("source").start().await, start_first(replica("first")).await);
    let note = post(&source, &Keys::generate(), "note").await;
    run(&source, &["hide", &note.id.to_hex()]).await;
    let exported = source.command(&["export"]).await.stdout;
    first.command_with_input(&["import", "-"], exported.as_bytes()).await.assert_success();

    let second = add(&first, replica("second")).await;
    assert!(!serves(&second.url(), None, &note).await);
    run(&first, &["upstream", "release", "--import"]).await;
    wait_until_served(&second.url(), &note, true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_applies_on_a_replica_that_was_away_although_a_ban_has_removed_it() {
    let first = start_first(replica("first")).await;
    let mut second = add(&first, replica("second")).await;
    let (author, leaver, now) = (Keys::generate(), Keys::generate(), events::now());
    let gone = [
        events::event(&author, 1, "note", &[], now),
        events::event(&author, 30_023, "article", &[&["d", "x"]], now),
        events::event(&leaver, 1, "vanished", &[], now),
    ];
    for event in &gone {
        visitor(&first.url(), None).await.publish_accepted(event).await;
        wait_until_served(&second.url(), event, true).await;
    }

    kill(&mut second).await;
    let address = format!("30023:{}:x", author.public_key().to_hex());
    for request in [
        events::event(&author, 5, "", &[&["e", &gone[0].id.to_hex()], &["a", &address]], now),
        events::event(&leaver, 62, "", &[&["relay", NAME]], now),
    ] {
        visitor(&first.url(), None).await.publish_accepted(&request).await;
        for verb in ["ban", "unban"] {
            run(&first, &[verb, &request.pubkey.to_hex()]).await;
        }
    }

    let second = second.restart().await;
    wait_until_ready(&second).await;
    assert_eq!(visitor(&second.url(), None).await.count(&[json!({})]).await, 0);
}
