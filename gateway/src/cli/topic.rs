//! `nostr-gateway topic`: manages the topics of the running gateway.

use std::{
    io::{self, IsTerminal, Read},
    process::ExitCode,
};

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{
    GlobalArgs, Output, USAGE, control, duration,
    json_fields::{list, number, text},
    peers, print,
    table::table,
    topic_directory,
};
use crate::{
    admin::api::{AdminKeyText, Command, NameOrInvite},
    clock::unix_now,
    plural::pluralize,
    protocol::{
        TopicName,
        private::{
            admin_key::AdminKey,
            invite::{Joinable, JoinableError, is_meant_as_invite},
        },
    },
};

/// Printed to standard error, so that it does not become part of a redirected key.
const KEEP_SECRET: &str = "Keep this key secret: it gives permanent control over the topic's \
                           membership. To use it on another member, run `nostr-gateway topic \
                           import-admin -` there.";

#[derive(Debug, Args)]
pub struct TopicArgs {
    #[command(subcommand)]
    pub command: TopicCommand,
}

#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic and join it
    ///
    /// A public topic is identified by its name alone: anyone who joins that name is in it.
    Create {
        #[command(flatten)]
        topic: Topic,
        /// Only gateways with an invite can join
        #[arg(long)]
        private: bool,
    },
    /// Join a topic, now and after every restart
    Join {
        /// Name of a public topic, link to one, or invite to a private one; - reads it from standard input, so
        /// that other users of this machine cannot see it
        #[arg(value_name = "NAME-OR-INVITE")]
        topic: String,
        #[command(flatten)]
        output: Output,
    },
    /// Leave a topic; its events stay stored
    ///
    /// A client's visit does not rejoin it (topics.join_on_visit) until you join it or restart the gateway.
    Leave {
        #[command(flatten)]
        topic: Topic,
        /// Leave even if the topic's admin key is stored here. Without the key nobody can invite or exclude
        /// members or rotate the secret; save it with export-admin first
        #[arg(long)]
        forget_admin_key: bool,
    },
    /// List joined topics and their status
    List(Output),
    /// Show details of a topic
    Show(Topic),
    /// Show the neighbors in a topic
    Peers(Topic),
    /// Print a link that leads others to this gateway in a public topic
    ///
    /// `topic join LINK` needs no DHT. The link contains this gateway's addresses.
    Link {
        #[command(flatten)]
        topic: Topic,
        /// Print its QR code even if the output is not a terminal
        #[arg(long)]
        qr: bool,
    },
    /// Show the public topics that neighbors list
    ///
    /// A gateway lists the topics in its setting topics.listed.
    Discover(Output),
    /// Create an invite to a private topic
    Invite {
        #[command(flatten)]
        topic: Topic,
        /// Valid for one gateway only
        #[arg(long)]
        once: bool,
    },
    /// Let a web client on this machine use a private topic, at once and after every restart
    ///
    /// The site can then read the whole topic, and write to it. `status` shows the sites that ask for this.
    Allow(Site),
    /// Undo allow, or dismiss the request of a web client
    Disallow(Site),
    /// Rotate the secret of a private topic
    Rotate {
        #[command(flatten)]
        topic: Topic,
        /// Exclude this member. Repeatable
        #[arg(long, value_name = "ENDPOINT")]
        exclude: Vec<String>,
        /// How long events under the old secret are still accepted, e.g. 90s, 10m or 2h
        #[arg(long, value_name = "TIME", value_parser = duration::seconds)]
        grace: Option<u64>,
    },
    /// Print the admin key of a private topic, for a backup or another gateway
    ///
    /// Anyone with this key controls the topic's membership. It cannot be revoked.
    ExportAdmin(Topic),
    /// Import the admin key of a private topic that this gateway has joined
    ImportAdmin {
        /// The output of export-admin; - reads it from standard input, so that other users of this machine
        /// cannot see it
        #[arg(value_name = "ADMIN-KEY")]
        key: String,
        #[command(flatten)]
        output: Output,
    },
    /// Synchronize a topic with all neighbors now
    Sync(Topic),
}

#[derive(Debug, Clone, Args)]
pub struct Topic {
    #[arg(value_parser = name)]
    pub name: TopicName,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Clone, Args)]
pub struct Site {
    #[command(flatten)]
    pub topic: Topic,
    /// The client's address, like https://client.example
    pub origin: String,
}

pub(super) fn name(text: &str) -> Result<TopicName, String> {
    if is_meant_as_invite(text) {
        return Err("this is a link, an invite or an admin key, not the name of a topic".to_owned());
    }
    TopicName::new(text).map_err(|error| error.to_string())
}

