//! `nostr-gateway export` and `scan`: commands that print stored events.

use std::{
    fs::File,
    io::{self, IsTerminal, Read},
    path::{Path, PathBuf},
};

use clap::Args;
use serde_json::json;

use super::{
    Bar, Failure, GlobalArgs, INTERRUPTED, Outcome, Output, Overrides, Printed, Session,
    event_file::output::EventOutput, preview, session,
};
use crate::{
    audit,
    commands::{
        LongCommand,
        events::{Export, Listed, Scan},
        format::size,
        preview::Preview,
    },
    config, filesystem,
    plural::pluralize,
    secrets,
    store::database::sqlite,
};

const SQLITE_HEAD: &[u8] = b"SQLite format 3\0";

#[derive(Args)]
pub struct ExportArgs {
    /// Write to this file instead of standard output. Names that end with .gz, .zst or .xz are compressed
    #[arg(long = "output", short = 'o', value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    export: Printed<Export>,
}

pub fn export(args: &ExportArgs, global: &GlobalArgs) -> Outcome {
    let file = args.file.as_deref().filter(|file| *file != Path::new("-"));
    if let Some(file) = file {
        check_replaced(file, args.export.output, global)?;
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

/// Refuses to replace the gateway's own files and backups. Scripts replace their last export, so of any other
/// file it only says so.
fn check_replaced(file: &Path, output: Output, global: &GlobalArgs) -> Outcome {
    let refuse = |what: &str| {
        Err(Failure::usage(format!("{} is {what}; choose another file", file.display())))
    };
    let data_dir = session::data_dir(global)?;
    if sqlite::is_live(&data_dir, file) {
        return refuse("the database of this gateway");
    }
    let Some(found) = file.metadata().ok().filter(|found| found.is_file() && found.len() > 0)
    else {
        return Ok(());
    };

    let sources = global.sources(Overrides::default());
    let mut own = secrets::watched_files(&config::one(&sources, "secrets"), &data_dir);
    own.extend([data_dir.join("grants.toml"), data_dir.join(audit::FILE_NAME)]);
    own.extend(sources.path());
    if own.iter().any(|own| filesystem::identity(own) == filesystem::identity(file)) {
        return refuse("a file that this gateway needs");
    }

    let mut head = [0; SQLITE_HEAD.len()];
    if File::open(file).and_then(|mut file| file.read_exact(&mut head)).is_ok()
        && head == SQLITE_HEAD
    {
        return refuse("a backup, or another database");
    }

    let action = format!("replaces the file {}, which has {}", file.display(), size(found.len()));
    preview::mention(&Preview::of(action), output);
    Ok(())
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
        let (position, total) = step.position.zip(step.of).unwrap_or((count, 0));
        bar.set(position, total);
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
