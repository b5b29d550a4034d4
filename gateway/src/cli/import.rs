//! `nostr-gateway import`: imports events from a file.

mod chunks;
mod dry_run;
mod expansion;
mod resume;

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesOrdered};
use nostr_gateway_sys::permissions::quoted;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{
    Bar, Failure, GlobalArgs, INTERRUPTED, Outcome, Output, PreviewFlags, print,
    run::StopSignal,
    session::{self, Missing, Session},
};
use crate::{
    commands::{
        Command,
        events::{Import, Imported},
        format::reasons,
        topic,
    },
    plural::pluralize,
    protocol::TopicName,
    store::database::sqlite,
    tasks,
};
use chunks::{ChunkReader, ImportChunk};
use resume::{ImportCheckpoint, Position};

/// Chunks of the file in flight, so that the cores stay busy. A running gateway also has clients to serve,
/// and accepts a limited number of connections for commands.
const PARTS: usize = 8;
const PARTS_OF_A_RUNNING: usize = 4;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Any text with events in JSON: lines, arrays or relay messages, plain or compressed with gzip, zstd or
    /// xz. - reads standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Add the events to this topic instead of the public ones that the file, [[route]] or topics.default names.
    /// Repeatable
    #[arg(long = "topic", value_name = "NAME", value_parser = topic::name)]
    pub topics: Vec<TopicName>,
    /// Store the events without adding them to a public topic
    #[arg(long, conflicts_with = "topics")]
    pub no_topics: bool,
    /// Apply the budgets to new events of strangers and known authors. Without this flag, no budget evicts
    /// imported events. Use it after a restore
    #[arg(long)]
    pub budget: bool,
    /// Continue the interrupted import of this file
    #[arg(long)]
    pub resume: bool,
    /// Treat events that a failing plugin or store cannot decide as refused, and continue
    #[arg(long)]
    pub skip_undecided: bool,
    #[command(flatten)]
    pub flags: PreviewFlags,
}

/// The result of an import, or of a chunk of it.
#[derive(Debug, Default)]
struct ImportTotals {
    /// Lines read.
    lines: u64,
    counts: Imported,
    /// Whether anything looked like an event.
    has_events: bool,
    /// Events refused by the earlier import that this one continues.
    refused_before: u64,
    first: Option<(u64, String)>,
    elapsed: Duration,
}

/// Why an import stopped early.
enum ImportStop {
    Interrupted,
    /// After a second Ctrl-C. Does not wait for chunks in flight.
    AtOnce,
    /// The gateway could not decide about this many events, so it may not decide about later ones either.
    Undecided(u64),
    Failed(Failure),
    Reading(io::Error),
}

/// The end of a shell command that imports its output as these arguments say. Without one of them, the events could go
/// to another gateway or topic.
fn sink(args: &ImportArgs, global: &GlobalArgs) -> String {
    let mut words = vec!["| nostr-gateway".to_owned()];
    for (flag, path) in [("--config", &global.config), ("--data-dir", &global.data_dir)] {
        words.extend(path.as_ref().map(|path| format!("{flag} {}", quoted(path))));
    }

    words.push("import".to_owned());
    words.extend(args.topics.iter().map(|name| format!("--topic {}", name.quoted())));
    let switches = [
        ("--no-topics", args.no_topics),
        ("--budget", args.budget),
        ("--skip-undecided", args.skip_undecided),
        ("--dry-run", args.flags.dry_run),
    ];
    words.extend(
        switches.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned()),
    );
    words.join(" ") + " -"
}

