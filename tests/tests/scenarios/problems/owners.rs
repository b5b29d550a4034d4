//! Scenes with the outbox, the inbox and the lists of an owner.

use std::net::UdpSocket;

use nostr_gateway::pipeline::problems::{ProblemCode, Severity};
use nostr_gateway_tests::{
    RawClient,
    events::{self, event, note, now, wrap_for},
    poll_until,
    scripted::OnEvent,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::support::{
    DAY_S, Ended, HOUR_S, MINUTE, after_running_for, arrives, backup, codes, listed, publish,
    relay, relay_list, run, stopped_relay, with_outbox,
};
use crate::common::{
    inbox::direct,
    sharing::{builder, npub},
};

/// The configuration still has the outbox, but the backup is that of another gateway, which had no owner.
pub async fn a_restored_outbox_gets_its_owner_back() -> [Ended; 1] {
    let (own, owner) = (relay().await, Keys::generate());
    own.store(&relay_list(&owner, &[&own]));
    own.store(&follows(&owner, 0, now() - 60));
    let mut gateway = builder("A").start().await;
    let mut other = builder("other").start().await;
    let file = backup(&other, "--with-key").await;
    other.interrupt().await;
    let (key, url) = (npub(&owner), own.url());
    run(&gateway, &format!("timeline on {key} --relay {url} --outbox --allow-private-relays"))
        .await;
    let first = note(&owner, "before the restore");
    publish(&gateway, &first).await;
    arrives(&own, &first).await;
    run(&gateway, &format!("restore {file} --force")).await;
    // The gateway has restarted itself on other ports.
    let status = gateway.command_after_edit(&["status", "--json"]).await.json();
    let address = |url: &str| url.rsplit("//").next().unwrap().trim_end_matches('/').to_owned();
    gateway.relay = address(status["relay"].as_str().unwrap());
    gateway.admin = address(status["admin"].as_str().unwrap());

    let mut no_owner = listed(&gateway, ProblemCode::OutboxWithoutOwner, "", "no owner").await;
    assert!(run(&gateway, "timeline status").await.contains("outbox_without_owner"));
    no_owner.fill("NPUB", &key).run_command(&gateway).await;
    let second = note(&owner, "after the restore");
    publish(&gateway, &second).await;
    arrives(&own, &second).await;
    [no_owner.ends(&gateway).await]
}

pub async fn an_outbox_gets_a_list_and_a_usable_relay() -> [Ended; 2] {
    let (own, directory, owner) = (relay().await, relay().await, Keys::generate());
    directory.store(&relay_list(&owner, &[&own]));
    let gateway = with_outbox(&owner).unset("outbox", "allow_private_relays").start().await;
    let stuck = note(&owner, "stuck");
    publish(&gateway, &stuck).await;

    let code = ProblemCode::OutboxWithoutRelay;
    let mut no_list = listed(&gateway, code, "", "no relay list").await;
    no_list.fill("URL", &directory.url()).run_command(&gateway).await;
    let mut private = listed(&gateway, code, "", "no usable write relay").await;
    private.run_command(&gateway).await;
    arrives(&own, &stuck).await;
    [no_list.ends(&gateway).await, private.ends(&gateway).await]
}

pub async fn an_own_relay_returns() -> [Ended; 1] {
    let (mut own, owner) = (stopped_relay().await, Keys::generate());
    let gateway = with_outbox(&owner).start().await;
    let stuck = note(&owner, "stuck");
    publish(&gateway, &relay_list(&owner, &[&own])).await;
    publish(&gateway, &stuck).await;

    let mut waiting = listed(&gateway, ProblemCode::DeliveryWaiting, &own.url(), "2 of").await;
    assert_eq!(waiting.problem.severity, Severity::Serious);
    assert!(waiting.run_command(&gateway).await.contains(&stuck.id.to_hex()));
    let dismissed = gateway.command(&["problem", "dismiss", "delivery_waiting"]).await;
    dismissed.assert_fails(1, &["cannot be dismissed"]);
    own.restart().await;
    arrives(&own, &stuck).await;
    [waiting.ends(&gateway).await]
}

pub async fn a_refusing_relay_is_replaced() -> [Ended; 1] {
    let old = relay().await;
    let new = relay().await;
    let owner = Keys::generate();
    old.change(|script| script.event = OnEvent::Refuse("restricted: pay first".to_owned()));
    let gateway = with_outbox(&owner).start().await;
    let stuck = note(&owner, "stuck");
    publish(&gateway, &relay_list(&owner, &[&old])).await;
    publish(&gateway, &stuck).await;

    let mut waiting = listed(&gateway, ProblemCode::DeliveryWaiting, &old.url(), "pay").await;
    waiting.run_command(&gateway).await;
    publish(&gateway, &event(&owner, 10_002, "", &[&["r", &new.url()]], now() + 1)).await;
    arrives(&new, &stuck).await;
    [waiting.ends(&gateway).await]
}

pub async fn failed_deliveries_are_retried_or_dismissed() -> [Ended; 2] {
    let (own, owner) = (relay().await, Keys::generate());
    let (gateway, list) = (with_outbox(&owner).start().await, relay_list(&owner, &[&own]));
    publish(&gateway, &list).await;
    arrives(&own, &list).await;
    let fail = async |event: &Event| {
        own.change(|script| script.event = OnEvent::Refuse("invalid: not today".to_owned()));
        publish(&gateway, event).await;
        listed(&gateway, ProblemCode::DeliveryFailed, &own.url(), "not today").await
    };
    let [retried, given_up] = ["retried", "given up"].map(|text| note(&owner, text));

    let mut first = fail(&retried).await;
    assert!(first.problem.is_dismissible);
    assert!(run(&gateway, "waiting").await.contains(&retried.id.to_hex()));
    own.change(|script| script.event = OnEvent::Store);
    first.run_command(&gateway).await;
    arrives(&own, &retried).await;
    let first = first.ends(&gateway).await;

    // A retry that fails is listed again.
    fail(&given_up).await.run_command(&gateway).await;
    let mut second = listed(&gateway, ProblemCode::DeliveryFailed, &own.url(), "1 of").await;
    let other_relay = ["problem", "dismiss", "delivery_failed", "wss://relay.example.org"];
    gateway.command(&other_relay).await.assert_fails(1, &["no such problem"]);
    gateway.command(&["problem", "retry", "delivery"]).await.assert_fails(2, &["not the code"]);
    let dismiss = second.take_arguments().join(" ").replace("retry", "dismiss");
    run(&gateway, &dismiss).await;
    let second = second.ends(&gateway).await;
    assert_eq!(codes(&after_running_for(gateway, HOUR_S).await).await, []);
    [first, second]
}

pub async fn a_message_waits_for_a_day_and_fails_after_a_week() -> [Ended; 2] {
    let (gateway, recipient) = (direct("sender").start().await, Keys::generate());
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let tags: &[&[&str]] = &[
        &["d", &iroh::SecretKey::generate().public().to_string()],
        &["expiration", &(now() + 86_400).to_string()],
        &["address", &silent.local_addr().unwrap().to_string()],
    ];
    let (card, wrap) = (event(&recipient, 30_050, "", tags, now()), wrap_for(&recipient));
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&card).await;
    publish(&gateway, &wrap).await;
    let gateway = after_running_for(gateway, DAY_S - HOUR_S).await;
    assert_eq!(codes(&gateway).await, []);

    let gateway = after_running_for(gateway, 2 * HOUR_S).await;
    let mut waiting = listed(&gateway, ProblemCode::DeliveryWaiting, "inboxes", "a day").await;
    assert!(waiting.run_command(&gateway).await.contains(&npub(&recipient)));
    let gateway = after_running_for(gateway, 6 * DAY_S).await;
    let waiting = waiting.ends_first(&gateway).await;

    let mut failed = listed(&gateway, ProblemCode::DeliveryFailed, "inboxes", "not deliv").await;
    let public = gateway.status().await["problems"].to_string();
    for private in [npub(&recipient), recipient.public_key().to_hex(), wrap.id.to_hex()] {
        assert!(!public.contains(&private), "{public}");
    }
    failed.run_command(&gateway).await;
    let failed = failed.ends(&gateway).await;
    assert_eq!(gateway.command(&["waiting", "--json"]).await.json()["total"], 1);
    [waiting, failed]
}

