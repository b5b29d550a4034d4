//! Tests a private topic as a group (NIP-29): its state, its members, and what cannot forge or reveal them.

use std::fs;

use nostr_gateway_tests::{Gateway, RawClient, events, http};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};

use crate::{
    private_people::{friend, run},
    private_topics::{builder, home, invite, publish},
};

const STATE: [u16; 3] = [39_000, 39_001, 39_002];
const SITE: &str = "https://chachi.chat";

async fn room(at: &Gateway, topic: &str) -> Value {
    at.command(&["topic", "show", topic, "--json"]).await.json()["room"].take()
}

async fn room_id(at: &Gateway, topic: &str) -> String {
    room(at, topic).await["id"].as_str().unwrap().to_owned()
}

async fn document(address: &str, path: &str, headers: &[(&str, &str)]) -> Value {
    let headers = [headers, &[("Accept", "application/nostr+json")]].concat();
    serde_json::from_str(&http::request(address, "GET", path, &headers).await.body).unwrap()
}

fn has_room(document: &Value) -> bool {
    let is_listed = document["supported_nips"].as_array().unwrap().contains(&json!(29));
    assert_eq!(is_listed, document["self"].is_string(), "{document}");
    is_listed
}

fn tagged(keys: &Keys, kind: u16, id: &str) -> Event {
    events::event(keys, kind, "", &[&[if kind >= 30_000 { "d" } else { "h" }, id]], events::now())
}

fn npub(keys: &Keys) -> String {
    keys.public_key().to_bech32().unwrap()
}

/// A subscription to the list of members.
struct MemberList {
    client: RawClient,
    newest: Value,
}

impl MemberList {
    async fn at(gateway: &Gateway) -> Self {
        let mut client = RawClient::connect(&gateway.topic_url("den")).await;
        let newest = client.req("members", &[json!({"kinds": [39_002]})]).await.remove(0);
        Self { client, newest }
    }

