//! `nostr-gateway access`.

use clap::Subcommand;

use super::{GlobalArgs, Outcome, Output, show};
use crate::commands::access::{AccessConfirm, AccessList};

#[derive(Subcommand)]
pub enum AccessCommand {
    /// List owners, admins, listed keys, members, guests, readers, sites and the grants of plugins
    List(Output),
    /// Let the owners, guests, readers and sites that a restore has brought back read private topics
    ///
    /// Check the list first: a backup may have some that were removed later.
    Confirm(Output),
}

pub(super) fn run(command: AccessCommand, global: &GlobalArgs) -> Outcome {
    match command {
        AccessCommand::List(output) => show(&AccessList {}, output, global),
        AccessCommand::Confirm(output) => show(&AccessConfirm {}, output, global),
    }
}
