//! `nostr-gateway upstream`.

use clap::Subcommand;

use super::{GlobalArgs, Outcome, Output, Printed, show};
use crate::commands::upstream::{UpstreamList, UpstreamPause, UpstreamResume, UpstreamShow};

#[derive(Subcommand)]
pub enum UpstreamCommand {
    /// List streams and their status
    List(Output),
    /// Show details of a stream: its relays and the events they rejected
    Show(Printed<UpstreamShow>),
    /// Pause a stream until it is resumed, even across restarts
    ///
    /// Events from the time of the pause are sent and fetched on resume.
    Pause(Printed<UpstreamPause>),
    /// Resume a paused stream
    Resume(Printed<UpstreamResume>),
}

pub fn run(command: UpstreamCommand, global: &GlobalArgs) -> Outcome {
    match command {
        UpstreamCommand::List(output) => show(&UpstreamList {}, output, global),
        UpstreamCommand::Show(args) => args.run(global),
        UpstreamCommand::Pause(args) => args.run(global),
        UpstreamCommand::Resume(args) => args.run(global),
    }
}
