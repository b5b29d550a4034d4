//! Tests what commands say about rights, rights after a restore, and `files.keep_authors`.

use std::{fs, time::Duration};

use data_encoding::{BASE64, HEXLOWER};
use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, free_port, http, poll_until,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::GATEWAY;

const SOON: Duration = Duration::from_secs(60);
const ORIGIN: &str = "https://trusted.example";

fn npub(keys: &Keys) -> String {
    keys.public_key().to_bech32().unwrap()
}

fn list(item: &str) -> String {
    format!("[{item:?}]")
}

fn hash(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

fn builder(name: &str) -> GatewayBuilder {
    let phone = format!("'127.0.0.1:{}'", free_port());
    GatewayBuilder::new(GATEWAY, name).topics(&["town"]).set("relay", "phone_listen", &phone)
}

fn closed(listed: &Keys) -> GatewayBuilder {
    let builder = builder("closed").set("access", "pubkeys", &list(&npub(listed)));
    builder.set("access", "read", "'list'").set("access", "write", "'list'")
}

/// Runs a command that must succeed, and returns both of its outputs.
async fn run(at: &Gateway, command: &str) -> String {
    let result = at.command(&Vec::from_iter(command.split_whitespace())).await;
    result.assert_success();
    result.stdout + &result.stderr
}

async fn assert_says(at: &Gateway, command: &str, phrases: &[&str]) {
    let text = run(at, command).await;
    for phrase in phrases {
        assert!(text.contains(phrase), "`{command}` does not say {phrase:?}:\n{text}");
    }
}

/// Returns the holder's entries in `access list`.
async fn entries(at: &Gateway, holder: &str) -> Vec<Value> {
    let reply = at.command(&["access", "list", "--json"]).await.json();
    let rights = reply["rights"].as_array().unwrap();
    rights.iter().filter(|right| right["holder"] == holder).cloned().collect()
}

/// Returns the holder's roles and states, like `guest banned`.
async fn states(at: &Gateway, holder: &str) -> String {
    let describe = |right: &Value| format!("{} {}", right["role"], right["state"]).replace('"', "");
    Vec::from_iter(entries(at, holder).await.iter().map(describe)).join(", ")
}

async fn reads(client: &mut RawClient, event: &Event) -> bool {
    !client.stored_ids(&[json!({"ids": [event.id]})]).await.is_empty()
}

async fn writes(at: &Gateway, keys: &Keys) -> bool {
    let mut client = RawClient::connect_as(&at.url(), &[keys]).await;
    client.publish(&events::note(&Keys::generate(), "hello")).await.0
}

fn token(keys: &Keys, kind: u16, tags: &[&[&str]]) -> String {
    let nonce = npub(&Keys::generate());
    let event = events::event(keys, kind, &nonce, tags, events::now());
    format!("Nostr {}", BASE64.encode(events::json(&event).as_bytes()))
}

async fn manages(at: &Gateway, keys: &Keys) -> bool {
    let body = json!({"method": "listbannedpubkeys", "params": []}).to_string();
    let url = format!("http://{}/", at.relay);
    let token =
        token(keys, 27_235, &[&["u", &url], &["method", "POST"], &["payload", &hash(&body)]]);

    let headers = [("Content-Type", "application/nostr+json+rpc"), ("Authorization", &token)];
    http::with_body(&at.relay, "POST", "/", &headers, &body).await.status == 200
}

async fn back_up(at: &Gateway) {
    let backup = at.config_file().with_file_name("backup");
    at.command(&["backup", backup.to_str().unwrap()]).await.assert_success();
}

enum Target {
    OwnData,
    NewMachine,
}

async fn restore(mut at: Gateway, target: Target) -> Gateway {
    assert!(at.interrupt().await.success());
    if matches!(target, Target::NewMachine) {
        let (new, old) = (at.data_dir(), at.data_dir().with_file_name("old-machine"));
        fs::rename(&new, &old).unwrap();
        fs::create_dir(&new).unwrap();
        fs::set_permissions(&new, old.metadata().unwrap().permissions()).unwrap();
        fs::copy(old.join("secrets.key"), new.join("secrets.key")).unwrap();
    }

    let backup = at.config_file().with_file_name("backup");
    at.command(&["restore", backup.to_str().unwrap(), "--force"]).await.assert_success();
    at.restart().await
}

/// The keys of a closed server, and a note in its private topic.
struct Holders {
    listed: Keys,
    allowed: Keys,
    admin: Keys,
    moderator: Keys,
    private: Event,
}

impl Holders {
    async fn start() -> (Self, Gateway) {
        let [listed, allowed, admin, moderator] = [(); 4].map(|()| Keys::generate());
        let at = closed(&listed)
            .set("relay", "admins", &list(&npub(&admin)))
            .set("relay", "trusted_origins", &list(ORIGIN))
            .start()
            .await;
        run(&at, "topic create den --private").await;
        run(&at, &format!("allow {}", npub(&allowed))).await;
        run(&at, &format!("topic moderators town --add {}", npub(&moderator))).await;

        let private = events::note(&listed, "private");
        let mut client = RawClient::connect_as(&at.topic_url("den"), &[&listed]).await;
        client.publish_accepted(&private).await;
        (Self { listed, allowed, admin, moderator, private }, at)
    }

    /// Checks the state of the configuration's rights, and that its keys work only if active.
    async fn assert_configured(&self, at: &Gateway, state: &str) {
        assert_eq!(writes(at, &self.listed).await, state == "active");
        assert_eq!(manages(at, &self.admin).await, state == "active");

        assert_eq!(states(at, &npub(&self.listed)).await, format!("listed {state}"));
        assert_eq!(states(at, &npub(&self.admin)).await, format!("admin {state}"));
        assert_eq!(states(at, ORIGIN).await, format!("site {state}"));
    }

    async fn origin_reads_private(&self, at: &Gateway, login: &Keys) -> bool {
        let mut page = RawClient::connect_from_page(&at.url(), ORIGIN).await;
        page.authenticate(login, &at.url()).await;
        reads(&mut page, &self.private).await
    }

    /// Checks that the moderator's report hides a note, and an earlier one of `other` does not.
    async fn assert_only_moderator_hides(&self, at: &Gateway, login: &Keys, other: &Keys) {
        let mut client = RawClient::connect_as(&at.topic_url("town"), &[login]).await;
        let [shown, hidden] = ["shown", "hidden"].map(|text| events::note(&Keys::generate(), text));
        for (reporter, note) in [(other, &shown), (&self.moderator, &hidden)] {
            let tags: [&[&str]; 1] = [&["e", &note.id.to_hex(), "spam"]];
            client.publish_accepted(note).await;
            client
                .publish_accepted(&events::event(reporter, 1_984, "", &tags, events::now()))
                .await;
        }

        poll_until("the reported note is hidden", SOON, async || {
            (!reads(&mut client, &hidden).await).then_some(())
        })
        .await;
        assert!(reads(&mut client, &shown).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn access_list_shows_sources_and_follows_bans() {
    let (holders, at) = Holders::start().await;
    let [listed, allowed, moderator, guest] =
        [&holders.listed, &holders.allowed, &holders.moderator, &Keys::generate()].map(npub);
    run(&at, &format!("topic allow den {guest}")).await;

    holders.assert_configured(&at, "active").await;
    assert_eq!(entries(&at, &moderator).await[0]["topic"], "town");
    for (holder, source) in [(ORIGIN, "config"), (&listed, "config"), (&allowed, "command")] {
        assert_eq!(entries(&at, holder).await[0]["source"], source, "{holder}");
    }
    assert_says(&at, "access list", &[&moderator, ORIGIN, "all topics"]).await;

    for (command, state) in [("ban", "banned"), ("unban", "active")] {
        for (holder, role) in [(&listed, "listed"), (&moderator, "moderator"), (&guest, "guest")] {
            run(&at, &format!("{command} {holder}")).await;
            assert_eq!(states(&at, holder).await, format!("{role} {state}"));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_command_that_adds_an_owner_names_private_topics() {
    let relay = ReferenceRelay::start(&[]).await;
    let at = builder("home").start().await;
    run(&at, "topic create den --private").await;

    for command in [
        "owner add KEY",
        "phone on KEY",
        "timeline on KEY --relay URL --allow-private-relays",
        "owner bring KEY URL",
    ] {
        let owner = npub(&Keys::generate());
        let command = command.replace("KEY", &owner).replace("URL", &relay.url());
        assert_says(&at, &command, &["owner", "private topic"]).await;
        assert_eq!(states(&at, &owner).await, "owner active");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn allow_and_unban_name_all_that_they_open() {
    let mut at = closed(&Keys::generate()).start().await;
    let key = npub(&Keys::generate());
    run(&at, "topic create den --private").await;
    assert_says(&at, &format!("topic allow den {ORIGIN}"), &["history", "files"]).await;
    assert_says(&at, &format!("topic allow den {key}"), &["history", "files", "port for phones"])
        .await;

    run(&at, &format!("ban {key}")).await;
    assert_says(&at, &format!("unban {key}"), &["guest", "'den'"]).await;
    run(&at, &format!("ban {key}")).await;
    assert_says(&at, &format!("allow {key}"), &["guest", "'den'", "drafts and wallets"]).await;

    at.interrupt().await;
    let at = at.restart_with(|builder| builder.set("access", "private_drafts", "true")).await;
    let text = run(&at, &format!("allow {}", npub(&Keys::generate()))).await;
    assert!(text.contains("reads") && !text.contains("wallets"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_over_own_data_keeps_rights_and_removals() {
    let (holders, at) = Holders::start().await;
    let removed = Keys::generate();
    run(&at, &format!("topic moderators town --add {}", npub(&removed))).await;
    back_up(&at).await;
    run(&at, &format!("topic moderators town --remove {}", npub(&removed))).await;
    run(&at, &format!("unallow {}", npub(&holders.allowed))).await;

    let at = restore(at, Target::OwnData).await;
    holders.assert_only_moderator_hides(&at, &holders.listed, &removed).await;
    holders.assert_configured(&at, "active").await;
    assert!(holders.origin_reads_private(&at, &holders.listed).await);
    assert!(!writes(&at, &holders.allowed).await);
    for keys in [&removed, &holders.allowed] {
        assert_eq!(states(&at, &npub(keys)).await, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_new_machine_only_moderators_work_before_access_confirm() {
    let (holders, at) = Holders::start().await;
    let allowed = &holders.allowed;
    back_up(&at).await;

    let at = restore(at, Target::NewMachine).await;
    assert!(!writes(&at, allowed).await);
    assert_eq!(states(&at, &npub(allowed)).await, "listed unconfirmed");
    assert_eq!(states(&at, &npub(&holders.moderator)).await, "moderator active");

    // `allow` confirms only its own entry.
    run(&at, &format!("allow {}", npub(allowed))).await;
    holders.assert_configured(&at, "unconfirmed").await;
    assert!(!holders.origin_reads_private(&at, allowed).await);
    holders.assert_only_moderator_hides(&at, allowed, &Keys::generate()).await;

    run(&at, "access confirm").await;
    holders.assert_configured(&at, "active").await;
    assert!(holders.origin_reads_private(&at, allowed).await);
}

/// Uploads a file of 2,000 bytes, and names it in `den`. Returns its hash and the note.
async fn share_file(at: &Gateway, author: &Keys, letter: &str) -> (String, Event) {
    let body = letter.repeat(2_000);
    let (hash, expiration) = (hash(&body), (events::now() + 600).to_string());
    let token =
        token(author, 24_242, &[&["t", "upload"], &["x", &hash], &["expiration", &expiration]]);
    let reply =
        http::with_body(&at.relay, "PUT", "/upload", &[("Authorization", &token)], &body).await;
    assert_eq!(reply.status, 200, "{reply:?}");

    let note = events::event(author, 1, "", &[&["x", &hash]], events::now());
    RawClient::connect(&at.topic_url("den")).await.publish_accepted(&note).await;
    (hash, note)
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_authors_takes_over_files_and_grants_nothing() {
    let author = Keys::generate();
    let old = builder("old").start().await;
    run(&old, "topic create den --private").await;
    let (kept, note) = share_file(&old, &author, "a").await;

    let mut new = builder("new").set("files", "others_bytes", "1000").start().await;
    let invite = old.command(&["topic", "invite", "den"]).await.stdout;
    run(&new, &format!("topic join {invite}")).await;
    new.wait_for_neighbors("den", 1, SOON).await;
    assert_says(&new, "topic sync den", &["files.others_bytes"]).await;
    let refusal = old.command(&["can-retire"]).await;
    assert_eq!(refusal.code, Some(1), "{refusal:?}");

    new.interrupt().await;
    let authors = list(&npub(&author));
    let new = new.restart_with(|builder| builder.set("files", "keep_authors", &authors)).await;
    new.wait_for_neighbors("den", 1, SOON).await;
    assert_says(&new, "topic sync den", &["den is in sync"]).await;
    run(&old, "can-retire").await;

    let (other, _) = share_file(&old, &Keys::generate(), "b").await;
    assert_says(&new, "topic sync den", &["files.others_bytes"]).await;
    let is_stored = |hash| new.data_dir().join("files").join(hash).exists();
    assert_eq!([kept, other].map(is_stored), [true, false]);

    let mut page = RawClient::connect_from_page(&new.url(), "https://other.example").await;
    page.authenticate(&author, &new.url()).await;
    assert!(!reads(&mut page, &note).await);
    assert!(reads(&mut RawClient::connect(&new.url()).await, &note).await);
    assert_eq!(states(&new, &npub(&author)).await, "");
}
