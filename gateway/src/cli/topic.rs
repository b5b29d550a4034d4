//! `nostr-gateway topic`: manages the topics of the running gateway.

use std::io::{self, IsTerminal, Read};

use clap::Subcommand;
use nostr_gateway_sys::text_encoding;
use serde_json::json;

use super::{
    Failure, GlobalArgs, Outcome, Output, Previewed, Printed, Session,
    output::Bar,
    print, print_reply, show,
    topic_names::{self, MAX_INPUT_BYTES},
};
use crate::{
    commands::topic::*,
    protocol::{
        TopicName, input,
        private::{
            admin_key::AdminKey,
            invite::{Joinable, JoinableError, is_meant_as_invite},
        },
    },
};

/// Printed to standard error, so that it does not become part of a redirected key.
const KEEP_SECRET: &str = "Keep this key secret: it gives permanent control over the topic's \
                           membership. On another member or a new machine, run `nostr-gateway topic \
                           import-admin -` there.";

#[derive(Subcommand)]
pub enum TopicCommand {
    /// Create a topic and join it
    ///
    /// A public topic is identified by its name alone: anyone who joins that name is in it.
    Create(Printed<TopicCreate>),
    /// Join a topic, now and after every restart
    ///
    /// If the link or invite suggests moderators, shows them and asks. Without a terminal, none is chosen.
    Join(Printed<TopicJoin>),
    /// Leave a topic; its events stay stored
    ///
    /// A client's visit does not rejoin it (topics.join_on_visit) until you join it or restart the gateway.
    Leave(Previewed<TopicLeave>),
    /// List joined topics and their status
    List(Output),
    /// Show details of a topic
    Show(Printed<TopicShow>),
    /// Show the neighbors in a topic
    Peers(Printed<TopicPeers>),
    /// Show, choose or drop the moderators of a topic
    ///
    /// What they report or publicly mute with any client is hidden in this topic, on this gateway only.
    /// Choosing one installs and enables the plugin moderators. `hidden` shows what was hidden, and why.
    Moderators(Printed<TopicModerators>),
    /// Print a link that leads others to this gateway in a public topic
    ///
    /// `topic join LINK` needs no DHT. The link contains this gateway's addresses.
    Link(Printed<TopicLink>),
    /// Show the public topics that neighbors list
    ///
    /// A gateway lists the topics in its setting topics.listed.
    Discover(Output),
    /// Create an invite to a private topic
    Invite(Previewed<TopicInvite>),
    /// Show the members and guests of a private topic
    Members(Printed<TopicMembers>),
    /// Remove a member from a private topic at once
    Remove(Previewed<TopicRemove>),
    /// Resume a paused private topic, accepting the members that `topic members` shows
    Confirm(Previewed<TopicConfirm>),
    /// Let the notes of a private topic wait at relays, for members who are never online together
    ///
    /// With relays, it tries each and turns the mailbox on. Two are better than one. Without, it checks the relays and
    /// says whether the gateway can be stopped. Relays cannot read the mail, but learn IP addresses, times, sizes, and
    /// who exchanges mail with whom. Anyone who records it, and later steals a member's identity, can read it.
    Mailbox(Previewed<TopicMailbox>),
    /// Let a guest, or a web client on this machine, use a private topic, at once and after every restart
    ///
    /// It can then read the whole topic, and write to it. `status` shows the sites that ask for this.
    Allow(Previewed<TopicAllow>),
    /// Undo allow, or dismiss the request of a web client
    Disallow(Printed<TopicDisallow>),
    /// Rotate the secret of a private topic
    Rotate(Previewed<TopicRotate>),
    /// Print the admin key of a private topic, for a backup or another gateway
    ///
    /// Anyone with this key controls the topic's membership. It cannot be revoked.
    ExportAdmin(Printed<TopicExportAdmin>),
    /// Import the admin key of a private topic; on a new machine, this also joins it
    ImportAdmin(Printed<TopicImportAdmin>),
    /// Synchronize a topic with all neighbors now, fetch its files, and say what still differs
    Sync(Printed<TopicSync>),
}