pub fn import(args: ImportArgs, global: &GlobalArgs) -> Outcome {
    let sink = sink(&args, global);
    let ImportArgs { file, topics, no_topics, budget, resume, skip_undecided, flags } = args;
    let output = flags.output;
    let topics = (no_topics || !topics.is_empty()).then_some(topics);
    if sqlite::is_live(&session::data_dir(global)?, &file) {
        return Err(Failure::usage(format!(
            "{} is the database of this gateway: `nostr-gateway export` writes its events to a file",
            file.display()
        )));
    }
    let unreadable = |error| Failure::usage(format!("cannot read {}: {error}", file.display()));
    let (opened, bytes) = open(&file).map_err(unreadable)?;
    if resume && (opened.is_none() || !file.is_file()) {
        return Err(Failure::usage("--resume needs a file, not standard input or a pipe"));
    }
    let session = Session::open(global, flags.needs(Import::NEEDS), Missing::Create)?;
    let mark = ImportCheckpoint::new(&session.data_dir, &file, topics.clone(), budget);
    let (begin, refused_before) =
        if resume { mark.read().map_err(Failure::other)? } else { Default::default() };

    let command = Import { events: String::new(), first: 0, topics: topics.clone(), budget };
    if flags.dry_run {
        let reader = ChunkReader::open(opened, &file, &sink, begin).map_err(unreadable)?;
        return flags
            .announce(&dry_run::preview(&session, &command, reader, bytes, output)?)
            .map(drop);
    }
    flags.ask(&session, &command)?;

    let mut bar = Bar::bytes("importing", output.shows_progress());
    let progress = move |offset| bar.set(offset, bytes);
    let (parts, read) = mpsc::channel(1);
    let path = file.clone();
    let reading = tasks::thread("import-reader", move || {
        let send_all = || {
            let mut reader = ChunkReader::open(opened, &path, &sink, begin)?;
            while reader.next()?.is_some_and(|chunk| parts.blocking_send(Ok(chunk)).is_ok()) {}
            Ok(())
        };
        if let Err(error) = send_all() {
            let _ = parts.blocking_send(Err(error));
        }
    });
    let importing = Importing {
        session: &session,
        topics,
        budget,
        skip_undecided,
        mark: &mark,
        refused_before,
    };
    let (sum, broken) = match reading {
        Ok(_) => session.runtime().block_on(importing.run(read, begin, progress)),
        Err(error) => (ImportTotals::default(), Some(ImportStop::Reading(error))),
    };
    if !output.json && sum.counts.touched.count > 0 {
        eprintln!("stored, or added to a topic: {}", sum.counts.touched);
    }
    let at_once = matches!(broken, Some(ImportStop::AtOnce));
    let outcome = print_result(&sum, broken, &file, begin, &mark, output);
    if at_once {
        // Events that were counted are on disk. Everything else ends with the process.
        std::process::exit(INTERRUPTED.into());
    }
    outcome
}

/// Prints the result.
fn print_result(
    sum: &ImportTotals,
    broken: Option<ImportStop>,
    file: &Path,
    begin: Position,
    mark: &ImportCheckpoint,
    output: Output,
) -> Outcome {
    if let Some(ImportStop::Failed(failure)) = &broken
        && sum.counts.added + sum.counts.known + sum.counts.refused == 0
    {
        return Err(Failure::Reported(failure.report()));
    }
    let no_events = match &broken {
        _ if sum.has_events || sum.counts.added + sum.counts.known > 0 || begin.offset > 0 => None,
        Some(ImportStop::Reading(error)) => Some(error.to_string()),
        None if sum.counts.refused > 0 => {
            Some("it contains no events, which are JSON objects with id, pubkey and sig".to_owned())
        }
        None => {
            eprintln!("warning: {} is empty or has no events", file.display());
            None
        }
        Some(_) => None,
    };
    let printed = print(&match output.json {
        false if no_events.is_some() => String::new(),
        true => format!("{}\n", sum.json(begin, broken.is_none())),
        false => sum.text(file),
    });
    if let Some(why) = no_events {
        return Err(Failure::other(format!("cannot import {}: {why}", file.display())));
    }
    let Some(broken) = broken else {
        let refused = sum.counts.refused + sum.refused_before;
        return if refused == 0 { printed } else { Err(Failure::Reported(1)) };
    };
    let code = match broken {
        ImportStop::Interrupted | ImportStop::AtOnce => {
            eprintln!("interrupted");
            INTERRUPTED
        }
        ImportStop::Undecided(count) => {
            eprintln!(
                "{} could not be decided for the reasons above, so the import stopped. \
                 --skip-undecided treats such events as refused and continues",
                pluralize(count, "event", "events")
            );
            1
        }
        ImportStop::Failed(failure) => failure.report(),
        ImportStop::Reading(error) => {
            eprintln!("cannot continue reading {}: {error}", file.display());
            1
        }
    };
    eprintln!("Events counted as new are stored. {}", mark.advice());
    Err(Failure::Reported(code))
}