pub async fn an_inbox_gets_a_card() -> [Ended; 1] {
    let (gateway, owner) = (direct("recipient").start().await, Keys::generate());
    let address = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    // The owner does not sign the card that this prints.
    let key = format!("{} --address {address}", npub(&owner));
    run(&gateway, &format!("inbox on {key}")).await;

    let mut closed = listed(&gateway, ProblemCode::InboxClosed, "", "no valid card").await;
    let card = closed.fill("NPUB", &key).try_command(&gateway).await.json();
    publish(&gateway, &events::sign(&owner, &card)).await;
    let is_open = async || run(&gateway, "owner list").await.contains("open;").then_some(());
    poll_until("the inbox is open", MINUTE, is_open).await;
    [closed.ends(&gateway).await]
}

pub fn follows(owner: &Keys, people: u64, created_at: u64) -> Event {
    let tags = Vec::from_iter((1..=people).map(|n| json!(["p", format!("{n:064x}")])));
    let pubkey = owner.public_key();
    let list =
        json!({"kind": 3, "pubkey": pubkey, "created_at": created_at, "tags": tags, "content": ""});
    events::sign(owner, &list)
}

pub async fn shrunk_lists_are_restored_or_dismissed() -> [Ended; 2] {
    let gateway = builder("A").start().await;
    let shrink = async |owner: &Keys, people: u64| {
        gateway.add_owner(owner).await;
        publish(&gateway, &follows(owner, people, now() - 20)).await;
        publish(&gateway, &follows(owner, 3, now() - 10)).await;
        listed(&gateway, ProblemCode::ListShrunk, "", &format!("from {people} to 3")).await
    };
    let owner = Keys::generate();
    let mut restored = shrink(&owner, 100).await;
    assert!(restored.run_command(&gateway).await.contains("follows"));
    let list = gateway.command(&["lists", "restore", "follows"]).await.json();
    publish(&gateway, &events::sign(&owner, &list)).await;
    let restored = restored.ends(&gateway).await;

    // The printed command must also work with two owners.
    let second = Keys::generate();
    let mut intended = shrink(&second, 200).await;
    intended.problem.command = intended.problem.command.replace("NPUB", &npub(&second));
    assert!(intended.run_command(&gateway).await.contains("200"));
    run(&gateway, "problem dismiss list_shrunk").await;
    let intended = intended.ends(&gateway).await;
    assert_eq!(codes(&after_running_for(gateway, HOUR_S).await).await, []);
    [restored, intended]
}
