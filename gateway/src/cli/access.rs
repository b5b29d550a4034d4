//! `nostr-gateway access`.

use clap::Subcommand;

use super::{GlobalArgs, Outcome, Output, show};
use crate::commands::access::{AccessConfirm, AccessList};

#[derive(Subcommand)]
pub enum AccessCommand {
    /// List owners, admins, listed keys, members, moderators, guests, readers, sites and the grants of plugins
    List(Output),
    /// After a restore, give the backup's keys and web sites their access again
    ///
    /// Check `access list` first: the backup may include people or sites that you removed later.
    Confirm(Output),
}

pub(super) fn run(command: AccessCommand, global: &GlobalArgs) -> Outcome {
    match command {
        AccessCommand::List(output) => show(&AccessList {}, output, global),
        AccessCommand::Confirm(output) => show(&AccessConfirm {}, output, global),
    }
}