struct Importing<'r> {
    session: &'r Session,
    topics: Option<Vec<TopicName>>,
    budget: bool,
    skip_undecided: bool,
    mark: &'r ImportCheckpoint,
    refused_before: u64,
}

/// A chunk with the gateway's reply.
type Answered = (ImportChunk, Outcome<Imported>);

impl Importing<'_> {
    /// Sends the chunks, several at the same time. After Ctrl-C or a failure it sends no more and waits for
    /// those in flight; after a second Ctrl-C it does not wait.
    async fn run(
        &self,
        mut parts: mpsc::Receiver<io::Result<ImportChunk>>,
        begin: Position,
        mut progress: impl FnMut(u64),
    ) -> (ImportTotals, Option<ImportStop>) {
        let mut in_flight: FuturesOrdered<LocalBoxFuture<'_, Answered>> = FuturesOrdered::new();
        let mut sum =
            ImportTotals { refused_before: self.refused_before, ..ImportTotals::default() };
        let (mut broken, mut ended) = (None, false);
        let max = if self.session.is_offline() { PARTS } else { PARTS_OF_A_RUNNING };
        // Set to false by the first chunk that failed or has undecided events. From there on, the saved
        // position must not move.
        let mut is_whole = true;
        let started_at = Instant::now();
        progress(begin.offset);
        let (mut signal, mut is_interrupted) = (StopSignal::new().ok(), false);
        loop {
            let more = !ended && broken.is_none();
            if !more && in_flight.is_empty() {
                break;
            }
            tokio::select! {
                biased;
                () = stopped(&mut signal) => {
                    if is_interrupted {
                        broken = Some(ImportStop::AtOnce);
                        break;
                    }
                    is_interrupted = true;
                    if !in_flight.is_empty() {
                        eprintln!("waiting for events in flight; press Ctrl-C again to stop at once");
                    }
                    // If all chunks have been sent, the import is almost complete and continues.
                    if more {
                        broken = Some(ImportStop::Interrupted);
                    }
                }
                Some((part, answer)) = in_flight.next(), if !in_flight.is_empty() => {
                    match answer {
                        Ok(imported) => {
                            progress(part.end.offset);
                            sum.merge(part.sum);
                            let undecided = imported.undecided;
                            sum.add(imported, &part.lines);
                            if undecided > 0 && !self.skip_undecided {
                                is_whole = false;
                                match &mut broken {
                                    Some(ImportStop::Undecided(count)) => *count += undecided,
                                    Some(_) => {}
                                    None => broken = Some(ImportStop::Undecided(undecided)),
                                }
                            }
                            if is_whole {
                                self.mark.reached(&part.end, sum.counts.refused + sum.refused_before);
                            }
                        }
                        Err(failure) => {
                            is_whole = false;
                            let is_first = !matches!(broken, Some(ImportStop::Failed(_)));
                            if is_first {
                                broken = Some(ImportStop::Failed(failure));
                            }
                        }
                    }
                }
                part = parts.recv(), if more && in_flight.len() < max => match part {
                    Some(Ok(part)) => in_flight.push_back(self.hand_over(part).boxed_local()),
                    Some(Err(error)) => broken = Some(ImportStop::Reading(error)),
                    None => ended = true,
                },
            }
        }
        sum.elapsed = started_at.elapsed();
        match &broken {
            None => self.mark.forget(),
            Some(_) => self.mark.save(),
        }
        (sum, broken)
    }

    async fn hand_over(&self, mut part: ImportChunk) -> Answered {
        let command = Import {
            events: std::mem::take(&mut part.text),
            first: 0,
            topics: self.topics.clone(),
            budget: self.budget,
        };
        let reply = self.session.send(&command, &mut |_| Ok(())).await;
        (part, reply.and_then(|reply| self.session.read(&reply)))
    }
}

