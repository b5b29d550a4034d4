//! Commands that show where events went, and that send one on.

use std::collections::BTreeSet;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::inbox_state;
use crate::{
    commands::{
        Audited, Command, CommandError, Context,
        events::event_id,
        format::{escaped, joined, plain},
        preview::relay_name,
    },
    gossip::MailReach,
    owners::SharingStatus,
    page::Role,
    plural::pluralize,
    store::owners::deliveries::Channel,
    ways::{DeliveryStatus, EventLocation, WaitingEvents},
    ways::{StreamVerdict, TopicReach},
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Where {
    /// The event: 64 hex digits, note1… or nevent1…
    id: String,
    /// Do not ask neighbors and streams. The page needs only the audience of its notes.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    brief: bool,
}

impl Command for Where {
    const NAME: &str = "owner where";
    type Reply = EventLocation;

    async fn run(&self, gateway: &Context) -> Result<EventLocation, CommandError> {
        Ok(gateway.running()?.ways.locate(event_id(&self.id)?, self.brief).await?)
    }

    fn audit(&self, _: Option<&EventLocation>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, event: &EventLocation) -> String {
        let from = event.from.as_ref().map(|from| format!(", from {from}")).unwrap_or_default();
        let peer = event
            .peer
            .as_ref()
            .map(|peer| format!(", delivered by peer {peer}"))
            .unwrap_or_default();
        format!(
            "kind {} by {}{from}{peer}\n{}\n",
            event.kind,
            event.author,
            destinations(event).join("\n")
        )
    }
}

fn destinations(event: &EventLocation) -> Vec<String> {
    // Besides topics that were left, the only one that a local event can be in is that of replicas.
    let is_copied = event.topics.iter().any(|topic| topic.private && !topic.left);
    let place = if is_copied { "this gateway and its replicas" } else { "this gateway" };
    let is_at_relay = event.deliveries.iter().any(|delivery| delivery.state == "delivered");
    let state =
        if is_at_relay { "not shared by itself".to_owned() } else { format!("only on {place}") };
    let local = event.local.as_ref().map(|why| format!("{state}: {}", why.text));
    let topics =
        event.topics.iter().flat_map(|topic| [reach(topic)].into_iter().chain(mail(topic)));
    let deliveries = event.deliveries.iter().map(delivery);
    let mut lines: Vec<_> = local.into_iter().chain(topics).chain(deliveries).collect();
    for StreamVerdict { name, url, not_sent, is_unknown, .. } in &event.streams {
        let state = match not_sent {
            Some(why) => format!("not sent: {why}"),
            None if *is_unknown => "selected; whether this relay got it is not recorded".to_owned(),
            None => "selected; no refusal is recorded".to_owned(),
        };
        lines.push(format!("stream {name}, {url}: {state}"));
    }
    if lines.is_empty() {
        lines.push("in no topic; streams may send it, but no answer is recorded".to_owned());
    }
    lines.extend(event.waits.iter().map(ToString::to_string));
    lines
}

fn reach(topic: &TopicReach) -> String {
    let TopicReach { name, private, neighbors, received, unknown, files_lacking, paused, .. } =
        topic;
    let mut state = match (paused, neighbors, unknown) {
        _ if topic.left => "left, so it is not sent".to_owned(),
        (Some(why), _, _) if *received == 0 => why.clone(),
        (_, 0, _) if !topic.mail.is_empty() => "no neighbors now".to_owned(),
        (_, 0, _) => "no neighbors now; they get it when they connect".to_owned(),
        (_, _, 0) => format!("{received} of {neighbors} neighbors have it"),
        _ => format!("{received} of {neighbors} neighbors have it, {unknown} did not answer"),
    };
    if *files_lacking > 0 && *received > 0 {
        state += &format!(", but none has {files_lacking} of its files");
    }
    format!("{}topic {name}: {state}", if *private { "private " } else { "" })
}

fn mail(topic: &TopicReach) -> Vec<String> {
    let line =
        |reach: &MailReach| format!("mail for {}: {}", plain(&reach.name), escaped(&reach.text));
    let mut lines = Vec::from_iter(topic.mail.iter().map(line));
    if !lines.is_empty() && topic.files_lacking > 0 {
        lines.push("mail carries no files; they wait for a direct connection".to_owned());
    }
    lines
}

fn delivery(DeliveryStatus { by, to, state, detail, .. }: &DeliveryStatus) -> String {
    let place = match by {
        Channel::Inbox => "inbox of",
        Channel::Outbox => "relays of",
        Channel::Relay | Channel::Stream => "relay",
    };
    let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
    format!("{place} {to}: {state}{detail}")
}

/// Sends an owner's event to relays. It names them, so that none gets it that the user was not shown.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerSend {
    id: String,
    relays: BTreeSet<String>,
}

