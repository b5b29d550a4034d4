//! What relays see of a mailbox, and what their faults do to it.

use nostr_gateway_tests::{
    Gateway, events, free_port, http, poll_until,
    scripted::{Auth, Habits, OnEvent, Script, ScriptedRelay},
};
use nostr_sdk::Keys;
use serde_json::json;

use super::{filled_slots, friends, mail_until, start_relay};
use crate::{
    private_people::{SOON, friend, members_until, run},
    private_topics::{becomes, builder, home, notes, publish},
};

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_is_tried_first_and_never_gets_the_gateways_key() {
    let ada = home(None).await;
    let good = start_relay().await;
    let auth = Auth { to_read: true, to_write: false };
    let guarded = ScriptedRelay::start(Script { auth, ..Script::default() }).await;
    let forgetful = ScriptedRelay::start(Script::on_event(OnEvent::Duplicate)).await;
    let paid = Script::on_event(OnEvent::Refuse("restricted: pay first".to_owned()));
    let paid = ScriptedRelay::start(paid).await;
    let dead = format!("ws://127.0.0.1:{}", free_port());
    for (url, cause) in [
        (guarded.url(), "auth-required"),
        (forgetful.url(), "does not return it"),
        (paid.url(), "pay first"),
        (dead, "cannot hold mail"),
        ("relay".to_owned(), "not the URL of a relay"),
    ] {
        let refused = ada.command(&["topic", "mailbox", "den", &good.url(), &url]).await;
        assert!(refused.code != Some(0) && refused.stderr.contains(&url), "{refused:?}");
        assert!(refused.stderr.contains(cause), "{refused:?}");
    }
    assert_eq!(guarded.counts().verb("AUTH"), 0);
    assert_eq!(run(&ada, "topic mailbox den").await, "the mailbox is off");
    ada.command(&["topic", "mailbox", "town", &good.url()])
        .await
        .assert_fails(1, &["not a private"]);

    let said = run(&ada, &format!("topic mailbox den {}", good.url())).await;
    for words in
        ["IP addresses", "steals the identity", "need a direct connection", "no other member"]
    {
        assert!(said.contains(words), "{said}");
    }
    assert!(filled_slots(&good.url()).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn only_consent_and_the_address_checks_lead_to_another_members_relay() {
    let of_ada = ScriptedRelay::start(Script::default()).await;
    let of_bob = start_relay().await;
    let mut ada = home(None).await;
    let mut bob = friend(&ada, "Bob").await;
    run(&ada, &format!("topic mailbox den {}", of_ada.url())).await;
    ada.interrupt().await;
    let connections = of_ada.counts().connections;

    let written = notes(1, "hello");
    publish(&bob, &written).await;
    assert_eq!(run(&bob, "topic mailbox den").await, "the mailbox is off");
    let said = run(&bob, &format!("topic mailbox den {}", of_bob.url())).await;
    assert!(
        said.contains("waiting here") && said.contains("outbox.allow_private_relays"),
        "{said}"
    );
    poll_until("the problem is listed", SOON, async || {
        let listed = run(&bob, "problem list --json").await;
        listed.contains("mailbox_failing").then_some(())
    })
    .await;
    assert_eq!(of_ada.counts().connections, connections);

    bob.interrupt().await;
    let bob = bob.restart_with(|bob| bob.set("outbox", "allow_private_relays", "true")).await;
    mail_until(&bob, 1, "at_relays").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connected_members_write_no_mail_and_turning_off_empties_the_boxes() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let all = notes(6, &"x".repeat(3_000));
    for count in 1..4 {
        publish(&ada, &all[count - 1..count]).await;
        becomes(&bob, &all[..count]).await;
    }
    mail_until(&ada, 1, "collected").await;
    for gateway in [&ada, &bob] {
        run(gateway, "topic mailbox den").await;
    }
    assert_eq!(filled_slots(&relay.url()).await.len(), 0);

    bob.interrupt().await;
    publish(&ada, &all[3..]).await;
    mail_until(&ada, 1, "at_relays").await;
    assert!(filled_slots(&relay.url()).await.len() > 3);
    let said = run(&ada, "topic mailbox den --off").await;
    assert!(said.contains("is off") && said.contains("Bob had not collected 3 events"), "{said}");
    assert_eq!(filled_slots(&relay.url()).await.len(), 1, "a head says that it is off");
    ada.interrupt().await;

    let bob = bob.restart().await;
    members_until(&bob, "it has heard of that", |list| list["mailbox"]["members"] == json!([]))
        .await;
    run(&bob, "topic mailbox den").await;
    assert_eq!(filled_slots(&relay.url()).await.len(), 2, "that head, and a notice of it");
    drop(bob);

    let ada = ada.restart().await;
    let said = run(&ada, &format!("topic mailbox den {}", relay.url())).await;
    assert!(said.contains("no member is known to have heard of this mailbox"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_and_a_stop_try_a_relay_again_that_was_down() {
    let mut relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    bob.interrupt().await;
    let written = notes(2, "hello");
    let mut write_during_outage = async |ada: &Gateway, note| {
        relay.stop();
        publish(ada, note).await;
        let said = run(ada, "topic mailbox den").await;
        assert!(said.contains("cannot read") && said.contains("waiting here"), "{said}");
        relay.restart().await;
    };
    write_during_outage(&ada, &written[..1]).await;
    let said = run(&ada, "topic mailbox den").await;
    assert!(said.contains("at 1 of 1 relays"), "{said}");
    write_during_outage(&ada, &written[1..]).await;
    ada.interrupt().await;
    becomes(&bob.restart().await, &written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_without_a_password_get_no_token_of_a_failing_relay() {
    let mut relay = start_relay().await;
    let host = relay.url().trim_end_matches('/').to_owned();
    let ada = builder("A", None).set("outbox", "allow_private_relays", "true").start().await;
    run(&ada, "topic create den --private").await;
    let mut bob = friend(&ada, "Bob").await;
    run(&ada, &format!("topic mailbox den {host}/sesame-of-ada")).await;
    run(&bob, &format!("topic mailbox den {host}/bob?key=sesame-of-bob")).await;
    members_until(&ada, "it knows the member's mailbox", |list| {
        list["mailbox"]["members"][0].is_object()
    })
    .await;

    bob.interrupt().await;
    relay.stop();
    publish(&ada, &notes(1, "hello")).await;
    run(&ada, "topic mailbox den").await;
    poll_until("the operator sees both URLs", SOON, async || {
        let listed = run(&ada, "problem list --json").await;
        (listed.contains("sesame-of-ada") && listed.contains("sesame-of-bob")).then_some(())
    })
    .await;

    let origin = format!("http://{}", ada.relay);
    for response in [
        http::get(&ada.admin, "/status").await,
        http::get(&ada.admin, "/health?strict").await,
        http::with_body(&ada.relay, "POST", "/page/overview", &[("Origin", &origin)], "{}").await,
    ] {
        let body = response.body;
        assert!(body.contains(&format!("because of {host}")) && !body.contains("sesame"), "{body}");
    }

    let audit = std::fs::read_to_string(ada.data_dir().join("audit.jsonl")).unwrap();
    assert!(audit.contains(&host) && !audit.contains("sesame"), "{audit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_note_passes_a_relay_with_small_limits() {
    let habits = Habits { max_tag_values: Some(20), ..Habits::default() };
    let script = Script { habits, max_limit: 10, ..Script::default() };
    let relay = ScriptedRelay::start(script.limits(json!({"max_limit": 10}))).await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    bob.interrupt().await;
    let large = [events::note(&Keys::generate(), &"x".repeat(400_000))];
    publish(&ada, &large).await;
    mail_until(&ada, 1, "at_relays").await;
    ada.interrupt().await;
    becomes(&bob.restart().await, &large).await;
}
