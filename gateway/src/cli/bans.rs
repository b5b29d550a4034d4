//! `nostr-gateway ban`, `unban`, `allow`, `unallow` and `banned`: the operator's rules, which NIP-86 changes
//! too.

use std::process::ExitCode;

use clap::Args;
use serde_json::Value;

use super::{
    GlobalArgs, Output, USAGE,
    command_target::{CommandTarget, Missing, ignore_progress},
    json_fields::{escaped, list, npub, number, text},
    print,
    table::table,
};
use crate::{
    admin::api::{Command, RuleRequest},
    app::RequiredParts,
    plural::pluralize,
    protocol::{EventId, Network, PublicKey},
};

#[derive(Debug, Args)]
pub struct TargetArgs {
    /// A key (npub1… or 64 hex digits) or an event (note1…, nevent1…). For ban and unban also an IP address,
    /// or a network like 203.0.113.0/24
    #[arg(value_name = "TARGET")]
    target: String,
    /// The 64 hex digits are an event's id, not a key
    #[arg(long)]
    event: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
pub struct RuleArgs {
    /// A note for yourself and other admins; clients do not see it
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

impl TargetArgs {
    /// The error does not repeat the text, because it may be a secret key.
    fn request(&self) -> Result<RuleRequest, &'static str> {
        let key = PublicKey::from_text(&self.target).filter(|_| !self.event);
        let event = EventId::from_text(&self.target).filter(|_| key.is_none());
        let address = Network::parse(&self.target).filter(|_| !self.event);
        if key.is_some() || event.is_some() || address.is_some() {
            Ok(RuleRequest { key, event: event.map(|id| id.to_string()), address, reason: None })
        } else if self.event {
            Err("not an event id; write note1…, nevent1… or 64 hex digits")
        } else {
            Err(
                "not a key, an event or an address; write npub1…, 64 hex digits, note1… or 203.0.113.7",
            )
        }
    }
}

pub(super) fn ban(args: RuleArgs, global_args: &GlobalArgs) -> ExitCode {
    change(Command::Ban, &args.target, args.reason, global_args, |name, reply| {
        let state = if reply["already"] == true { "was banned already" } else { "is banned" };
        let effect = if reply["address"].is_null() {
            pluralize(number(&reply["deleted"]), "stored event", "stored events") + " deleted"
        } else {
            pluralize(number(&reply["disconnected"]), "connection", "connections") + " closed"
        };
        format!("{name} {state}; {effect}\n")
    })
}

pub(super) fn unban(args: &TargetArgs, global_args: &GlobalArgs) -> ExitCode {
    change(Command::Unban, args, None, global_args, |name, reply| {
        if reply["already"] == true {
            format!("{name} was not banned\n")
        } else {
            format!("{name} is no longer banned\n")
        }
    })
}

pub(super) fn allow(args: RuleArgs, global_args: &GlobalArgs) -> ExitCode {
    change(Command::Allow, &args.target, args.reason, global_args, |name, reply| {
        let unbanned = if reply["was_banned"] == true { "no longer banned, and " } else { "" };
        let effect = if reply["key"].is_null() {
            "exempt from bans of authors and kinds"
        } else {
            "allowed where access.read or access.write is \"list\""
        };
        format!("{name} is {unbanned}{effect}\n")
    })
}

pub(super) fn unallow(args: &TargetArgs, global_args: &GlobalArgs) -> ExitCode {
    change(Command::Unallow, args, None, global_args, |name, reply| {
        if reply["already"] == true {
            format!("{name} was not on the list that `allow` changes\n")
        } else {
            format!("{name} is no longer allowed\n")
        }
    })
}

pub(super) fn banned(output: Output, global_args: &GlobalArgs) -> ExitCode {
    ask(Command::Banned, RequiredParts::Store, output, global_args, describe)
}

fn change(
    command: fn(RuleRequest) -> Command,
    args: &TargetArgs,
    reason: Option<String>,
    global_args: &GlobalArgs,
    describe: fn(String, &Value) -> String,
) -> ExitCode {
    match args.request() {
        Ok(request) => {
            let command = command(RuleRequest { reason, ..request });
            let describe = |reply: &Value| describe(name(reply), reply);
            ask(command, RequiredParts::Pipeline, args.output, global_args, describe)
        }
        Err(why) => {
            eprintln!("{why}");
            ExitCode::from(USAGE)
        }
    }
}

fn ask(
    command: Command,
    needs: RequiredParts,
    output: Output,
    global_args: &GlobalArgs,
    describe: impl Fn(&Value) -> String,
) -> ExitCode {
    let target = match CommandTarget::open(global_args, needs, Missing::Refuse) {
        Ok(target) => target,
        Err(code) => return code,
    };
    let reply = target.ask(command, ignore_progress);
    target.close();
    match reply {
        Ok(reply) if output.json => print(&format!("{reply}\n")),
        Ok(reply) => print(&describe(&reply)),
        Err(failure) => failure.report(),
    }
}

/// Names the target of a reply or of a list's entry.
fn name(entry: &Value) -> String {
    match (entry.get("key"), entry.get("event"), entry.get("address")) {
        (Some(key), ..) => format!("key {}", npub(key)),
        (_, Some(id), _) => format!("event {}", text(id)),
        (.., Some(address)) => format!("address {}", text(address)),
        _ => format!("kind {}", text(entry)),
    }
}

fn describe(rules: &Value) -> String {
    let mut rows = Vec::new();
    for (rule, lists) in [
        ("banned", &["banned", "banned_events", "banned_addresses", "banned_kinds"][..]),
        ("allowed", &["allowed", "allowed_events", "allowed_kinds"]),
    ] {
        for entry in lists.iter().flat_map(|name| list(&rules[name])) {
            let reason = entry.get("reason").map(escaped).unwrap_or_default();
            rows.push(vec![rule.to_owned(), name(entry), reason]);
        }
    }
    if rows.is_empty() {
        "nothing is banned or allowed\n".to_owned()
    } else {
        table(&["RULE", "TARGET", "REASON"], &rows)
    }
}