    async fn becomes(&mut self, people: &[&Keys]) {
        let mut keys = Vec::from_iter(people.iter().map(|keys| keys.public_key().to_hex()));
        keys.sort();
        let wanted = Vec::from_iter(keys.iter().map(|key| json!(["p", key])));
        while self.newest["tags"].as_array().unwrap()[1..] != wanted {
            let next = self.client.live("members").await;
            assert!(next["created_at"].as_u64() > self.newest["created_at"].as_u64(), "{next}");
            self.newest = next;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_id_belongs_to_the_topic_and_not_to_its_name() {
    let first = home(None).await;
    let second = home(None).await;
    let mut both = friend(&first, "both").await;
    run(&both, &format!("topic join {} --as attic", invite(&second, true).await)).await;
    let ids = [room_id(&first, "den").await, room_id(&second, "den").await];
    assert_ne!(ids[0], ids[1]);
    let key = document(&both.relay, "/topic/den", &[]).await["self"].take();
    assert_ne!(key, document(&first.relay, "/topic/den", &[]).await["self"]);

    run(&first, "topic rotate den").await;
    both.interrupt().await;
    let both = both.restart().await;
    assert_eq!(room_id(&first, "den").await, ids[0]);
    assert_eq!([room_id(&both, "den").await, room_id(&both, "attic").await], ids);
    assert_eq!(key, document(&both.relay, "/topic/den", &[]).await["self"]);
    assert!(room(&both, "town").await.is_null());
    run(&both, "topic leave den").await;
    assert!(!has_room(&document(&both.relay, "/topic/den", &[]).await));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_query_gets_the_state_that_it_names() {
    let at = home(None).await;
    let id = room_id(&at, "den").await;
    let key = document(&at.relay, "/topic/den", &[]).await["self"].take();
    let mut client = RawClient::connect(&at.topic_url("den")).await;
    client.publish_accepted(&tagged(&Keys::generate(), 39_000, "other")).await;
    let state = client.stored_ids(&[json!({"authors": [key]}), json!({"#d": [id]})]).await;
    assert_eq!(state.len(), 3);
    for (filter, count) in [
        (json!({"kinds": STATE}), 4),
        (json!({"kinds": [39_000], "limit": 1}), 1),
        (json!({"kinds": STATE, "limit": 0}), 0),
        (json!({"ids": state}), 3),
        (json!({"#d": ["other"]}), 1),
        (json!({}), 1),
    ] {
        let mut ids = client.stored_ids(std::slice::from_ref(&filter)).await;
        ids.sort();
        assert_eq!(ids.len(), count, "{filter}");
        assert_eq!(client.negentropy(&filter, &[]).await.unwrap().only_there, ids, "{filter}");
    }
    assert_eq!(client.count(&[json!({"kinds": STATE, "limit": 1})]).await, 4);
    for url in [at.url(), at.topic_url("town")] {
        assert!(
            RawClient::connect(&url).await.stored_ids(&[json!({"ids": state})]).await.is_empty()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_list_follows_a_ban_and_its_end() {
    let at = home(None).await;
    let writer = Keys::generate();
    let mut list = MemberList::at(&at).await;
    publish(&at, &[tagged(&writer, 9, "x")]).await;
    list.becomes(&[&writer]).await;
    run(&at, &format!("ban {}", npub(&writer))).await;
    list.becomes(&[]).await;
    run(&at, &format!("unban {}", npub(&writer))).await;
    list.becomes(&[&writer]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_follows_writers_guests_owners_and_removals() {
    let admin = builder("A", None).set("relay", "phone_listen", "'127.0.0.1:0'").start().await;
    run(&admin, "topic create den --private").await;
    let bob = friend(&admin, "Bob").await;
    let [chatter, painter, guest, owner] = [(); 4].map(|()| Keys::generate());
    let mut at_admin = MemberList::at(&admin).await;
    let mut at_bob = MemberList::at(&bob).await;
    let mut on_root = RawClient::connect(&admin.url()).await;
    on_root.req("state", &[json!({"kinds": STATE})]).await;

    publish(&bob, &[tagged(&chatter, 9, "x"), tagged(&painter, 20, "x")]).await;
    at_admin.becomes(&[&chatter, &painter]).await;
    let allowed = run(&admin, &format!("topic allow den {}", npub(&guest))).await;
    assert!(allowed.contains("its room: naddr1"), "{allowed}");
    publish(&admin, &[tagged(&guest, 9, "x")]).await;
    at_bob.becomes(&[&chatter, &painter, &guest]).await;
    admin.add_owner(&owner).await;
    at_admin.becomes(&[&chatter, &painter, &guest, &owner]).await;
    run(&admin, &format!("topic disallow den {}", npub(&guest))).await;
    at_bob.becomes(&[&chatter, &painter]).await;
    run(&bob, "topic leave den").await;
    run(&bob, &format!("topic join {}", invite(&admin, true).await)).await;
    MemberList::at(&bob).await.becomes(&[&chatter, &painter]).await;
    run(&admin, "topic remove den Bob").await;
    at_admin.becomes(&[&owner]).await;
    on_root.expect_silence().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_client_nor_a_member_can_forge_the_state() {
    let at = home(None).await;
    let member = friend(&at, "member").await;
    let id = room_id(&at, "den").await;
    let keys = Keys::generate();
    let kinds = [9_000, 9_005, 9_020, 9_022, 39_000, 39_002, 39_005];
    let forged = kinds.map(|kind| tagged(&keys, kind, &id));
    for url in [at.url(), at.topic_url("den")] {
        let mut client = RawClient::connect(&url).await;
        for event in &forged {
            client.publish_rejected(event, "restricted").await;
        }
        client.publish_rejected(&tagged(&keys, 9_021, &id), "duplicate").await;
    }

    let filter = [json!({"authors": [keys.public_key()]})];
    let mut reader = RawClient::connect(&at.topic_url("den")).await;
    reader.req("live", &filter).await;
    let file = member.data_dir().join("forged.jsonl");
    fs::write(&file, forged.each_ref().map(events::json).join("\n")).unwrap();
    run(&member, &format!("import {} --topic den", file.display())).await;
    run(&at, "topic sync den").await;
    assert_eq!(run(&at, "export --topic den").await.lines().count(), forged.len());

    let mut ordinary = Vec::from(kinds.map(|kind| tagged(&keys, kind, "other")));
    ordinary.extend([tagged(&keys, 9_021, "other"), tagged(&keys, 9, &id)]);
    publish(&at, &ordinary).await;
    for event in &ordinary {
        assert_eq!(reader.live("live").await["id"], event.id.to_hex());
    }
    for url in [at.url(), at.topic_url("den")] {
        let mut client = RawClient::connect(&url).await;
        assert_eq!(client.stored_ids(&filter).await.len(), ordinary.len());
        assert_eq!(client.count(&filter).await, ordinary.len() as u64);
        assert_eq!(
            client.negentropy(&filter[0], &[]).await.unwrap().only_there.len(),
            ordinary.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_readers_learn_of_the_room() {
    let operator = Keys::generate().public_key().to_hex();
    let at = builder("A", None)
        .open_access()
        .set("relay", "pubkey", &format!("'{operator}'"))
        .set("relay", "phone_listen", "'127.0.0.1:0'")
        .table("[[private_topic]]\nname = 'mirror'\nreplicas = true")
        .start()
        .await;
    run(&at, "topic create den --private").await;
    run(&at, "topic create mirror --private").await;
    for path in ["/", "/topic/town", "/topic/mirror"] {
        let plain = document(&at.relay, path, &[]).await;
        assert!(!has_room(&plain) && plain["pubkey"] == operator, "{plain}");
    }
    let site = [("Origin", SITE)];
    let remote = [site[0], ("X-Forwarded-For", "203.0.113.7")];
    for headers in [&site[..], &remote] {
        let unknown = document(&at.relay, "/topic/attic", headers).await.to_string();
        assert_eq!(
            document(&at.relay, "/topic/den", headers).await.to_string(),
            unknown.replace("attic", "den")
        );
    }
    let mut page = RawClient::connect_from_page(&at.topic_url("den"), SITE).await;
    page.refused_req("state", &[json!({"kinds": STATE})]).await;
    page.publish_rejected(
        &tagged(&Keys::generate(), 9_021, &room_id(&at, "den").await),
        "restricted",
    )
    .await;

    let step = format!("nostr-gateway topic allow 'den' {SITE}");
    assert!(run(&at, "topic show den").await.contains(&step));
    let link = format!(
        "{SITE}/ws%3A%2F%2F{}%2Ftopic%2Fden/{}",
        at.relay.replace(':', "%3A"),
        room_id(&at, "den").await
    );
    assert!(run(&at, &format!("topic allow den {SITE}")).await.ends_with(&link));
    assert!(!run(&at, "topic show den").await.contains(&step));
    assert_eq!(page.req("state", &[json!({"kinds": STATE})]).await.len(), 3);
    assert!(has_room(&document(&at.relay, "/topic/den", &site).await));
    assert!(!has_room(&document(&at.relay, "/topic/den", &remote).await));

    let guest = at.command(&["topic", "allow", "den", &operator, "--json"]).await.json();
    let phone = guest["url"].as_str().unwrap().split('/').nth(2).unwrap();
    let key = document(&at.relay, "/topic/den", &remote).await["self"].take();
    assert_eq!(document(phone, "/topic/den", &[]).await["pubkey"], key);
    assert!(has_room(&document(phone, "/topic/attic", &[]).await));
    assert!(!has_room(
        &document(&at.relay, "/topic/den", &[("Origin", "https://other.example")]).await
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_lowercases_urls_reaches_the_room_and_no_other_topic() {
    let at = home(None).await;
    // `town` is public, and `den` is private.
    for name in ["Town", "Den"] {
        run(&at, &format!("topic create {name} --private")).await;
        let id = room_id(&at, name).await;
        let url = format!("ws://{}/room/{id}/", at.relay);
        assert!(RawClient::try_connect_with(&url, &[("Origin", SITE)]).await.is_err());
        let link = run(&at, &format!("topic allow {name} {SITE}")).await;
        assert!(link.ends_with(&format!("%2Froom%2F{id}/{id}")), "{link}");

        let message = tagged(&Keys::generate(), 9, &id);
        let mut astray = RawClient::connect(&at.topic_url(&name.to_lowercase())).await;
        astray.publish_accepted(&message).await;
        astray.assert_stored(&[]).await;
        RawClient::connect_from_page(&url, SITE).await.publish_accepted(&message).await;
        RawClient::connect(&at.topic_url(name)).await.assert_stored(&[message.id.to_hex()]).await;
    }
}
