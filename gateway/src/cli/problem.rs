//! `nostr-gateway problem`.

use clap::Subcommand;

use super::{GlobalArgs, Outcome, Output, Previewed, show};
use crate::commands::problem::{ProblemDismiss, ProblemList, ProblemRetry};

#[derive(Subcommand)]
pub enum ProblemCommand {
    /// List the problems of the running gateway, as status does in its first lines
    List(Output),
    /// Queue failed deliveries again
    Retry(Previewed<ProblemRetry>),
    /// Take a problem about the past off the list, until it happens again
    Dismiss(Previewed<ProblemDismiss>),
}

pub(super) fn run(command: ProblemCommand, global: &GlobalArgs) -> Outcome {
    match command {
        ProblemCommand::List(output) => show(&ProblemList {}, output, global),
        ProblemCommand::Retry(args) => args.run(global),
        ProblemCommand::Dismiss(args) => args.run(global),
    }
}
