//! `nostr-gateway retention --dry-run`: shows what retention would remove.
//!
//! It reads the database itself, also beside a running gateway, because it uses its own configuration and not
//! the gateway's.

use std::cmp::Reverse;

use clap::Args;
use serde_json::{Value, json};

use super::{Failure, GlobalArgs, Outcome, Output, print};
use crate::{
    clock::unix_now,
    commands::{
        format,
        preview::{settings::limits_of, unsent_note},
        setting::{evictions, forecast},
    },
    config::Config,
    plural::pluralize,
    store::{EventSummary, KindSummaries, RetentionConfig, RetentionForecast},
};

/// The table sums up further kinds of a cause in one row.
const MAX_KIND_ROWS: usize = 10;

#[derive(Debug, Args)]
pub struct RetentionArgs {
    /// Remove nothing. Required: only a running gateway removes events
    #[arg(long, required = true)]
    pub dry_run: bool,
    #[command(flatten)]
    pub output: Output,
}

pub(super) fn run(args: &RetentionArgs, global: &GlobalArgs) -> Outcome {
    let loaded = global.load_stopped()?;
    let now = unix_now();
    let forecast = forecast(&loaded, now).map_err(Failure::other)?;
    let file = loaded.file.map_or("the defaults".to_owned(), |file| file.display().to_string());
    eprintln!("using the limits of {file} and the environment, on {}", loaded.data_dir.display());
    if let Some(fault) = loaded.config.storage.size_limit_fault() {
        eprintln!("warning: {fault}");
    }
    for (key, eviction) in evictions(&loaded.config, &forecast) {
        eprintln!("warning: besides what is counted below, because of {key}, {eviction}");
    }

    let causes = causes(&loaded.config, &forecast);
    if args.output.json {
        print(&format!("{:#}\n", to_json(&forecast, &causes, now)))
    } else {
        print(&to_text(&forecast, &causes, now))
    }
}

/// Expiry, a rule or the size limit, with what it would remove.
struct RemovalGroup<'a> {
    /// As in the metric of removed events.
    label: &'static str,
    /// As in errors of the configuration.
    name: String,
    limits: String,
    rule: Option<&'a RetentionConfig>,
    kinds: &'a KindSummaries,
}

impl RemovalGroup<'_> {
    fn is_estimate(&self) -> bool {
        self.label == "size"
    }
}

fn causes<'a>(config: &'a Config, forecast: &'a RetentionForecast) -> Vec<RemovalGroup<'a>> {
    let expired = RemovalGroup {
        label: "expired",
        name: "expiration".to_owned(),
        limits: "NIP-40".to_owned(),
        rule: None,
        kinds: &forecast.expired,
    };
    let rules = config.retention.iter().zip(&forecast.rules).enumerate();
    let rules = rules.map(|(index, (rule, kinds))| RemovalGroup {
        label: "rule",
        name: format!("retention[{index}]"),
        limits: limits_of(rule),
        rule: Some(rule),
        kinds,
    });
    let size = forecast.size.as_ref().map(|kinds| RemovalGroup {
        label: "size",
        name: "storage.max_bytes".to_owned(),
        limits: format::size(config.storage.max_bytes),
        rule: None,
        kinds,
    });
    std::iter::once(expired).chain(rules).chain(size).collect()
}

fn total(causes: &[RemovalGroup<'_>]) -> EventSummary {
    EventSummary::sum(causes.iter().flat_map(|cause| cause.kinds.values()))
}

fn to_json(forecast: &RetentionForecast, causes: &[RemovalGroup<'_>], now: u64) -> Value {
    let cause = |cause: &RemovalGroup<'_>| {
        json!({
            "cause": cause.label,
            "name": cause.name,
            "rule": cause.rule,
            "estimate": cause.is_estimate(),
            "removed": EventSummary::sum(cause.kinds.values()),
            "kinds": cause.kinds,
        })
    };
    json!({
        "at": now,
        "unsent": forecast.unsent,
        "stored": { "events": forecast.stored_events, "bytes": forecast.stored_bytes },
        "removed": total(causes),
        "causes": causes.iter().map(cause).collect::<Vec<_>>(),
    })
}

fn to_text(forecast: &RetentionForecast, causes: &[RemovalGroup<'_>], now: u64) -> String {
    let mut text = String::new();
    for cause in causes {
        let EventSummary { events, bytes, .. } = EventSummary::sum(cause.kinds.values());
        let amount = match events {
            0 => "nothing".to_owned(),
            _ => format!("{}, {}", pluralize(events, "event", "events"), format::size(bytes)),
        };
        let estimate = if cause.is_estimate() { " (an estimate)" } else { "" };
        text += &format!("{} ({}): {amount}{estimate}\n", cause.name, cause.limits);
        if events > 0 {
            text.extend(kind_table(cause.kinds, now).lines().map(|line| format!("  {line}\n")));
        }
    }
    if causes.len() == 1 {
        text += "no [[retention]] rule and no storage.max_bytes is set\n";
    }
    if forecast.unsent > 0 {
        text += &format!("{}\n", unsent_note(forecast.unsent));
    }

    let removed = total(causes);
    text + &format!(
        "would remove {} of {}, {} of {} of JSON; nothing was changed\n",
        removed.events,
        pluralize(forecast.stored_events, "event", "events"),
        format::size(removed.bytes),
        format::size(forecast.stored_bytes)
    )
}

/// The kinds with the most events first.
fn kind_table(kinds: &KindSummaries, now: u64) -> String {
    let age = |time: Option<u64>| match time.map(|time| now.checked_sub(time)) {
        Some(Some(age)) => format!("{} ago", format::duration(age)),
        _ => "in the future".to_owned(),
    };
    let row = |name: String, summary: &EventSummary| {
        let (events, size) = (summary.events.to_string(), format::size(summary.bytes));
        vec![name, events, size, age(summary.oldest), age(summary.newest)]
    };
    let mut sorted: Vec<_> = kinds.iter().collect();
    sorted.sort_by_key(|(_, summary)| Reverse(summary.events));
    let (shown, others) = sorted.split_at(sorted.len().min(MAX_KIND_ROWS));
    let mut rows: Vec<_> = shown.iter().map(|(kind, sum)| row(kind.to_string(), sum)).collect();
    if !others.is_empty() {
        let sum = EventSummary::sum(others.iter().map(|(_, summary)| *summary));
        rows.push(row(format!("{} more", others.len()), &sum));
    }
    format::table(&["KIND", "EVENTS", "SIZE", "OLDEST", "NEWEST"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_the_most_frequent_kinds_and_sums_up_the_others() {
        let summary = |events: u64| EventSummary {
            events,
            bytes: events * 1_000,
            oldest: Some(events),
            newest: Some(events * 10),
        };
        let kinds = (1..=12).map(|kind| (kind, summary(kind.into()))).collect();
        let table = kind_table(&kinds, 100);
        let lines: Vec<_> = table.lines().collect();
        assert_eq!(lines.len(), 12);
        assert_eq!(lines[1], "12      12      12.0 kB  1 min ago  in the future");
        assert_eq!(lines[11], "2 more  3       3.0 kB   1 min ago  1 min ago");
    }
}
