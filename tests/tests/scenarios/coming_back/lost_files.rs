//! Tests that commands notice an own file that was deleted from the data directory.

use std::fs;

use data_encoding::{BASE64, HEXLOWER};
use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, http};
use nostr_sdk::Keys;
use sha2::{Digest, Sha256};

use super::support::output;
use crate::GATEWAY;

const WARNING: &str = "is gone";

/// Uploads a picture, posts it in the topic `den`, and returns its hash.
async fn share_picture(gateway: &Gateway) -> String {
    let (keys, body) = (Keys::generate(), "GIF89a of a cat");
    let hash = HEXLOWER.encode(&Sha256::digest(body));
    let expiration = (events::now() + 600).to_string();
    let tags: [&[&str]; 3] = [&["t", "upload"], &["x", &hash], &["expiration", &expiration]];
    let token = events::event(&keys, 24_242, "", &tags, events::now() - 10);
    let token = format!("Nostr {}", BASE64.encode(events::json(&token).as_bytes()));

    let headers = [("Authorization", token.as_str())];
    let reply = http::with_body(&gateway.relay, "PUT", "/upload", &headers, body).await;
    assert_eq!(reply.status, 200, "{reply:?}");

    let note = events::note(&keys, &format!("http://{}/{hash}.gif", gateway.relay));
    RawClient::connect(&gateway.topic_url("den")).await.publish_accepted(&note).await;
    hash
}

/// Runs the commands, and returns for each whether it has warned.
async fn warnings(gateway: &Gateway, lines: &[&str]) -> Vec<bool> {
    let mut warnings = Vec::new();
    for line in lines {
        let result = gateway.command(&Vec::from_iter(line.split(' '))).await;
        warnings.push(output(&result).contains(WARNING));
    }
    warnings
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_doctor_and_can_retire_notice_a_deleted_upload() {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let hash = share_picture(&gateway).await;
    assert_eq!(warnings(&gateway, &["backup complete", "doctor", "can-retire"]).await, [false; 3]);

    fs::remove_file(gateway.data_dir().join("files").join(hash)).unwrap();
    assert_eq!(warnings(&gateway, &["backup running", "doctor", "can-retire"]).await, [true; 3]);
    gateway.interrupt().await;
    assert_eq!(warnings(&gateway, &["backup stopped", "doctor"]).await, [true; 2]);
    for backup in ["running", "stopped"] {
        assert!(gateway.config_file().with_file_name(backup).exists(), "the rest must be saved");
    }

    let gateway = gateway.restart().await;
    share_picture(&gateway).await;
    assert_eq!(warnings(&gateway, &["backup repaired", "doctor", "can-retire"]).await, [false; 3]);
}
