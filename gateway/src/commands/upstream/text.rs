//! Formats streams for the terminal.

use std::fmt::Display;

use super::{StreamDetails, follow};
use crate::{
    clock::unix_now,
    commands::format::{ago, duration, fields, joined, plain, table},
    plural::pluralize,
    upstream::{ConfiguredRelayStatus, FetchProgress, RelayState, StreamReport, StreamState},
};

/// Maximum length of a relay's problem in a table.
const MAX_PROBLEM_CHARS: usize = 100;
const SENDS_OLD_FETCHED: &str = "also fetched events from before it began, as it did before the upgrade from 0.4.0; \
                                 a stream of a new name judges them by their date";

pub fn table_of(streams: &[StreamReport]) -> String {
    let row = |stream: &StreamReport| {
        let (status, relays) = (&stream.status, &stream.status.relays);
        let connected = relays.iter().filter(|relay| relay.down.connected_since.is_some()).count();
        let refused = status.refused.values().sum();
        let mut row = vec![stream.name.clone(), plain(status.direction)];
        row.push(format!("{connected} of {}", relays.len()));
        row.extend([status.received, status.new, refused, status.sent].map(plain));
        row.push(waiting(stream));
        // Relays from other people's lists are often away.
        let is_bridge = status.follow.is_none();
        row.push(match relays.iter().find_map(problem).filter(|_| is_bridge) {
            Some(problem) => format!("{}; a relay is {problem}", state(stream)),
            None => state(stream),
        });
        row
    };
    let names = [
        "UPSTREAM",
        "DIRECTION",
        "CONNECTED",
        "RECEIVED",
        "NEW",
        "REFUSED",
        "SENT",
        "WAITING",
        "STATE",
    ];
    table(&names, &Vec::from_iter(streams.iter().map(row)))
}

/// A stream that does not run has not read the log, so it may select only some of these entries.
fn waiting(stream: &StreamReport) -> String {
    match stream.status.waiting {
        count if count == 0 || stream.state == StreamState::Running => count.to_string(),
        count => format!("{count} at most"),
    }
}

fn with_reason(state: impl Display, reason: Option<&str>) -> String {
    reason.map_or_else(|| state.to_string(), |reason| format!("{state}: {reason}"))
}

fn state(stream: &StreamReport) -> String {
    with_reason(plain(stream.state), stream.reason.as_deref().or(stream.status.trouble.as_deref()))
}

/// The first problem of a relay, shortened. `upstream show` has all problems in full.
fn problem(ConfiguredRelayStatus { down, up }: &ConfiguredRelayStatus) -> Option<String> {
    let up =
        up.as_ref().and_then(|up| Some(format!("{}: {}", plain(up.state), up.reason.as_ref()?)));
    let problem = up.or_else(|| Some(format!("{}: {}", plain(down.state), down.error.as_ref()?)));
    let incomplete = down.catch_up.crowded_at.map(|_| "incomplete".to_owned());
    let context = down.context.as_ref().filter(|context| !context.complete);
    let context = || Some(format!("without context: {}", context?.problem.as_ref()?));
    let problem = problem.or(incomplete).or_else(context)?;
    Some(match problem.char_indices().nth(MAX_PROBLEM_CHARS) {
        Some((end, _)) => format!("{}…", &problem[..end]),
        None => problem,
    })
}

pub fn progress_text(FetchProgress { percent, remaining_s }: FetchProgress) -> String {
    match remaining_s {
        Some(seconds) => format!("{percent} % done, about {} more", duration(seconds)),
        None => format!("{percent} % done"),
    }
}

fn counts(counts: impl IntoIterator<Item = (impl Display, impl Display)>) -> String {
    joined(counts.into_iter().map(|(what, count)| format!("{what} {count}")))
}

pub fn details(
    StreamDetails { report, config, dropped, sends_old_fetched, kept_back }: &StreamDetails,
) -> String {
    let status = &report.status;
    let age = duration(unix_now().saturating_sub(report.since));
    let plugins = config.plugins.as_ref().map(joined);
    let mut rows = vec![
        ("name", report.name.clone()),
        ("state", format!("{}, for {age}", state(report))),
        ("direction", plain(status.direction)),
        ("filter", plain(&config.filter)),
        ("topics", joined(&config.topics)),
        ("plugins", plugins.unwrap_or_else(|| "all whose scope includes it".to_owned())),
        ("key", plain(&status.key)),
        ("received", plain(status.received)),
        ("new", plain(status.new)),
        ("known", plain(status.known)),
        ("refused", counts(&status.refused)),
        ("sent", plain(status.sent)),
        ("waiting", format!("{}, for {}", waiting(report), duration(status.lag_s))),
    ];
    rows.extend(status.fetching.map(|progress| ("fetching", progress_text(progress))));
    if *sends_old_fetched && config.direction.is_up() {
        rows.push(("sends", SENDS_OLD_FETCHED.to_owned()));
    }
    rows.extend(kept_back.iter().map(|line| ("kept back", line.clone())));

    let followed = status.follow.as_ref().map(follow::followed).unwrap_or_default();
    let mut parts = vec![fields(10, rows) + &followed];
    parts.extend(status.relays.iter().map(relay_lines));
    let rows = Vec::from_iter(dropped.iter().map(|event| {
        vec![ago(Some(event.at)), event.id.to_string(), event.url.to_string(), event.reason.clone()]
    }));
    if !rows.is_empty() {
        parts.push(table(&["REJECTED", "EVENT", "RELAY", "REASON"], &rows));
    }
    parts.join("\n")
}

