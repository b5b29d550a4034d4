//! `nostr-gateway upstream`.

use clap::Subcommand;

use super::{
    GlobalArgs, Outcome, Output, PreviewFlags, Previewed, Printed, config_editor::ConfigEditor,
    print_reply, show,
};
use crate::{
    commands::{
        Command as _, Needs,
        upstream::{
            UpstreamAdd, UpstreamList, UpstreamPause, UpstreamRemove, UpstreamResume, UpstreamShow,
            UpstreamTry,
        },
    },
    config::ConfigFile,
};

#[derive(Subcommand)]
pub enum UpstreamCommand {
    /// List streams and their status
    List(Output),
    /// Show details of a stream: its relays and the events they rejected
    Show(Printed<UpstreamShow>),
    /// Try a relay, and add a stream with it to the configuration file
    ///
    /// Keeps the file's comments. With or without a running gateway; in a running one, it takes effect at
    /// once.
    Add(Previewed<UpstreamAdd>),
    /// Remove a stream from the configuration file
    ///
    /// Its topics stay joined, and its events stored. A stream that you add under the same name goes on where this
    /// one stopped, and also sends what was written in between. With or without a running gateway.
    Remove(Printed<UpstreamRemove>),
    /// Pause a stream until it is resumed, even across restarts
    ///
    /// Events from the time of the pause are sent on resume, and fetched as far back as the stream's history goes.
    Pause(Printed<UpstreamPause>),
    /// Resume a paused stream
    Resume(Previewed<UpstreamResume>),
}

pub fn run(command: UpstreamCommand, global: &GlobalArgs) -> Outcome {
    match command {
        UpstreamCommand::List(output) => show(&UpstreamList {}, output, global),
        UpstreamCommand::Show(args) => args.run(global),
        UpstreamCommand::Add(args) => add(&args.command, args.flags, global),
        UpstreamCommand::Remove(args) => remove(&args.command, args.output, global),
        UpstreamCommand::Pause(args) => args.run(global),
        UpstreamCommand::Resume(args) => args.run(global),
    }
}

fn add(command: &UpstreamAdd, flags: PreviewFlags, global: &GlobalArgs) -> Outcome {
    let mut editor = ConfigEditor::open(global)?;
    let config = ConfigFile::open(&editor.sources)?.load()?.config;
    if !editor.session.runtime().block_on(editor.session.is_answering()) {
        // A dry run does not contact the relay.
        let needs = if command.auth && !flags.dry_run { Needs::Key } else { Needs::Pipeline };
        editor.session.use_files(&editor.sources, &config, flags.needs(needs))?;
    }
    if !flags.ask(&editor.session, command)? {
        return Ok(());
    }

    super::proxy::require_same(&command.url, &editor.session, global)?;
    let found = editor.session.ask(&UpstreamTry(command.clone()))?;
    let added = command.edit(&editor.sources, found, editor.is_live)?;
    editor.apply(command.audit(Some(&added)))?;
    print_reply(command, &added, flags.output)
}

fn remove(command: &UpstreamRemove, output: Output, global: &GlobalArgs) -> Outcome {
    let editor = ConfigEditor::open(global)?;
    let removed = command.edit(&editor.sources, editor.is_live)?;
    editor.apply(command.audit(Some(&removed)))?;
    print_reply(command, &removed, output)
}
