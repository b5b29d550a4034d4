//! `nostr-gateway review`: decides about the events that plugins hold.

use clap::{Args, Subcommand};
use serde_json::json;

use super::{Failure, GlobalArgs, Outcome, Output, PreviewFlags, Session, print_reply};
use crate::{
    commands::{
        format::{joined, plain},
        review::{HeldEvent, ReviewDecide, ReviewList},
    },
    protocol::PublicKey,
};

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
    flags: PreviewFlags,
}

pub(super) fn run(command: ReviewCommand, global: &GlobalArgs) -> Outcome {
    match command {
        ReviewCommand::List(output) => list(output, global),
        ReviewCommand::Approve(ids) => decide(ids, true, global),
        ReviewCommand::Reject(ids) => decide(ids, false, global),
    }
}

fn list(output: Output, global: &GlobalArgs) -> Outcome {
    let mut held = Vec::new();
    Session::open_for::<ReviewList>(global)?.follow(&ReviewList {}, |event| {
        held.push(event);
        Ok(())
    })?;
    output.print(json!({ "held": held }), || match held.as_slice() {
        [] => "no events are waiting for review\n".to_owned(),
        held => Vec::from_iter(held.iter().map(describe)).join("\n"),
    })
}

fn describe(HeldEvent { event, reason, topics, .. }: &HeldEvent) -> String {
    let [id, kind, author, content] =
        ["id", "kind", "pubkey", "content"].map(|field| plain(&event[field]));
    let author = PublicKey::from_text(&author).map_or(author, |key| key.npub());
    let mut chars = content.chars();
    let content: String = chars.by_ref().take(SHOWN_CHARS).collect();
    let cut = if chars.next().is_some() { "… (--json shows all)" } else { "" };
    let topics = joined(topics);
    // The content is escaped, so that it cannot control the terminal.
    format!(
        "{id}\n  held by {reason}\n  kind {kind} by {author}, topics: {topics}\n  {content:?}{cut}\n"
    )
}

fn decide(Ids { ids, flags }: Ids, approve: bool, global: &GlobalArgs) -> Outcome {
    let session = flags.open_for::<ReviewDecide>(global)?;
    let mut outcome = Ok(());
    for id in ids {
        let command = ReviewDecide { id, approve };
        if !flags.ask(&session, &command)? {
            continue;
        }
        match session.ask(&command) {
            Err(failure @ Failure::Refused(_)) => {
                outcome = Err(Failure::Reported(failure.report()))
            }
            reply => print_reply(&command, &reply?, flags.output)?,
        }
    }
    outcome
}
