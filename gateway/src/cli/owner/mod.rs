//! `nostr-gateway owner`, and what it shares with `where`, `inbox` and `lists`.

mod bring;
pub mod inbox;
pub mod lists;
pub mod sharing;

use std::{ffi::OsStr, process::ExitCode};

use clap::{Args, Subcommand, builder::TypedValueParser, error::ErrorKind};
use serde_json::Value;

use super::{
    GlobalArgs, Output, control,
    json_fields::{list, text},
    print,
    table::table,
};
use crate::{
    admin::api::{Command, OwnerRequest},
    protocol::PublicKey,
};

#[derive(Debug, Subcommand)]
pub enum OwnerCommand {
    /// Add an owner, now and after every restart
    Add(KeyArgs),
    /// Remove an owner and close their inbox; retention then applies to their events
    Remove(KeyArgs),
    /// List the owners and their inboxes
    List(Output),
    /// Add an owner, and copy their profile, lists, notes and mentions from relays
    ///
    /// The events are not shared, unless --topic is given. Exit code: 1 if a relay failed, 130 after Ctrl-C.
    /// Run it again to continue.
    Bring(bring::BringArgs),
}

#[derive(Debug, Args)]
pub struct KeyArgs {
    /// The public key: npub1… or 64 hex digits
    #[arg(value_name = "NPUB", value_parser = KeyParser)]
    key: PublicKey,
    #[command(flatten)]
    output: Output,
}

/// Parses a public key. Unlike clap's own errors, this one does not repeat the text, which may be an nsec.
#[derive(Clone)]
struct KeyParser;

impl TypedValueParser for KeyParser {
    type Value = PublicKey;

    fn parse_ref(
        &self,
        _: &clap::Command,
        _: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<PublicKey, clap::Error> {
        let why = "not a public key; write npub1… or 64 hex digits, and never your nsec\n";
        PublicKey::from_text(&value.to_string_lossy())
            .ok_or_else(|| clap::Error::raw(ErrorKind::InvalidValue, why))
    }
}

pub(super) fn run(command: OwnerCommand, global_args: GlobalArgs) -> ExitCode {
    match command {
        OwnerCommand::Add(KeyArgs { key, output }) => {
            show(OwnerRequest::Add { key }, output, global_args, |reply| {
                let when = if reply["already"] == true { "already" } else { "now" };
                format!("{} is {when} an owner\n", key.npub())
            })
        }
        OwnerCommand::Remove(KeyArgs { key, output }) => {
            show(OwnerRequest::Remove { key }, output, global_args, |_| {
                format!("{} is no longer an owner\n", key.npub())
            })
        }
        OwnerCommand::List(output) => show(OwnerRequest::List, output, global_args, owners),
        OwnerCommand::Bring(args) => bring::run(args, global_args).unwrap_or_else(|code| code),
    }
}

/// Sends a request to the running gateway, and prints a failure.
fn ask(request: OwnerRequest, global_args: GlobalArgs) -> Result<Value, ExitCode> {
    control::ask(&control::data_dir(global_args)?, &Command::Owner { request }, drop)
        .map_err(|error| error.report())
}

fn show(
    request: OwnerRequest,
    output: Output,
    global_args: GlobalArgs,
    render: impl Fn(&Value) -> String,
) -> ExitCode {
    match ask(request, global_args) {
        Ok(reply) if output.json => print(&format!("{reply}\n")),
        Ok(reply) => print(&render(&reply)),
        Err(code) => code,
    }
}

/// Returns an unsigned event for standard output, and says on standard error what to do with it.
fn for_signing(reply: &Value, explanation: &str) -> String {
    eprintln!(
        "{explanation}\nSign this event and publish it, for example by piping it into:\n  \
         nak event --prompt-sec {}",
        text(&reply["relay"])
    );
    format!("{}\n", reply["event"])
}

fn owners(reply: &Value) -> String {
    let row = |owner: &Value| {
        let source = if owner["configured"] == true { "config" } else { "command" };
        vec![text(&owner["npub"]), source.to_owned(), inbox::state(&owner["inbox"])]
    };
    match list(&reply["owners"]) {
        [] => "no owners; add yourself with `nostr-gateway owner add NPUB`\n".to_owned(),
        owners => table(&["OWNER", "ADDED BY", "INBOX"], &Vec::from_iter(owners.iter().map(row))),
    }
}
