//! `nostr-gateway timeline`.

use std::{io::IsTerminal, thread::sleep, time::Duration};

use clap::Subcommand;

use super::{
    GlobalArgs, Outcome, Output, Printed, config_editor::ConfigEditor, output::Bar, preview,
    print_reply, show,
};
use crate::commands::{
    Command as _,
    owner::OwnerAdd,
    timeline::{State, TimelineOff, TimelineOn, TimelineStatus},
    upstream::UpstreamResume,
};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Subcommand)]
pub enum TimelineCommand {
    /// Add an owner, and keep their events, their mentions and 30 days of the people they follow
    ///
    /// Each author is read from their own relays. The copies stay on this gateway. On a terminal it shows the
    /// progress; after Ctrl-C, the gateway continues.
    On(Printed<TimelineOn>),
    /// Show the progress and the problems
    Status(Output),
    /// Stop reading; the stored events stay
    Off(Output),
}

pub fn run(command: TimelineCommand, global: &GlobalArgs) -> Outcome {
    match command {
        TimelineCommand::On(args) => turn_on(&args.command, args.output, global),
        TimelineCommand::Status(output) => show(&TimelineStatus {}, output, global),
        TimelineCommand::Off(output) => {
            let editor = ConfigEditor::open(global)?;
            let command = TimelineOff {};
            let reply = TimelineOff::edit(&editor.sources, editor.is_live)?;
            editor.apply(command.audit(Some(&reply)))?;
            print_reply(&command, &reply, output)
        }
    }
}

fn turn_on(command: &TimelineOn, output: Output, global: &GlobalArgs) -> Outcome {
    let editor = ConfigEditor::open(global)?;
    // Fails before anything is changed if no gateway runs, or an older one.
    editor.session.ask(&TimelineStatus {})?;
    editor.session.require_proxy(&command.new_relays())?;

    // This also checks the key, before it is in the file.
    match preview::request(&editor.session, command, false, output) {
        Err(failure) if preview::is_unsupported(&failure) => {}
        answer => preview::mention(&answer?, output),
    }

    let reply = command.edit(&editor.sources, editor.is_live)?;
    editor.session.ask(&OwnerAdd { key: command.key })?;
    editor.apply(command.audit(Some(&reply)))?;
    editor.session.ask(&UpstreamResume { name: reply.name.clone() })?;
    print_reply(command, &reply, output)?;
    if output.json || !std::io::stderr().is_terminal() {
        return Ok(());
    }
    let is_shown = true;
    let mut bar = Bar::counting("fetching events from relays", is_shown);
    loop {
        sleep(PROGRESS_INTERVAL);
        let timeline = editor.session.ask(&TimelineStatus {})?;
        if !matches!(timeline.state, State::Searching | State::Fetching) {
            drop(bar);
            return print_reply(&TimelineStatus {}, &timeline, output);
        }
        bar.set(timeline.complete as u64, timeline.relays as u64);
    }
}
