//! Reads the cases of a test from a file.

use std::{fs, path::Path};

use super::{CommandFailure, in_file};
use crate::{
    cli::event_file::{
        decode::decode,
        scanner::{OTHER_TEXT, Scanner},
    },
    plugins::{package::manifest::World, test_run::TestCase},
};

pub fn read_cases(file: &Path, world: World) -> Result<Vec<TestCase>, CommandFailure> {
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
