//! `nostr-gateway plugin test`: runs a plugin on a file of events and compares its answers with the expected
//! ones.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::Duration,
};

use clap::Args;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{CommandFailure, Failure, Outcome, Output, in_folder};
use crate::{
    cli::{
        event_file::{
            decode::decode,
            scanner::{OTHER_TEXT, Scanner},
        },
        logging, print,
    },
    clock,
    commands::format::table,
    files,
    metrics::Metrics,
    pipeline::{Audience, EventWriter, Placement, Write},
    plugins::{
        HostServices,
        package::{
            install::{InstallError, Package},
            manifest::World,
        },
        test_run::{Answer, TestAnswer, TestCase, TestQuery, TestRun},
    },
    plural::pluralize,
    protocol::VerifiedEvent,
    store::{Store, StoreSetup, config::StorageConfig},
    text_encoding,
};

/// Default file names in the plugin's folder.
const EVENTS: &str = "events.jsonl";
const GOLDEN: &str = "golden.txt";
/// Reasons in the summary.
const MAX_REASONS: usize = 20;

#[derive(Debug, Args)]
pub struct TestArgs {
    /// The plugin's folder, or a component (.wasm) that contains its manifest or has it in the same folder
    #[arg(value_name = "PATH", default_value = ".")]
    path: PathBuf,
    /// Input for the plugin, in any form that import reads: events, or events with details of their arrival
    /// [default: events.jsonl in the plugin's folder]
    #[arg(long, value_name = "FILE")]
    events: Option<PathBuf>,
    /// The expected output [default: golden.txt in the plugin's folder, if it exists and --events is not
    /// another file]
    #[arg(long, value_name = "FILE")]
    golden: Option<PathBuf>,
    /// Write the output to the golden file instead of comparing
    #[arg(long)]
    update: bool,
    /// Events that are in the store from the start, for plugins that query it
    #[arg(long, value_name = "FILE")]
    store: Option<PathBuf>,
    /// `program` allows a program to run, without a sandbox
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = super::capability)]
    grant: Vec<super::Capability>,
    #[command(flatten)]
    output: Output,
}

pub(super) fn test(args: &TestArgs) -> Outcome {
    let (text, has_passed) = run(args).map_err(|CommandFailure(why)| Failure::other(why))?;
    print(&text)?;
    if has_passed { Ok(()) } else { Err(Failure::Reported(1)) }
}

