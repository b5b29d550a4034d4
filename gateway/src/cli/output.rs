//! Prints replies as text or JSON, and shows progress.

use std::io::{self, IsTerminal, Write as _};

use clap::Args;
use nostr_gateway_sys::progress::Progress;
use serde::Serialize;

use super::{Failure, GlobalArgs, Outcome, session::Session};
use crate::{commands::Command, terminal};

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Output {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

impl Output {
    pub fn print(self, json: impl Serialize, text: impl FnOnce() -> String) -> Outcome {
        print(&if self.json { format!("{}\n", serde_json::json!(json)) } else { text() })
    }

    pub fn shows_progress(self) -> bool {
        !self.json && io::stderr().is_terminal()
    }
}

/// A command with `--json`.
#[derive(Args)]
pub struct Printed<C: Args> {
    #[command(flatten)]
    pub command: C,
    #[command(flatten)]
    pub output: Output,
}

impl<C: Args + Command> Printed<C> {
    pub fn run(&self, global: &GlobalArgs) -> Outcome {
        show(&self.command, self.output, global)
    }
}

/// Runs a command and prints its reply.
pub fn show<C: Command>(command: &C, output: Output, global: &GlobalArgs) -> Outcome {
    show_in(&Session::open_for::<C>(global)?, command, output)
}

pub(super) fn show_in<C: Command>(session: &Session, command: &C, output: Output) -> Outcome {
    let reply = session.ask_json(command)?;
    if output.json {
        print(&format!("{reply}\n"))
    } else {
        print_reply(command, &session.read(&reply)?, output)
    }
}

pub fn print_reply<C: Command>(command: &C, reply: &C::Reply, output: Output) -> Outcome {
    if let Some(advice) = command.advice(reply).filter(|_| !output.json) {
        eprintln!("{advice}");
    }
    if C::HAS_COLORS && !output.json {
        return print_unescaped(&command.text(reply));
    }
    output.print(reply, || command.text(reply))
}

/// Prints text or JSON to standard output, with control characters escaped.
pub fn print(text: &str) -> Outcome {
    print_unescaped(&terminal::escape(text))
}

/// It is no error if the reader has stopped (`| head`).
pub(super) fn print_unescaped(text: &str) -> Outcome {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::other(format!("cannot write to standard output: {error}")))
        }
        _ => Ok(()),
    }
}

/// A progress bar whose total becomes known with its steps.
pub struct Bar {
    what: &'static str,
    create: Option<fn(&str, u64) -> Progress>,
    /// With the total and the position.
    shown: Option<(Progress, u64, u64)>,
}

impl Bar {
    pub fn counting(what: &'static str, is_shown: bool) -> Self {
        Self { what, create: is_shown.then_some(Progress::new), shown: None }
    }

    pub fn bytes(what: &'static str, is_shown: bool) -> Self {
        Self { what, create: is_shown.then_some(Progress::bytes), shown: None }
    }

    /// `of` is 0 if it is unknown.
    pub fn set(&mut self, done: u64, of: u64) {
        let Some(create) = self.create else { return };
        let shown = self.shown.take().filter(|(_, total, _)| *total == of);
        let (progress, _, before) = shown.unwrap_or_else(|| (create(self.what, of), of, 0));
        progress.add(done.saturating_sub(before));
        self.shown = Some((progress, of, done.max(before)));
    }
}
