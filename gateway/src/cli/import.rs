//! `nostr-gateway import`: imports events from a file.

mod chunks;
mod resume;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, IsTerminal},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesOrdered};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{
    GlobalArgs, Output, USAGE,
    command_target::{CommandTarget, Missing, ignore_progress},
    control::{self, ControlError},
    print,
    progress::Progress,
    run::{INTERRUPTED, StopSignal},
    topic,
};
use crate::{
    admin::api::{Command, Imported, Lines},
    app::RequiredParts,
    plural::pluralize,
    protocol::TopicName,
    store::sqlite,
    tasks,
};
use chunks::{ChunkReader, ImportChunk};
use resume::{ImportCheckpoint, Position};

/// Chunks of the file in flight, so that the cores stay busy. A running gateway also has clients to serve,
/// and accepts a limited number of connections for commands.
const PARTS: usize = 8;
const PARTS_OF_A_RUNNING: usize = 4;
/// Maximum number of different reasons for refusals, the same as in the gateway.
const REASONS: usize = 100;

#[derive(Debug, Args)]
pub struct ImportArgs {
    /// Any text with events in JSON: lines, arrays or relay messages, plain or compressed with gzip, zstd or
    /// xz. - reads standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Add the events to this topic instead of those chosen by [[route]] and topics.default. Repeatable
    #[arg(long = "topic", value_name = "NAME", value_parser = topic::name)]
    pub topics: Vec<TopicName>,
    /// Store the events without adding them to a topic; other gateways do not get them
    #[arg(long, conflicts_with = "topics")]
    pub no_topics: bool,
    /// Continue the interrupted import of this file
    #[arg(long)]
    pub resume: bool,
    /// Treat events that a failing plugin or store cannot decide as refused, and continue
    #[arg(long)]
    pub skip_undecided: bool,
    #[command(flatten)]
    pub output: Output,
}

/// The result of an import, or of a chunk of it.
#[derive(Debug, Default)]
struct ImportTotals {
    /// Lines read.
    lines: u64,
    added: u64,
    known: u64,
    expired: u64,
    isolated: u64,
    /// Whether anything looked like an event.
    has_events: bool,
    refused: u64,
    /// Events refused by the earlier import that this one continues.
    refused_before: u64,
    reasons: BTreeMap<String, u64>,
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
    Failed(ControlError),
    Reading(io::Error),
}

pub fn import(args: ImportArgs, global_args: &GlobalArgs) -> ExitCode {
    let ImportArgs { file, topics, no_topics, resume, skip_undecided, output } = args;
    let topics = (no_topics || !topics.is_empty()).then_some(topics);
    let data_dir = match control::data_dir(global_args.clone()) {
        Ok(data_dir) => data_dir,
        Err(code) => return code,
    };
    if sqlite::is_live(&data_dir, &file) {
        eprintln!(
            "{} is the database of this gateway: `nostr-gateway export` writes its events to a file",
            file.display()
        );
        return ExitCode::from(USAGE);
    }
    let (opened, bytes) = match open(&file) {
        Ok(opened) => opened,
        Err(error) => {
            eprintln!("cannot read {}: {error}", file.display());
            return ExitCode::from(USAGE);
        }
    };
    if resume && (opened.is_none() || !file.is_file()) {
        eprintln!("--resume needs a file, not standard input or a pipe");
        return ExitCode::from(USAGE);
    }
    let reached = match CommandTarget::open(global_args, RequiredParts::Pipeline, Missing::Make) {
        Ok(reached) => reached,
        Err(code) => return code,
    };
    let mark = ImportCheckpoint::new(&reached.data_dir, &file, topics.clone());
    let (mut begin, mut refused_before) = (Position::default(), 0);
    if resume {
        (begin, refused_before) = match mark.read() {
            Ok(at) => at,
            Err(why) => {
                eprintln!("{why}");
                reached.close();
                return ExitCode::FAILURE;
            }
        };
    }
    let progress = if output.json || !io::stderr().is_terminal() {
        Progress::silent()
    } else {
        Progress::bytes("importing", bytes)
    };
    progress.add(begin.offset);
    let (parts, read) = mpsc::channel(1);
    let path = file.clone();
    let reading = tasks::thread("import-reader", move || {
        let send_all = || {
            let mut reader = ChunkReader::open(opened, &path, begin)?;
            while reader.next()?.is_some_and(|chunk| parts.blocking_send(Ok(chunk)).is_ok()) {}
            Ok(())
        };
        if let Err(error) = send_all() {
            let _ = parts.blocking_send(Err(error));
        }
    });
    let importing = Importing {
        reached: &reached,
        topics,
        skip_undecided,
        progress: &progress,
        mark: &mark,
        refused_before,
    };
    let (sum, broken) = match reading {
        Ok(_) => reached.runtime.block_on(importing.run(read, begin)),
        Err(error) => (ImportTotals::default(), Some(ImportStop::Reading(error))),
    };
    drop(progress);
    let at_once = matches!(broken, Some(ImportStop::AtOnce));
    let code = print_result(&sum, broken, &file, begin, &mark, output);
    if at_once {
        // Events that were counted are on disk. Everything else ends with the process.
        std::process::exit(INTERRUPTED.into());
    }
    reached.close();
    code
}

