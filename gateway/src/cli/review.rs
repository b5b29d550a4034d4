//! `nostr-gateway review`: decides about the events that plugins hold.

use std::{ops::ControlFlow, process::ExitCode};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    GlobalArgs, Output,
    command_target::{CommandTarget, Missing, ignore_progress},
    json_fields::{joined, text},
    print,
};
use crate::{admin::api::Command, app::RequiredParts};

/// Characters of an event's content in the list.
const SHOWN_CHARS: usize = 280;

#[derive(Debug, Subcommand)]
pub enum ReviewCommand {
    /// List the held events, oldest first
    List(Output),
    /// Store and share held events, without asking the plugins again
    Approve(Ids),
    /// Delete held events. This is no ban: they can be published again
    Reject(Ids),
}

#[derive(Debug, Args)]
pub struct Ids {
    /// Event ids: 64 hex digits, note1… or nevent1…
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    output: Output,
}

pub(super) fn run(command: ReviewCommand, global_args: &GlobalArgs) -> ExitCode {
    let needs = match command {
        ReviewCommand::List(_) => RequiredParts::Store,
        _ => RequiredParts::Pipeline,
    };
    let target = match CommandTarget::open(global_args, needs, Missing::Refuse) {
        Ok(target) => target,
        Err(code) => return code,
    };
    let code = match command {
        ReviewCommand::List(output) => list(&target, output),
        ReviewCommand::Approve(ids) => decide(&target, ids, true),
        ReviewCommand::Reject(ids) => decide(&target, ids, false),
    };
    target.close();
    code
}

fn list(target: &CommandTarget, output: Output) -> ExitCode {
    let mut held = Vec::new();
    let collect = |entry| {
        held.push(entry);
        ControlFlow::Continue(())
    };
    match target.ask(Command::ReviewList, collect) {
        Err(failure) => failure.report(),
        Ok(_) if output.json => print(&format!("{}\n", json!({ "held": held }))),
        Ok(_) if held.is_empty() => print("no events are waiting for review\n"),
        Ok(_) => print(&Vec::from_iter(held.iter().map(describe)).join("\n")),
    }
}

fn describe(held: &Value) -> String {
    let event = &held["event"];
    let mut chars = event["content"].as_str().unwrap_or_default().chars();
    let content: String = chars.by_ref().take(SHOWN_CHARS).collect();
    let cut = if chars.next().is_some() { "… (--json shows all)" } else { "" };
    // The content is escaped, so that it cannot control the terminal.
    format!(
        "{}\n  held by {}\n  kind {} by {}, topics: {}\n  {content:?}{cut}\n",
        text(&event["id"]),
        text(&held["reason"]),
        event["kind"],
        text(&event["pubkey"]),
        joined(&held["topics"])
    )
}

fn decide(target: &CommandTarget, Ids { ids, output }: Ids, approve: bool) -> ExitCode {
    let verb = if approve { "approved" } else { "rejected" };
    let mut code = ExitCode::SUCCESS;
    for id in ids {
        let result = match target.ask(Command::ReviewDecide { id, approve }, ignore_progress) {
            Ok(reply) if output.json => print(&format!("{reply}\n")),
            Ok(reply) => print(&format!("{verb} {}\n", text(&reply["id"]))),
            Err(failure @ super::control::ControlError::Refused(_)) => failure.report(),
            Err(failure) => return failure.report(),
        };
        if result != ExitCode::SUCCESS {
            code = result;
        }
    }
    code
}
