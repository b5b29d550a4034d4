//! Starts the members of the private topic `den`, restores them, and checks what they and their clients can read.

use std::fs;

use nostr_gateway_tests::{
    CommandResult, Gateway, GatewayBuilder, RawClient, events, free_port, poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    common::sharing::{builder, npub},
    private_people::{SOON, members_until, run},
    private_topics::{held, publish},
};

/// A relay hint that names the private topic at another gateway.
pub const HINT: &str = "ws://127.0.0.1:4869/topic/den";

/// Keeps the ports across restarts, so that members find each other again without discovery.
pub fn with_fixed_ports(builder: GatewayBuilder) -> GatewayBuilder {
    let keys =
        [("endpoint", "bind"), ("relay", "listen"), ("relay", "phone_listen"), ("admin", "listen")];
    keys.into_iter().fold(builder, |builder, (section, key)| {
        builder.set(section, key, &format!("'127.0.0.1:{}'", free_port()))
    })
}

pub fn machine(name: &str) -> GatewayBuilder {
    with_fixed_ports(builder(name)).set("sync", "interval_s", "5")
}

/// Starts a gateway, and creates the topic.
pub async fn admin_on(builder: GatewayBuilder) -> Gateway {
    let gateway = builder.start().await;
    run(&gateway, "topic create den --private").await;
    gateway
}

pub async fn admin() -> Gateway {
    admin_on(machine("admin")).await
}

/// Invites a gateway by name, and waits until it is a neighbor.
pub async fn admit(admin: &Gateway, gateway: &Gateway, name: &str) {
    let invite = run(admin, &format!("topic invite den --for {name}")).await;
    run(gateway, &format!("topic join {invite}")).await;
    meets(gateway, admin).await;
    meets(admin, gateway).await;
}

/// Starts members, and waits until each has met all others.
pub async fn members<const N: usize>(admin: &Gateway, names: [&str; N]) -> [Gateway; N] {
    let mut all = Vec::new();
    for name in names {
        let member = machine(name).start().await;
        admit(admin, &member, name).await;
        for earlier in &all {
            meets(earlier, &member).await;
            meets(&member, earlier).await;
        }
        all.push(member);
    }
    all.try_into().ok().unwrap()
}

pub async fn json_of(gateway: &Gateway, line: &str) -> Value {
    gateway.command(&Vec::from_iter(line.split(' ').chain(["--json"]))).await.json()
}

/// The entry of a gateway in the reply of `topic members`, or null.
pub fn entry_of<'a>(list: &'a Value, member: &Gateway) -> &'a Value {
    let mut members = list["members"].as_array().unwrap().iter();
    members.find(|entry| entry["id"] == member.endpoint).unwrap_or(&Value::Null)
}

/// Waits until `other` is a neighbor that has completed a handshake.
pub async fn meets(gateway: &Gateway, other: &Gateway) {
    members_until(gateway, "two members meet", |list| {
        let entry = entry_of(list, other);
        entry["online"] == true && entry["has_secret"] == true
    })
    .await;
}

pub async fn is_paused(gateway: &Gateway) -> bool {
    !json_of(gateway, "topic members den").await["paused"].is_null()
}

/// Publishes a note of a new author in the topic.
pub async fn post(gateway: &Gateway, text: &str) -> Event {
    let note = events::note(&Keys::generate(), text);
    publish(gateway, std::slice::from_ref(&note)).await;
    note
}

pub async fn has(gateway: &Gateway, event: &Event) -> bool {
    held(gateway).await.contains(&event.id.to_hex())
}

pub async fn gets(gateway: &Gateway, event: &Event) {
    let what = format!("{:?} arrives", event.content);
    poll_until(&what, SOON, async || has(gateway, event).await.then_some(())).await;
}

/// Lets both sides reconcile, and checks that the receivers still lack the event.
pub async fn assert_withheld(event: &Event, sender: &Gateway, receivers: &[&Gateway]) {
    for gateway in [sender].iter().chain(receivers) {
        // It fails without a neighbor, and with one that withholds events.
        gateway.command(&["topic", "sync", "den"]).await;
    }
    for receiver in receivers {
        assert!(!has(receiver, event).await, "{:?} has arrived", event.content);
    }
}

/// Stops the gateway, and restores a backup over its data.
pub async fn restore_in_place(gateway: &mut Gateway, file: &str) -> CommandResult {
    stop(gateway).await;
    let restored = gateway.command(&["restore", file, "--force"]).await;
    restored.assert_success();
    restored
}

