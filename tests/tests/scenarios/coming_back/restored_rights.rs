//! Tests that a key which was removed after a backup does not come back with the backup's configuration.

use std::fs;

use nostr_gateway_tests::{RawClient, events};
use nostr_sdk::Keys;

use super::support::{Home, STANDARD_CONFIG, STANDARD_DATA, banner, column, start, stop};

const ROLES: [&str; 6] = ["admin", "listed", "listed", "owner", "reader", "site"];
const RUN_ON_FREE_PORTS: [&str; 3] = ["run", "--listen=127.0.0.1:0", "--admin=127.0.0.1:0"];

/// Creates a home with the file `backup`. Its configuration gives each role, and `allow` has listed one more key.
async fn home_with_backup(listed: &Keys) -> Home {
    let home = Home::create();
    let open = home.write_config(STANDARD_CONFIG, "old");
    let key = || Keys::generate().public_key();
    let topic = format!("[[private_topic]]\nname = 'den'\nreaders = ['{}']\n", key());
    fs::write(home.path(STANDARD_CONFIG), open + &topic).unwrap();

    for setting in [
        format!("relay.owners {}", key()),
        format!("relay.admins {}", key()),
        format!("access.pubkeys {}", listed.public_key()),
        "access.write list".to_owned(),
        "relay.trusted_origins https://client.example".to_owned(),
    ] {
        home.run(&format!("config set {setting}")).await;
    }

    let gateway = home.start("run").await;
    home.run(&format!("allow {}", key())).await;
    home.run("backup backup --with-key").await;
    stop(gateway).await;
    home
}

async fn unconfirmed_roles(home: &Home) -> String {
    let mut rights = home.try_run("access list --json").await.json()["rights"].take();
    rights.as_array_mut().unwrap().retain(|right| right["state"] == "unconfirmed");
    column(&rights, "role").join(" ")
}

fn copy_config_into_place(home: &Home) {
    fs::write(home.path(STANDARD_CONFIG), home.restored_config(STANDARD_DATA).unwrap()).unwrap();
}

async fn may_write(url: &str, keys: &Keys) -> bool {
    let mut client = RawClient::connect(url).await;
    client.authenticate(keys, url).await;
    client.publish(&events::note(keys, "hello")).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_that_is_copied_by_hand_waits_for_a_confirmation() {
    let listed = Keys::generate();
    let old = home_with_backup(&listed).await;

    for flag in ["", "--new-identity"] {
        let new = Home::create();
        new.write_config(STANDARD_CONFIG, "existing");
        new.run(&format!("restore {} {flag}", old.path("backup"))).await;
        stop(new.start("run").await).await;

        copy_config_into_place(&new);
        let gateway = new.start("run").await;
        assert_eq!(unconfirmed_roles(&new).await, ROLES.join(" "), "{flag}");
        assert!(!may_write(&banner(&gateway, "relay"), &listed).await);

        new.run("access confirm").await;
        assert!(may_write(&banner(&gateway, "relay"), &listed).await);
        stop(gateway).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmation_covers_only_the_listed_rights() {
    let old = home_with_backup(&Keys::generate()).await;
    let new = Home::create();
    new.write_config(STANDARD_CONFIG, "existing");
    new.run(&format!("restore {}", old.path("backup"))).await;
    new.run("access confirm").await;

    copy_config_into_place(&new);
    assert_eq!(unconfirmed_roles(&new).await, "admin listed owner reader site");
}

#[tokio::test(flavor = "multi_thread")]
async fn over_own_data_only_the_removed_keys_wait() {
    let home = home_with_backup(&Keys::generate()).await;
    home.run("config unset relay.admins").await;
    home.run("restore backup --force").await;
    assert_eq!(unconfirmed_roles(&home).await, "");

    copy_config_into_place(&home);
    assert_eq!(unconfirmed_roles(&home).await, "admin");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_removed_from_a_variable_waits() {
    let home = Home::create();
    let mut with_admin = home.program(&RUN_ON_FREE_PORTS);
    with_admin.env("NOSTR_GATEWAY_RELAY__ADMINS", Keys::generate().public_key().to_hex());
    let gateway = start(with_admin).await;
    home.run("backup backup --with-key").await;
    stop(gateway).await;

    // There is no file, so the restore writes one.
    let gateway = start(home.program(&RUN_ON_FREE_PORTS)).await;
    home.run("restore backup --force").await;
    assert_eq!(unconfirmed_roles(&home).await, "admin");

    // The next restore finds that file in use.
    home.run("access confirm").await;
    home.run("restore backup --force").await;
    assert_eq!(unconfirmed_roles(&home).await, "");
    stop(gateway).await;
}
