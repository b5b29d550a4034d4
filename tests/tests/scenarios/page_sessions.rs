//! Tests what ends a sign-in to the web page, and what does not.

use std::fs;

use nostr_gateway_tests::{Gateway, GatewayBuilder};
use serde_json::json;

use crate::{GATEWAY, page_forms::Browser};

async fn is_signed_in(browser: &Browser) -> bool {
    let reply = browser.try_run(json!({ "command": "settings" })).await;
    reply.inspect_err(|error| assert!(error.contains("sign in first"), "{error}")).is_ok()
}

async fn signed_in() -> (Gateway, Browser) {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let browser = Browser::sign_in(&gateway).await;
    (gateway, browser)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_survives_a_crash_until_it_signs_out() {
    let (mut gateway, staying) = signed_in().await;
    let leaving = Browser::sign_in(&gateway).await;
    leaving.sign_out().await;

    let saved = fs::read_to_string(gateway.data_dir().join("page-sessions")).unwrap();
    assert_eq!(saved.lines().count(), 1);
    assert!(staying.secrets().iter().all(|secret| !saved.contains(secret)), "{saved}");

    gateway.sigkill().await;
    let _gateway = gateway.restart_in_place().await;
    assert_eq!([is_signed_in(&staying).await, is_signed_in(&leaving).await], [true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_are_signed_out_also_while_the_gateway_is_stopped() {
    let (mut gateway, browser) = signed_in().await;
    gateway.interrupt().await;
    assert_eq!(gateway.command(&["open", "--sign-out-all", "--json"]).await.json()["ended"], 1);

    let _gateway = gateway.restart_in_place().await;
    assert!(!is_signed_in(&browser).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_ends_the_sessions_from_before_and_after_its_backup() {
    let (gateway, earlier) = signed_in().await;
    let file = gateway.data_dir().join("with-session.backup");
    let file = file.to_str().unwrap();
    gateway.command(&["backup", "--with-key", file]).await.assert_success();
    let later = Browser::sign_in(&gateway).await;

    gateway.command(&["restore", "--force", file]).await.assert_success();
    assert_eq!([is_signed_in(&earlier).await, is_signed_in(&later).await], [false, false]);
    assert!(is_signed_in(&Browser::sign_in(&gateway).await).await);
}