impl Command for OwnerSend {
    const NAME: &str = "owner send";
    type Reply = EventLocation;

    fn new_relays(&self) -> Vec<String> {
        self.relays.iter().cloned().collect()
    }

    async fn run(&self, gateway: &Context) -> Result<EventLocation, CommandError> {
        let ways = &gateway.running()?.ways;
        let id = event_id(&self.id)?;
        ways.send(id, &self.relays).await?;
        Ok(ways.locate(id, false).await?)
    }

    fn audit(&self, reply: Option<&EventLocation>) -> Audited {
        let relays = Vec::from_iter(self.relays.iter().flat_map(|url| relay_name(url)));
        Some(("owner_send", json!({ "id": reply.map(|reply| reply.id), "relays": relays })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Waiting {}

impl Command for Waiting {
    const NAME: &str = "waiting";
    type Reply = WaitingEvents;

    async fn run(&self, gateway: &Context) -> Result<WaitingEvents, CommandError> {
        Ok(gateway.running()?.ways.waiting().await?)
    }

    fn audit(&self, _: Option<&WaitingEvents>) -> Audited {
        None
    }

    fn text(
        &self,
        WaitingEvents { total, is_partial, events, failed, topics }: &WaitingEvents,
    ) -> String {
        let mut text = String::new();
        for event in events {
            text += &format!("{}\n  {}\n", event.id, escaped(&event.to_string()));
        }
        match total - events.len() {
            _ if *total == 0 && topics.is_empty() && !is_partial => text += "no event is waiting\n",
            0 => {}
            more => text += &format!("and {more} more\n"),
        }
        for topic in topics {
            let kind = if topic.is_public { "topic" } else { "private topic" };
            text += &format!("{kind} {}: {}\n", topic.name, topic.reason);
            text.extend(topic.events.iter().map(|id| format!("  {id}\n")));
        }
        if *is_partial {
            text += "more may wait; the rest was not searched\n";
        }
        if !failed.is_empty() {
            text += "\nfailed deliveries, newest first:\n";
        }
        for one in failed {
            text += &format!("{}\n  {}\n", one.id, escaped(&delivery(one)));
        }
        text
    }
}

/// The part of `status` about what was shared.
#[derive(Clone, Serialize, Deserialize)]
pub struct Sharing {}

impl Command for Sharing {
    const NAME: &str = "owner status";
    type Reply = SharingStatus;

    async fn run(&self, gateway: &Context) -> Result<SharingStatus, CommandError> {
        Ok(gateway.running()?.owners.status().await?)
    }

    fn audit(&self, _: Option<&SharingStatus>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

/// Names and values of the lines for `status`.
pub fn status_rows(sharing: &SharingStatus) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for owner in &sharing.owners {
        rows.push(("owner", format!("{}, inbox {}", owner.npub, inbox_state(&owner.inbox))));
        if owner.unfetched_messages > 0 {
            let messages = pluralize(owner.unfetched_messages, "direct message", "direct messages");
            rows.push(("", format!("{messages} that no client has fetched yet")));
        }
    }
    if let Some(event) = &sharing.last_event {
        rows.push(("last event", event.id.to_string()));
        rows.extend(destinations(event).into_iter().map(|line| ("", line)));
    }
    if !sharing.local.is_empty() {
        let counts =
            sharing.local.iter().map(|(why, count)| format!("{count} {}", why.replace('_', " ")));
        rows.push(("not shared", joined(counts)));
    }
    if let Some(npub) = &sharing.possible_owner {
        rows.push(("", format!("is this you? nostr-gateway owner add {npub}")));
    }
    rows
}
