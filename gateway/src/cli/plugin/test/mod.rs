//! `nostr-gateway plugin test`: runs a plugin on a file of events and compares its answers with the expected
//! ones.

mod cases;
mod gateway;
mod golden;
mod report;
mod watch;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use tempfile::TempDir;

use super::{CommandFailure, Failure, Outcome, Output, in_folder, read_package};
use crate::{
    cli::failure::INTERRUPTED,
    plugins::{CompileCache, package::install::InstallError, test_run::Mode},
    tasks,
};
use cases::read_cases;
use golden::{Comparison, Golden};
use report::{Report, Row};

/// Default file names in the plugin's folder.
const EVENTS: &str = "events.jsonl";
const GOLDEN: &str = "golden.txt";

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
    /// Build and test again after each save, and show the verdicts that have changed
    #[arg(long)]
    watch: bool,
    /// Events that are in the store from the start, for plugins that query it
    #[arg(long, value_name = "FILE")]
    store: Option<PathBuf>,
    /// `program` allows a program to run, without a sandbox
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = super::capability)]
    grant: Vec<super::Capability>,
    #[command(flatten)]
    pub output: Output,
}

/// Where the files of a test are.
struct TestFiles {
    /// The plugin's folder.
    folder: PathBuf,
    events: PathBuf,
    /// The events to which the default golden file belongs.
    usual_events: PathBuf,
    golden: PathBuf,
    is_golden_named: bool,
    /// For the stores.
    scratch: TempDir,
}

impl TestFiles {
    fn of(args: &TestArgs, scratch: TempDir) -> Self {
        let parent = args.path.parent().filter(|parent| *parent != Path::new(""));
        let folder = if args.path.is_dir() { &args.path } else { parent.unwrap_or(Path::new(".")) };
        let usual_events = in_folder(folder, EVENTS);

        Self {
            folder: folder.to_owned(),
            events: args.events.clone().unwrap_or_else(|| usual_events.clone()),
            usual_events,
            golden: args.golden.clone().unwrap_or_else(|| in_folder(folder, GOLDEN)),
            is_golden_named: args.golden.is_some(),
            scratch,
        }
    }
}

pub(super) fn test(args: &TestArgs, cache: &CompileCache) -> Outcome {
    let scratch = create_scratch()
        .map_err(|error| Failure::other(format!("cannot create a temporary folder: {error}")))?;
    let paths = TestFiles::of(args, scratch);

    if args.watch && !args.path.exists() {
        return Err(Failure::usage(format!("{}: there is nothing to watch", args.path.display())));
    }
    if args.watch {
        return watch::watch(args, &paths, cache);
    }

    let report = run(args, &paths, cache).map_err(|CommandFailure(why)| Failure::other(why))?;
    args.output.print(report.json(), || report.text())?;
    if report.has_passed() { Ok(()) } else { Err(Failure::Reported(1)) }
}

/// Creates a temporary folder that is also removed when Ctrl-C ends the command.
fn create_scratch() -> io::Result<TempDir> {
    let scratch = TempDir::with_prefix("nostr-gateway-plugin-test-")?;
    let path = scratch.path().to_owned();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    tasks::thread("interrupt", move || {
        if runtime.block_on(tokio::signal::ctrl_c()).is_ok() {
            drop(fs::remove_dir_all(path));
            std::process::exit(INTERRUPTED.into());
        }
    })?;
    Ok(scratch)
}

fn run(args: &TestArgs, paths: &TestFiles, cache: &CompileCache) -> Result<Report, CommandFailure> {
    let package = read_package(&args.path, cache)?;
    let manifest = package.manifest.clone();
    if manifest.is_program() && !args.grant.contains(&super::Capability::PROGRAM) {
        return Err(InstallError::Program.into());
    }

    let read = |file: &Path| read_cases(file, manifest.world);
    let cases = read(&paths.events)?;
    if cases.is_empty() {
        return Err(CommandFailure(format!("{} is empty", paths.events.display())));
    }
    let stored = args.store.as_deref().map(read).transpose()?.unwrap_or_default();
    let golden = Golden::open(paths, args.update)?;

    let run_as = |mode| -> Result<_, CommandFailure> {
        let rows = Row::all(
            &stored,
            &cases,
            gateway::run(paths.scratch.path(), &package, mode, &stored, &cases)?,
        );
        let comparison = golden.apply(&rows, &paths.events)?;
        Ok((rows, comparison))
    };
    let (rows, mut comparison) = run_as(Mode::Whole)?;

    // A file of version 0.4.0 still passes if only the way of testing has changed. The table shows the gateway's result.
    let differences = comparison.differences.len();
    if differences > 0 && golden.is_old() && run_as(Mode::FirstVerdicts)?.1.differences.is_empty() {
        comparison =
            Comparison { differences: Vec::new(), outdated: differences.max(comparison.outdated) };
    }
    Ok(Report { manifest, rows, golden, comparison })
}

fn in_file(file: &Path, error: &io::Error) -> CommandFailure {
    CommandFailure(format!("{}: {error}", file.display()))
}
