//! Tests that the old events of a followed author arrive from any member of a topic, and again after an unban.

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{GATEWAY, common::sync::SOON, sync::knowing};

const NOTES: u64 = 20;

async fn start(name: &str, owner: &Keys, known: &[&Gateway]) -> Gateway {
    let owners = format!("[{:?}]", owner.public_key().to_hex());
    let builder =
        GatewayBuilder::new(GATEWAY, name).topics(&["town"]).set("relay", "owners", &owners);
    knowing(builder, known).await.start().await
}

/// Starts a gateway with notes from before the history window, which reconciliation leaves out.
async fn holder(authors: &[Keys]) -> Gateway {
    let gateway = start("holder", &Keys::generate(), &[]).await;
    for author in authors {
        gateway.add_owner(author).await;
        let mut client = RawClient::connect(&gateway.topic_url("town")).await;
        for day in 40..40 + NOTES {
            let note = events::event(author, 1, "old", &[], events::now() - day * 86_400);
            client.publish_accepted(&note).await;
        }
    }
    gateway
}

async fn follow(gateway: &Gateway, owner: &Keys, author: &Keys) {
    let list = events::event(owner, 3, "", &[&["p", &author.public_key().to_hex()]], events::now());
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&list).await;
}

async fn wait_for_count(gateway: &Gateway, author: &Keys, expected: u64) {
    let filters = [json!({"authors": [author.public_key().to_hex()]})];
    poll_until("the author has the expected number of events", SOON, async || {
        (RawClient::connect(&gateway.url()).await.count(&filters).await == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_of_twelve_members_gets_the_old_notes_that_one_holds() {
    // Each follows another author, so that no neighbor gets a copy. The holder has at most six neighbors.
    let [owners, authors] = [(); 2].map(|()| [(); 11].map(|()| Keys::generate()));
    let mut chain = vec![holder(&authors).await];
    for (n, owner) in owners.iter().enumerate() {
        let member = start(&format!("member-{n}"), owner, &[&chain[n]]).await;
        member.wait_for_neighbors("town", 1, SOON).await;
        chain.push(member);
    }
    for ((member, owner), author) in chain[1..].iter().zip(&owners).zip(&authors) {
        follow(member, owner, author).await;
    }
    let all_arrive = async {
        for (member, author) in chain[1..].iter().zip(&authors) {
            wait_for_count(member, author, NOTES).await;
        }
    };
    tokio::time::timeout(SOON, all_arrive).await.expect("all notes arrive within a minute");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unban_brings_the_old_notes_back() {
    let (owner, author) = (Keys::generate(), Keys::generate());
    let holder = holder(std::slice::from_ref(&author)).await;
    let member = start("member", &owner, &[&holder]).await;
    follow(&member, &owner, &author).await;
    wait_for_count(&member, &author, NOTES).await;
    for (command, expected) in [("ban", 0), ("unban", NOTES)] {
        member.command(&[command, &author.public_key().to_hex(), "--key"]).await.assert_success();
        wait_for_count(&member, &author, expected).await;
    }
}
