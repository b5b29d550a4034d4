//! Tests private topics after a restore, and on a new machine.

use nostr_gateway_tests::{Gateway, RawClient, events, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    private_people::{SOON, friend, members_until, run},
    private_topics::{becomes, builder, epoch, held, home, notes, publish, reaches_epoch},
    removals::support,
    sharing::locate,
};

async fn backup(gateway: &Gateway) -> String {
    let file = gateway.config_file().with_file_name("backup").display().to_string();
    run(gateway, &format!("backup {file}")).await;
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_what_only_moves_forward() {
    let (mut admin, author) = (home(None).await, Keys::generate());
    let member = friend(&admin, "removed").await;
    let [deleted, mistaken, private] =
        ["deleted", "mistaken", "private"].map(|text| events::note(&author, text));
    publish(&admin, &[deleted.clone(), mistaken.clone()]).await;
    let file = backup(&admin).await;

    // Once a member has confirmed the note, the restore does not keep it.
    publish(&admin, std::slice::from_ref(&private)).await;
    becomes(&member, &[deleted.clone(), mistaken.clone(), private.clone()]).await;
    run(&admin, "topic sync den").await;
    run(&admin, "topic remove den removed").await;
    let request = events::event(&author, 5, "", &[&["e", &deleted.id.to_hex()]], events::now());
    publish(&admin, std::slice::from_ref(&request)).await;
    run(&admin, &format!("ban {} --event", mistaken.id.to_hex())).await;
    admin.interrupt().await;
    run(&admin, &format!("restore {file} --force")).await;

    let admin = admin.restart().await;
    assert_eq!(epoch(&admin).await, 2);
    assert!(admin.topic_status("den").await["paused"].is_null());
    let reply = events::event(&author, 1, "reply", &[&["e", &private.id.to_hex()]], events::now());
    RawClient::connect(&admin.url()).await.publish_accepted(&reply).await;
    becomes(&admin, &[mistaken, request, reply]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_event_that_became_private_after_the_backup_stays_private() {
    let mut admin = support::admin().await;
    let old = events::event(&Keys::generate(), 1, "old", &[], events::now() - 3_600);
    let (is_accepted, remark) = RawClient::connect(&admin.url()).await.publish(&old).await;
    assert!(is_accepted && remark.starts_with("stored here only"), "{remark}");
    let file = backup(&admin).await;

    // Once a member has confirmed it, the restore does not keep it for being unsent.
    run(&admin, &format!("share {} --topic den", old.id)).await;
    let [mut member] = support::members(&admin, ["member"]).await;
    becomes(&member, std::slice::from_ref(&old)).await;
    run(&admin, "topic sync den").await;
    member.interrupt().await;
    admin.interrupt().await;
    run(&admin, &format!("restore {file} --force")).await;

    let admin = admin.restart().await;
    let mut page = RawClient::connect_from_page(&admin.url(), "https://other.example").await;
    assert_eq!(page.count(&[json!({"ids": [old.id]})]).await, 0);

    let _member = member.restart().await;
    becomes(&admin, &[old]).await;
}

/// Clients still publish under such a name. Each name is a row: its state in the backup, and what has happened since.
async fn check_names_after_a_restore(flags: &str) {
    let mut gateway = support::machine("gateway").set("topics", "join_on_visit", "9").start().await;
    for name in ["joined", "joined-created", "joined-created-left", "joined-configured"] {
        run(&gateway, &format!("topic join {name}")).await;
    }
    let file = backup(&gateway).await;

    for name in ["joined-created", "joined-created-left", "joined-configured"] {
        run(&gateway, &format!("topic leave {name}")).await;
    }
    for name in ["joined-created", "joined-created-left", "created-left"] {
        run(&gateway, &format!("topic create {name} --private")).await;
    }
    for name in ["joined-created-left", "created-left"] {
        run(&gateway, &format!("topic leave {name} --forget-admin-key")).await;
    }
    gateway.interrupt().await;
    let tables =
        "[[private_topic]]\nname = 'configured'\n[[private_topic]]\nname = 'joined-configured'";
    let mut gateway = gateway.restart_with(|old| old.table(tables)).await;
    gateway.interrupt().await;
    gateway.configure(|old| old.no_tables());
    run(&gateway, &format!("restore {file} {flags}")).await;

    let gateway = gateway.restart().await;
    let expected = [
        ("joined", "public"),
        ("unused", "public"),
        ("created-left", "private"),
        ("joined-created", "private"),
        ("joined-created-left", "private"),
        ("configured", "private"),
        ("joined-configured", "private"),
    ];
    let mut found = Vec::new();
    for (name, _) in expected {
        let note = events::note(&Keys::generate(), name);
        RawClient::connect(&gateway.topic_url(name)).await.publish_accepted(&note).await;
        found.push((name, locate(&gateway, &note).await["audience"].take()));
    }
    assert_eq!(json!(found), json!(expected));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_became_private_after_the_backup_stays_private() {
    check_names_after_a_restore("--force").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_that_became_private_after_the_backup_stays_private_under_a_new_identity() {
    check_names_after_a_restore("--force --new-identity").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_wait_on_a_new_machine_until_it_has_caught_up() {
    let (admin, author) = (home(None).await, Keys::generate());
    let mut lost = friend(&admin, "lost").await;
    let file = backup(&lost).await;
    lost.interrupt().await;
    let private = events::note(&author, "private");
    publish(&admin, std::slice::from_ref(&private)).await;
    admin.signal("STOP");

    let new = builder("new", None).set("topics", "default", "['town']");
    let restored = new.command(&["restore", &file]).await;
    assert!(restored.stderr.contains("its key is missing"), "{restored:?}");
    std::fs::copy(lost.data_dir().join("secrets.key"), new.data_dir().join("secrets.key")).unwrap();
    let new = new.start().await;
    run(&new, "topic confirm den").await;
    let answer = |id: &str| events::event(&author, 1, "reply", &[&["e", id]], events::now());
    let (reply, public) = (answer(&private.id.to_hex()), answer(&"a".repeat(64)));
    for event in [&reply, &public] {
        let (is_stored, why) = RawClient::connect(&new.url()).await.publish(event).await;
        assert!(is_stored && why.contains("caught up"), "{why}");
    }
    admin.signal("CONT");
    becomes(&admin, &[private, reply]).await;
    let mut town = RawClient::connect(&new.topic_url("town")).await;
    let shared = poll_until("the other answer is shared", SOON, async || {
        Some(town.stored_ids(&[json!({})]).await).filter(|ids| !ids.is_empty())
    })
    .await;
    assert_eq!(shared, events::ids([&public]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_key_and_one_member_bring_the_topic_back() {
    let mut lost = home(None).await;
    let (member, written) = (friend(&lost, "member").await, notes(2, "note"));
    publish(&lost, &written[..1]).await;
    becomes(&member, &written[..1]).await;
    members_until(&member, "it has the names", |list| {
        list.to_string().contains(r#""name":"member""#)
    })
    .await;
    let key = run(&lost, "topic export-admin den").await;
    lost.interrupt().await;

    let new = builder("new", None).start().await;
    let link = member.command(&["topic", "link", "town", "--json"]).await.json();
    run(&new, &format!("topic import-admin {key} --link {}", link["link"].as_str().unwrap())).await;
    becomes(&new, &written[..1]).await;
    let (is_stored, why) =
        RawClient::connect(&new.topic_url("den")).await.publish(&written[1]).await;
    assert!(is_stored && why.contains("sending is paused"), "{why}");
    assert!(run(&new, "status").await.contains("sending is paused"));
    assert_eq!(new.metric(r#"nostr_gateway_topic_paused{topic="den"}"#).await, 1);
    new.command(&["topic", "invite", "den"]).await.assert_fails(1, &["topic confirm"]);
    for gateway in [&new, &member] {
        gateway.command(&["topic", "sync", "den"]).await;
    }
    assert_eq!(held(&member).await.len(), 1);

    // The names, which tell who the admin was, arrive apart from the events.
    members_until(&new, "it has the names", |list| list.to_string().contains(r#""name":"member""#))
        .await;
    let offer = format!("topic confirm den --remove {}", &lost.endpoint[..10]);
    assert!(run(&new, "topic members den").await.replace('\'', "").contains(&offer));
    run(&new, &offer).await;
    reaches_epoch(&member, 2).await;
    becomes(&member, &written).await;
    members_until(&member, "two are left", |list| list["members"].as_array().unwrap().len() == 2)
        .await;
}
