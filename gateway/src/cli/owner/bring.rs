//! `nostr-gateway owner bring`: copies an owner's events and mentions from relays.

use std::{
    io::{self, IsTerminal},
    ops::ControlFlow,
    process::ExitCode,
};

use clap::Args;
use serde_json::json;

use super::{KeyArgs, ask};
use crate::{
    admin::api::{Command, OwnerRequest, RelayText},
    app::RequiredParts,
    cli::{
        GlobalArgs, USAGE,
        command_target::{CommandTarget, Missing},
        control::ControlError,
        print,
        sync::{self, Bar, Direction},
        topic,
    },
    protocol::{TopicName, normal_url},
};

/// Notes, reposts, reactions, comments, zaps, highlights and articles. The contact lists of followers also
/// have a `p` tag, and are large.
const MENTION_KINDS: [u16; 8] = [1, 6, 7, 16, 1_111, 9_735, 9_802, 30_023];
/// Profile, notes, follows, deletions, reposts, reactions, comments, relay lists and articles.
const SHARED_KINDS: [u16; 11] = [0, 1, 3, 5, 6, 7, 16, 1_111, 10_002, 10_050, 30_023];

#[derive(Debug, Args)]
pub struct BringArgs {
    #[command(flatten)]
    owner: KeyArgs,
    /// Relays that have the events, e.g. wss://relay.example.org
    #[arg(value_name = "RELAY", required = true)]
    relays: Vec<String>,
    /// Share the owner's profile, follows, relay lists and posts in this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    topic: Option<TopicName>,
}

pub(super) fn run(args: BringArgs, global_args: GlobalArgs) -> Result<ExitCode, ExitCode> {
    let BringArgs { owner: KeyArgs { key, output }, relays, topic } = args;
    let Some(relays) = relays.iter().map(|url| normal_url(url)).collect::<Option<Vec<_>>>() else {
        eprintln!("not a relay URL; write it like wss://relay.example.org");
        return Err(USAGE.into());
    };
    ask(OwnerRequest::Add { key }, global_args.clone())?;
    let gateway = CommandTarget::open(&global_args, RequiredParts::Pipeline, Missing::Refuse)?;
    let mut parts = vec![
        ("own", json!({ "authors": [key] }), None),
        ("mentions", json!({ "#p": [key], "kinds": MENTION_KINDS }), None),
    ];
    if topic.is_some() {
        parts.insert(0, ("shared", json!({ "authors": [key], "kinds": SHARED_KINDS }), topic));
    }
    let (mut code, mut results) = (ExitCode::SUCCESS, Vec::new());
    'relays: for url in relays {
        for (part, filter, topic) in &parts {
            let command = Command::Sync {
                url: RelayText(url.clone()),
                down: true,
                up: false,
                filter: Some(filter.to_string()),
                topic: topic.clone(),
                dry_run: false,
                auth: false,
                local: true,
            };
            let bar = Bar::default();
            let result = gateway.ask(command, move |counts| {
                if io::stderr().is_terminal() && !output.json {
                    bar.set(&counts);
                }
                ControlFlow::Continue(())
            });
            match result {
                Ok(counts) if output.json => {
                    results.push(json!({ "url": url, "part": part, "counts": counts }))
                }
                Ok(counts) => {
                    print(&format!(
                        "{url}, {part}: {}",
                        sync::format_stats(&counts, false, Direction::Down)
                    ));
                }
                Err(error) => {
                    results.push(json!({ "url": url, "part": part, "error": error.to_string() }));
                    eprint!("{url}, {part}: ");
                    code = error.report();
                    if !matches!(error, ControlError::Refused(_)) {
                        break 'relays;
                    }
                }
            }
        }
    }
    gateway.close();
    if output.json {
        print(&format!("{}\n", json!({ "npub": key.npub(), "results": results })));
    }
    Ok(code)
}