pub fn run(command: TopicCommand, global: &GlobalArgs) -> Outcome {
    match command {
        TopicCommand::Create(args) => {
            if !args.command.private {
                warn_about_hashtag(&args.command.name);
            }
            args.run(global)
        }
        TopicCommand::Join(Printed { mut command, output }) => {
            if !command.force
                && let Err(why) = topic_names::check_no_invite_file(&command.topic)
                && !is_joined(&command.topic, global)?
            {
                return Err(Failure::usage(format!(
                    "{why}\nif it really is a topic's name, add --force"
                )));
            }
            command.topic = name_or_invite(command.topic).map_err(Failure::usage)?;
            join(&command, output, global)
        }
        TopicCommand::Leave(args) => args.run(global),
        TopicCommand::List(output) => show(&TopicList {}, output, global),
        TopicCommand::Show(args) => args.run(global),
        TopicCommand::Peers(args) => args.run(global),
        TopicCommand::Moderators(args) => args.run(global),
        TopicCommand::Link(mut args) => {
            args.command.qr |= io::stdout().is_terminal();
            args.run(global)
        }
        TopicCommand::Discover(output) => show(&TopicDiscover {}, output, global),
        TopicCommand::Invite(args) => args.run(global),
        TopicCommand::Members(args) => args.run(global),
        TopicCommand::Remove(args) => args.run(global),
        TopicCommand::Confirm(args) => args.run(global),
        TopicCommand::Mailbox(args) => args.run(global),
        TopicCommand::Allow(args) => args.run(global),
        TopicCommand::Disallow(args) => args.run(global),
        TopicCommand::Rotate(args) => args.run(global),
        TopicCommand::ExportAdmin(args) => {
            args.run(global).inspect(|()| eprintln!("{KEEP_SECRET}"))
        }
        TopicCommand::ImportAdmin(Printed { command, output }) => show(
            &TopicImportAdmin { key: admin_key(command.key).map_err(Failure::usage)?, ..command },
            output,
            global,
        ),
        TopicCommand::Sync(args) => sync(&args.command, args.output, global),
    }
}

fn is_joined(name: &str, global: &GlobalArgs) -> Outcome<bool> {
    let topics = Session::open_for::<TopicList>(global)?.ask(&TopicList {})?.topics;
    Ok(topics.iter().any(|topic| topic.name.as_str() == name))
}

/// Joins, and asks about the suggested moderators.
fn join(command: &TopicJoin, output: Output, global: &GlobalArgs) -> Outcome {
    if output.json {
        return show(command, output, global);
    }
    let session = Session::open_for::<TopicJoin>(global)?;
    let reply = session.ask(command)?;
    print_reply(command, &reply, output)?;
    if reply.suggested_moderators.is_empty() {
        return Ok(());
    }
    let can_ask =
        io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    if can_ask && session.confirm("Hide in this topic what they mute or report?")? {
        drop(session);
        let choice = TopicModerators::adding(reply.name, reply.suggested_moderators);
        return show(&choice, output, global);
    }
    eprintln!(
        "none of them was chosen; join again with --accept-moderators, or run `nostr-gateway topic \
         moderators NAME --add KEY`"
    );
    Ok(())
}

fn sync(command: &TopicSync, output: Output, global: &GlobalArgs) -> Outcome {
    let mut bar = Bar::counting("fetching events and files", output.shows_progress());
    let mut files = 0;
    let reply = Session::open_for::<TopicSync>(global)?.follow(command, move |step| {
        let left = step.files_left.unwrap_or(0);
        files = files.max(left);
        bar.set((step.events.fetched + files - left) as u64, (step.events.needed + files) as u64);
        if output.json { print(&format!("{}\n", json!({ "progress": step }))) } else { Ok(()) }
    })?;
    print_reply(command, &reply, output)?;
    if reply.has_failed() { Err(Failure::Reported(1)) } else { Ok(()) }
}

pub fn can_retire(output: Output, global: &GlobalArgs) -> Outcome {
    let reply = Session::open_for::<CanRetire>(global)?.ask(&CanRetire {})?;
    print_reply(&CanRetire {}, &reply, output)?;
    if reply.can_retire { Ok(()) } else { Err(Failure::Reported(1)) }
}

/// Returns the argument, or reads standard input if it is `-`.
fn given_or_read(given: String) -> Result<String, String> {
    if given != "-" {
        return Ok(given);
    }
    let mut bytes = Vec::new();
    let read = io::stdin().lock().take(MAX_INPUT_BYTES).read_to_end(&mut bytes);
    read.map_err(|error| format!("cannot read standard input: {error}"))?;
    // A secret is ASCII, so only the quotes around it can be in another encoding.
    let secret = || {
        Some(String::from_utf8_lossy(&bytes).into_owned()).filter(|text| is_meant_as_invite(text))
    };
    let text = text_encoding::decode(&bytes).or_else(secret);
    let text = text.ok_or("standard input is not UTF-8 or UTF-16 text")?;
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
    // An odd name may be part of a secret.
    if tag != name.as_str() && !tag.is_empty() && input::new_topic_name(name).is_ok() {
        eprintln!(
            "warning: hashtags are lower case and have no #, so notes with #{tag} go to the topic \
             {tag:?}, not to {name:?}"
        );
    }
}

#[cfg(test)]
mod tests {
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
}
