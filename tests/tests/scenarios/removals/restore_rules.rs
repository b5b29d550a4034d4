//! Tests that every file and secret of a gateway declares what a restore does with it.

use std::{collections::BTreeSet, fs};

use nostr_gateway::{
    secrets::{
        self,
        config::{SecretsConfig, StoreChoice},
    },
    store::restore::rules::{rule_of_file, rule_of_secret},
};
use nostr_gateway_tests::{Gateway, RawClient, events, free_port};
use nostr_sdk::Keys;

use super::support::{admin_on, members, restore_in_place, with_fixed_ports};
use crate::{
    bridge::stream,
    common::{
        inbox::open_inbox,
        sharing::npub,
        tools_export::{file, lines},
    },
    files::File,
    plugin_review::with_plugin,
    private_people::run,
    problems::support::{backup, relay},
};

fn entries(gateway: &Gateway) -> impl Iterator<Item = String> {
    let entries = fs::read_dir(gateway.data_dir()).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_file_and_secret_has_a_rule() {
    let relay = relay().await;
    let builder = with_fixed_ports(with_plugin("")).set("inbox", "direct", "true").table(&stream(
        "both",
        &relay.url(),
        "both",
        "auth = true",
    ));
    let mut gateway = admin_on(builder).await;
    let owner = Keys::generate();
    let [_member] = members(&gateway, ["member"]).await;
    File::picture("a").share(&gateway, &owner, "den").await;
    run(&gateway, &format!("phone on {}", npub(&owner))).await;
    open_inbox(&gateway, owner, &["--address", &format!("127.0.0.1:{}", free_port())]).await;
    let held = events::note(&Keys::generate(), "hold this");
    RawClient::connect(&gateway.topic_url("town")).await.publish_rejected(&held, "blocked").await;
    let (_dir, path) = file(&lines(&events::assortment(8)));
    for command in [
        &format!("import {path}"),
        "topic rotate den",
        "open --print",
        "plugin set ask shadow=true",
        "plugin disable ask",
    ] {
        run(&gateway, command).await;
    }
    let file = backup(&gateway, "").await;
    let mut names = BTreeSet::from_iter(entries(&gateway));

    run(&gateway, &format!("restore {file} --force")).await;
    names.extend(entries(&gateway));
    restore_in_place(&mut gateway, &file).await;
    names.extend(entries(&gateway));
    run(&gateway, "repair").await;
    names.extend(entries(&gateway));
    let mut gateway = gateway.restart().await;
    gateway.sigkill().await;
    names.extend(entries(&gateway));

    for expected in ["gateway.db-wal", "files", "plugin-cache", "before-restore-", "before-repair-"]
    {
        assert!(names.iter().any(|name| name.starts_with(expected)), "{expected}: {names:?}");
    }
    names.retain(|name| rule_of_file(name).is_none());
    assert_eq!(names, BTreeSet::new(), "add these files to `restore_rules::FILES`");

    let config = SecretsConfig { store: StoreChoice::File, ..SecretsConfig::default() };
    let store = secrets::open(&config, &gateway.data_dir()).await.unwrap();
    let mut names = store.list("").await.unwrap();
    assert!(names.len() >= 4, "the endpoint, a stream, the topic and the inbox: {names:?}");
    names.retain(|name| rule_of_secret(name).is_none());
    assert_eq!(names, [""; 0], "add these secrets to `restore_rules::SECRETS`");

    assert!(rule_of_file("a-new-feature").is_none() && rule_of_secret("a-new-feature").is_none());
}
