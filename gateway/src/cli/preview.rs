//! Prints the preview of a command that cannot be undone: before it runs, or with `--dry-run` in its place.

use clap::Args;
use nostr_gateway_sys::progress::Progress;

use super::{Failure, GlobalArgs, Outcome, Output, Session, output::show_in, session::Missing};
use crate::commands::{
    self, Needs,
    preview::{Irreversible, Preview, PreviewRequest},
};

/// The flags of such a command.
#[derive(Debug, Clone, Copy, Args)]
pub struct PreviewFlags {
    /// Only say what would be destroyed or published
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub output: Output,
}

impl PreviewFlags {
    /// What must be started for a command with these needs. A dry run must not start retention.
    pub fn needs(self, needs: Needs) -> Needs {
        match needs {
            Needs::Pipeline if self.dry_run => Needs::Rules,
            Needs::Key if self.dry_run => Needs::RulesAndKey,
            _ => needs,
        }
    }

    pub(super) fn open_for<C: Irreversible>(self, global: &GlobalArgs) -> Outcome<Session> {
        Session::open(global, self.needs(C::NEEDS), Missing::Refuse)
    }

    /// Prints a preview. Returns whether the command is to run.
    pub fn announce(self, preview: &Preview) -> Outcome<bool> {
        if self.dry_run {
            let nothing = || "this destroys and publishes nothing\n".to_owned();
            self.output.print(preview, || {
                text(preview).unwrap_or_else(nothing) + "nothing was changed\n"
            })?;
        } else {
            mention(preview, self.output);
        }
        Ok(!self.dry_run)
    }

    /// The same with the gateway's preview.
    pub(super) fn ask(self, session: &Session, command: &impl Irreversible) -> Outcome<bool> {
        if self.output.json && !self.dry_run {
            return Ok(true);
        }
        match request(session, command, self.dry_run, self.output) {
            // The command itself says what is wrong with it. A gateway of 0.4.0 or earlier has no previews.
            Err(Failure::Refused(_)) if !self.dry_run => Ok(true),
            preview => self.announce(&preview?),
        }
    }

    /// Prints the preview, runs the command and prints its reply.
    pub fn run<C: Irreversible>(self, command: &C, global: &GlobalArgs) -> Outcome {
        let session = self.open_for::<C>(global)?;
        if self.ask(&session, command)? { show_in(&session, command, self.output) } else { Ok(()) }
    }
}

/// A command with `--dry-run` and `--json`.
#[derive(Args)]
pub struct Previewed<C: Args> {
    #[command(flatten)]
    pub command: C,
    #[command(flatten)]
    pub flags: PreviewFlags,
}

impl<C: Args + Irreversible> Previewed<C> {
    pub fn run(&self, global: &GlobalArgs) -> Outcome {
        self.flags.run(&self.command, global)
    }
}

pub(super) fn request(
    session: &Session,
    command: &impl Irreversible,
    exact: bool,
    output: Output,
) -> Outcome<Preview> {
    let _spinner = (exact && output.shows_progress()).then(|| Progress::spinner("counting"));
    let request = commands::encode(command).map_err(Failure::usage)?;
    Ok(session.ask(&PreviewRequest { request, exact })?.preview)
}

/// Whether [`request`] has failed because the running gateway is of 0.4.0 or earlier.
pub(super) fn is_unsupported(failure: &Failure) -> bool {
    failure.to_string().contains("there is no command")
}

/// Prints a preview to standard error, so that the data on standard output stays as it is.
pub(super) fn mention(preview: &Preview, output: Output) {
    if !output.json
        && let Some(text) = text(preview)
    {
        eprint!("{text}");
    }
}

fn text(preview: &Preview) -> Option<String> {
    let lines = preview.lines();
    (!lines.is_empty()).then(|| lines.join("\n  ") + "\n")
}