/// Prints the result and returns the exit code.
fn print_result(
    sum: &ImportTotals,
    broken: Option<ImportStop>,
    file: &Path,
    begin: Position,
    mark: &ImportCheckpoint,
    output: Output,
) -> ExitCode {
    if let Some(ImportStop::Failed(failure)) = &broken
        && sum.added + sum.known + sum.refused == 0
    {
        return failure.report();
    }
    let no_events = match &broken {
        _ if sum.has_events || sum.added + sum.known > 0 || begin.offset > 0 => None,
        Some(ImportStop::Reading(error)) => Some(error.to_string()),
        None if sum.refused > 0 => {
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
        eprintln!("cannot import {}: {why}", file.display());
        return ExitCode::FAILURE;
    }
    let Some(broken) = broken else {
        let refused = sum.refused + sum.refused_before;
        return if refused == 0 { printed } else { ExitCode::FAILURE };
    };
    let code = match broken {
        ImportStop::Interrupted | ImportStop::AtOnce => {
            eprintln!("interrupted");
            ExitCode::from(INTERRUPTED)
        }
        ImportStop::Undecided(count) => {
            eprintln!(
                "{} could not be decided for the reasons above, so the import stopped. \
                 --skip-undecided treats such events as refused and continues",
                pluralize(count, "event", "events")
            );
            ExitCode::FAILURE
        }
        ImportStop::Failed(failure) => failure.report(),
        ImportStop::Reading(error) => {
            eprintln!("cannot continue reading {}: {error}", file.display());
            ExitCode::FAILURE
        }
    };
    eprintln!("Events counted as new are stored. {}", mark.advice());
    code
}

struct Importing<'r> {
    reached: &'r CommandTarget,
    topics: Option<Vec<TopicName>>,
    skip_undecided: bool,
    progress: &'r Progress,
    mark: &'r ImportCheckpoint,
    refused_before: u64,
}

/// A chunk with the gateway's reply.
type Answered = (ImportChunk, Result<Value, ControlError>);

