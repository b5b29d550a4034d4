//! `nostr-gateway restore`: restores a backup through the running gateway, or directly if none is running.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Args;
use serde_json::json;

use super::{
    GlobalArgs, Output, USAGE,
    backup::{Bar, absolute},
    command_target::{self, CommandTarget},
    control,
    json_fields::{list, number, text},
    print,
    run::INTERRUPTED,
};
use crate::{
    admin::api::Command,
    app::restore::{self, Restored},
    audit::{Actor, Audit},
    data_dir::replace,
    plural::pluralize,
};

/// The restart can take long, because the data of an older version is converted first.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
/// The gateway counts as stopped when the data directory was unlocked for this long. During a restart it is
/// unlocked for a moment.
const STOPPED_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// A file written by backup, or the gateway.db of another data directory
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Restore even if the data directory has a database. Existing files are moved to a folder
    /// before-restore-… there
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub output: Output,
}

pub fn restore(args: RestoreArgs, global_args: &GlobalArgs) -> ExitCode {
    let RestoreArgs { file, force, output } = args;
    let data_dir = match control::data_dir(global_args.clone()) {
        Ok(data_dir) => data_dir,
        Err(code) => return code,
    };
    if !file.is_file() {
        eprintln!("{} is not a file", file.display());
        return ExitCode::from(USAGE);
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let restored = if runtime.block_on(control::is_answering(&data_dir)) {
        let reached = CommandTarget::running(runtime, data_dir);
        let restored = restore_running(&reached, &file, force, output);
        reached.close();
        restored
    } else {
        restore_files(&data_dir, &file, force, output)
    };
    match restored {
        Ok(restored) if output.json => print(&format!("{}\n", json!(restored))),
        Ok(restored) => print(&format_restored(&restored)),
        Err(code) => code,
    }
}

/// Restores without a running gateway.
fn restore_files(
    data_dir: &Path,
    file: &Path,
    force: bool,
    output: Output,
) -> Result<Restored, ExitCode> {
    let locked = command_target::lock(data_dir)?;
    eprintln!("no gateway is running; using the files in {}", data_dir.display());
    let progress = Bar::new("restoring", output);
    let restored = restore::restore(&locked, file, force, |done, of| progress.set(done, of));
    drop(progress);
    if let Ok(Restored { events, .. }) = &restored {
        let file = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        let details = json!({ "file": file.to_string_lossy(), "events": events });
        Audit::new(data_dir).record(Actor::Operator, "restore", details);
    }
    restored.map_err(|error| {
        eprintln!("{error}");
        ExitCode::FAILURE
    })
}

/// Restores through the running gateway, and waits until it has restarted.
fn restore_running(
    reached: &CommandTarget,
    file: &Path,
    force: bool,
    output: Output,
) -> Result<Restored, ExitCode> {
    let file = absolute(file)?;
    let progress = Bar::new("restoring", output);
    let answer = reached.ask(Command::Restore { file, force }, |step| {
        progress.set(number(&step["bytes"]), number(&step["of"]));
        ControlFlow::Continue(())
    });
    drop(progress);
    let answer = answer.map_err(|failure| failure.report())?;
    eprintln!("backup verified; the gateway is restarting");
    let is_back = reached.runtime.block_on(async {
        tokio::select! {
            is_back = wait_for_restart(&reached.data_dir) => Some(is_back),
            () = command_target::interrupted() => None,
        }
    });
    let before = reached.data_dir.join(text(&answer["before"]));
    match is_back {
        Some(true) if before.exists() => {
            eprintln!("the gateway is running again");
            let files = list(&answer["files"]).iter().map(text).collect();
            Ok(Restored { events: number(&answer["events"]), files, before: Some(before) })
        }
        Some(is_back) => {
            eprintln!("{}", format_failure(&reached.data_dir, &before, is_back));
            Err(ExitCode::FAILURE)
        }
        None => {
            eprintln!("stopped waiting; the gateway still restarts");
            Err(ExitCode::from(INTERRUPTED))
        }
    }
}

/// Waits until a gateway has opened the data directory again and answers, with or without the backup.
async fn wait_for_restart(data_dir: &Path) -> bool {
    let begun = Instant::now();
    let mut seen = begun;
    while begun.elapsed() < RESTART_TIMEOUT && seen.elapsed() < STOPPED_AFTER {
        tokio::time::sleep(POLL_INTERVAL).await;
        let answers = control::is_answering(data_dir).await;
        if answers && !replace::is_in_progress(data_dir) {
            return true;
        }
        if answers || control::is_held(data_dir) {
            seen = Instant::now();
        }
    }
    false
}

fn format_failure(data_dir: &Path, before: &Path, is_back: bool) -> String {
    if is_back {
        return "the gateway is running again with its previous data; see its log for the reason"
            .to_owned();
    }
    let state = if before.exists() {
        let before = before.display();
        format!("The backup is in place; {before} is a data directory with the previous data")
    } else if replace::is_begun(data_dir) {
        "The next start puts the backup in place".to_owned()
    } else {
        "Nothing was changed".to_owned()
    };
    format!("the gateway did not start again; see its log. {state}")
}

fn format_restored(restored: &Restored) -> String {
    let mut lines = format!("restored {}", pluralize(restored.events, "event", "events"));
    let plugins = restored.files.iter().filter(|name| name.starts_with("plugins")).count();
    let others = restored.files.iter().filter(|name| !name.starts_with("plugins"));
    others.for_each(|name| lines.push_str(&format!(", {name}")));
    if plugins > 0 {
        let files = pluralize(plugins as u64, "file", "files");
        lines.push_str(&format!(", {files} of plugins"));
    }
    lines.push('\n');
    if let Some(before) = &restored.before {
        lines.push_str(&format!(
            "the previous data is in {}; delete it when you no longer need it\n",
            before.display()
        ));
        if let Ok(database) = before.join("gateway.db").read_link() {
            let database = database.display();
            lines
                .push_str(&format!("its database is a link to {database}; delete that file too\n"));
        }
    }
    if !restored.files.iter().any(|name| name == "secrets.age" || name == "keyring.json") {
        lines.push_str("the backup has no secrets: the gateway creates new ones\n");
    }
    lines
}
