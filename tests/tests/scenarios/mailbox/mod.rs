//! Tests the mailbox with real gateways, and with relays that share no code with them.

mod delivery;
mod people;
mod relays;

use nostr_gateway_tests::{
    Gateway, RawClient,
    scripted::{Habits, Script, ScriptedRelay},
};
use serde_json::{Value, json};

use crate::{
    private_people::{friend, members_until, run},
    private_topics::home,
};

const MAIL: u16 = 34_869;

pub async fn start_relay() -> ScriptedRelay {
    let habits = Habits { replaces_versions: true, ..Habits::default() };
    ScriptedRelay::start(Script { habits, ..Script::default() }).await
}

/// An admin and members with these names, who run, and all know each other's mailboxes at these relays.
pub async fn friends<const N: usize>(
    names: [&str; N],
    relays: &[String],
) -> (Gateway, [Gateway; N]) {
    let admin = home(None).await;
    let mut members = Vec::new();
    for name in names {
        members.push(friend(&admin, name).await);
    }
    for gateway in members.iter().chain([&admin]) {
        run(gateway, &format!("topic mailbox den {}", relays.join(" "))).await;
    }
    for gateway in members.iter().chain([&admin]) {
        mail_until(gateway, N, "collected").await;
    }
    (admin, members.try_into().ok().unwrap())
}

/// Waits until the mail for exactly so many members has this state.
async fn mail_until(gateway: &Gateway, count: usize, state: &str) {
    members_until(gateway, &format!("the mail for {count} members is {state}"), |list| {
        let members = list["mailbox"]["members"].as_array().unwrap();
        members.iter().filter(|mail| mail["state"] == state).count() == count
    })
    .await;
}

/// The slots at a relay that are not blank.
async fn filled_slots(url: &str) -> Vec<Value> {
    let mut slots = RawClient::connect(url).await.req("all", &[json!({"kinds": [MAIL]})]).await;
    slots.retain(|slot| slot["content"] != "");
    slots
}
