//! The result of a test, as a table and as JSON.

use std::{cmp::Reverse, collections::BTreeMap, fmt, time::Duration};

use serde_json::{Value, json};

use super::golden::{Comparison, Golden};
use crate::{
    commands::format::table,
    plugins::{
        package::manifest::Manifest,
        test_run::{Answer, LaterChange, LineResult, TestCase, TestResults},
    },
    plural::pluralize,
    protocol::EventId,
};

/// Reasons in the summary.
const MAX_REASONS: usize = 20;
/// Stands for the verdict of an event that was in the store from the start.
const STORED: &str = "stored";

/// A line of the test file, or an event of `--store` about which the plugin has decided.
pub struct Row {
    pub line: usize,
    pub name: String,
    /// Its id and kind.
    pub event: Option<(EventId, u16)>,
    /// `None` for an event of `--store`.
    pub answer: Option<Answer>,
    pub took: Option<Duration>,
    pub remark: Option<String>,
    pub later: Vec<LaterChange>,
}

pub struct Report {
    pub manifest: Manifest,
    /// Those of the test file come first.
    pub rows: Vec<Row>,
    pub golden: Golden,
    pub comparison: Comparison,
}

impl Row {
    pub fn all(stored: &[TestCase], cases: &[TestCase], results: TestResults) -> Vec<Self> {
        let of_cases = cases.iter().zip(results.lines).map(|(case, result)| {
            let LineResult { answer, took, remark, later, .. } = result;
            Self { answer: Some(answer), took, remark, ..Self::new(case, later) }
        });
        let changed = stored.iter().zip(results.stored).filter(|(_, later)| !later.is_empty());

        of_cases.chain(changed.map(|(case, later)| Self::new(case, later))).collect()
    }

    fn new(case: &TestCase, later: Vec<LaterChange>) -> Self {
        let event = case.event().map(|event| (event.id, event.kind));
        let (line, name) = (case.line, case.name.clone());
        Self { line, name, event, answer: None, took: None, remark: None, later }
    }

    /// The name and the first verdict.
    pub fn on_arrival(&self) -> String {
        format!("{} {}", self.name, self.first_verdict())
    }

    /// The name and all verdicts, as a line of the golden file.
    pub fn summary(&self) -> String {
        format!("{} {}", self.name, self.verdicts())
    }

    pub fn verdicts(&self) -> String {
        let later = self.later.iter().map(|change| format!(", then {}", change.answer));
        self.first_verdict() + &String::from_iter(later)
    }

    fn first_verdict(&self) -> String {
        self.answer.as_ref().map_or(STORED.to_owned(), Answer::to_string)
    }

    fn answers(&self) -> impl Iterator<Item = &Answer> {
        self.answer.iter().chain(self.later.iter().map(|change| &change.answer))
    }

    fn cells(&self) -> Vec<String> {
        let mut verdicts = vec![self.answer.as_ref().map_or(STORED, Answer::name)];
        let mut reasons = Vec::from_iter(self.answer.as_ref().map(Answer::detail));
        for LaterChange { line, answer } in &self.later {
            verdicts.push(answer.name());
            let detail = Some(answer.detail()).filter(|detail| !detail.is_empty());
            reasons.push(format!("at line {line}: {}", detail.as_deref().unwrap_or(answer.name())));
        }
        reasons.extend(self.remark.as_ref().map(|remark| format!("({remark})")));
        reasons.retain(|reason| !reason.is_empty());

        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        vec![
            or_dash(self.answer.as_ref().map(|_| self.line.to_string())),
            self.name.clone(),
            or_dash(self.event.map(|(_, kind)| kind.to_string())),
            verdicts.join(", then "),
            or_dash(self.took.map(|took| format!("{:.1}", micros(took)))),
            reasons.join("; "),
        ]
    }

    fn json(&self) -> Value {
        let later = self.later.iter().map(|LaterChange { line, answer }| {
            json!({ "line": line, "verdict": answer.name(), "detail": answer.detail() })
        });
        let mut value = json!({
            "line": self.line,
            "name": self.name,
            "verdict": self.answer.as_ref().map_or(STORED, Answer::name),
            "detail": self.answer.as_ref().map(Answer::detail).unwrap_or_default(),
            "us": self.took.map(micros),
            "later": Vec::from_iter(later),
            "remark": self.remark,
        });

        if let Some((id, kind)) = self.event {
            value["id"] = json!(id.to_string());
            value["kind"] = json!(kind);
        }
        value
    }
}