pub(super) fn run(args: TopicArgs, global_args: GlobalArgs) -> ExitCode {
    let with_qr =
        matches!(args.command, TopicCommand::Link { qr, .. } if qr || io::stdout().is_terminal());
    let (command, output) = match args.command {
        TopicCommand::Create { topic: Topic { name, output }, private } => {
            if !private {
                warn_about_hashtag(&name);
            }
            (Command::TopicCreate { name, private }, output)
        }
        TopicCommand::Join { topic, output } => match name_or_invite(topic) {
            Ok(topic) => (Command::TopicJoin { topic: NameOrInvite(topic) }, output),
            Err(why) => {
                eprintln!("{why}");
                return ExitCode::from(USAGE);
            }
        },
        TopicCommand::Leave { topic: Topic { name, output }, forget_admin_key } => {
            (Command::TopicLeave { name, forget_admin_key }, output)
        }
        TopicCommand::List(output) => (Command::TopicList, output),
        TopicCommand::Show(Topic { name, output }) => (Command::TopicShow { name }, output),
        TopicCommand::Peers(Topic { name, output }) => (Command::TopicPeers { name }, output),
        TopicCommand::Link { topic: Topic { name, output }, .. } => {
            (Command::TopicLink { name }, output)
        }
        TopicCommand::Discover(output) => (Command::TopicDiscover, output),
        TopicCommand::Invite { topic: Topic { name, output }, once } => {
            (Command::TopicInvite { name, once }, output)
        }
        TopicCommand::Allow(Site { topic: Topic { name, output }, origin }) => {
            (Command::TopicAllow { name, origin }, output)
        }
        TopicCommand::Disallow(Site { topic: Topic { name, output }, origin }) => {
            (Command::TopicDisallow { name, origin }, output)
        }
        TopicCommand::Rotate { topic: Topic { name, output }, exclude, grace } => {
            (Command::TopicRotate { name, exclude, grace_s: grace }, output)
        }
        TopicCommand::ExportAdmin(Topic { name, output }) => {
            (Command::TopicExportAdmin { name }, output)
        }
        TopicCommand::ImportAdmin { key, output } => match admin_key(key) {
            Ok(key) => (Command::TopicImportAdmin { key: AdminKeyText(key) }, output),
            Err(why) => {
                eprintln!("{why}");
                return ExitCode::from(USAGE);
            }
        },
        TopicCommand::Sync(Topic { name, output }) => (Command::TopicSync { name }, output),
    };
    let data_dir = match control::data_dir(global_args) {
        Ok(data_dir) => data_dir,
        Err(code) => return code,
    };
    let progress = |step: Value| {
        if output.json {
            let _ = print(&format!("{}\n", serde_json::json!({ "progress": step })));
        } else {
            eprintln!("{}", described(&step))
        }
    };
    match control::ask(&data_dir, &command, progress) {
        Ok(answer) => {
            if matches!(command, Command::TopicExportAdmin { .. }) {
                eprintln!("{KEEP_SECRET}");
            }
            let rendered = match output.json {
                true => format!("{answer}\n"),
                false if with_qr => {
                    format_reply(&command, &answer)
                        + &topic_directory::qr_code(&text(&answer["link"]))
                }
                false => format_reply(&command, &answer),
            };
            let printed = print(&rendered);
            let is_sync = matches!(command, Command::TopicSync { .. });
            if is_sync && incomplete_reason(&answer["result"]).is_some() {
                ExitCode::FAILURE
            } else {
                printed
            }
        }
        Err(failure) => failure.report(),
    }
}

/// Returns the argument, or reads standard input if it is `-`.
fn given_or_read(given: String) -> Result<String, String> {
    if given != "-" {
        return Ok(given);
    }
    let mut text = String::new();
    let read = io::stdin().lock().take(64 * 1024).read_to_string(&mut text);
    read.map_err(|error| format!("cannot read standard input: {error}"))?;
    Ok(text.trim().to_owned())
}

/// Checks the admin key before it is sent to the gateway.
fn admin_key(given: String) -> Result<String, String> {
    let text = given_or_read(given)?;
    AdminKey::parse(&text).map(|_| text).map_err(|error| error.to_string())
}

/// Checks the name or invite before it is sent to the gateway.
fn name_or_invite(given: String) -> Result<String, String> {
    let text = given_or_read(given)?;
    match Joinable::parse(&text) {
        Ok(Joinable::Name(name)) => {
            warn_about_hashtag(&name);
            Ok(text)
        }
        Ok(_) => Ok(text),
        Err(JoinableError::Name(error)) => {
            Err(format!("{error}; if this is an invite, it is mistyped"))
        }
        Err(error) => Err(error.to_string()),
    }
}