/// Returns the text to print and whether the test passed.
fn run(args: &TestArgs) -> Result<(String, bool), CommandFailure> {
    // Shows the log messages of the plugin.
    logging::init_for_plugins()?;
    let package = Package::read(&args.path)?;
    if package.manifest.is_program() && !args.grant.contains(&super::Capability::PROGRAM) {
        return Err(InstallError::Program.into());
    }
    let folder = if args.path.is_dir() {
        args.path.clone()
    } else {
        args.path.parent().map(Path::to_owned).unwrap_or_default()
    };
    let world = package.manifest.world;
    let read = |file: &Path| read_cases(file, world);
    let events = args.events.clone().unwrap_or_else(|| in_folder(&folder, EVENTS));
    let asked = read(&events)?;
    if asked.is_empty() {
        return Err(CommandFailure(format!("{} is empty", events.display())));
    }
    let held = args.store.as_deref().map(read).transpose()?.unwrap_or_default();
    let place = TestEnvironment::open(&package)?;
    for asked in &held {
        clock::freeze_at(asked.now);
        place.hold(&asked.query)?;
    }
    clock::freeze_at(asked[0].now);
    let mut trial = package.trial(place.services.clone())?;
    let answers = ask(&mut trial, &asked, &place)?;
    let lines: Vec<String> = asked
        .iter()
        .zip(&answers)
        .map(|(asked, answer)| format!("{} {}", asked.name, answer.outcome))
        .collect();
    let golden = Golden::of(args, &folder)?;
    let differences = match &golden {
        Golden::None => Vec::new(),
        Golden::Written(file) => {
            let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
            fs::write(file, text).map_err(|error| in_file(file, &error))?;
            Vec::new()
        }
        Golden::Read(_, text) => differences(text, &lines, &asked, &events),
    };
    let failed =
        answers.iter().filter(|answer| matches!(answer.outcome, TestAnswer::Failed(_))).count();
    // Failed calls may be expected, but only with a golden file.
    let is_right = match golden {
        Golden::Read(..) => differences.is_empty(),
        Golden::Written(_) => true,
        Golden::None => failed == 0,
    };
    let times = Times::of(&answers);
    let reasons = refusals(&answers);
    let refused: usize = reasons.iter().map(|(_, count)| count).sum();
    let text = if args.output.json {
        let json = json!({
            "plugin": package.manifest.id,
            "version": package.manifest.version,
            "events": asked.iter().zip(&answers).map(as_json).collect::<Vec<_>>(),
            "failed": failed,
            "refused": refused,
            "reasons": BTreeMap::from_iter(reasons),
            "p50_us": times.p50,
            "p99_us": times.p99,
            "golden": golden.name(),
            "differences": differences,
            "ok": is_right,
        });
        format!("{json}\n")
    } else {
        let mut text = table_of(&asked, &answers);
        text.push_str(&format!("\n{times}\n"));
        if world.evaluates_events() {
            text.push_str(&format!("{refused} of {} refused\n", answers.len()));
        }
        for (reason, count) in reasons.iter().take(MAX_REASONS) {
            text.push_str(&format!("{count:>9} × {reason}\n"));
        }
        for difference in &differences {
            text.push_str(difference);
            text.push('\n');
        }
        text.push_str(&golden.format_summary(differences.len(), failed));
        text
    };
    Ok((text, is_right))
}

fn read_cases(file: &Path, world: World) -> Result<Vec<TestCase>, CommandFailure> {
    let decoded =
        fs::File::open(file).and_then(|opened| decode(Box::new(opened), file, "> converted.json"));
    let mut scanner = Scanner::new(decoded.map_err(|error| in_file(file, &error))?.text, 0, 0);
    scanner.keeps_test_cases = true;
    let (mut cases, mut has_more) = (Vec::new(), true);
    // Lines of other text are errors in handwritten cases, but usual in captures.
    let (mut first_skipped, mut has_events) = (None, false);
    while has_more {
        has_more = scanner.step();
        if let Some(error) = scanner.take_error() {
            return Err(in_file(file, &error));
        }
        while let Some(record) = scanner.records.pop_front() {
            let line = usize::try_from(record.line)?;
            has_events |= record.is_event;
            if record.json == Err(OTHER_TEXT) {
                first_skipped.get_or_insert(line);
                continue;
            }
            let json = record
                .json
                .map_err(|why| CommandFailure(format!("{}:{line}: {why}", file.display())))?;
            let case = TestCase::parse(line, &json, world);
            cases
                .push(case.map_err(|error| CommandFailure(format!("{}:{error}", file.display())))?);
        }
    }
    if let Some(line) = first_skipped {
        let problem = format!("{}:{line}: {OTHER_TEXT}", file.display());
        if !has_events {
            return Err(CommandFailure(problem));
        }
        eprintln!("{problem}; such lines are skipped");
    }
    Ok(cases)
}

