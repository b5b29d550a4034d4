//! `nostr-gateway owner bring`: copies an owner's events and mentions from relays.

use clap::Args;
use serde_json::json;

use super::{Failure, GlobalArgs, Outcome, Printed, Session, print, sync};
use crate::{
    commands::{
        Command,
        owner::{OwnerAdd, TIMELINE_HINT, bring::parts},
        sync::RelaySync,
        topic,
    },
    pipeline::rights::OPENED_FOR_OWNER,
    protocol::{TopicName, normal_url},
};

#[derive(Args)]
pub struct BringArgs {
    #[command(flatten)]
    owner: Printed<OwnerAdd>,
    /// Relays that have the events, e.g. wss://relay.example.org
    #[arg(value_name = "RELAY", required = true)]
    relays: Vec<String>,
    /// Share the owner's profile, follows, relay lists and posts in this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    topic: Option<TopicName>,
}

pub(super) fn run(args: BringArgs, global: &GlobalArgs) -> Outcome {
    let BringArgs { owner: Printed { command: add, output }, relays, topic } = args;
    let relays: Option<Vec<_>> = relays.iter().map(|url| normal_url(url)).collect();
    let relays = relays
        .ok_or_else(|| Failure::usage("not a relay URL; write it like wss://relay.example.org"))?;
    Session::open_for::<OwnerAdd>(global)?.ask(&add)?;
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
