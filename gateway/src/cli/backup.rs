//! `nostr-gateway backup` and `restore`.

mod configuration;

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::{
    Bar, Failure, GlobalArgs, INTERRUPTED, Outcome, Output, Overrides, Printed, Session,
    config_editor::ConfigEditor, print, print_reply, session,
};
use crate::{
    app::restore::{self, Restored},
    audit::{Actor, Audit},
    commands::{
        Command, LongCommand,
        access::AccessList,
        backup::{Backup, Copied, Restore},
        topic::TopicList,
        upstream::KeptBackList,
    },
    data_dir::replace,
    protocol::TopicName,
};

/// The restart can take long, because the data of an older version is converted first.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);
/// The gateway counts as stopped when the data directory was unlocked for this long. During a restart it is
/// unlocked for a moment.
const STOPPED_AFTER: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn backup(Printed { mut command, output }: Printed<Backup>, global: &GlobalArgs) -> Outcome {
    command.file = absolute(&command.file)?;
    let session = Session::open_for::<Backup>(global)?;
    command.sources = global.sources(Overrides::default()).as_last_started(&session.data_dir);
    let bar = Bar::bytes("backing up", output.shows_progress());
    let reply = copy(&session, &command, bar, "the file appears only if the backup is complete")?;
    print_reply(&command, &reply, output)
}

/// The gateway has another working directory.
fn absolute(file: &Path) -> Outcome<PathBuf> {
    std::path::absolute(file)
        .map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
}

fn copy<C: LongCommand<Step = Copied>>(
    session: &Session,
    command: &C,
    mut bar: Bar,
    if_interrupted: &str,
) -> Outcome<C::Reply> {
    let reply = session.follow(command, move |Copied { bytes, of }| {
        bar.set(bytes, of);
        Ok(())
    });
    if matches!(reply, Err(Failure::Interrupted)) {
        eprintln!("interrupted; {if_interrupted}");
        return Err(Failure::Reported(INTERRUPTED));
    }
    reply
}

pub fn restore(Printed { mut command, output }: Printed<Restore>, global: &GlobalArgs) -> Outcome {
    let mut session = Session::open_for::<Restore>(global)?;
    if !command.file.is_file() {
        return Err(Failure::usage(format!("{} is not a file", command.file.display())));
    }
    command.file = absolute(&command.file)?;
    let bar = Bar::bytes("restoring", output.shows_progress());
    if !session.finds_gateway() {
        return restore_files(&session, &command, bar, output, global);
    }
    let unchanged = "nothing was changed, unless the gateway is restarting";
    let restored = restart(&session, copy(&session, &command, bar, unchanged)?)?;
    print_reply(&command, &restored, output)?;
    print_remark(
        &configuration::restore(&ConfigEditor::find(global)?, &command, &restored),
        output,
    )?;
    print_kept_back(&session, output)?;
    print_access(&session, output)
}

/// Prints what the restore has brought back that streams do not send. It has succeeded, even if this fails.
fn print_kept_back(session: &Session, output: Output) -> Outcome {
    let Ok(kept_back) = session.ask(&KeptBackList {}) else { return Ok(()) };
    let mut text = String::from_iter(
        kept_back.lines.iter().map(|line| format!("kept back from relays: {line}\n")),
    );
    if kept_back.is_in_doubt {
        text += "what was banned or hidden since the backup is not known, so streams keep back the unsent events from before \
                 this restore; repeat those bans, and then send the rest with `nostr-gateway problem retry stream_unsent`\n";
    }
    print_remark(&text, output)
}

/// Prints who has access after the restore. That has succeeded, even if this fails.
fn print_access(session: &Session, output: Output) -> Outcome {
    let Ok(rights) = session.ask(&AccessList {}) else {
        eprintln!("`nostr-gateway access list` shows who has access now");
        return Ok(());
    };
    print_remark(&format!("access now:\n{}", rights.text()), output)
}

/// Prints what is no part of the JSON.
fn print_remark(text: &str, output: Output) -> Outcome {
    if output.json {
        eprint!("{text}");
        return Ok(());
    }
    print(text)
}

fn restore_files(
    session: &Session,
    command: &Restore,
    mut bar: Bar,
    output: Output,
    global: &GlobalArgs,
) -> Outcome {
    let data_dir = &session.data_dir;
    let editor = ConfigEditor::find(global)?;
    let locked = session::lock(data_dir)?;
    let restored =
        restore::restore(&locked, &command.file, command.options(), |done, of| bar.set(done, of));
    let restored = restored.map_err(Failure::other)?;
    if let Some((action, details)) = command.audit(Some(&restored)) {
        Audit::new(data_dir).record(Actor::Operator, action, details);
    }
    drop(bar);
    let _ = super::logging::init_quietly();

    // Before the rest, which the next start repeats if it is interrupted.
    let started = configuration::restore(&editor, command, &restored);
    let printed = print_reply(command, &restored, output).and(print_remark(&started, output));
    let finished = global.load_stopped().map_err(|error| error.to_string()).and_then(|loaded| {
        session
            .runtime()
            .block_on(restore::carry_over(&loaded.config, &locked))
            .map_err(|error| format!("{error:#}"))
    });
    match finished {
        Ok(unconfirmed) => unconfirmed.iter().for_each(warn_of_pause),
        Err(why) => {
            eprintln!(
                "warning: the gateway cannot start yet, so keep the previous data and machine: {why}"
            );
            return Err(Failure::Reported(1));
        }
    }
    printed?;
    drop(locked);
    let session = Session::open_for::<AccessList>(global)?;
    print_kept_back(&session, output)?;
    print_access(&session, output)
}

fn warn_of_pause(topic: &TopicName) {
    eprintln!(
        "the private topic {topic} sends nothing until its members are confirmed; see `nostr-gateway topic members`"
    );
}

/// Waits until the running gateway has restarted with the backup.
fn restart(session: &Session, restored: Restored) -> Outcome<Restored> {
    eprintln!("backup verified; the gateway is restarting");
    let before = session.data_dir.join(restored.before.unwrap_or_default());
    let is_back = session.wait(async { Ok(wait_for_restart(session).await) }).map_err(|_| {
        eprintln!(
            "stopped waiting; the gateway still restarts, and moves its data to {}",
            before.display()
        );
        Failure::Reported(INTERRUPTED)
    })?;
    if !is_back || !before.exists() {
        return Err(Failure::other(format_failure(&session.data_dir, &before, is_back)));
    }
    eprintln!("the gateway is running again");
    let topics = session.ask(&TopicList {}).map(|list| list.topics).unwrap_or_default();
    topics
        .iter()
        .filter(|topic| topic.paused.is_some())
        .for_each(|topic| warn_of_pause(&topic.name));
    Ok(Restored { before: Some(before), ..restored })
}

/// Waits until a gateway has opened the data directory again and answers, with or without the backup.
async fn wait_for_restart(session: &Session) -> bool {
    let (data_dir, started_at) = (&session.data_dir, Instant::now());
    let mut seen = started_at;
    while started_at.elapsed() < RESTART_TIMEOUT && seen.elapsed() < STOPPED_AFTER {
        tokio::time::sleep(POLL_INTERVAL).await;
        let answers = session.is_answering().await;
        if answers && !replace::is_in_progress(data_dir) {
            return true;
        }
        if answers || session::is_locked(data_dir) {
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