/// How often the plugin refused for each reason, the most frequent first.
fn refusals(answers: &[Answer]) -> Vec<(String, usize)> {
    let mut counts = BTreeMap::new();
    for answer in answers {
        let reason = match &answer.outcome {
            TestAnswer::Reject(Some(reason)) => reason.to_string(),
            other @ (TestAnswer::Reject(None) | TestAnswer::ShadowReject | TestAnswer::Hold(_)) => {
                other.to_string()
            }
            _ => continue,
        };
        *counts.entry(reason).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts
}

fn in_file(file: &Path, error: &io::Error) -> CommandFailure {
    CommandFailure(format!("{}: {error}", file.display()))
}

/// Runs the plugin on each input at the time of that input. Accepted events are added to the store.
fn ask(
    trial: &mut TestRun,
    asked: &[TestCase],
    place: &TestEnvironment,
) -> Result<Vec<Answer>, CommandFailure> {
    let mut answers = Vec::with_capacity(asked.len());
    for asked in asked {
        clock::freeze_at(asked.now);
        let answer = trial.ask(&asked.query);
        if matches!(
            answer.outcome,
            TestAnswer::Accept
                | TestAnswer::Route(_)
                | TestAnswer::Released
                | TestAnswer::Hide(_)
                | TestAnswer::NotAsked
        ) {
            place.hold(&asked.query)?;
        }
        answers.push(answer);
    }
    Ok(answers)
}

/// The environment of the plugin: an empty key-value store, and a database if the plugin queries one.
struct TestEnvironment {
    services: HostServices,
    store: Option<Arc<Store>>,
    _dir: Option<TempDir>,
}

impl TestEnvironment {
    fn open(package: &Package) -> Result<Self, CommandFailure> {
        let mut services = HostServices::none()?;
        if !package.asks_store() {
            return Ok(Self { services, store: None, _dir: None });
        }
        let dir = TempDir::with_prefix("nostr-gateway-plugin-test-")?;
        let metrics = Arc::new(Metrics::default());
        let config = StorageConfig { search: false, ..StorageConfig::default() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let store =
            runtime.block_on(Store::open(dir.path(), &config, StoreSetup::default(), metrics))?;
        let store = Arc::new(store);
        services.lookup = store.clone();
        Ok(Self { services, store: Some(store), _dir: Some(dir) })
    }

    fn hold(&self, query: &TestQuery) -> Result<(), CommandFailure> {
        let (Some(store), TestQuery::Event { event, arrival }) = (&self.store, query) else {
            return Ok(());
        };
        let (done, wait) = mpsc::sync_channel(1);
        store.write(Write::direct(
            VerifiedEvent::clone(event),
            Placement::new(Audience::Public, arrival.topics.clone()),
            arrival.origin.clone(),
            Box::new(move |committed| drop(done.send(committed))),
        ))?;
        let committed =
            wait.recv().map_err(|_| CommandFailure("the store has stopped".to_owned()))?;
        committed.map(drop)?;
        Ok(())
    }
}

/// The expected output.
enum Golden {
    None,
    /// Written by this run.
    Written(PathBuf),
    Read(PathBuf, String),
}

impl Golden {
    fn of(args: &TestArgs, folder: &Path) -> Result<Self, CommandFailure> {
        let file = args.golden.clone().unwrap_or_else(|| in_folder(folder, GOLDEN));
        let usual = in_folder(folder, EVENTS);
        let is_other =
            |events: &PathBuf| usual.exists() && files::identity(events) != files::identity(&usual);
        if args.golden.is_none() && args.events.as_ref().is_some_and(is_other) {
            if !args.update {
                return Ok(Self::None);
            }
            if file.exists() {
                return Err(CommandFailure(format!(
                    "{GOLDEN} belongs to {EVENTS}; name the file to write with --golden"
                )));
            }
        }
        if args.update {
            return Ok(Self::Written(file));
        }
        let not_text = || io::Error::other("not UTF-8 text");
        match fs::read(&file).and_then(|bytes| text_encoding::decode(&bytes).ok_or_else(not_text)) {
            Ok(text) => Ok(Self::Read(file, text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound && args.golden.is_none() => {
                Ok(Self::None)
            }
            Err(error) => Err(in_file(&file, &error)),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Written(_) => "written",
            Self::Read(..) => "compared",
        }
    }

    fn format_summary(&self, differences: usize, failed: usize) -> String {
        match self {
            Self::None if failed > 0 => pluralize(failed as u64, "call", "calls") + " failed\n",
            Self::None => {
                "no golden file to compare with; --golden FILE --update writes one\n".to_owned()
            }
            Self::Written(file) => format!("wrote {}\n", file.display()),
            Self::Read(file, _) if differences == 0 => format!("matches {}\n", file.display()),
            Self::Read(file, _) => {
                let differences = pluralize(differences as u64, "difference", "differences");
                format!("{differences} from {}; --update replaces it\n", file.display())
            }
        }
    }
}

/// One line per difference, with the line number of the event.
fn differences(golden: &str, lines: &[String], asked: &[TestCase], events: &Path) -> Vec<String> {
    let golden: Vec<&str> = golden.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let mut found = Vec::new();
    for at in 0..lines.len().max(golden.len()) {
        let (is, want) = (lines.get(at).map(String::as_str), golden.get(at).copied());
        if is == want {
            continue;
        }
        let place = match asked.get(at) {
            Some(asked) => format!("{}:{}", events.display(), asked.line),
            None => format!("{}: no such line", events.display()),
        };
        let shown =
            |line: Option<&str>| line.map_or("nothing".to_owned(), |line| format!("{line:?}"));
        found.push(format!("{place}: want {}, got {}", shown(want), shown(is)));
    }
    found
}

fn table_of(asked: &[TestCase], answers: &[Answer]) -> String {
    let row = |(asked, answer): (&TestCase, &Answer)| {
        let kind = match &asked.query {
            TestQuery::Event { event, .. } => event.kind.to_string(),
            _ => "-".to_owned(),
        };
        let took = answer.took.map_or("-".to_owned(), |took| format!("{:.1}", micros(took)));
        let (verdict, detail) = (answer.outcome.name().to_owned(), answer.outcome.detail());
        vec![asked.line.to_string(), asked.name.clone(), kind, verdict, took, detail]
    };
    let rows: Vec<_> = asked.iter().zip(answers).map(row).collect();
    table(&["LINE", "EVENT", "KIND", "VERDICT", "µs", "REASON"], &rows)
}

fn as_json((asked, answer): (&TestCase, &Answer)) -> Value {
    let mut value = json!({
        "line": asked.line,
        "name": asked.name,
        "verdict": answer.outcome.name(),
        "detail": answer.outcome.detail(),
        "us": answer.took.map(micros),
    });
    if let TestQuery::Event { event, .. } = &asked.query {
        value["id"] = json!(event.id.to_string());
        value["kind"] = json!(event.kind);
    }
    value
}

fn micros(time: Duration) -> f64 {
    (time.as_nanos() as f64 / 100.0).round() / 10.0
}

/// Durations of the calls in microseconds.
struct Times {
    calls: usize,
    p50: f64,
    p99: f64,
}

impl Times {
    fn of(answers: &[Answer]) -> Self {
        let mut times: Vec<Duration> = answers.iter().filter_map(|answer| answer.took).collect();
        times.sort();
        let at = |share: usize| {
            let last = times.len().saturating_sub(1);
            times.get((times.len() * share / 100).min(last)).copied().map_or(0.0, micros)
        };
        Self { calls: times.len(), p50: at(50), p99: at(99) }
    }
}

impl std::fmt::Display for Times {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { calls, p50, p99 } = self;
        let calls = pluralize(*calls as u64, "call", "calls");
        write!(f, "{calls}: p50 {p50:.1} µs, p99 {p99:.1} µs")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::{package::manifest::World, test_run::parse};

    #[test]
    fn a_difference_names_the_line_of_the_event() {
        let asked = parse("{}\n\n{\"kind\":2}", World::EventFilter).unwrap();
        let lines = ["a accept".to_owned(), "b reject blocked: no".to_owned()];
        let compare = |golden: &str| differences(golden, &lines, &asked, Path::new("e.jsonl"));
        assert!(compare("a accept\n\nb reject blocked: no\n").is_empty());
        assert_eq!(
            compare("a accept\nb accept\n"),
            ["e.jsonl:3: want \"b accept\", got \"b reject blocked: no\""]
        );
        assert_eq!(compare("a accept"), ["e.jsonl:3: want nothing, got \"b reject blocked: no\""]);
        let more = compare("a accept\nb reject blocked: no\nc accept");
        assert_eq!(more, ["e.jsonl: no such line: want \"c accept\", got nothing"]);
    }
}
