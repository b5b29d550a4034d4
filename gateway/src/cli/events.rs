//! `nostr-gateway export`, `scan` and `delete`: commands for stored events.

use std::{
    io::{self, IsTerminal},
    path::{Path, PathBuf},
};

use clap::Args;
use serde_json::json;

use super::{
    Bar, Failure, GlobalArgs, INTERRUPTED, Outcome, Output, Printed, Session,
    event_file::output::EventOutput, session,
};
use crate::{
    clock::unix_now,
    commands::{
        LongCommand,
        events::{self, Delete, Export, Listed, NO_WORDS, Scan},
        times, topic,
    },
    pipeline::PeerId,
    plural::pluralize,
    protocol::TopicName,
    store::sqlite,
};

#[derive(Args)]
pub struct ExportArgs {
    /// Write to this file instead of standard output. Names that end with .gz, .zst or .xz are compressed
    #[arg(long = "output", short = 'o', value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    export: Printed<Export>,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// A NIP-01 filter, e.g. '{"authors":["…"]}'. With "limit", only that many of the newest events
    #[arg(value_name = "FILTER", required_unless_present_any = ["older_than", "peer"])]
    pub filter: Option<String>,
    /// Only events older than this, e.g. 90d or 52w
    #[arg(long, value_name = "AGE", value_parser = times::seconds)]
    pub older_than: Option<u64>,
    /// Only events of this topic; they are deleted from all topics
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    /// Only events that this peer delivered in public topics: its endpoint id. Only those of strangers, unless the
    /// filter names authors
    #[arg(long, value_name = "ID", value_parser = peer)]
    pub peer: Option<String>,
    /// Delete without asking
    #[arg(long)]
    pub yes: bool,
    /// Only print the number of events
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
    #[command(flatten)]
    pub output: Output,
}

fn peer(text: &str) -> Result<String, &'static str> {
    let why = "not a peer; write the 64 hex digits of its endpoint id";
    PeerId::parse(text).map(|peer| peer.to_string()).ok_or(why)
}

pub fn export(args: &ExportArgs, global: &GlobalArgs) -> Outcome {
    let file = args.file.as_deref().filter(|file| *file != Path::new("-"));
    if let Some(file) = file
        && sqlite::is_live(&session::data_dir(global)?, file)
    {
        let why =
            format!("{} is the database of this gateway; choose another file", file.display());
        return Err(Failure::usage(why));
    }
    // Programs get the events byte for byte as they are stored.
    let escapes = file.is_none() && io::stdout().is_terminal();
    let reply = list(&args.export, ["exporting", "exported"], file, escapes, global)?;
    let Some(skipped) = reply.skipped else { return Ok(()) };
    if !args.export.output.json {
        eprintln!(
            "the database is damaged: skipped up to {}; `nostr-gateway repair` may recover more",
            pluralize(skipped, "event", "events")
        );
    }
    Err(Failure::Reported(1))
}

pub fn scan(args: &Printed<Scan>, global: &GlobalArgs) -> Outcome {
    if args.command.count {
        args.run(global)
    } else {
        list(args, ["reading", "found"], None, true, global).map(drop)
    }
}

/// Prints the events of a reply as JSONL, and their number to standard error. With `escapes`, control
/// characters are escaped, which changes no value for JSON parsers.
fn list<C: Args + LongCommand<Step = Listed>>(
    Printed { command, output }: &Printed<C>,
    [doing, done]: [&'static str; 2],
    file: Option<&Path>,
    escapes: bool,
    global: &GlobalArgs,
) -> Outcome<C::Reply> {
    let name = file.unwrap_or(Path::new("standard output")).display();
    let unwritable = |error: io::Error| match error.kind() {
        // It is no error if the reader has stopped (`| head`).
        io::ErrorKind::BrokenPipe => Failure::Reported(0),
        _ => Failure::other(format!("cannot write to {name}: {error}")),
    };
    let mut out =
        file.map_or_else(|| Ok(EventOutput::stdout()), EventOutput::create).map_err(unwritable)?;
    let session = Session::open_for::<C>(global)?;
    let shows_progress = output.shows_progress() && (file.is_some() || !io::stdout().is_terminal());
    let (mut bar, mut count) = (Bar::counting(doing, shows_progress), 0);
    let reply = session.follow(command, |step| {
        let events = step.events.unwrap_or_default();
        count += events.len() as u64;
        bar.set(count, 0);
        let lines = String::from_iter(events.iter().flat_map(|event| [event, "\n"]));
        let written =
            if escapes { out.write(&crate::terminal::escape(&lines)) } else { out.write(&lines) };
        written.map_err(unwritable)
    });
    drop(bar);
    if matches!(reply, Err(Failure::Interrupted)) && file.is_some() {
        eprintln!("interrupted; an incomplete export is not saved");
        return Err(Failure::Reported(INTERRUPTED));
    }
    let reply = reply?;
    out.finish().map_err(unwritable)?;
    if output.json {
        eprintln!("{}", json!(reply));
    } else {
        eprintln!("{done} {}", pluralize(count, "event", "events"));
    }
    Ok(reply)
}

pub fn delete(args: DeleteArgs, global: &GlobalArgs) -> Outcome {
    let DeleteArgs { filter, older_than, topic, peer, yes, dry_run, output } = args;
    let filter = build_filter(filter.as_deref(), older_than)?;
    let session = Session::open_for::<Delete>(global)?;
    let matches = session
        .ask(&Scan {
            filter: filter.clone(),
            topic: topic.clone(),
            count: true,
            peer: peer.clone(),
            waiting: true,
        })?
        .number();
    let mut deleted = 0;
    if !dry_run && matches > 0 {
        if !yes {
            confirm(&session, matches)?;
        }
        let mut bar = Bar::counting("deleting", output.shows_progress());
        let reply = session.follow(&Delete { filter, topic, peer }, |step| {
            bar.set(step.deleted, matches);
            Ok(())
        });
        deleted = reply?.deleted;
    }
    output.print(json!({ "matches": matches, "deleted": deleted }), || {
        if dry_run {
            format!("{}; nothing was deleted\n", matching(matches))
        } else {
            format!("deleted {}\n", pluralize(deleted, "event", "events"))
        }
    })
}

/// The filter as JSON, limited to events of this age.
fn build_filter(filter: Option<&str>, older_than: Option<u64>) -> Outcome<String> {
    let mut filter = events::filter(filter.unwrap_or("{}")).map_err(Failure::Refused)?;
    if filter.words().is_some() {
        return Err(Failure::usage(NO_WORDS));
    }
    if let Some(age) = older_than {
        let before = unix_now().saturating_sub(age).saturating_sub(1);
        filter.until = Some(filter.until.map_or(before, |until| until.min(before)));
    }
    serde_json::to_string(&filter).map_err(Failure::usage)
}

fn matching(count: u64) -> String {
    pluralize(count, "event matches", "events match")
}

/// Asks for confirmation. Without a terminal, it says which flags to use.
fn confirm(session: &Session, matches: u64) -> Outcome {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        let why = format!("{}; use --yes to delete, or --dry-run to only count", matching(matches));
        return Err(Failure::usage(why));
    }
    let question = format!("Permanently delete {}?", pluralize(matches, "event", "events"));
    if session.confirm(&question)? { Ok(()) } else { Err(Failure::usage("nothing was deleted")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_only_narrows_the_filter() {
        let until = |filter, age| {
            let chosen: serde_json::Value =
                serde_json::from_str(&build_filter(filter, age).unwrap()).unwrap();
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