/// Warns if a hashtag cannot select this topic.
fn warn_about_hashtag(name: &TopicName) {
    let tag = name.as_str().trim_start_matches('#').to_lowercase();
    if tag != name.as_str() && !tag.is_empty() {
        eprintln!(
            "warning: hashtags are lower case and have no #, so notes with #{tag} go to the topic \
             {tag:?}, not to {name:?}"
        );
    }
}

/// Formats a progress line.
fn described(step: &Value) -> String {
    let fields = step.as_object().into_iter().flatten();
    let fields = fields.map(|(name, value)| format!("{}: {}", name.replace('_', " "), text(value)));
    fields.collect::<Vec<_>>().join(", ")
}

/// Formats the reply for the terminal.
fn format_reply(command: &Command, answer: &Value) -> String {
    let name = text(&answer["name"]);
    match command {
        Command::TopicList => topics(&answer["topics"]),
        Command::TopicShow { .. } => topic(answer),
        Command::TopicPeers { .. } => peers::table_of(&answer["peers"]),
        Command::TopicJoin { .. } | Command::TopicCreate { .. } => {
            let mut lines = match answer["already"].as_bool() {
                Some(true) => format!("{name} is already joined, and stays joined\n"),
                _ => format!("joined {name}\n"),
            };
            if answer["already"] == true
                && matches!(command, Command::TopicJoin { topic } if is_meant_as_invite(&topic.0))
            {
                lines.push_str(
                    "the invite was not used; after an exclusion, run `topic leave` first\n",
                );
            }
            for field in ["url", "invite"] {
                if let Some(text) = answer[field].as_str() {
                    lines.push_str(&format!("{text}\n"));
                }
            }
            lines
        }
        Command::TopicLeave { .. } => format!("left {name}\n"),
        Command::TopicLink { .. } => format!("{}\n", text(&answer["link"])),
        Command::TopicDiscover => topic_directory::directory(answer),
        Command::TopicInvite { .. } => format!("{}\n", text(&answer["invite"])),
        Command::TopicAllow { .. } => format!("{} may use {name}\n", text(&answer["origin"])),
        Command::TopicDisallow { .. } => {
            format!("{} may not use {name}\n", text(&answer["origin"]))
        }
        Command::TopicRotate { .. } => format!("{name} has a new secret\n"),
        Command::TopicExportAdmin { .. } => format!("{}\n", text(&answer["admin_key"])),
        Command::TopicImportAdmin { .. } => match answer["already"].as_bool() {
            Some(true) => format!("this gateway already has the admin key of {name}\n"),
            _ => format!("this gateway is an admin of {name} now\n"),
        },
        Command::TopicSync { .. } => reconciled(&name, &answer["result"]),
        _ => format!("{answer}\n"),
    }
}

/// Formats the result of a synchronization.
fn reconciled(name: &str, result: &Value) -> String {
    let count = |field: &str| result[field].as_u64().unwrap_or_default();
    let gossip_only = count("gossip_only");
    let neighbors = pluralize(gossip_only, "neighbor only gossips", "neighbors only gossip");
    let beside = format!("{neighbors} and cannot be synchronized");
    match (incomplete_reason(result), result["neighbor"].is_null()) {
        (Some(why), _) => format!("{name} is not in sync: {why}\n"),
        (None, true) => format!("{name} has no neighbors to synchronize with\n"),
        (None, false) if count("compared") == 0 => {
            format!("{name} has no neighbors to synchronize with: {beside}\n")
        }
        (None, false) if gossip_only > 0 => format!("{name} is in sync; {beside}\n"),
        (None, false) => format!("{name} is in sync\n"),
    }
}

/// Why a synchronization is incomplete.
fn incomplete_reason(result: &Value) -> Option<String> {
    if result["finished"] != true {
        return Some("it was interrupted".to_owned());
    }
    let failed = result["failed"].as_u64().unwrap_or_default();
    let neighbors = pluralize(failed, "neighbor", "neighbors");
    (failed > 0).then(|| format!("it failed with {neighbors}; see the gateway's log"))
}

/// A table of topics, from the JSON of the `status` command.
pub(super) fn topics(topics: &Value) -> String {
    let row = |topic: &Value| {
        let joined_by = match topic["how"].as_str() {
            Some("config") => "topics.join".to_owned(),
            _ => text(&topic["how"]),
        };
        vec![
            text(&topic["name"]),
            state(topic),
            list(&topic["neighbors"]).len().to_string(),
            joined_by,
        ]
    };
    match list(topics) {
        [] => "no topics joined; join one with `nostr-gateway topic join NAME`\n".to_owned(),
        topics => {
            let rows: Vec<_> = topics.iter().map(row).collect();
            table(&["TOPIC", "STATE", "NEIGHBORS", "JOINED BY"], &rows)
        }
    }
}

