//! `nostr-gateway export`, `scan` and `delete`: commands for stored events.

use std::{
    io::{self, IsTerminal},
    ops::ControlFlow,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Args;
use serde_json::{Value, json};

use super::{
    GlobalArgs, Output, USAGE,
    command_target::{CommandTarget, Missing, ignore_progress, interrupted},
    control::{self, ControlError},
    duration,
    event_file::output::EventOutput,
    print,
    progress::Progress,
    run::INTERRUPTED,
    topic,
};
use crate::{
    admin::api::{Command, NO_WORDS},
    app::RequiredParts,
    clock::unix_now,
    plural::pluralize,
    protocol::{Filter, TopicName},
    store::sqlite,
    tasks,
};

#[derive(Debug, Args)]
pub struct ExportArgs {
    /// Write to this file instead of standard output. Names that end with .gz, .zst or .xz are compressed
    #[arg(long = "output", short = 'o', value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Only events that match this NIP-01 filter, e.g. '{"kinds":[1],"authors":["…"]}'
    #[arg(long, value_name = "JSON")]
    pub filter: Option<String>,
    /// Only events of this topic, in the order in which they were added to it
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Args)]
pub struct ScanArgs {
    /// A NIP-01 filter, e.g. '{"kinds":[1],"limit":20}'. With "search", the best matches come first, at most
    /// 500
    #[arg(value_name = "FILTER")]
    pub filter: String,
    /// Only events of this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    /// Only print the number of events
    #[arg(long)]
    pub count: bool,
    #[command(flatten)]
    pub output: Output,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// A NIP-01 filter, e.g. '{"authors":["…"]}'. With "limit", only that many of the newest events
    #[arg(value_name = "FILTER", required_unless_present = "older_than")]
    pub filter: Option<String>,
    /// Only events older than this, e.g. 90d or 52w
    #[arg(long, value_name = "AGE", value_parser = duration::seconds)]
    pub older_than: Option<u64>,
    /// Only events of this topic; they are deleted from all topics
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    /// Delete without asking
    #[arg(long)]
    pub yes: bool,
    /// Only print the number of events
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    #[command(flatten)]
    pub output: Output,
}

pub fn export(args: ExportArgs, global_args: &GlobalArgs) -> ExitCode {
    let command = Command::Export { filter: args.filter, topic: args.topic };
    let file = args.file.as_deref().filter(|file| *file != Path::new("-"));
    if let Some(file) = file
        && control::data_dir(global_args.clone()).is_ok_and(|dir| sqlite::is_live(&dir, file))
    {
        eprintln!("{} is the database of this gateway; choose another file", file.display());
        return ExitCode::from(USAGE);
    }
    listed(command, "exporting", "exported", file, args.output, global_args)
}

pub fn scan(args: ScanArgs, global_args: &GlobalArgs) -> ExitCode {
    let ScanArgs { filter, topic, count, output } = args;
    let command = Command::Scan { filter, topic, count };
    if !count {
        return listed(command, "reading", "found", None, output, global_args);
    }
    let reached = match CommandTarget::open(global_args, RequiredParts::Store, Missing::Refuse) {
        Ok(reached) => reached,
        Err(code) => return code,
    };
    let code = match reached.ask(command, ignore_progress) {
        Ok(answer) if output.json => print(&format!("{answer}\n")),
        Ok(answer) => print(&format!("{}\n", answer["count"])),
        Err(failure) => failure.report(),
    };
    reached.close();
    code
}

/// Prints the events of a reply as JSONL, and their number to standard error.
fn listed(
    command: Command,
    what: &str,
    done: &str,
    file: Option<&Path>,
    output: Output,
    global_args: &GlobalArgs,
) -> ExitCode {
    let unwritable = |error: io::Error| {
        eprintln!(
            "cannot write to {}: {error}",
            file.unwrap_or(Path::new("standard output")).display()
        );
        ExitCode::FAILURE
    };
    let mut out = match file.map(EventOutput::create) {
        None => EventOutput::stdout(),
        Some(Ok(out)) => out,
        Some(Err(error)) => return unwritable(error),
    };
    let reached = match CommandTarget::open(global_args, RequiredParts::Store, Missing::Refuse) {
        Ok(reached) => reached,
        Err(code) => return code,
    };
    let shows = io::stderr().is_terminal()
        && (file.is_some() || !io::stdout().is_terminal())
        && !output.json;
    let progress = if shows { Progress::new(what, 0) } else { Progress::silent() };
    let (mut written, mut count) = (Ok(()), 0_u64);
    let write = |step: Value| {
        let events = step["events"].as_array().map(Vec::as_slice).unwrap_or_default();
        let lines: String =
            events.iter().filter_map(Value::as_str).flat_map(|event| [event, "\n"]).collect();
        written = out.write(&lines);
        count += events.len() as u64;
        progress.add(events.len() as u64);
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    };
    let answer = reached.ask(command, write);
    drop(progress);
    let written = written.and_then(|()| if answer.is_ok() { out.finish() } else { Ok(()) });
    let code = match (answer, written) {
        // It is no error if the reader has stopped (`| head`).
        (Ok(_) | Err(ControlError::GivenUp), Err(error))
            if error.kind() == io::ErrorKind::BrokenPipe =>
        {
            ExitCode::SUCCESS
        }
        (Err(ControlError::Interrupted), Ok(())) if file.is_some() => {
            eprintln!("interrupted; an incomplete export is not saved");
            ExitCode::from(INTERRUPTED)
        }
        (Err(failure), Ok(())) => failure.report(),
        (_, Err(error)) => unwritable(error),
        (Ok(answer), Ok(())) => {
            if output.json {
                eprintln!("{answer}")
            } else {
                eprintln!("{done} {}", pluralize(count, "event", "events"))
            }
            ExitCode::SUCCESS
        }
    };
    reached.close();
    code
}

