//! `nostr-gateway owner bring`: copies an owner's events and mentions from relays.

use clap::Args;
use serde_json::json;

use super::{Failure, GlobalArgs, Outcome, Previewed, Session, print, sync};
use crate::{
    commands::{
        Command, arguments,
        owner::{
            OwnerAdd, TIMELINE_HINT,
            bring::{OwnerBring, parts},
        },
        sync::RelaySync,
        topic,
    },
    pipeline::rights::OPENED_FOR_OWNER,
    protocol::TopicName,
};

#[derive(Args)]
pub struct BringArgs {
    #[command(flatten)]
    owner: Previewed<OwnerAdd>,
    /// Relays that have the events, e.g. wss://relay.example.org
    #[arg(value_name = "RELAY", required = true, value_parser = arguments::RELAY)]
    relays: Vec<String>,
    /// Share the owner's profile, follows, relay lists and posts in this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    topic: Option<TopicName>,
}

pub(super) fn run(args: BringArgs, global: &GlobalArgs) -> Outcome {
    let BringArgs { owner: Previewed { command: add, flags }, relays, topic } = args;
    let running = Session::open_for::<OwnerAdd>(global)?;
    let output = flags.output;
    if !flags
        .ask(&running, &OwnerBring { key: add.key, relays: relays.clone(), topic: topic.clone() })?
    {
        return Ok(());
    }

    running.ask(&add)?;
    if !output.json {
        eprintln!("{} is an owner\n{OPENED_FOR_OWNER}", add.key.npub());
    }

    let (session, key) = (Session::open_for::<RelaySync>(global)?, add.key);
    let (mut outcome, mut results) = (Ok(()), Vec::new());
    'relays: for url in relays {
        for (part, command) in parts(&url, key, topic.clone()) {
            let command = RelaySync { proxy: super::proxy::of_command(&url, global)?, ..command };
            match sync::transfer(&session, &command, output) {
                (counts, Ok(())) if output.json => {
                    results.push(json!({ "url": url, "part": part, "counts": counts }))
                }
                (counts, Ok(())) => print(&format!("{url}, {part}: {}", command.text(&counts)))?,
                (counts, Err(failure)) => {
                    let error = failure.to_string();
                    results.push(
                        json!({ "url": url, "part": part, "error": error, "counts": counts }),
                    );
                    if !output.json && counts.received > 0 {
                        print(&format!("{url}, {part}: {}", command.text(&counts)))?;
                    }
                    eprint!("{url}, {part}: ");
                    outcome = Err(Failure::Reported(failure.report()));
                    if !matches!(failure, Failure::Refused(_)) {
                        break 'relays;
                    }
                }
            }
        }
    }
    outcome.and(output.print(json!({ "npub": key.npub(), "results": results }), || {
        format!("{} {}\n", TIMELINE_HINT, key.npub())
    }))
}