/// Like `joined 3`, `alone` or `failed: gossip did not answer`.
fn state(topic: &Value) -> String {
    let state = text(&topic["state"]);
    match (state.as_str(), topic["reason"].as_str()) {
        ("failed", Some(reason)) => format!("failed: {reason}"),
        ("joined" | "syncing", _) => format!("{state} {}", list(&topic["neighbors"]).len()),
        _ => state,
    }
}

fn topic(answer: &Value) -> String {
    let topic = &answer["topic"];
    let first = match topic["first_neighbor_ms"].as_u64() {
        Some(ms) => format!("after {ms} ms"),
        None => "none so far".to_owned(),
    };
    let rows = [
        ("topic", text(&topic["name"])),
        ("url", text(&answer["url"])),
        ("state", state(topic)),
        ("joined by", text(&topic["how"])),
        ("private", if topic["private"] == true { "yes" } else { "no" }.to_owned()),
        ("first neighbor", first),
    ];
    let mut lines = String::new();
    for (name, value) in rows {
        lines.push_str(&format!("{name:<15} {value}\n"));
    }
    lines.push_str(&private(&answer["private"]));
    let steps = topic["steps"].as_object().into_iter().flatten();
    let steps: Vec<Vec<String>> = steps
        .map(|(step, result)| {
            let outcome = match result["ok"].as_bool() {
                Some(true) => text(&result["result"]),
                _ => format!("failed: {}", text(&result["result"])),
            };
            let tried = match result["failures"].as_u64() {
                None | Some(0) => number(&result["attempts"]).to_string(),
                Some(failed) => format!("{} ({failed} failed)", number(&result["attempts"])),
            };
            let took = format!("{} ms", number(&result["took_ms"]));
            let found = number(&result["neighbors"]).to_string();
            vec![step.replace('_', " "), tried, found, took, outcome]
        })
        .collect();
    if !steps.is_empty() {
        lines.push('\n');
        lines.push_str(&table(&["DISCOVERY", "TRIED", "FOUND", "TOOK", "RESULT"], &steps));
    }
    lines.push('\n');
    lines + &peers::table_of(&answer["peers"])
}

/// Epoch, admin and members of a private topic.
fn private(private: &Value) -> String {
    if private.is_null() {
        return String::new();
    }
    let epoch = match private["epoch"].as_u64() {
        Some(epoch) => epoch.to_string(),
        None => "none; waiting for a member to admit this gateway".to_owned(),
    };
    let roster = match private["valid_until"].as_u64() {
        _ if private["is_confirmed"] == false => {
            "expired; no events are sent until the admin or two members confirm it"
        }
        Some(end) if end <= unix_now() => "expired, but confirmed by members",
        _ if private["is_admitted"] == false => "none",
        _ => "valid",
    };
    let members: Vec<_> = list(&private["members"]).iter().collect();
    let rows = [
        ("epoch", epoch),
        ("roster", roster.to_owned()),
        ("admin", if private["is_admin"] == true { "this gateway" } else { "another" }.to_owned()),
        ("invites", format!("{} outstanding", number(&private["invites"]))),
        ("members", members.len().to_string()),
    ];
    let mut lines = String::new();
    for (name, value) in rows {
        lines.push_str(&format!("{name:<15} {value}\n"));
    }
    for member in members {
        lines.push_str(&format!("{:<15} {}\n", "", text(&member["id"])));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_names_invites_and_keys_are_refused() {
        assert!(name_or_invite("cats".to_owned()).is_ok());
        // An invite with a typing error, and one that is also too long for a name.
        for wrong in ["ngw1whatever".to_owned(), format!("mgw1{}", "q".repeat(200))] {
            let error = name_or_invite(wrong).unwrap_err();
            assert!(error.contains("mistyped"), "{error}");
        }
        let error = name_or_invite("x y ".repeat(50)).unwrap_err();
        assert!(error.contains("128 bytes"), "{error}");
        assert!(name("ngw1whatever").is_err());
        for wrong in ["den", "ngwadmin1qqqq"] {
            let error = admin_key(wrong.to_owned()).unwrap_err();
            assert!(error.contains("mistyped") && !error.contains(wrong), "{error}");
        }
    }

    #[test]
    fn states_are_short() {
        let told = |topic: Value| state(&topic);
        assert_eq!(told(json!({"state": "joined", "neighbors": [{}, {}]})), "joined 2");
        assert_eq!(told(json!({"state": "alone", "neighbors": []})), "alone");
        assert_eq!(told(json!({"state": "failed", "reason": "it broke"})), "failed: it broke");
    }
}
