//! Tests starts and moves of a gateway whose secrets are in a keyring.

use std::time::Duration;

use nostr_gateway_tests::{GatewayBuilder, Keyring};
use tokio::time::Instant;

use super::support::{Home, TIMEOUT, banner, destroy};
use crate::{GATEWAY, problems::support::backup};

/// Longer than the default of `secrets.timeout_ms`.
const MIN_WAIT: Duration = Duration::from_secs(13);

fn builder() -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "A").unset("secrets", "store")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn a_start_waits_for_a_silent_keyring_until_it_is_stopped() {
    let keyring = Keyring::create();
    let (builder, session) = (builder(), keyring.unlocked().await);
    let mut gateway = session.for_gateway(builder.clone()).start().await;
    assert_eq!(gateway.status().await["secrets"], "keyring");
    gateway.interrupt().await;
    drop(session);

    let session = keyring.with_service_that_hangs().await;
    let builder = session.for_gateway(builder);
    let mut limited = builder.clone().set("secrets", "timeout_ms", "500").spawn();
    assert_eq!(limited.exit(TIMEOUT).await.code(), Some(1), "a changed timeout is a limit");

    let (mut child, deadline) = (builder.spawn(), Instant::now() + MIN_WAIT);
    assert_eq!(child.next_stdout_line(&mut 0, deadline).await, None);
    assert!(Instant::now() >= deadline && child.is_running(), "the start must wait");
    child.signal("TERM");
    child.exit(TIMEOUT).await;
    assert!(!builder.data_dir().join("secrets.age").exists(), "it has created another identity");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn secrets_from_a_keyring_move_to_a_machine_without_one() {
    let keyring = Keyring::create();
    let session = keyring.unlocked().await;
    let mut old = session.for_gateway(builder()).start().await;
    assert_eq!(old.status().await["secrets"], "keyring");
    old.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let admin_key = old.command(&["topic", "export-admin", "den"]).await;
    admin_key.assert_success();
    let endpoint = old.endpoint.clone();

    let (from_running, from_stopped) = (Home::create(), Home::create());
    from_running.back_up_with_key(&old).await;
    old.interrupt().await;
    from_stopped.back_up_with_key(&old).await;
    assert!(!old.data_dir().join("secrets.key").exists(), "a backup must leave no key behind");
    destroy(old).await;

    for home in [from_running, from_stopped] {
        home.run("restore backup").await;
        let new = home.start_restored().await;
        assert_eq!(banner(&new, "endpoint"), endpoint);
        assert!(home.run("topic export-admin den").await.contains(admin_key.stdout.trim()));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn a_running_gateway_refuses_a_backup_whose_secrets_have_left_the_keyring() {
    let keyring = Keyring::create();
    let session = keyring.unlocked().await;
    let mut gateway = session.for_gateway(builder()).start().await;
    let endpoint = gateway.endpoint.clone();
    let file = backup(&gateway, "").await;
    let restore = ["restore", &file, "--force"];
    // The keyring still has them.
    gateway.command(&restore).await.assert_success();
    gateway.interrupt().await;

    let mut gateway = gateway.restart_with(|old| old.set("secrets", "store", "'file'")).await;
    gateway.command(&restore).await.assert_fails(1, &["the keyring, which no longer has them"]);
    assert_eq!(gateway.status().await["secrets"], "file");
    assert!(gateway.interrupt().await.success());
    assert_eq!(gateway.restart().await.endpoint, endpoint);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_leaves_out_the_choice_of_a_keyring_that_is_missing() {
    let (home, with_file) = (Home::create(), GatewayBuilder::new(GATEWAY, "A"));
    let old = with_file.clone().start().await;
    let endpoint = old.endpoint.clone();

    // Only a start acts on this setting, so the old gateway needs no keyring either.
    let with_keyring = with_file.set("secrets", "store", "'keyring'");
    with_keyring.command(&["backup", &home.path("backup"), "--with-key"]).await.assert_success();
    destroy(old).await;

    let restored = home.run("restore backup").await;
    assert!(restored.contains("secrets.store is left out"), "{restored}");
    assert_eq!(home.setting("secrets", "store").await, "auto");

    let new = home.start_restored().await;
    assert_eq!(banner(&new, "endpoint"), endpoint);
    assert_eq!(home.status().await["secrets"], "file");
}
