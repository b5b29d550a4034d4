//! `nostr-gateway sync URL`: synchronizes with a relay once.

use std::{
    cell::RefCell,
    io::{self, IsTerminal},
    ops::ControlFlow,
    process::ExitCode,
    str::FromStr,
};

use clap::{Args, ValueEnum};
use serde_json::Value;

use super::{
    GlobalArgs, Output, USAGE,
    command_target::{CommandTarget, Missing},
    duration,
    json_fields::number,
    print,
    progress::Progress,
    topic,
};
use crate::{
    admin::api::{Command, RelayText},
    app::RequiredParts,
    clock::unix_now,
    plural::pluralize,
    protocol::{Filter, TopicName},
};

/// The direction in which events are transferred.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Direction {
    /// From the relay to here
    #[default]
    Down,
    /// From here to the relay
    Up,
    Both,
}

#[derive(Debug, Args)]
pub struct SyncArgs {
    /// The relay, e.g. wss://relay.example.org
    #[arg(value_name = "URL")]
    pub url: String,
    /// Direction of the transfer
    #[arg(long, value_enum, default_value_t)]
    pub direction: Direction,
    /// Only events that match this NIP-01 filter, e.g. '{"authors":["…"]}'
    #[arg(long, value_name = "JSON")]
    pub filter: Option<String>,
    /// Add received events to this topic instead of the configured ones, and send only events of this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    /// Only events created since then: an age like 30d, a date like 2026-11-30 (UTC), or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub since: Option<u64>,
    /// Only count the events missing on each side; without NIP-77 this reads all events
    #[arg(long)]
    pub dry_run: bool,
    /// Authenticate with the gateway's key when the relay asks for it (NIP-42)
    #[arg(long)]
    pub auth: bool,
    #[command(flatten)]
    pub output: Output,
}

pub fn sync(args: SyncArgs, global_args: &GlobalArgs) -> ExitCode {
    let SyncArgs { url, direction, filter, topic, since, dry_run, auth, output } = args;
    let filter = match chosen(filter.as_deref(), since) {
        Ok(filter) => filter,
        Err(why) => {
            eprintln!("{why}");
            return ExitCode::from(USAGE);
        }
    };
    let needs = if auth { RequiredParts::Key } else { RequiredParts::Pipeline };
    let reached = match CommandTarget::open(global_args, needs, Missing::Make) {
        Ok(reached) => reached,
        Err(code) => return code,
    };
    let command = Command::Sync {
        url: RelayText(url),
        down: direction != Direction::Up,
        up: direction != Direction::Down,
        filter: Some(filter),
        topic,
        dry_run,
        auth,
        local: false,
    };
    let shows = io::stderr().is_terminal() && !output.json;
    let bar = Bar::default();
    let last = RefCell::new(Value::Null);
    let answer = reached.ask(command, |step| {
        if shows && !dry_run {
            bar.set(&step);
        }
        *last.borrow_mut() = step;
        ControlFlow::Continue(())
    });
    drop(bar);
    let print_figures = |stats: &Value| {
        if output.json {
            print(&format!("{stats}\n"))
        } else {
            print(&format_stats(stats, dry_run, direction))
        }
    };
    let code = match answer {
        Ok(stats) => print_figures(&stats),
        Err(failure) => {
            let last = last.into_inner();
            let crossed =
                ["received", "sent", "not_taken"].iter().any(|name| number(&last[name]) > 0);
            if crossed {
                print_figures(&last);
            }
            failure.report()
        }
    };
    reached.close();
    code
}

/// The filter as JSON, limited to events since this time.
fn chosen(filter: Option<&str>, since: Option<u64>) -> Result<String, String> {
    let mut filter = Filter::from_text(filter.unwrap_or("{}"))
        .map_err(|error| format!("the filter: {error}"))?;
    if let Some(time) = since {
        filter.since = Some(filter.since.map_or(time, |since| since.max(time)));
    }
    serde_json::to_string(&filter).map_err(|error| error.to_string())
}

/// Parses an age, a date or Unix seconds.
pub(super) fn moment(text: &str) -> Result<u64, String> {
    if let Ok(seconds) = text.parse() {
        return Ok(seconds);
    }
    if let Ok(age) = duration::seconds(text) {
        return Ok(unix_now().saturating_sub(age));
    }
    day(text)
        .ok_or_else(|| "write an age like 30d, a date like 2026-11-30, or Unix seconds".to_owned())
}