/// Stops the gateway, and deletes its data except for the key of the secrets.
pub async fn lose_data(gateway: &mut Gateway) {
    stop(gateway).await;
    for entry in fs::read_dir(gateway.data_dir()).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            fs::remove_dir_all(entry.path()).unwrap();
        } else if entry.file_name() != "secrets.key" {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

/// Restores a backup as on a new machine with the same configuration and address. The gateway stays stopped.
pub async fn move_to_new_machine(gateway: &mut Gateway, file: &str) -> CommandResult {
    lose_data(gateway).await;
    restore_in_place(gateway, file).await
}

async fn stop(gateway: &mut Gateway) {
    if gateway.is_running() {
        assert!(gateway.interrupt().await.success());
    }
}

/// The entries of `access list` that `wanted` selects, as sorted lines of role and holder.
pub async fn rights(gateway: &Gateway, wanted: impl Fn(&Value) -> bool) -> Vec<String> {
    let list = json_of(gateway, "access list").await;
    let selected = list["rights"].as_array().unwrap().iter().filter(|right| wanted(right));
    let line = |right: &Value| {
        format!("{} {}", right["role"].as_str().unwrap(), right["holder"].as_str().unwrap())
    };
    sorted(selected.map(line))
}

pub async fn unconfirmed(gateway: &Gateway) -> Vec<String> {
    rights(gateway, |right| right["unconfirmed"] == true).await
}

pub fn sorted(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines = Vec::from_iter(lines);
    lines.sort();
    lines
}

/// The configuration of the topic with these readers.
pub fn readers_table(readers: &[&Keys]) -> String {
    let readers = Vec::from_iter(readers.iter().map(|keys| npub(keys)));
    format!("[[private_topic]]\nname = 'den'\nreaders = {readers:?}")
}

/// Whether a request for the event is answered with it.
async fn is_served(client: &mut RawClient, event: &Event) -> bool {
    client.send(&json!(["REQ", "probe", {"ids": [event.id]}])).await;
    let answer = client.wait_for(|message| message[1] == "probe", "the answer to a REQ").await;
    answer.starts_with(r#"["EVENT""#)
}

/// Whether a key reads the event on the port for phones, at the topic's URL or at `/`.
pub async fn phone_reads(gateway: &Gateway, keys: &Keys, event: &Event) -> bool {
    let mut status = json_of(gateway, "phone status").await;
    // As it is on a new machine.
    if status["on"] == false {
        status = json_of(gateway, "phone on").await;
    }
    let root = status["urls"][0].as_str().unwrap();
    for url in [format!("{root}/topic/den"), root.to_owned()] {
        let mut phone = RawClient::connect(&url).await;
        let challenge = phone.next_challenge().await;
        let (is_accepted, _) = phone.send_auth(&events::auth(keys, &url, &challenge)).await;
        if is_accepted && is_served(&mut phone, event).await {
            return true;
        }
    }
    false
}

/// Whether a web page reads the event, at the topic's URL or at `/`.
pub async fn site_reads(gateway: &Gateway, origin: &str, event: &Event) -> bool {
    for url in [gateway.topic_url("den"), gateway.url()] {
        if is_served(&mut RawClient::connect_from_page(&url, origin).await, event).await {
            return true;
        }
    }
    false
}

/// Whether a key reads the event from a web page that is not allowed itself.
pub async fn reader_reads(gateway: &Gateway, keys: &Keys, event: &Event) -> bool {
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://other.example").await;
    page.authenticate(keys, &gateway.url()).await;
    is_served(&mut page, event).await
}

/// A reply whose relay hint names the private topic.
pub fn answer_to(author: &Keys, target: &Event) -> Event {
    let tags: &[&[&str]] = &[&["e", &target.id.to_hex(), HINT, "root"]];
    events::event(author, 1, &format!("re: {}", target.content), tags, events::now())
}

/// Publishes an answer that must wait for its target.
pub async fn publish_waiting(client: &mut RawClient, answer: &Event) {
    let (is_accepted, text) = client.publish(answer).await;
    assert!(is_accepted && text.contains("may be private"), "{text:?} for {answer:?}");
}

/// The ids of the events in one queue of `waiting`, sorted.
pub async fn waiting_in(gateway: &Gateway, queue: &str) -> Vec<String> {
    let reply = json_of(gateway, "waiting").await;
    let waits = reply["events"].as_array().unwrap().iter().filter(|wait| wait["queue"] == queue);
    sorted(waits.map(|wait| wait["id"].as_str().unwrap().to_owned()))
}

/// Waits until exactly these events are in the review queue, and returns its entries.
pub async fn in_review(gateway: &Gateway, expected: &[&Event]) -> Vec<Value> {
    let expected = events::ids(expected.iter().copied());
    poll_until("the review queue has exactly these events", SOON, async || {
        let held = json_of(gateway, "review list").await["held"].as_array().unwrap().clone();
        let ids = held.iter().map(|entry| entry["event"]["id"].as_str().unwrap().to_owned());
        (sorted(ids) == expected).then_some(held)
    })
    .await
}
