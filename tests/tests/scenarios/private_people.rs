//! Tests private topics as friends use them: names, removals, guests, and two topics with one name.

use std::{fs, time::Duration};

use nostr_gateway_tests::{Gateway, RawClient, events, poll_until};
use nostr_sdk::{Keys, ToBech32};
use serde_json::{Value, json};

use crate::{
    private_topics::{becomes, builder, held, home, invite, joined, notes, publish},
    removals::support::unconfirmed,
    sharing::locate,
};

pub const SOON: Duration = Duration::from_secs(60);

pub async fn run(gateway: &Gateway, line: &str) -> String {
    let result = gateway.command(&Vec::from_iter(line.split(' '))).await;
    result.assert_success();
    result.stdout.trim().to_owned()
}

pub async fn friend(admin: &Gateway, name: &str) -> Gateway {
    joined(name, None, &run(admin, &format!("topic invite den --for {name}")).await).await
}

pub async fn members_until(gateway: &Gateway, what: &str, wanted: impl Fn(&Value) -> bool) {
    poll_until(what, SOON, async || {
        wanted(&gateway.command(&["topic", "members", "den", "--json"]).await.json()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_shown_and_removed_by_name() {
    let admin = home(None).await;
    let (mut away, one, _other) =
        (friend(&admin, "away").await, friend(&admin, "twin").await, friend(&admin, "Twin").await);
    let written = notes(1, "hello");
    publish(&away, &written).await;
    let writers = json!([written[0].pubkey.to_bech32().unwrap()]);
    members_until(&one, "a member knows the name and the author of another", |list| {
        list["members"].as_array().unwrap().iter().any(|member| {
            member["name"] == "away" && member["writers"] == writers && member["has_secret"] == true
        })
    })
    .await;
    becomes(&one, &written).await;
    admin
        .command(&["topic", "remove", "den", "twin"])
        .await
        .assert_fails(1, &["ambiguous", &one.endpoint[..10]]);

    away.interrupt().await;
    let said = run(&admin, &format!("topic remove den {}", &one.endpoint[..10])).await;
    assert!(said.contains("may still send to it") && said.contains("away"), "{said}");
    let all = [written, notes(1, "later")].concat();
    publish(&admin, &all[1..]).await;
    let away = away.restart().await;
    members_until(&admin, "all have heard of it", |list| list["removals"] == json!([])).await;
    becomes(&away, &all).await;
    assert_eq!(held(&one).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_direct_message_at_the_topics_url_is_neither_promised_to_members_nor_missed() {
    let admin = home(None).await;
    let member = friend(&admin, "member").await;
    let (wrap, marker) = (events::wrap_for(&Keys::generate()), notes(1, "marker"));
    let (accepted, text) = RawClient::connect(&admin.topic_url("den")).await.publish(&wrap).await;
    assert!(accepted && text.starts_with("stored here only"), "{text}");
    publish(&admin, &marker).await;
    becomes(&member, &marker).await;

    for gateway in [&admin, &member] {
        assert_eq!(run(gateway, "topic sync den").await, "den is in sync");
    }
    assert_eq!(locate(&admin, &wrap).await["topics"], json!([]));
    assert_eq!(locate(&admin, &marker[0]).await["topics"][0]["name"], "den");
    member.command(&["where", &wrap.id.to_hex()]).await.assert_fails(1, &["not stored here"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_topics_with_one_name_never_mix() {
    let (first, second) = (home(None).await, home(None).await);
    let both = friend(&first, "both").await;
    let text = invite(&second, true).await;
    both.command(&["topic", "join", &text]).await.assert_fails(1, &["--as"]);
    run(&both, &format!("topic join {text} --as attic")).await;
    let written = notes(2, "note");
    publish(&both, &written[..1]).await;
    RawClient::connect(&both.topic_url("attic")).await.publish_accepted(&written[1]).await;
    becomes(&first, &written[..1]).await;
    becomes(&second, &written[1..]).await;

    let file = both.data_dir().join("export.jsonl");
    fs::write(&file, run(&both, "export").await).unwrap();
    for (gateway, own) in [&first, &second].into_iter().zip(&written) {
        run(gateway, &format!("import {}", file.display())).await;
        assert_eq!(held(gateway).await, events::ids([own]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_gets_one_topic_until_that_is_undone() {
    let gateway = builder("A", None).set("relay", "phone_listen", "'127.0.0.1:0'").start().await;
    let (guest, written) = (Keys::generate(), notes(3, "note"));
    run(&gateway, "topic create den --private").await;
    run(&gateway, "topic create attic --private").await;
    for (topic, note) in ["den", "attic", "town"].iter().zip(&written) {
        RawClient::connect(&gateway.topic_url(topic)).await.publish_accepted(note).await;
    }
    let npub = guest.public_key().to_bech32().unwrap();
    let allowed = gateway.command(&["topic", "allow", "den", &npub, "--json"]).await.json();
    let url = allowed["url"].as_str().unwrap();
    let connect = async |url: &str| {
        let mut client = RawClient::connect(url).await;
        let challenge = client.next_challenge().await;
        client.send_auth(&events::auth(&guest, url, &challenge)).await.0.then_some(client)
    };
    let mut phone = connect(url).await.unwrap();
    assert_eq!(
        phone.stored_ids(&[json!({"ids": events::ids(&written)})]).await,
        events::ids(&written[..1])
    );
    phone.publish_accepted(&events::note(&guest, "thanks")).await;
    assert_eq!(held(&gateway).await.len(), 2);
    for path in ["", "/topic/attic", "/topic/town"] {
        assert!(connect(&url.replace("/topic/den", path)).await.is_none(), "{path}");
    }
    let backup = gateway.config_file().with_file_name("backup").display().to_string();
    run(&gateway, &format!("backup {backup} --with-key")).await;
    run(&gateway, &format!("topic disallow den {npub}")).await;
    phone.read_until_close().await;
    assert!(connect(url).await.is_none());

    run(&gateway, &format!("topic allow den {npub}")).await;
    let mut phone = connect(url).await.unwrap();
    run(&gateway, &format!("ban {npub}")).await;
    phone.read_until_close().await;
    run(&gateway, &format!("unban {npub}")).await;

    let owner = Keys::generate();
    gateway.add_owner(&owner).await;
    let said = run(&gateway, &format!("topic disallow den {}", owner.public_key())).await;
    assert!(said.contains("can still use den: it is an owner"), "{said}");
    run(&gateway, &format!("topic allow den {}", owner.public_key())).await;
    let said = run(&gateway, &format!("owner remove {}", owner.public_key())).await;
    assert!(said.contains("it still reads den as a guest"), "{said}");

    let mut phone = connect(url).await.unwrap();
    assert!(run(&gateway, "topic leave den --forget-admin-key").await.contains(&npub));
    phone.read_until_close().await;
    assert!(connect(url).await.is_none());

    // A new machine cannot know that the guest was revoked.
    let new = builder("new", None);
    let restored = new.command(&["restore", &backup]).await;
    assert!(restored.stdout.contains(&npub), "{restored:?}");
    assert_eq!(unconfirmed(&new.start().await).await, [format!("guest {npub}")]);
}
