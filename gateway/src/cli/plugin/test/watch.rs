//! `plugin test --watch`: builds and tests after each save, and shows the verdicts that have changed.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    fs,
    path::PathBuf,
    thread,
    time::{Duration, SystemTime},
};

use super::{
    CommandFailure, Outcome, TestArgs, TestFiles,
    report::{Report, Row},
};
use crate::{
    cli::{plugin::build, print},
    plugins::{
        CompileCache,
        package::{
            manifest::{self, Manifest},
            sources,
        },
    },
    plural::pluralize,
    terminal,
};

/// Files must also stay unchanged for this long, because an editor may save in several steps.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time and size of each file; `None` if it is missing.
type Stamps = BTreeMap<PathBuf, Option<(SystemTime, u64)>>;

struct Watcher<'a> {
    args: &'a TestArgs,
    paths: &'a TestFiles,
    cache: &'a CompileCache,
    /// The source files as they were before the last successful build; `None` before the first.
    built: Option<Stamps>,
    /// The rows of the last run that has had a result.
    previous: Option<Vec<Row>>,
}

/// Runs until it is interrupted.
pub fn watch(args: &TestArgs, paths: &TestFiles, cache: &CompileCache) -> Outcome {
    let mut watcher = Watcher { args, paths, cache, built: None, previous: None };

    loop {
        // Before the run, so that a save during the run starts another.
        let before = stamps(watcher.watched_files());

        match watcher.build_and_test() {
            Ok(report) => watcher.show(report)?,
            Err(CommandFailure(why)) => eprintln!("{}", terminal::escape(&why)),
        }
        eprintln!("waiting for a change; Ctrl-C ends");
        watcher.wait_for_change(&before);
    }
}

impl Watcher<'_> {
    fn manifest(&self) -> Option<Manifest> {
        Manifest::read(&self.paths.folder.join(manifest::FILE_NAME)).ok()
    }

    fn can_build(&self) -> bool {
        let is_component = self.manifest().is_some_and(|manifest| !manifest.is_program());
        is_component && sources::is_project(&self.paths.folder)
    }

    /// All that a run reads, but nothing that it writes.
    fn watched_files(&self) -> Vec<PathBuf> {
        let TestFiles { folder, events, golden, .. } = self.paths;
        let mut files = sources::files(folder);
        files.extend(sources::data_files(folder));
        files.extend([folder.join(manifest::FILE_NAME), events.clone()]);
        files.extend(self.args.store.clone());

        if !self.args.update {
            files.push(golden.clone());
        }
        if let Some(Manifest { config_schema, program, .. }) = self.manifest() {
            files.extend(config_schema.iter().chain(&program).map(|name| folder.join(name)));
        }

        // Other tools may build it.
        if !self.can_build() {
            files.extend(self.manifest().map(|manifest| folder.join(manifest.file)));
            files.push(self.args.path.clone());
        }
        files.retain(|file| !file.is_dir());
        files
    }

    fn wait_for_change(&self, before: &Stamps) {
        let mut last = before.clone();
        loop {
            thread::sleep(POLL_INTERVAL);
            let present = stamps(self.watched_files());
            if present != *before && present == last {
                return;
            }
            last = present;
        }
    }

    fn build_and_test(&mut self) -> Result<Report, CommandFailure> {
        if let Some(manifest) = self.manifest().filter(|_| self.can_build()) {
            let folder = &self.paths.folder;
            let (present, component) = (stamps(sources::files(folder)), folder.join(manifest.file));

            // The stamps also show a file that was removed, or replaced by an older one.
            let is_edited = self.built.as_ref().is_some_and(|built| *built != present);
            if is_edited || !component.exists() || sources::stale_build(&component).is_some() {
                build::build_in(folder)?;
            }
            self.built = Some(present);
        }
        super::run(self.args, self.paths, self.cache)
    }

    fn show(&mut self, report: Report) -> Outcome {
        let text = match &self.previous {
            _ if self.args.output.json => format!("{}\n", report.json()),
            None => report.text(),
            Some(previous) => changes(previous, &report.rows) + &report.conclusion(),
        };

        self.previous = Some(report.rows);
        print(&text)
    }
}

fn stamps(files: Vec<PathBuf>) -> Stamps {
    let stamp = |file: PathBuf| {
        let metadata = fs::metadata(&file).ok();
        (file, metadata.and_then(|metadata| Some((metadata.modified().ok()?, metadata.len()))))
    };
    files.into_iter().map(stamp).collect()
}

/// Lists the rows that are new, gone or have another verdict. They are matched by name, because an edit may move lines.
fn changes(previous: &[Row], present: &[Row]) -> String {
    let mut by_name: HashMap<&str, VecDeque<String>> = HashMap::new();
    for row in previous {
        by_name.entry(&row.name).or_default().push_back(row.verdicts());
    }

    let mut lines = Vec::new();
    for row in present {
        let (before, now) =
            (by_name.get_mut(&*row.name).and_then(VecDeque::pop_front), row.verdicts());
        let place = if row.answer.is_some() { "line" } else { "stored line" };
        if before.as_ref() != Some(&now) {
            let before = before.as_deref().unwrap_or("new");
            lines.push(format!("{place} {}  {}  {before} → {now}\n", row.line, row.name));
        }
    }

    // An event of the store has a row only while the plugin decides about it.
    for row in previous {
        if let Some(before) = by_name.get_mut(&*row.name).and_then(VecDeque::pop_front) {
            let now = if row.answer.is_some() { "removed" } else { "stored" };
            lines.push(format!("former line {}  {}  {before} → {now}\n", row.line, row.name));
        }
    }

    let count = pluralize(lines.len() as u64, "verdict has", "verdicts have");
    format!("\n{}{count} changed\n", lines.concat())
}