fn relay_lines(ConfiguredRelayStatus { down, up }: &ConfiguredRelayStatus) -> String {
    let mut rows = vec![
        ("state", with_reason(plain(down.state), down.error.as_deref())),
        ("connected", ago(down.connected_since)),
        ("last event", ago(down.last_event_at)),
        ("received", plain(down.received)),
        ("new", plain(down.new)),
        ("known", plain(down.known)),
        ("refused", counts(&down.refused)),
    ];
    rows.extend(down.notice.clone().map(|notice| ("notice", notice)));
    if !down.learned_limits.is_empty() {
        rows.push(("limits", counts(&down.learned_limits)));
    }
    let backfill = &down.catch_up;
    if let Some(way) = &backfill.way {
        let (done, parts) = (backfill.done, backfill.parts);
        let fetched = pluralize(backfill.fetched, "event", "events");
        let state = if backfill.crowded_at.is_some() { "read" } else { "complete" };
        rows.push(("backfill", format!("{done} of {parts} {state} ({way}), {fetched}")));
    }
    if backfill.withheld > 0 {
        rows.push(("withheld", format!("{} listed by the relay, but not sent", backfill.withheld)));
    }
    if backfill.crowded_at.is_some() {
        let last = ago(backfill.crowded_at);
        let what = format!("returned only part of the events of one second, last {last}");
        rows.push(("incomplete", what));
    }
    if backfill.waiting > 0 {
        let text =
            format!("{} for the checks of plugins; many pause the backfill", backfill.waiting);
        rows.push(("waiting", text));
    }
    rows.extend(backfill.trouble.clone().map(|problem| ("problem", problem)));
    if let Some(context) = &down.context {
        let state = match (context.complete && down.state == RelayState::Live, context.polling) {
            (false, _) => "incomplete",
            (true, true) => "complete, polling",
            (true, false) => "complete, live",
        };
        let state = with_reason(state, context.problem.as_deref());
        rows.push((
            "context",
            format!("{state}; {} new, {} over the limit per note", context.new, context.over_limit),
        ));
    }
    let mut invalid = vec![
        ("mismatched", down.mismatched),
        ("unasked", down.unasked),
        ("malformed", down.malformed),
    ];
    invalid.retain(|(_, count)| *count > 0);
    if !invalid.is_empty() {
        rows.push(("invalid", counts(invalid)));
    }
    if let Some(up) = up {
        rows.extend([
            ("up", with_reason(plain(up.state), up.reason.as_deref())),
            ("sent", format!("{}, duplicates {}", up.sent, up.known)),
            ("rejected", counts(&up.refused)),
            ("waiting", format!("{}, for {}", up.waiting, duration(up.lag_s))),
        ]);
    }
    let rows = rows.into_iter().map(|(name, value)| (format!("  {name}"), value));
    format!("{}\n{}", down.url, fields(12, rows))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_details_show_how_long_a_state_has_lasted() {
        let stream = json!({
            "name": "s", "state": "running", "since": unix_now() - 320, "config": { "name": "s" }, "dropped": [],
        });
        let text = details(&serde_json::from_value(stream).unwrap());
        assert!(text.contains("state      running, for 5 min\n"), "{text}");
    }

    #[test]
    fn the_table_shows_the_first_problem_of_a_relay() {
        let state = |relays: Value| {
            let stream = json!({ "name": "s", "state": "running", "since": 0, "relays": relays });
            let table = table_of(&[serde_json::from_value(stream).unwrap()]);
            table[table.find("running").unwrap()..].trim_end().to_owned()
        };
        let live = json!({ "state": "live" });
        assert_eq!(state(json!([live])), "running");
        let away = json!({ "state": "away", "error": "HTTP 503" });
        assert_eq!(state(json!([live, away])), "running; a relay is away: HTTP 503");
        let up = json!({ "state": "paused", "reason": "no ".repeat(100) });
        let paused = state(json!([{ "state": "live", "up": up }]));
        assert!(paused.starts_with("running; a relay is paused: no no "), "{paused}");
        assert_eq!(paused.chars().count(), "running; a relay is ".len() + MAX_PROBLEM_CHARS + 1);
    }
}