pub fn delete(args: DeleteArgs, global_args: &GlobalArgs) -> ExitCode {
    let filter = match build_filter(args.filter.as_deref(), args.older_than) {
        Ok(filter) => filter,
        Err(why) => {
            eprintln!("{why}");
            return ExitCode::from(USAGE);
        }
    };
    let reached = match CommandTarget::open(global_args, RequiredParts::Store, Missing::Refuse) {
        Ok(reached) => reached,
        Err(code) => return code,
    };
    let deleted = deleted(&reached, filter, &args);
    reached.close();
    deleted.unwrap_or_else(|failure| failure.report())
}

fn deleted(
    reached: &CommandTarget,
    filter: String,
    args: &DeleteArgs,
) -> Result<ExitCode, ControlError> {
    let topic = args.topic.clone();
    let count = Command::Scan { filter: filter.clone(), topic: topic.clone(), count: true };
    let matches = reached.ask(count, ignore_progress)?["count"].as_u64().unwrap_or_default();
    let format_deleted = |deleted: u64| match args.output.json {
        true => print(&format!("{}\n", json!({ "matches": matches, "deleted": deleted }))),
        false if args.dry_run => print(&format!("{}; nothing was deleted\n", matching(matches))),
        false => print(&format!("deleted {}\n", pluralize(deleted, "event", "events"))),
    };
    if args.dry_run || matches == 0 {
        return Ok(format_deleted(0));
    }
    if !args.yes && !confirm(reached, matches)? {
        return Ok(ExitCode::from(USAGE));
    }
    let shows = io::stderr().is_terminal() && !args.output.json;
    let progress = if shows { Progress::new("deleting", matches) } else { Progress::silent() };
    let mut before = 0;
    let step = |step: Value| {
        let now = step["deleted"].as_u64().unwrap_or_default();
        progress.add(now.saturating_sub(before));
        before = now;
        ControlFlow::Continue(())
    };
    let answer = reached.ask(Command::Delete { filter, topic }, step);
    drop(progress);
    Ok(format_deleted(answer?["deleted"].as_u64().unwrap_or_default()))
}

/// The filter as JSON, limited to events of this age.
fn build_filter(filter: Option<&str>, older_than: Option<u64>) -> Result<String, String> {
    let mut filter = Filter::from_text(filter.unwrap_or("{}"))
        .map_err(|error| format!("the filter: {error}"))?;
    if filter.words().is_some() {
        return Err(NO_WORDS.to_owned());
    }
    if let Some(age) = older_than {
        let before = unix_now().saturating_sub(age).saturating_sub(1);
        filter.until = Some(filter.until.map_or(before, |until| until.min(before)));
    }
    serde_json::to_string(&filter).map_err(|error| error.to_string())
}

fn matching(count: u64) -> String {
    pluralize(count, "event matches", "events match")
}

/// Asks for confirmation. Without a terminal, it prints which flags to use.
fn confirm(reached: &CommandTarget, matches: u64) -> Result<bool, ControlError> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        eprintln!("{}; use --yes to delete, or --dry-run to only count", matching(matches));
        return Ok(false);
    }
    eprint!("Permanently delete {}? [y/N] ", pluralize(matches, "event", "events"));
    let answer = tasks::blocking(|| {
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).map(|_| answer)
    });
    let agreed = reached.runtime.block_on(async {
        tokio::select! {
            answer = answer => Ok(matches!(answer, Ok(Ok(answer)) if ["y", "Y", "yes"].contains(&answer.trim()))),
            () = interrupted() => Err(ControlError::Interrupted),
        }
    })?;
    if !agreed {
        eprintln!("nothing was deleted");
    }
    Ok(agreed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_only_narrows_the_filter() {
        let until = |filter, age| {
            let chosen: Value = serde_json::from_str(&build_filter(filter, age).unwrap()).unwrap();
            chosen["until"].as_u64()
        };
        assert_eq!(until(Some(r#"{"until":5}"#), None), Some(5));
        assert_eq!(until(Some(r#"{"until":5}"#), Some(60)), Some(5));
        let now = unix_now();
        let before = until(Some(r#"{"kinds":[1]}"#), Some(60)).unwrap();
        assert!((now - 62..=now - 60).contains(&before), "{before}");
        assert!(until(None, Some(0)).unwrap() <= now);
        assert!(
            build_filter(Some("{"), None).is_err() && build_filter(Some("[]"), Some(1)).is_err()
        );
    }
}
