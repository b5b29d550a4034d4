//! Tests what web clients need for files: the secret in a link, and the probe before an upload.

use data_encoding::BASE64;
use nostr_gateway_tests::{Gateway, RawClient, events, http};
use nostr_sdk::Keys;
use serde_json::Value;

use crate::{
    files::File,
    private_people::{friend, run},
    private_topics::{becomes, builder, publish},
};

const SITE: &str = "https://client.example";
const OTHER_SITE: &str = "https://other.example";

/// Uploads a file, and returns the path and query of its link.
async fn upload(at: &Gateway, file: &File, keys: &Keys) -> String {
    let reply: Value = serde_json::from_str(&file.upload(at, keys, &[]).await.body).unwrap();
    reply["url"].as_str().unwrap().replace(&format!("http://{}", at.relay), "")
}

/// Whether the `<img>` of an https site gets the file.
async fn shows(address: &str, path: &str, headers: &[(&str, &str)]) -> bool {
    let headers = [headers, &[("Sec-Fetch-Site", "cross-site")]].concat();
    let reply = http::request(address, "GET", path, &headers).await;
    assert!(reply.status == 200 || reply.body == "no such file", "{}", reply.body);
    reply.status == 200
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_opens_its_file_only_here_and_while_its_note_is_shown() {
    let at = builder("A", None)
        .open_access()
        .set("relay", "phone_listen", "'127.0.0.1:0'")
        .env("RUST_LOG", "trace")
        .start()
        .await;
    run(&at, "topic create den --private").await;
    run(&at, &format!("topic allow den {SITE}")).await;
    let member = friend(&at, "member").await;
    let keys = Keys::generate();
    let file = File::picture("a");
    let link = upload(&at, &file, &keys).await;
    let unposted = upload(&at, &file, &keys).await;
    let (bare, query) = link.split_once('?').unwrap();
    assert!(bare.ends_with(".gif") && query.ends_with(".gif"), "{link}");
    // This note keeps the file throughout.
    let other = file.name(&at, &keys, "den").await;
    assert!(!shows(&at.relay, &link, &[]).await);
    let note = events::note(&keys, &format!("http://{}{link}", at.relay));
    publish(&at, std::slice::from_ref(&note)).await;
    assert!(shows(&at.relay, &link, &[]).await);

    for path in [bare, &unposted] {
        assert!(!shows(&at.relay, path, &[]).await, "{path}");
    }
    for header in [
        ("X-Forwarded-For", "203.0.113.7"),
        ("Host", "tunnel.example"),
        ("Origin", OTHER_SITE),
        ("Origin", "null"),
        ("Referer", OTHER_SITE),
    ] {
        assert!(!shows(&at.relay, &link, &[header]).await, "{header:?}");
    }
    let guest = at.command(&["topic", "allow", "den", &keys.public_key().to_hex(), "--json"]).await;
    let phone = guest.json()["url"].as_str().unwrap().split('/').nth(2).unwrap().to_owned();
    assert!(!shows(&phone, &link, &[]).await);

    becomes(&member, &[other, note.clone()]).await;
    for (command, is_shown) in [
        ("topic sync den".to_owned(), false),
        (format!("topic allow den {SITE}"), true),
        (format!("hide {} --topic den", note.id), false),
        (format!("unhide {}", note.id), true),
        (format!("topic disallow den {SITE}"), false),
    ] {
        run(&member, &command).await;
        assert_eq!(shows(&member.relay, &link, &[]).await, is_shown, "{command}");
    }

    // A copy of the link does not bring the file into another topic.
    run(&at, "topic create attic --private").await;
    run(&at, &format!("topic allow attic {SITE}")).await;
    let copy = events::note(&Keys::generate(), &note.content);
    RawClient::connect(&at.topic_url("attic")).await.publish_accepted(&copy).await;
    publish(&at, &[events::event(&keys, 5, "", &[&["e", &note.id.to_hex()]], events::now())]).await;
    assert!(!shows(&at.relay, &link, &[]).await);
    file.wait_until_served(&at, &[]).await;
    let secret = query.trim_start_matches("secret=").trim_end_matches(".gif");
    assert_eq!(at.log().iter().find(|line| line.contains(secret)), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_probe_needs_the_right_but_neither_a_hash_nor_space() {
    let at = builder("A", None).set("files", "uploads_bytes", "150000").start().await;
    run(&at, "topic create den --private").await;
    run(&at, &format!("topic allow den {SITE}")).await;
    let file = File::picture("a");
    let expiration = (events::now() + 600).to_string();
    let other_hash = "ab".repeat(32);
    for (method, site, tag, status) in [
        ("HEAD", SITE, ["alt", "probe"], 200),
        ("HEAD", OTHER_SITE, ["alt", "probe"], 403),
        ("HEAD", SITE, ["x", &other_hash], 401),
        ("HEAD", SITE, ["x", &file.hash], 507),
        ("PUT", SITE, ["alt", "probe"], 401),
    ] {
        let tags: [&[&str]; 3] = [&["t", "upload"], &["expiration", &expiration], &tag];
        let token = events::event(&Keys::generate(), 24_242, "", &tags, events::now());
        let token = format!("Nostr {}", BASE64.encode(events::json(&token).as_bytes()));
        let headers = [
            ("Origin", site),
            ("Authorization", &token),
            ("X-SHA-256", &file.hash),
            ("X-Content-Length", "100000"),
        ];
        let reply = http::request(&at.relay, method, "/upload", &headers).await;
        assert_eq!(reply.status, status, "{method} {site} {tag:?}");
    }
}
