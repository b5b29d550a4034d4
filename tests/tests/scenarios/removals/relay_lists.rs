//! Tests that a relay list (NIP-65) that is only in a private topic does not direct the outbox.

use nostr_gateway_tests::{
    RawClient, ScriptedRelay,
    events::{self, event, now},
};
use nostr_sdk::Keys;

use super::support::admin_on;
use crate::{
    private_people::run,
    private_topics,
    problems::support::{arrives, publish, relay, relay_list, with_outbox},
    sharing::wait_until_located,
};

#[tokio::test(flavor = "multi_thread")]
async fn newer_private_lists_of_the_owner_and_of_mentioned_users_are_ignored() {
    let own = relay().await;
    let theirs = relay().await;
    let hidden = relay().await;
    let [owner, friend, relative] = [(); 3].map(|()| Keys::generate());
    let gateway = admin_on(with_outbox(&owner)).await;
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    town.publish_accepted(&relay_list(&owner, &[&own])).await;
    town.publish_accepted(&relay_list(&friend, &[&theirs])).await;
    // The relative has no public list at all.
    let private = [&owner, &friend, &relative]
        .map(|keys| event(keys, 10_002, "", &[&["r", &hidden.url()]], now()));
    private_topics::publish(&gateway, &private).await;

    let mention = |keys: &Keys, text: &str| {
        event(&owner, 1, text, &[&["p", &keys.public_key().to_hex()]], now())
    };
    let to_friend = mention(&friend, "hello");
    publish(&gateway, &mention(&relative, "hello")).await;
    publish(&gateway, &to_friend).await;
    for relay in [&own, &theirs] {
        arrives(relay, &to_friend).await;
        assert!(events::ids(&private).iter().all(|id| !relay.ids().contains(id)));
    }
    assert_unused(&hidden);

    run(&gateway, &format!("share {} --topic town", private[2].id)).await;
    let later = mention(&relative, "again");
    publish(&gateway, &later).await;
    arrives(&hidden, &later).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_with_only_a_private_list_has_no_write_relay() {
    let hidden = relay().await;
    let owner = Keys::generate();
    let gateway = admin_on(with_outbox(&owner)).await;
    private_topics::publish(&gateway, &[relay_list(&owner, &[&hidden])]).await;
    let note = events::note(&owner, "public");
    publish(&gateway, &note).await;
    let why = "the owner has no relay list (kind 10002) with a usable write relay";
    wait_until_located(&gateway, &note, "/deliveries/0/detail", why).await;
    assert_unused(&hidden);
}

fn assert_unused(relay: &ScriptedRelay) {
    let counts = relay.counts();
    assert_eq!(counts.connections + counts.documents, 0, "{counts:?}");
}
