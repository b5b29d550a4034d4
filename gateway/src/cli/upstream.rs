//! `nostr-gateway upstream`.

use clap::Subcommand;

use super::{
    GlobalArgs, Outcome, Output, PreviewFlags, Previewed, Printed, Session,
    config_editor::ConfigEditor, print_reply, session::Missing, show,
};
use crate::{
    commands::{
        Command as _, CommandError, Needs,
        preview::Preview,
        upstream::{
            RecordChange, UpstreamAdd, UpstreamEdit, UpstreamList, UpstreamPause, UpstreamRelease,
            UpstreamRemove, UpstreamResume, UpstreamShow, UpstreamTry,
        },
    },
    config::ConfigFile,
    upstream::StreamError,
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
    /// Change a stream's relay, direction, filter or history, and keep what it still has to send
    ///
    /// Keeps the file's comments; editing the file has the same effect. With or without a running gateway.
    Edit(Previewed<UpstreamEdit>),
    /// Remove a stream from the configuration file
    ///
    /// Its topics stay joined, and its events stored. A stream that you add under the same name goes on where this
    /// one stopped, and also sends what was written in between. With or without a running gateway.
    Remove(Previewed<UpstreamRemove>),
    /// Pause a stream until it is resumed, even across restarts
    ///
    /// Events from the time of the pause are sent on resume, and fetched as far back as the stream's history goes.
    Pause(Printed<UpstreamPause>),
    /// Resume a paused stream
    Resume(Previewed<UpstreamResume>),
    /// Let streams send what is kept back since a plugin was turned off, a restore or an import
    ///
    /// `unhide` and `unban` do this for one event or key. With or without a running gateway.
    Release(Previewed<UpstreamRelease>),
}

pub fn run(command: UpstreamCommand, global: &GlobalArgs) -> Outcome {
    match command {
        UpstreamCommand::List(output) => show(&UpstreamList {}, output, global),
        UpstreamCommand::Show(args) => args.run(global),
        UpstreamCommand::Add(args) => add(&args.command, args.flags, global),
        UpstreamCommand::Remove(args) => remove(&args.command, args.flags, global),
        UpstreamCommand::Edit(args) => edit(&args.command, args.flags, global),
        UpstreamCommand::Release(args) => args.run(global),
        UpstreamCommand::Pause(args) => args.run(global),
        UpstreamCommand::Resume(args) => args.run(global),
    }
}

fn add(command: &UpstreamAdd, flags: PreviewFlags, global: &GlobalArgs) -> Outcome {
    let mut editor = ConfigEditor::open(global)?;
    let config = ConfigFile::open(&editor.sources)?.load()?.config;
    let is_stopped = is_stopped(&editor);
    if is_stopped {
        // A dry run does not contact the relay.
        let needs = if command.auth && !flags.dry_run { Needs::Key } else { Needs::Pipeline };
        editor.session.use_files(&editor.sources, &config, flags.needs(needs))?;
    }
    if !flags.ask(&editor.session, command)? {
        return Ok(());
    }

    let found = editor.session.ask(&UpstreamTry(command.clone()))?;
    let added = command.edit(&editor.sources, found, editor.is_live)?;
    editor.apply(command.audit(Some(&added)))?;
    if is_stopped {
        record(&editor, &added.name)?;
    }
    print_reply(command, &added, flags.output)
}

fn edit(command: &UpstreamEdit, flags: PreviewFlags, global: &GlobalArgs) -> Outcome {
    let mut editor = ConfigEditor::open(global)?;
    drop(command.prepare(&editor.sources, editor.is_live)?);

    let is_stopped = is_stopped(&editor);
    if is_stopped {
        let config = ConfigFile::open(&editor.sources)?.load()?.config;
        editor.session.use_files(&editor.sources, &config, Needs::Rules)?;
    }
    if !flags.ask(&editor.session, command)? {
        return Ok(());
    }

    editor.session.require_proxy(&command.new_relays())?;

    // The former settings first: they may be from an earlier release, or from an edit by hand.
    if is_stopped {
        record(&editor, &command.name)?;
    }
    let edited = command.edit(&editor.sources, editor.is_live)?;
    editor.apply(command.audit(Some(&edited)))?;
    if is_stopped {
        record(&editor, &command.name)?;
    }
    print_reply(command, &edited, flags.output)
}

fn is_stopped(editor: &ConfigEditor) -> bool {
    !editor.session.runtime().block_on(editor.session.is_answering())
}

/// Tells the data of a stopped gateway what the file says of a stream now.
fn record(editor: &ConfigEditor, name: &str) -> Outcome {
    let streams = ConfigFile::open(&editor.sources)?.load()?.config.upstream;
    if let Some(stream) = streams.into_iter().find(|stream| stream.name == name) {
        editor.session.ask(&RecordChange(stream))?;
    }
    Ok(())
}

fn remove(command: &UpstreamRemove, flags: PreviewFlags, global: &GlobalArgs) -> Outcome {
    let editor = ConfigEditor::open(global)?;
    if !ConfigFile::open(&editor.sources)?.remove_stream(&command.name)? {
        return Err(CommandError::from(StreamError::Unknown(command.name.clone())).into());
    }

    // There may be no data yet, and removing a stream may be the way to mend an invalid file.
    let is_to_run = match Session::open(global, Needs::Store, Missing::Refuse) {
        Ok(session) => flags.ask(&session, command)?,
        Err(_) => flags.announce(&Preview::default())?,
    };
    if !is_to_run {
        return Ok(());
    }

    let removed = command.edit(&editor.sources, editor.is_live)?;
    editor.apply(command.audit(Some(&removed)))?;
    print_reply(command, &removed, flags.output)
}
