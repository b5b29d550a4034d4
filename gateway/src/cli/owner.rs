//! `nostr-gateway owner`, `inbox` and `lists`.

use clap::{Args, Subcommand};

use super::{GlobalArgs, Outcome, Output, Previewed, Printed, bring, show};
use crate::{
    commands::{
        arguments,
        owner::{
            InboxOff, InboxOn, OwnerAdd, OwnerList, OwnerRemove,
            lists::{Lists, RestoreList},
        },
    },
    protocol::PublicKey,
};

#[derive(Subcommand)]
pub enum OwnerCommand {
    /// Add an owner, now and after every restart
    Add(Printed<OwnerAdd>),
    /// Remove an owner and close their inbox; retention then applies to their events
    Remove(Previewed<OwnerRemove>),
    /// List the owners and their inboxes
    List(Output),
    /// Add an owner, and copy their profile, lists, notes and mentions from relays
    ///
    /// The events are not shared, unless --topic is given. Exit code: 1 if a relay failed, 130 after Ctrl-C.
    /// Run it again to continue.
    Bring(bring::BringArgs),
}

pub fn run(command: OwnerCommand, global: &GlobalArgs) -> Outcome {
    match command {
        OwnerCommand::Add(args) => args.run(global),
        OwnerCommand::Remove(args) => args.run(global),
        OwnerCommand::List(output) => show(&OwnerList {}, output, global),
        OwnerCommand::Bring(args) => bring::run(args, global),
    }
}

#[derive(Subcommand)]
pub enum InboxCommand {
    /// Add an owner with an inbox, and print the card that they must sign and publish
    ///
    /// The card is valid for 180 days. Run this again to renew it.
    On(Printed<InboxOn>),
    /// Close an inbox, and print the request that withdraws its card
    Off(Previewed<InboxOff>),
}

pub fn inbox(command: InboxCommand, global: &GlobalArgs) -> Outcome {
    match command {
        InboxCommand::On(args) => args.run(global),
        InboxCommand::Off(args) => args.run(global),
    }
}

#[derive(Args)]
pub struct ListsArgs {
    #[command(subcommand)]
    command: Option<ListsCommand>,
    /// Whose lists, if there are several owners
    #[arg(long, global = true, value_name = "NPUB", value_parser = arguments::KEY)]
    owner: Option<PublicKey>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum ListsCommand {
    /// Print the event that brings a previous version back, for you to sign and publish
    ///
    /// Asks your write relays for a newer version first. Follows, mutes and sets of people keep the entries
    /// that were added since.
    #[command(disable_version_flag = true)]
    Restore(RestoreList),
}

pub fn lists(ListsArgs { command, owner, json }: ListsArgs, global: &GlobalArgs) -> Outcome {
    match command {
        None => show(&Lists { owner }, Output { json }, global),
        Some(ListsCommand::Restore(mut restore)) => {
            restore.owner = owner;
            show(&restore, Output { json }, global)
        }
    }
}
