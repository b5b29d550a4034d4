//! Tests Blossom requests at one gateway: rights, headers, limits, expiry and recovery.

use std::{fs, path::PathBuf};

use data_encoding::{BASE64, HEXLOWER};
use nostr_gateway_tests::{
    Gateway, RawClient, events,
    http::{self, Response},
    poll_until,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use crate::{
    private_people::{SOON, run},
    private_topics::{builder, home},
};

const REMOTE: (&str, &str) = ("X-Forwarded-For", "203.0.113.7");

pub struct File {
    pub body: String,
    pub hash: String,
}

impl File {
    fn new(body: &str) -> Self {
        Self { body: body.to_owned(), hash: HEXLOWER.encode(&Sha256::digest(body)) }
    }

    /// Creates a GIF of 100,000 bytes.
    pub fn picture(fill: &str) -> Self {
        Self::new(&format!("GIF89a{}", fill.repeat(99_994)))
    }

    pub fn path(&self, at: &Gateway) -> PathBuf {
        at.data_dir().join("files").join(&self.hash)
    }

    fn token(&self, keys: &Keys, verb: &str, expires_at: u64) -> String {
        let expiration = expires_at.to_string();
        let tags: [&[&str]; 3] = [&["t", verb], &["x", &self.hash], &["expiration", &expiration]];
        let event = events::event(keys, 24_242, "", &tags, events::now() - 10);
        format!("Nostr {}", BASE64.encode(events::json(&event).as_bytes()))
    }

    async fn put(&self, at: &Gateway, headers: &[(&str, &str)]) -> Response {
        http::with_body(&at.relay, "PUT", "/upload", headers, &self.body).await
    }

    pub async fn upload(&self, at: &Gateway, keys: &Keys, headers: &[(&str, &str)]) -> Response {
        let token = self.token(keys, "upload", later());
        self.put(at, &[headers, &[("Authorization", token.as_str())]].concat()).await
    }

    async fn request(&self, at: &Gateway, method: &str, headers: &[(&str, &str)]) -> Response {
        http::request(&at.relay, method, &format!("/{}.html", self.hash), headers).await
    }

    pub async fn name(&self, at: &Gateway, keys: &Keys, topic: &str) -> Event {
        let note = events::note(keys, &format!("{topic} http://{}/{}.gif", at.relay, self.hash));
        let (is_stored, why) = RawClient::connect(&at.topic_url(topic)).await.publish(&note).await;
        assert!(is_stored, "{why}");
        assert_eq!(why.contains("warning: others cannot open"), topic == "town", "{why}");
        note
    }

    pub async fn share(&self, at: &Gateway, keys: &Keys, topic: &str) -> Event {
        assert_eq!(self.upload(at, keys, &[]).await.status, 200);
        self.name(at, keys, topic).await
    }

    pub async fn wait_until_served(&self, at: &Gateway, headers: &[(&str, &str)]) {
        let body = poll_until("the file is served", SOON, async || {
            let reply = self.request(at, "GET", headers).await;
            (reply.status == 200).then_some(reply.body)
        })
        .await;
        assert_eq!(Self::new(&body).hash, self.hash);
    }

    pub async fn wait_for_disk(&self, at: &Gateway, exists: bool) {
        let what = if exists { "the file is stored" } else { "the file is deleted" };
        poll_until(what, 2 * SOON, async || (self.path(at).exists() == exists).then_some(())).await;
    }

    /// Checks that the answers equal those for an unknown hash.
    pub async fn assert_unknown(&self, at: &Gateway, headers: &[(&str, &str)]) {
        for method in ["GET", "HEAD"] {
            let mut replies = Vec::new();
            for file in [self, &Self::new("unknown")] {
                let mut reply = file.request(at, method, headers).await;
                assert_eq!(reply.status, 404, "{method} {headers:?}");
                reply.headers.retain(|(name, _)| name != "date");
                replies.push((reply.headers, reply.body));
            }
            assert_eq!(replies[0], replies[1]);
        }
    }
}

fn later() -> u64 {
    events::now() + 600
}

async fn add_guest(at: &Gateway, topic: &str) -> Keys {
    let keys = Keys::generate();
    run(at, &format!("topic create {topic} --private")).await;
    run(at, &format!("topic allow {topic} {}", keys.public_key().to_bech32().unwrap())).await;
    keys
}

async fn open_gateway() -> Gateway {
    builder("A", None).open_access().set("relay", "phone_listen", "'127.0.0.1:0'").start().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_note_with_more_files_than_members_fetch_gets_a_warning() {
    let at = open_gateway().await;
    run(&at, "topic create den --private").await;
    let mut client = RawClient::connect(&at.topic_url("den")).await;
    for count in [32, 33] {
        let links = (0..count).map(|n| format!("http://{}/{n:064x}.jpg", at.relay));
        let album = events::note(&Keys::generate(), &Vec::from_iter(links).join(" "));
        let (is_stored, why) = client.publish(&album).await;
        assert!(is_stored, "{why}");
        assert_eq!(why.contains("only its first 32 files"), count == 33, "{why}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_has_the_readers_of_its_uploaders_note() {
    let at = open_gateway().await;
    let (guest, outsider) = (add_guest(&at, "den").await, add_guest(&at, "attic").await);
    let (author, [file, marker]) = (Keys::generate(), ["a", "b"].map(File::picture));
    run(&at, "topic allow den https://client.example").await;
    file.share(&at, &author, "den").await;
    let public = file.name(&at, &author, "town").await;
    RawClient::connect(&at.topic_url("attic")).await.publish_accepted(&public).await;
    file.name(&at, &outsider, "attic").await;
    // Notes are indexed in order, so the marker shows that all are.
    marker.share(&at, &author, "attic").await;
    let token = marker.token(&outsider, "get", later());
    marker.wait_until_served(&at, &[REMOTE, ("Authorization", &token)]).await;

    let [allowed, denied] = [&guest, &outsider].map(|keys| file.token(keys, "get", later()));
    file.wait_until_served(&at, &[REMOTE, ("Authorization", &allowed)]).await;
    file.assert_unknown(&at, &[REMOTE, ("Authorization", &denied)]).await;
    let image = ("Sec-Fetch-Site", "cross-site");
    file.assert_unknown(&at, &[image]).await;
    for name in ["Origin", "Referer"] {
        let site = (name, "https://client.example");
        file.wait_until_served(&at, &[image, site]).await;
        marker.assert_unknown(&at, &[image, site]).await;
        file.assert_unknown(&at, &[REMOTE, site]).await;
        file.assert_unknown(&at, &[image, (name, "https://other.example")]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_hidden_with_the_last_of_its_notes() {
    let at = open_gateway().await;
    add_guest(&at, "den").await;
    let (author, file) = (Keys::generate(), File::picture("a"));
    let first = file.share(&at, &author, "den").await;
    let second = file.name(&at, &Keys::generate(), "den").await;
    run(&at, &format!("hide {}", first.id)).await;
    file.wait_until_served(&at, &[]).await;
    run(&at, &format!("hide {} --topic den", second.id)).await;
    file.assert_unknown(&at, &[]).await;
    run(&at, &format!("unhide {}", first.id)).await;
    file.wait_until_served(&at, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upload_needs_a_valid_token_and_the_right() {
    let (at, keys) = (open_gateway().await, Keys::generate());
    let [file, other] = ["file", "other"].map(File::new);
    for token in [
        "Nostr ???".to_owned(),
        file.token(&keys, "get", later()),
        file.token(&keys, "upload", events::now() - 5),
        other.token(&keys, "upload", later()),
    ] {
        assert_eq!(file.put(&at, &[("Authorization", &token)]).await.status, 401, "{token}");
    }
    let key = keys.public_key().to_hex();
    for client in [REMOTE, ("Origin", "https://other.example")] {
        assert_eq!(file.put(&at, &[client, ("X-Uploader", &key)]).await.status, 401);
        assert_eq!(file.upload(&at, &keys, &[client]).await.status, 403);
    }
    let forged = File { body: other.body.clone(), hash: file.hash.clone() };
    assert_eq!(forged.upload(&at, &keys, &[("X-SHA-256", &file.hash)]).await.status, 409);
    assert!(!file.path(&at).exists() && !other.path(&at).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn files_are_served_in_ranges_and_never_as_pages() {
    let (at, keys) = (home(None).await, Keys::generate());
    for (body, claimed, served) in [
        ("<!doctype html><script>alert(1)</script>", "text/html", "application/octet-stream"),
        ("<svg onload='alert(1)'/>", "image/svg+xml", "application/octet-stream"),
        ("GIF89a<script>alert(1)</script>", "text/html", "image/gif"),
    ] {
        let (file, size) = (File::new(body), body.len());
        let reply = file.upload(&at, &keys, &[("Content-Type", claimed)]).await;
        let blob: Value = serde_json::from_str(&reply.body).unwrap();
        assert!(
            blob["sha256"] == file.hash && blob["size"] == size && blob["type"] == served,
            "{blob}"
        );
        let reply = file.request(&at, "GET", &[]).await;
        assert_eq!(reply.header("content-type"), Some(served));
        assert_eq!(reply.header("x-content-type-options"), Some("nosniff"));
        assert!(reply.header("content-security-policy").unwrap().contains("sandbox"));
        let disposition = reply.header("content-disposition").unwrap_or_default();
        assert_eq!(disposition.starts_with("attachment"), served != "image/gif");
        for (range, start, end) in
            [("2-4", 2, 5), ("6-", 6, size), ("-3", size - 3, size), ("1-999", 1, size)]
        {
            let reply = file.request(&at, "GET", &[("Range", &format!("bytes={range}"))]).await;
            assert_eq!((reply.status, reply.body.as_str()), (206, &body[start..end]));
            assert_eq!(
                reply.header("content-range").unwrap(),
                format!("bytes {start}-{}/{size}", end - 1)
            );
        }
        assert_eq!(file.request(&at, "GET", &[("Range", "bytes=999-")]).await.status, 416);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_finished_uploads_use_the_quota() {
    let limited = builder("A", None).set("files", "max_file_bytes", "100000");
    let at = limited.set("files", "uploads_bytes", "150000").start().await;
    let (keys, [file, next]) = (Keys::generate(), ["a", "b"].map(File::picture));
    let token = file.token(&keys, "upload", later());
    let head = format!("PUT /upload HTTP/1.1\r\nHost: {}\r\nAuthorization: {token}\r\n", at.relay);
    let chunk = format!("1000\r\n{}\r\n", "a".repeat(0x1000));
    let partial = || fs::read_dir(at.data_dir().join("files/partial")).map_or(0, Iterator::count);
    for is_endless in [false, true] {
        let mut stream = TcpStream::connect(&at.relay).await.unwrap();
        let start = format!("{head}Transfer-Encoding: chunked\r\n\r\n{chunk}");
        stream.write_all(start.as_bytes()).await.unwrap();
        poll_until("the upload starts", SOON, async || (partial() == 1).then_some(())).await;
        if is_endless {
            let send = async { while stream.write_all(chunk.as_bytes()).await.is_ok() {} };
            timeout(SOON, send).await.expect("the gateway ends the upload");
        }
        drop(stream);
        poll_until("its bytes are deleted", SOON, async || (partial() == 0).then_some(())).await;
    }
    assert_eq!(file.upload(&at, &keys, &[]).await.status, 200);
    assert_eq!(at.command(&["status", "--json"]).await.json()["files"]["upload_bytes"], 100_000);

    let token = next.token(&keys, "upload", later());
    for (size, status) in [("10", 200), ("100000", 507), ("100001", 413)] {
        let headers = [
            ("Authorization", token.as_str()),
            ("X-SHA-256", next.hash.as_str()),
            ("X-Content-Length", size),
        ];
        assert_eq!(http::request(&at.relay, "HEAD", "/upload", &headers).await.status, status);
    }
    assert_eq!(next.upload(&at, &keys, &[]).await.status, 507);
    for signer in [&Keys::generate(), &keys] {
        file.wait_until_served(&at, &[]).await;
        let token = file.token(signer, "delete", later());
        file.request(&at, "DELETE", &[("Authorization", &token)]).await;
    }
    file.wait_for_disk(&at, false).await;
    assert_eq!(next.upload(&at, &keys, &[]).await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_guests_upload_without_a_note_expires() {
    let mut at = open_gateway().await;
    let guest = add_guest(&at, "den").await;
    let [unnamed, named, local] = ["a", "b", "c"].map(File::picture);
    for file in [&unnamed, &named] {
        assert_eq!(file.upload(&at, &guest, &[REMOTE]).await.status, 200);
    }
    assert_eq!(local.upload(&at, &Keys::generate(), &[]).await.status, 200);
    named.name(&at, &guest, "den").await;
    at.interrupt().await;
    rusqlite::Connection::open(at.data_dir().join("gateway.db"))
        .unwrap()
        .execute_batch("UPDATE file_uploads SET uploaded_at = uploaded_at - 90000")
        .unwrap();
    let at = at.restart().await;
    unnamed.wait_for_disk(&at, false).await;
    named.wait_until_served(&at, &[]).await;
    local.wait_until_served(&at, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_keeps_its_readers_after_a_restore_and_a_repair() {
    let (mut at, file) = (open_gateway().await, File::picture("a"));
    let token = file.token(&add_guest(&at, "den").await, "get", later());
    file.share(&at, &Keys::generate(), "den").await;
    let backup = at.config_file().with_file_name("backup").display().to_string();
    run(&at, &format!("backup {backup}")).await;
    fs::remove_file(file.path(&at)).unwrap();
    let newer = File::picture("b");
    newer.share(&at, &Keys::generate(), "den").await;
    for command in [format!("restore {backup} --force"), "repair".to_owned()] {
        at.interrupt().await;
        run(&at, &command).await;
        at = at.restart().await;
        file.wait_until_served(&at, &[REMOTE, ("Authorization", &token)]).await;
        file.assert_unknown(&at, &[REMOTE]).await;
        newer.wait_until_served(&at, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_uploader_mirrors_a_file_and_every_answer_has_cors() {
    let at = home(None).await;
    let keys = Keys::generate();
    let [file, unknown] = ["%PDF-1.7", "unknown"].map(File::new);
    assert_eq!(file.upload(&at, &keys, &[]).await.status, 200);
    for (file, keys, status) in
        [(&file, &keys, 200), (&file, &Keys::generate(), 404), (&unknown, &keys, 404)]
    {
        let token = file.token(keys, "upload", later());
        let body = format!(r#"{{"url":"https://blossom.invalid/{}.exe?a=b/c"}}"#, file.hash);
        let reply =
            http::with_body(&at.relay, "PUT", "/mirror", &[("Authorization", &token)], &body).await;
        assert_eq!(reply.status, status, "{}", reply.body);
        assert_eq!(reply.body.contains(&format!("{}/{}.pdf", at.relay, file.hash)), status == 200);
    }
    let saved_as = format!("attachment; filename=\"{}.pdf\"", file.hash);
    assert_eq!(file.request(&at, "GET", &[]).await.header("content-disposition"), Some(&*saved_as));
    for (method, path, status) in [
        ("GET", "/abc.png", 404),
        ("GET", "/list/abc", 404),
        ("OPTIONS", "/media", 204),
        ("PUT", "/media", 404),
        ("GET", "/mirror", 405),
    ] {
        let reply = http::request(&at.relay, method, path, &[]).await;
        assert_eq!(
            (reply.status, reply.header("access-control-allow-origin")),
            (status, Some("*"))
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_upload_gets_its_refusal_at_once_and_may_finish() {
    let at = home(None).await;
    let token = File::new("large").token(&Keys::generate(), "upload", later());
    let head = format!(
        "PUT /upload HTTP/1.1\r\nHost: {}\r\nAuthorization: {token}\r\nConnection: close\r\n\
         Content-Length: 60000000\r\n\r\n",
        at.relay
    );
    let mut stream = TcpStream::connect(&at.relay).await.unwrap();
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    timeout(SOON, stream.read_exact(&mut status)).await.unwrap().unwrap();
    assert_eq!(&status, b"HTTP/1.1 413");
    stream.write_all(&vec![0; 60_000_000]).await.expect("the connection stays open");
}
