//! Tests that the earlier versions of an owner's lists outlive a restore.

use nostr_gateway_tests::{
    Gateway,
    events::{self, event, now},
};
use nostr_sdk::Keys;

use super::support::{json_of, machine, restore_in_place};
use crate::problems::support::{backup, publish};

/// The number of entries in each earlier version, newest first.
async fn sizes(gateway: &Gateway) -> Vec<u64> {
    let reply = json_of(gateway, "lists").await;
    let versions = reply["lists"][0]["versions"].as_array().unwrap().iter();
    versions.map(|version| version["entries"].as_u64().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn list_versions_from_after_the_backup_outlive_a_restore() {
    let mut gateway = machine("gateway").start().await;
    let owner = Keys::generate();
    gateway.add_owner(&owner).await;
    let people = [(); 60].map(|()| Keys::generate().public_key().to_hex());
    let tags = people.each_ref().map(|key| ["p", key]);
    let tags = tags.each_ref().map(<[_; 2]>::as_slice);
    let [first, in_backup, full, wiped] = [(10, 40), (20, 30), (60, 20), (1, 10)]
        .map(|(count, age)| event(&owner, 3, "", &tags[..count], now() - age));
    publish(&gateway, &first).await;
    publish(&gateway, &in_backup).await;
    let file = backup(&gateway, "").await;
    publish(&gateway, &full).await;
    publish(&gateway, &wiped).await;
    assert_eq!(sizes(&gateway).await, [60, 20, 10]);

    for _ in 0..2 {
        restore_in_place(&mut gateway, &file).await;
    }
    let gateway = gateway.restart().await;
    assert_eq!(
        json_of(&gateway, "lists").await["lists"][0]["entries"],
        1,
        "the current version is kept"
    );
    assert_eq!(sizes(&gateway).await, [60, 20, 10]);
    let restored = gateway.command(&["lists", "restore", "follows"]).await.json();
    assert_eq!(restored["tags"], events::value(&full)["tags"]);
}
