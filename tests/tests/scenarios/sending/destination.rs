//! The far end of each way out.

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, free_port};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::support::{TIMEOUT, builder, eventually, keep_file, publish, run};

/// A gateway that restarts in place.
pub struct Node(Option<Gateway>);

impl Node {
    /// Starts a gateway with fixed ports, which also outlast the restart of a restore.
    pub async fn start(mut builder: GatewayBuilder) -> Self {
        for (section, key) in [("relay", "listen"), ("admin", "listen"), ("endpoint", "bind")] {
            builder = builder.set(section, key, &format!("'127.0.0.1:{}'", free_port()));
        }
        Self(Some(builder.start().await))
    }

    pub async fn stop(&mut self) {
        if self.is_running() {
            assert!(self.interrupt().await.success());
        }
    }

    pub async fn resume(&mut self) {
        if !self.is_running() {
            self.0 = Some(self.0.take().unwrap().restart_with(keep_file).await);
        }
    }
}

impl std::ops::Deref for Node {
    type Target = Gateway;

    fn deref(&self) -> &Gateway {
        self.0.as_ref().unwrap()
    }
}

impl std::ops::DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Gateway {
        self.0.as_mut().unwrap()
    }
}

/// Starts another member of `town`.
pub async fn neighbor(gateway: &Gateway) -> Node {
    let peers = format!("['{}']", gateway.as_peer().await);
    let member = Node::start(builder("member").set("discovery", "peers", &peers)).await;
    gateway.wait_for_neighbors("town", 1, TIMEOUT).await;
    member
}

/// Starts a gateway with an inbox for this user, and gives the card to the sender.
pub async fn inbox(sender: &Gateway, user: &Keys) -> Node {
    let recipient = Node::start(builder("recipient").set("inbox", "direct", "true")).await;
    let (key, address) = (user.public_key().to_hex(), format!("127.0.0.1:{}", free_port()));
    let card = recipient.command(&["inbox", "on", &key, "--address", &address]).await.json();
    let card = events::sign(user, &card);

    publish(&recipient.url(), &card).await;
    let is_open = async || run(&recipient, "owner list").await.contains("open;");
    assert!(eventually(is_open).await, "the inbox stays closed");
    publish(&sender.topic_url("town"), &card).await;
    recipient
}

/// Creates the private topic `den`, and starts a second member. Both have their mailboxes at the relay.
pub async fn mail_member(admin: &Gateway, relay: &ScriptedRelay) -> Node {
    run(admin, "topic create den --private").await;
    let invite = admin.command_after_edit(&["topic", "invite", "den"]).await.stdout;
    let member = Node::start(builder("member").topics(&[])).await;
    run(&member, &format!("topic join {}", invite.trim())).await;
    member.wait_for_neighbors("den", 1, TIMEOUT).await;

    for gateway in [admin, &member] {
        run(gateway, &format!("topic mailbox den {}", relay.url())).await;
    }
    for gateway in [admin, &member] {
        wait_for_mail(gateway, "collected").await;
    }
    member
}

pub async fn wait_for_mail(gateway: &Gateway, state: &str) {
    let has_state = async || {
        let list = gateway.command_after_edit(&["topic", "members", "den", "--json"]).await.json();
        list["mailbox"]["members"][0]["state"] == state
    };
    assert!(eventually(has_state).await, "the mail is not {state}");
}

/// Returns the ids of those events that the client can read.
pub async fn readable(client: &mut RawClient, events: &[Event]) -> Vec<String> {
    client.stored_ids(&[json!({"ids": events::ids(events)})]).await
}
