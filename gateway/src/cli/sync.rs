//! `nostr-gateway sync URL`: synchronizes with a relay once.

use clap::{Args, ValueEnum};
use serde_json::json;

use super::{
    Bar, Failure, GlobalArgs, Outcome, Output, PreviewFlags, print_reply,
    session::{Missing, Session},
};
use crate::{
    commands::{
        Needs,
        arguments::{self, moment},
        events,
        sync::RelaySync,
        topic,
    },
    protocol::TopicName,
    upstream::one_time_sync::SyncCounts,
};

/// The direction in which events are transferred.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Direction {
    /// From the relay to here
    #[default]
    Down,
    /// From here to the relay
    Up,
    Both,
}

#[derive(Debug, Args)]
pub struct SyncArgs {
    /// The relay, e.g. wss://relay.example.org
    #[arg(value_name = "URL", value_parser = arguments::RELAY)]
    pub url: String,
    /// Direction of the transfer
    #[arg(long, value_enum, default_value_t)]
    pub direction: Direction,
    /// Only events that match this NIP-01 filter, e.g. '{"authors":["…"]}'
    #[arg(long, value_name = "JSON")]
    pub filter: Option<String>,
    /// Add received events to this topic instead of the configured ones, and send only events of this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    /// Only events created since then: an age like 30d, a date like 2026-11-30 (UTC), or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub since: Option<u64>,
    /// Only count the events missing on each side; without NIP-77 this reads all events
    #[arg(long)]
    pub dry_run: bool,
    /// Authenticate with the gateway's key when the relay asks for it (NIP-42)
    #[arg(long)]
    pub auth: bool,
    #[command(flatten)]
    pub output: Output,
}

pub fn run(args: SyncArgs, global: &GlobalArgs) -> Outcome {
    let SyncArgs { url, direction, filter, topic, since, dry_run, auth, output } = args;
    let mut filter = events::unlimited_selection(filter.as_deref())?;
    filter.since = filter.since.max(since);
    let (down, up, filter) =
        (direction != Direction::Up, direction != Direction::Down, Some(json!(filter).to_string()));
    let proxy = super::proxy::of_command(&url, global)?;
    let command = RelaySync { url, proxy, down, up, filter, topic, dry_run, auth, local: false };
    let needs = if auth { Needs::Key } else { Needs::Pipeline };
    let session =
        Session::open(global, PreviewFlags { dry_run, output }.needs(needs), Missing::Create)?;

    // Its own dry run goes on, and compares with the relay.
    PreviewFlags { dry_run: false, output }.ask(&session, &command)?;
    match transfer(&session, &command, output) {
        (counts, Ok(())) => print_reply(&command, &counts, output),
        (counts, failed) if counts.received + counts.sent + counts.not_taken == 0 => failed,
        (counts, failed) => {
            if matches!(failed, Err(Failure::Interrupted)) {
                eprintln!("the counts are from the last progress report, and may be too low");
            }
            failed.and(print_reply(&command, &counts, output))
        }
    }
}

/// Shows how many of the missing events have been transferred. Returns the counts also after a failure.
pub fn transfer(session: &Session, command: &RelaySync, output: Output) -> (SyncCounts, Outcome) {
    let mut bar = Bar::counting("transferring", output.shows_progress() && !command.dry_run);
    let mut last = SyncCounts::default();
    let result = session.follow(command, |counts| {
        // Without NIP-77, the total is known only at the end.
        let is_known = counts.by.as_deref() == Some("negentropy");
        let total = if is_known { counts.missing_here + counts.missing_there } else { 0 };
        bar.set(counts.received + counts.sent + counts.not_taken + counts.stayed, total);
        last = counts;
        Ok(())
    });
    result.map_or_else(|failure| (last, Err(failure)), |counts| (counts, Ok(())))
}
