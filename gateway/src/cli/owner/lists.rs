//! `nostr-gateway lists`: shows and restores previous versions of an owner's lists.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{KeyParser, for_signing, show};
use crate::{
    admin::api::OwnerRequest,
    cli::{
        GlobalArgs, Output,
        json_fields::{joined, list, number, text},
        table::{duration, table},
    },
    clock::unix_now,
    protocol::PublicKey,
};

#[derive(Debug, Args)]
pub struct ListsArgs {
    #[command(subcommand)]
    command: Option<ListsCommand>,
    /// Whose lists, if there are several owners
    #[arg(long, global = true, value_name = "NPUB", value_parser = KeyParser)]
    owner: Option<PublicKey>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum ListsCommand {
    /// Print the event that brings a previous version back, for you to sign and publish
    ///
    /// Asks your write relays for a newer version first. Follows, mutes and sets of people keep the entries
    /// that were added since.
    #[command(disable_version_flag = true)]
    Restore {
        /// The list as `lists` names it, e.g. follows
        #[arg(value_name = "LIST")]
        name: String,
        /// The version [default: the one before the list shrank, or else the previous one]
        #[arg(long, value_name = "NUMBER")]
        version: Option<i64>,
        /// Restore it exactly, without entries that were added since
        #[arg(long)]
        exact: bool,
    },
}

pub(in crate::cli) fn run(args: ListsArgs, global_args: GlobalArgs) -> ExitCode {
    let (owner, output) = (args.owner, Output { json: args.json });
    match args.command {
        None => show(OwnerRequest::Lists { owner }, output, global_args, versions),
        Some(ListsCommand::Restore { name, version, exact }) => show(
            OwnerRequest::RestoreList { owner, name, version, exact },
            output,
            global_args,
            restored,
        ),
    }
}

fn restored(reply: &Value) -> String {
    let old = &reply["restores"];
    let mut lines =
        vec![format!("This restores version {} from {}.", old["version"], ago(&old["created_at"]))];
    if reply["relays_checked"] != true {
        lines.push("No relay could be asked for a newer version.".to_owned());
    }
    if !list(&reply["write_relays"]).is_empty() {
        let relays = joined(&reply["write_relays"]);
        lines.push(format!("Unless outbox.enabled is on, also publish it to {relays}."));
    }
    lines.push("Reload your clients afterwards, or they may overwrite it again.".to_owned());
    for_signing(reply, &lines.join("\n"))
}

fn ago(time: &Value) -> String {
    match time {
        Value::Null => "deleted".to_owned(),
        time => format!("{} ago", duration(unix_now().saturating_sub(number(time)))),
    }
}

fn versions(reply: &Value) -> String {
    let (mut rows, mut warnings) = (Vec::new(), String::new());
    for history in list(&reply["lists"]) {
        let row = |name, version, of: &Value| {
            vec![name, version, text(&of["entries"]), ago(&of["created_at"])]
        };
        rows.push(row(text(&history["name"]), "current".to_owned(), history));
        for old in list(&history["versions"]) {
            rows.push(row(String::new(), text(&old["version"]), old));
        }
        if !history["shrunk_from"].is_null() {
            warnings.push_str(&format!("\n{}\n", warning(history)));
        }
    }
    if rows.is_empty() {
        return "no previous versions yet; they are kept when a list changes\n".to_owned();
    }
    table(&["LIST", "VERSION", "ENTRIES", "CREATED"], &rows) + &warnings
}

pub(super) fn warning(history: &Value) -> String {
    format!(
        "{} shrank from {} to {} entries {}; `nostr-gateway lists restore` brings them back",
        text(&history["name"]),
        history["shrunk_from"]["entries"],
        history["entries"],
        ago(&history["shrunk_at"]),
    )
}
