//! Commands that show where events went.

use clap::Args;
use serde::{Deserialize, Serialize};

use super::{inbox_state, lists};
use crate::{
    commands::{Audited, Command, CommandError, Context, events::event_id, format::joined},
    owners::{DeliveryStatus, EventLocation, SharingStatus, TopicReach},
    page::Role,
    plural::pluralize,
    upstream::StreamVerdict,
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
        Ok(gateway.running()?.owners.locate(event_id(&self.id)?, self.brief).await?)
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
    let local = event.local.as_ref().map(|why| format!("only on this gateway: {}", why.text));
    let topics =
        event.topics.iter().map(|TopicReach { name, private, neighbors, received, unknown }| {
            let state = match (neighbors, unknown) {
                (0, _) => "no neighbors now; they get it when they connect".to_owned(),
                (_, 0) => format!("{received} of {neighbors} neighbors have it"),
                _ => {
                    format!("{received} of {neighbors} neighbors have it, {unknown} did not answer")
                }
            };
            format!("{}topic {name}: {state}", if *private { "private " } else { "" })
        });
    let deliveries = event.deliveries.iter().map(delivery);
    let mut lines: Vec<_> = local.into_iter().chain(topics).chain(deliveries).collect();
    for StreamVerdict { name, url, not_sent } in &event.streams {
        let state =
            not_sent.as_ref().map_or("selected; no refusal is recorded".to_owned(), |why| {
                format!("not sent: {why}")
            });
        lines.push(format!("stream {name}, {url}: {state}"));
    }
    if lines.is_empty() {
        lines.push("in no topic; streams may send it, but no answer is recorded".to_owned());
    }
    lines
}

fn delivery(DeliveryStatus { by, to, state, detail, .. }: &DeliveryStatus) -> String {
    let place = match by.as_str() {
        "inbox" => "inbox of",
        "outbox" => "relays of",
        _ => "relay",
    };
    let detail = if detail.is_empty() { String::new() } else { format!(" ({detail})") };
    format!("{place} {to}: {state}{detail}")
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
        rows.extend(owner.shrunk.iter().filter_map(lists::warning).map(|line| ("warning", line)));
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
    if !sharing.undelivered.is_empty() {
        rows.push((
            "deliveries",
            format!("{} pending, {} failed", sharing.pending, sharing.failed),
        ));
        rows.extend(
            sharing
                .undelivered
                .iter()
                .map(|one| ("", format!("{}, event {}", delivery(one), one.id))),
        );
    }
    rows
}