impl Importing<'_> {
    /// Sends the chunks, several at the same time. After Ctrl-C or a failure it sends no more and waits for
    /// those in flight; after a second Ctrl-C it does not wait.
    async fn run(
        &self,
        mut parts: mpsc::Receiver<io::Result<ImportChunk>>,
        begin: Position,
    ) -> (ImportTotals, Option<ImportStop>) {
        let mut in_flight: FuturesOrdered<LocalBoxFuture<'_, Answered>> = FuturesOrdered::new();
        let mut sum =
            ImportTotals { refused_before: self.refused_before, ..ImportTotals::default() };
        let (mut broken, mut ended) = (None, false);
        let max = if self.reached.is_running() { PARTS_OF_A_RUNNING } else { PARTS };
        // Set to false by the first chunk that failed or has undecided events. From there on, the saved
        // position must not move.
        let mut is_whole = true;
        let begun = Instant::now();
        let mut reached = begin;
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
                    // If all chunks have been sent, the import is almost complete and continues.
                    if more {
                        broken = Some(ImportStop::Interrupted);
                    }
                }
                Some((part, answer)) = in_flight.next(), if !in_flight.is_empty() => {
                    match answer.and_then(|value| self.parse_reply(value)) {
                        Ok(imported) => {
                            self.progress.add(part.end.offset.saturating_sub(reached.offset));
                            reached = part.end;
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
                                self.mark.reached(&part.end, sum.refused + sum.refused_before);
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
        sum.elapsed = begun.elapsed();
        match &broken {
            None => self.mark.forget(),
            Some(_) => self.mark.save(),
        }
        (sum, broken)
    }

    async fn hand_over(&self, mut part: ImportChunk) -> Answered {
        let events = Lines(std::mem::take(&mut part.text));
        let command = Command::Import { events, first: 0, topics: self.topics.clone() };
        let answer = self.reached.run(command, ignore_progress).await;
        (part, answer)
    }

    fn parse_reply(&self, answer: Value) -> Result<Imported, ControlError> {
        serde_json::from_value(answer).map_err(|error| ControlError::Broken {
            path: self.reached.data_dir.clone(),
            why: format!("the answer is not understood: {error}"),
        })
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
    fn add(&mut self, imported: Imported, lines_in_file: &[u64]) {
        let Imported { added, known, expired, isolated, refused, reasons, lines, .. } = imported;
        let first = lines.into_iter().min().and_then(|(index, reason)| {
            Some((*lines_in_file.get(usize::try_from(index).ok()?)?, reason))
        });
        self.merge(Self {
            added,
            known,
            expired,
            isolated,
            refused,
            reasons,
            first,
            ..Self::default()
        });
    }

    fn merge(&mut self, other: Self) {
        let Self { lines, added, known, expired, isolated, refused, reasons, first, .. } = other;
        self.lines += lines;
        self.added += added;
        self.known += known;
        self.expired += expired;
        self.isolated += isolated;
        self.has_events |= other.has_events;
        self.refused += refused;
        for (reason, count) in reasons {
            let reason = if self.reasons.len() < REASONS || self.reasons.contains_key(&reason) {
                reason
            } else {
                "other reasons".to_owned()
            };
            *self.reasons.entry(reason).or_default() += count;
        }
        let firsts = [self.first.take(), first];
        self.first = firsts.into_iter().flatten().min();
    }

    fn refuse(&mut self, line: u64, reason: &str) {
        self.refused += 1;
        *self.reasons.entry(reason.to_owned()).or_default() += 1;
        self.first.get_or_insert((line, reason.to_owned()));
    }

    fn json(&self, begin: Position, complete: bool) -> Value {
        let first = self.first.as_ref();
        json!({
            "resumed_at_line": (begin.line > 0).then_some(begin.line + 1),
            "complete": complete,
            "lines": self.lines,
            "added": self.added,
            "known": self.known,
            "expired": self.expired,
            "isolated": self.isolated,
            "refused": self.refused,
            "refused_before": self.refused_before,
            "reasons": self.reasons,
            "seconds": self.elapsed.as_secs_f64(),
            "first_refused": first.map(|(line, reason)| json!({ "line": line, "reason": reason })),
        })
    }

    fn text(&self, file: &Path) -> String {
        let Self { added, known, refused, .. } = self;
        let mut text = format!("{added} new, {known} known, {refused} refused\n");
        let mut reasons: Vec<_> = self.reasons.iter().collect();
        reasons.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        for (reason, count) in reasons.iter().take(10) {
            text.push_str(&format!("{count:>9} × {reason}\n"));
        }
        if let Some((line, reason)) = &self.first {
            text.push_str(&format!("first refused: {}:{line}: {reason}\n", file.display()));
        }
        if self.isolated > 0 {
            text.push_str(&format!(
                "{} stay private and in no topic, because theirs is not joined here; import the file again \
                 after joining it\n",
                self.isolated
            ));
        }
        if self.expired > 0 {
            text.push_str(&format!("{} skipped, because they have expired\n", self.expired));
        }
        if self.refused_before > 0 {
            text.push_str(&format!("{} refused before the interruption\n", self.refused_before));
        }
        text
    }
}
