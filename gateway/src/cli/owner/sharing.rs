//! `nostr-gateway where`, and the part of `status` about what was shared.

use std::process::ExitCode;

use clap::Args;
use serde_json::Value;

use super::{inbox, lists, show};
use crate::{
    admin::api::OwnerRequest,
    cli::{
        GlobalArgs, Output,
        json_fields::{list, number, text},
    },
    plural::pluralize,
};

#[derive(Debug, Args)]
pub struct WhereArgs {
    /// The event: 64 hex digits, note1… or nevent1…
    id: String,
    #[command(flatten)]
    output: Output,
}

pub(in crate::cli) fn run(args: WhereArgs, global_args: GlobalArgs) -> ExitCode {
    show(OwnerRequest::Where { id: args.id }, args.output, global_args, |event| {
        let from = event["from"].as_str().map(|from| format!(", from {from}")).unwrap_or_default();
        let places = destinations(event).join("\n");
        format!("kind {} by {}{from}\n{places}\n", event["kind"], text(&event["author"]))
    })
}

fn destinations(event: &Value) -> Vec<String> {
    let local = event["local"]["text"].as_str().map(|why| format!("only on this gateway: {why}"));
    let topics = list(&event["topics"]).iter().map(|topic| {
        let received = &topic["received"];
        let state = match (number(&topic["neighbors"]), number(&topic["unknown"])) {
            (0, _) => "no neighbors now; they get it when they connect".to_owned(),
            (all, 0) => format!("{received} of {all} neighbors have it"),
            (all, unknown) => {
                format!("{received} of {all} neighbors have it, {unknown} did not answer")
            }
        };
        let private = if topic["private"] == true { "private " } else { "" };
        format!("{private}topic {}: {state}", text(&topic["name"]))
    });
    let deliveries = list(&event["deliveries"]).iter().map(delivery);
    let mut lines: Vec<_> = local.into_iter().chain(topics).chain(deliveries).collect();
    if lines.is_empty() {
        lines.push("in no topic; streams may send it, but no answer is recorded".to_owned());
    }
    lines
}

fn delivery(delivery: &Value) -> String {
    let place = match delivery["by"].as_str() {
        Some("inbox") => "inbox of",
        Some("outbox") => "relays of",
        _ => "relay",
    };
    let detail = delivery["detail"].as_str().filter(|detail| !detail.is_empty());
    let detail = detail.map(|detail| format!(" ({detail})")).unwrap_or_default();
    format!("{place} {}: {}{detail}", text(&delivery["to"]), text(&delivery["state"]))
}

/// Names and values of the lines for `status`.
pub(in crate::cli) fn status_rows(sharing: &Value) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for owner in list(&sharing["owners"]) {
        rows.push((
            "owner",
            format!("{}, inbox {}", text(&owner["npub"]), inbox::state(&owner["inbox"])),
        ));
        if let count @ 1.. = number(&owner["unfetched_messages"]) {
            let messages = pluralize(count, "direct message", "direct messages");
            rows.push(("", format!("{messages} that no client has fetched yet")));
        }
        rows.extend(list(&owner["shrunk"]).iter().map(|list| ("warning", lists::warning(list))));
    }
    if let Some(id) = sharing["last_event"]["id"].as_str() {
        rows.push(("last event", id.to_owned()));
        rows.extend(destinations(&sharing["last_event"]).into_iter().map(|line| ("", line)));
    }
    if let Some(counts) = sharing["local"].as_object().filter(|counts| !counts.is_empty()) {
        let counts =
            counts.iter().map(|(reason, count)| format!("{count} {}", reason.replace('_', " ")));
        rows.push(("not shared", Vec::from_iter(counts).join(", ")));
    }
    if let Some(npub) = sharing["possible_owner"].as_str() {
        rows.push(("", format!("is this you? nostr-gateway owner add {npub}")));
    }
    if let undelivered @ [_, ..] = list(&sharing["undelivered"]) {
        rows.push((
            "deliveries",
            format!("{} pending, {} failed", sharing["pending"], sharing["failed"]),
        ));
        rows.extend(undelivered.iter().map(|undelivered| ("", delivery(undelivered))));
    }
    rows
}