/// Unix seconds at the start of a UTC date.
fn day(text: &str) -> Option<u64> {
    let midnight = format!("{text}T00:00:00Z");
    let is_day = text.len() == 10 && text.as_bytes().get(4) == Some(&b'-');
    let parsed = is_day.then(|| toml_edit::Datetime::from_str(&midnight).ok()).flatten()?;
    let date = parsed.date?;
    // Days since 1970 in the Gregorian calendar, also for earlier dates. Years start in March, so that a leap
    // day is the last day of the year.
    let (year, month) = (u64::from(date.year), u64::from(date.month));
    let (year, month) =
        if month > 2 { (year, month - 3) } else { (year.checked_sub(1)?, month + 9) };
    let of_year = (153 * month + 2) / 5 + u64::from(date.day) - 1;
    let days = year * 365 + year / 4 - year / 100 + year / 400 + of_year;
    days.checked_sub(719_468).map(|days| days * 86_400)
}

pub(super) fn format_stats(stats: &Value, dry_run: bool, direction: Direction) -> String {
    let count = |name: &str| number(&stats[name]);
    let mut text = String::new();
    if direction != Direction::Up {
        if dry_run {
            text.push_str(&format!(
                "{} missing here\n",
                missing(count("missing_here"), "of the relay")
            ));
        } else {
            text.push_str(&format!(
                "{} received: {} new, {} known, {} refused\n",
                count("received"),
                count("added"),
                count("known"),
                count("refused")
            ));
            text.push_str(&reasons(&stats["reasons"]));
            if count("cut_seconds") > 0 {
                let seconds = pluralize(count("cut_seconds"), "second", "seconds");
                text.push_str(&format!(
                    "the relay returned only part of the events of {seconds}\n"
                ));
            }
        }
    }
    if direction != Direction::Down {
        if dry_run {
            text.push_str(&format!(
                "{} missing there\n",
                missing(count("missing_there"), "of this gateway")
            ));
        } else {
            text.push_str(&format!(
                "{} sent, {} rejected by the relay, {} withheld\n",
                count("sent"),
                count("not_taken"),
                count("stayed")
            ));
            text.push_str(&reasons(&stats["reasons_there"]));
        }
    }
    text
}

/// Like `3 events of the relay are`.
fn missing(count: u64, whose: &str) -> String {
    format!(
        "{} {whose} {}",
        pluralize(count, "event", "events"),
        if count == 1 { "is" } else { "are" }
    )
}

fn reasons(reasons: &Value) -> String {
    let mut list: Vec<_> = reasons.as_object().into_iter().flatten().collect();
    list.sort_by_key(|(_, count)| std::cmp::Reverse(number(count)));
    let lines =
        list.iter().take(10).map(|(reason, count)| format!("{:>9} × {reason}\n", number(count)));
    lines.collect()
}

/// Shows how many of the missing events have been transferred.
#[derive(Default)]
pub(super) struct Bar(RefCell<Option<(Progress, u64, u64)>>);

impl Bar {
    pub fn set(&self, stats: &Value) {
        let count = |name: &str| number(&stats[name]);
        let missing = count("missing_here") + count("missing_there");
        let done = count("received") + count("sent") + count("not_taken") + count("stayed");
        let mut bar = self.0.borrow_mut();
        // Without NIP-77, the total is known only at the end.
        let known = if stats["by"] == "negentropy" { missing } else { 0 };
        let (progress, _, before) = match bar.take().filter(|(_, of, _)| *of == known) {
            Some(shown) => bar.insert(shown),
            None => bar.insert((Progress::new("transferring", known), known, 0)),
        };
        progress.add(done.saturating_sub(*before));
        *before = done;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_ages_dates_or_seconds() {
        assert_eq!(moment("1790000000"), Ok(1_790_000_000));
        for (day, seconds) in [
            ("1970-01-01", 0),
            ("2000-02-29", 951_782_400),
            ("2000-03-01", 951_868_800),
            ("2026-11-30", 1_795_996_800),
        ] {
            assert_eq!(moment(day), Ok(seconds), "{day}");
        }
        let age = unix_now() - moment("2h").unwrap();
        assert!((7_200..7_203).contains(&age));
        for wrong in
            ["", "yesterday", "2026-02-30", "2026-1-1", "1969-12-31", "2026-11-30T00:00:00Z"]
        {
            assert!(moment(wrong).is_err(), "{wrong}");
        }
    }
}
