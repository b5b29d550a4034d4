//! `nostr-gateway backup`.

use std::{
    cell::RefCell,
    io::{self, IsTerminal},
    ops::ControlFlow,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Args;
use serde_json::Value;

use super::{
    GlobalArgs, Output, USAGE,
    command_target::{CommandTarget, Missing},
    json_fields::{joined, list, number, text},
    print,
    progress::Progress,
    table::size,
};
use crate::{admin::api::Command, app::RequiredParts, plural::pluralize};

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The file to write; it must not exist
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Include the key of secrets.age if it is in the data directory. Anyone with the backup can then read
    /// all secrets
    #[arg(long)]
    pub with_key: bool,
    #[command(flatten)]
    pub output: Output,
}

pub fn backup(args: BackupArgs, global_args: &GlobalArgs) -> ExitCode {
    let BackupArgs { file, with_key, output } = args;
    let file = match absolute(&file) {
        Ok(file) => file,
        Err(code) => return code,
    };
    let reached = match CommandTarget::open(global_args, RequiredParts::Store, Missing::Refuse) {
        Ok(reached) => reached,
        Err(code) => return code,
    };
    let progress = Bar::new("backing up", output);
    let answer = reached.ask(Command::Backup { file, with_key }, |step| {
        progress.set(number(&step["bytes"]), number(&step["of"]));
        ControlFlow::Continue(())
    });
    drop(progress);
    let code = match answer {
        Ok(answer) if output.json => print(&format!("{answer}\n")),
        Ok(answer) => print(&format_reply(&answer)),
        Err(failure) => failure.report(),
    };
    reached.close();
    code
}

fn format_reply(answer: &Value) -> String {
    let mut lines = format!(
        "{}: {}, {}\n",
        text(&answer["file"]),
        pluralize(number(&answer["events"]), "event", "events"),
        size(number(&answer["bytes"]))
    );
    if !list(&answer["holds"]).is_empty() {
        lines.push_str(&format!("with {}\n", joined(&answer["holds"])));
    }
    match number(&answer["plugin_files"]) {
        0 => {}
        files => {
            let files = pluralize(files, "file", "files");
            lines.push_str(&format!("with {files} of plugins\n"));
        }
    }
    lines.push_str(match answer["secrets"].as_str() {
        Some("with their key") => {
            "Keep this file private: it contains this gateway's secrets and their key.\n"
        }
        Some("without their key") => {
            "The key of the secrets is not included: keep a copy of secrets.key elsewhere, or use \
             --with-key.\n"
        }
        Some("encrypted with a key that is elsewhere") => {
            "The key of the secrets is not included (secrets.key_file, or a credential).\n"
        }
        Some("in the keyring") => {
            "Secrets in the system keyring are not included. Back up the keyring separately, or \
             set secrets.store = \"file\".\n"
        }
        _ => "The backup contains no secrets.\n",
    });
    lines
}

/// Makes the path absolute, because the gateway has another working directory.
pub(super) fn absolute(file: &Path) -> Result<PathBuf, ExitCode> {
    std::path::absolute(file).map_err(|error| {
        eprintln!("{}: {error}", file.display());
        ExitCode::from(USAGE)
    })
}

/// A progress bar for bytes. The total becomes known with the first step.
pub(super) struct Bar {
    what: &'static str,
    shows: bool,
    bar: RefCell<Option<(Progress, u64)>>,
}

impl Bar {
    pub fn new(what: &'static str, output: Output) -> Self {
        let shows = !output.json && io::stderr().is_terminal();
        Self { what, shows, bar: RefCell::default() }
    }

    pub fn set(&self, done: u64, of: u64) {
        if !self.shows {
            return;
        }
        let mut bar = self.bar.borrow_mut();
        let (progress, before) = bar.get_or_insert_with(|| (Progress::bytes(self.what, of), 0));
        progress.add(done.saturating_sub(*before));
        *before = done.max(*before);
    }
}