impl Report {
    /// Failed calls may be expected, but only with a golden file.
    pub fn has_passed(&self) -> bool {
        match self.golden {
            Golden::Read(..) => self.comparison.differences.is_empty(),
            Golden::Written(_) => true,
            Golden::None => self.failed() == 0,
        }
    }

    fn failed(&self) -> usize {
        let answers = self.rows.iter().flat_map(Row::answers);
        answers.filter(|answer| matches!(answer, Answer::Failed(_))).count()
    }

    fn lines(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().filter(|row| row.answer.is_some())
    }

    /// How often the plugin has refused for each reason with its first verdict, the most frequent first.
    fn refusals(&self) -> Vec<(String, usize)> {
        let mut counts = BTreeMap::new();
        for answer in self.rows.iter().filter_map(|row| row.answer.as_ref()) {
            let reason = match answer {
                Answer::Reject(Some(reason)) => reason.to_string(),
                Answer::Reject(None) | Answer::ShadowReject | Answer::Hold(_) => answer.to_string(),
                _ => continue,
            };
            *counts.entry(reason).or_default() += 1;
        }

        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts
    }

    /// The events that are hidden in the end.
    fn hidden(&self) -> usize {
        let is_hidden = |row: &&Row| {
            let changes =
                row.answers().filter(|answer| matches!(answer, Answer::Hide(_) | Answer::Show));
            matches!(changes.last(), Some(Answer::Hide(_)))
        };
        self.rows.iter().filter(is_hidden).count()
    }

    pub fn json(&self) -> Value {
        let (times, reasons) = (Times::of(&self.rows), self.refusals());
        let stored = self.rows.iter().filter(|row| row.answer.is_none());

        json!({
            "plugin": self.manifest.id,
            "version": self.manifest.version,
            "events": Vec::from_iter(self.lines().map(Row::json)),
            "stored": Vec::from_iter(stored.map(Row::json)),
            "failed": self.failed(),
            "refused": reasons.iter().map(|(_, count)| count).sum::<usize>(),
            "hidden": self.hidden(),
            "reasons": BTreeMap::from_iter(reasons),
            "p50_us": times.p50,
            "p99_us": times.p99,
            "golden": self.golden.name(),
            "differences": self.comparison.differences,
            "outdated": self.comparison.outdated,
            "ok": self.has_passed(),
        })
    }

    pub fn text(&self) -> String {
        let rows = Vec::from_iter(self.rows.iter().map(Row::cells));
        let mut text = table(&["LINE", "EVENT", "KIND", "VERDICT", "µs", "REASON"], &rows);
        text += &format!("\n{}\n", Times::of(&self.rows));

        let reasons = self.refusals();
        if self.manifest.world.evaluates_events() {
            let refused: usize = reasons.iter().map(|(_, count)| count).sum();
            text += &format!("{refused} of {} refused\n", self.lines().count());
        }
        for (reason, count) in reasons.iter().take(MAX_REASONS) {
            text += &format!("{count:>9} × {reason}\n");
        }
        if self.hidden() > 0 {
            text += &format!("{} hidden in the end\n", self.hidden());
        }

        for difference in &self.comparison.differences {
            text += &format!("{difference}\n");
        }
        text + &self.conclusion()
    }

    /// How the run compares with the golden file.
    pub fn conclusion(&self) -> String {
        self.golden.summary(&self.comparison, self.failed())
    }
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
    fn of(rows: &[Row]) -> Self {
        let mut times: Vec<Duration> = rows.iter().filter_map(|row| row.took).collect();
        times.sort();
        let at = |share: usize| {
            let last = times.len().saturating_sub(1);
            times.get((times.len() * share / 100).min(last)).copied().map_or(0.0, micros)
        };
        Self { calls: times.len(), p50: at(50), p99: at(99) }
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { calls, p50, p99 } = self;
        let calls = pluralize(*calls as u64, "call", "calls");
        write!(f, "{calls}: p50 {p50:.1} µs, p99 {p99:.1} µs")
    }
}
