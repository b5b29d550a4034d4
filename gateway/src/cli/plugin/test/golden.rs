//! The golden file, which has the expected output of a test.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{CommandFailure, EVENTS, GOLDEN, TestFiles, in_file, report::Row};
use crate::{filesystem, plural::pluralize, text_encoding};

/// The first line of a file that also has later changes. One without it, as from version 0.4.0, has only the verdicts on
/// arrival, and is compared only with these.
const HEADER: &str = "# with later changes";

pub enum Golden {
    None,
    /// To be written by this run.
    Written(PathBuf),
    Read(PathBuf, String),
}

/// How a run compares with the golden file.
#[derive(Default)]
pub struct Comparison {
    /// One line each.
    pub differences: Vec<String>,
    /// The events about which a gateway does more than an old file says, or something else.
    pub outdated: usize,
}

impl Golden {
    pub fn open(paths: &TestFiles, is_update: bool) -> Result<Self, CommandFailure> {
        let file = paths.golden.clone();
        let usual = &paths.usual_events;
        let has_other_events =
            usual.exists() && filesystem::identity(&paths.events) != filesystem::identity(usual);

        if !paths.is_golden_named && has_other_events {
            if !is_update {
                return Ok(Self::None);
            }
            if file.exists() {
                return Err(CommandFailure(format!(
                    "{GOLDEN} belongs to {EVENTS}; name the file to write with --golden"
                )));
            }
        }
        if is_update {
            return Ok(Self::Written(file));
        }

        let not_text = || io::Error::other("not UTF-8 text");
        match fs::read(&file).and_then(|bytes| text_encoding::decode(&bytes).ok_or_else(not_text)) {
            Ok(text) => Ok(Self::Read(file, text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound && !paths.is_golden_named => {
                Ok(Self::None)
            }
            Err(error) => Err(in_file(&file, &error)),
        }
    }

    /// Compares the rows with the file, or writes it.
    pub fn apply(&self, rows: &[Row], events: &Path) -> Result<Comparison, CommandFailure> {
        match self {
            Self::None => Ok(Comparison::default()),
            Self::Read(_, text) => Ok(compare(text, rows, events)),
            Self::Written(file) => {
                let lines = [HEADER.to_owned()].into_iter().chain(rows.iter().map(Row::summary));
                let text = String::from_iter(lines.map(|line| line + "\n"));

                fs::write(file, text).map_err(|error| in_file(file, &error))?;
                Ok(Comparison::default())
            }
        }
    }

    /// Whether it is read, and has only the first verdicts.
    pub fn is_old(&self) -> bool {
        matches!(self, Self::Read(_, text) if text.trim_start().lines().next().map(str::trim) != Some(HEADER))
    }

    pub const fn name(&self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Written(_) => "written",
            Self::Read(..) => "compared",
        }
    }

    pub fn summary(&self, comparison: &Comparison, failed: usize) -> String {
        let count = |number: usize, one, many| pluralize(number as u64, one, many);

        match self {
            Self::None if failed > 0 => count(failed, "call", "calls") + " failed\n",
            Self::None => {
                "no golden file to compare with; --golden FILE --update writes one\n".to_owned()
            }
            Self::Written(file) => format!("wrote {}\n", file.display()),
            Self::Read(file, _) if !comparison.differences.is_empty() => {
                let differences = count(comparison.differences.len(), "difference", "differences");
                format!("{differences} from {}; --update replaces it\n", file.display())
            }
            Self::Read(file, _) if comparison.outdated > 0 => format!(
                "matches {}\nit has only first verdicts, and lacks what a gateway does with {}; --update replaces it\n",
                file.display(),
                count(comparison.outdated, "event", "events")
            ),
            Self::Read(file, _) => format!("matches {}\n", file.display()),
        }
    }
}

fn compare(golden: &str, rows: &[Row], events: &Path) -> Comparison {
    let mut wanted = golden.lines().map(str::trim).filter(|line| !line.is_empty()).peekable();
    let has_later_changes = wanted.next_if_eq(&HEADER).is_some();
    let wanted = Vec::from_iter(wanted);

    let mut comparison = Comparison::default();
    let lines = if has_later_changes {
        Vec::from_iter(rows.iter().map(Row::summary))
    } else {
        comparison.outdated = rows.iter().filter(|row| !row.later.is_empty()).count();
        Vec::from_iter(rows.iter().filter(|row| row.answer.is_some()).map(Row::on_arrival))
    };

    for index in 0..lines.len().max(wanted.len()) {
        let (got, want) = (lines.get(index).map(String::as_str), wanted.get(index).copied());
        if got == want {
            continue;
        }

        let place = match got.and(rows.get(index)) {
            Some(row) if row.answer.is_some() => format!("{}:{}", events.display(), row.line),
            Some(row) => format!("line {} of the store", row.line),
            None => format!("{}: no such line", events.display()),
        };
        let shown =
            |line: Option<&str>| line.map_or("nothing".to_owned(), |line| format!("{line:?}"));
        comparison.differences.push(format!("{place}: want {}, got {}", shown(want), shown(got)));
    }
    comparison
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::test_run::{Answer, LaterChange};

    fn row(line: usize, name: &str, answer: Option<Answer>, later: &[Answer]) -> Row {
        let later = later.iter().map(|answer| LaterChange { line: 9, answer: answer.clone() });
        let (name, later) = (name.to_owned(), later.collect());
        Row { line, name, event: None, answer, took: None, remark: None, later }
    }

    #[test]
    fn a_difference_names_the_line_of_the_event() {
        let rows = [row(1, "a", Some(Answer::Accept), &[]), row(3, "b", Some(Answer::Keep), &[])];
        let differences = |golden| compare(golden, &rows, Path::new("e.jsonl")).differences;

        assert!(differences("a accept\n\nb keep\n").is_empty());
        assert_eq!(differences("a accept\nb no\n"), [r#"e.jsonl:3: want "b no", got "b keep""#]);
        assert_eq!(differences("a accept"), [r#"e.jsonl:3: want nothing, got "b keep""#]);
        assert_eq!(
            differences("a accept\nb keep\nc accept"),
            [r#"e.jsonl: no such line: want "c accept", got nothing"#]
        );
    }

    #[test]
    fn later_changes_are_compared_only_with_a_file_that_has_the_header() {
        let hidden = [Answer::Hide("spam".to_owned())];
        let rows = [row(1, "a", Some(Answer::Accept), &hidden), row(1, "s", None, &hidden)];

        for (golden, differences, outdated) in [
            ("a accept", 0, 2),
            ("a hide spam", 1, 2),
            ("# with later changes\na accept", 2, 0),
            ("# with later changes\na accept, then hide spam\ns stored, then hide spam", 0, 0),
        ] {
            let comparison = compare(golden, &rows, Path::new("e.jsonl"));
            let counts = (comparison.differences.len(), comparison.outdated);
            assert_eq!(counts, (differences, outdated), "{golden}");
        }
    }
}