/// Waits for a stop signal. Without a handler, the signal ends the program directly.
async fn stopped(signal: &mut Option<StopSignal>) {
    match signal {
        Some(signal) => signal.received().await,
        None => std::future::pending().await,
    }
}

/// Opens the file, unless it is standard input. Returns its size as well, or 0 if that is unknown.
fn open(file: &Path) -> io::Result<(Option<File>, u64)> {
    if file == Path::new("-") {
        return Ok((None, 0));
    }
    let opened = File::open(file)?;
    let metadata = opened.metadata()?;
    if metadata.is_dir() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    Ok((Some(opened), metadata.len()))
}

impl ImportTotals {
    fn add(&mut self, counts: Imported, lines_in_file: &[u64]) {
        let first = counts.lines.iter().min().and_then(|(index, reason)| {
            Some((*lines_in_file.get(usize::try_from(*index).ok()?)?, reason.clone()))
        });
        self.merge(Self { counts, first, ..Self::default() });
    }

    fn merge(&mut self, Self { lines, counts: more, has_events, first, .. }: Self) {
        let counts = &mut self.counts;
        counts.added += more.added;
        counts.known += more.known;
        counts.touched.add(more.touched);
        counts.expired += more.expired;
        counts.isolated += more.isolated;
        counts.kept_back += more.kept_back;
        counts.not_joined.add(more.not_joined.events, more.not_joined.topics);
        counts.refused += more.refused;
        more.reasons.into_iter().for_each(|(reason, times)| counts.count(reason, times));
        self.lines += lines;
        self.has_events |= has_events;
        self.first = [self.first.take(), first].into_iter().flatten().min();
    }

    fn refuse(&mut self, line: u64, reason: &str) {
        self.counts.refused += 1;
        self.counts.count(reason.to_owned(), 1);
        self.first.get_or_insert((line, reason.to_owned()));
    }

    fn json(&self, begin: Position, complete: bool) -> Value {
        let first = self.first.as_ref();
        json!({
            "resumed_at_line": (begin.line > 0).then_some(begin.line + 1),
            "complete": complete,
            "lines": self.lines,
            "added": self.counts.added,
            "known": self.counts.known,
            "expired": self.counts.expired,
            "isolated": self.counts.isolated,
            "kept_back": self.counts.kept_back,
            "not_joined": self.counts.not_joined,
            "refused": self.counts.refused,
            "refused_before": self.refused_before,
            "reasons": self.counts.reasons,
            "seconds": self.elapsed.as_secs_f64(),
            "first_refused": first.map(|(line, reason)| json!({ "line": line, "reason": reason })),
        })
    }

    fn text(&self, file: &Path) -> String {
        let Imported { added, known, refused, .. } = self.counts;
        let mut text = format!("{added} new, {known} known, {refused} refused\n");
        text += &reasons(&self.counts.reasons);
        if let Some((line, reason)) = &self.first {
            text.push_str(&format!("first refused: {}:{line}: {reason}\n", file.display()));
        }
        if self.counts.kept_back > 0 {
            let cause = crate::pipeline::sending::KeptBackCause::Import;
            text += &format!(
                "kept back from relays: {}, {}; `{}` sends them\n",
                self.counts.kept_back,
                cause.text(),
                cause.command()
            );
        }
        if self.counts.isolated > 0 {
            text.push_str(&format!(
                "{} stay private and in no topic, because theirs is not joined here; import the file again \
                 after joining it\n",
                self.counts.isolated
            ));
        }
        if self.counts.not_joined.events > 0 {
            text.push_str(&format!(
                "{} named topics that are not joined here, and did not enter them; import the file again after \
                 joining:\n{}",
                pluralize(self.counts.not_joined.events, "event", "events"),
                reasons(&self.counts.not_joined.topics)
            ));
        }
        if self.counts.expired > 0 {
            text.push_str(&format!("{} skipped, because they have expired\n", self.counts.expired));
        }
        if self.refused_before > 0 {
            text.push_str(&format!("{} refused before the interruption\n", self.refused_before));
        }
        text
    }
}
