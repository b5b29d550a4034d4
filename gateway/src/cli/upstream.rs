//! `nostr-gateway upstream`: shows, pauses and resumes the streams of the running gateway.

mod follow;

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::Value;

use super::{
    GlobalArgs, Output, control,
    json_fields::{joined, list, number, text},
    print,
    table::{duration, table},
};
use crate::{admin::api::Command, clock::unix_now};

/// Maximum length of a relay's problem in a table.
const MAX_PROBLEM_CHARS: usize = 100;

#[derive(Debug, Args)]
pub struct UpstreamArgs {
    #[command(subcommand)]
    pub command: UpstreamCommand,
}

#[derive(Debug, Subcommand)]
pub enum UpstreamCommand {
    /// List streams and their status
    List(Output),
    /// Show details of a stream: its relays and the events they rejected
    Show(Stream),
    /// Pause a stream until it is resumed, even across restarts
    ///
    /// Events from the time of the pause are sent and fetched on resume.
    Pause(Stream),
    /// Resume a paused stream
    Resume(Stream),
}

#[derive(Debug, Clone, Args)]
pub struct Stream {
    /// The stream's name in the configuration
    pub name: String,
    #[command(flatten)]
    pub output: Output,
}

pub(super) fn run(args: UpstreamArgs, global_args: GlobalArgs) -> ExitCode {
    let (command, output) = match args.command {
        UpstreamCommand::List(output) => (Command::UpstreamList, output),
        UpstreamCommand::Show(Stream { name, output }) => (Command::UpstreamShow { name }, output),
        UpstreamCommand::Pause(Stream { name, output }) => {
            (Command::UpstreamPause { name }, output)
        }
        UpstreamCommand::Resume(Stream { name, output }) => {
            (Command::UpstreamResume { name }, output)
        }
    };
    let data_dir = match control::data_dir(global_args) {
        Ok(data_dir) => data_dir,
        Err(code) => return code,
    };
    match control::ask(&data_dir, &command, drop) {
        Ok(answer) if output.json => print(&format!("{answer}\n")),
        Ok(answer) => print(&format_reply(&command, &answer)),
        Err(failure) => failure.report(),
    }
}

/// Formats the reply for the terminal.
fn format_reply(command: &Command, answer: &Value) -> String {
    let name = text(&answer["name"]);
    let was_paused = answer["was_paused"] == true;
    match command {
        Command::UpstreamList => match list(&answer["upstreams"]) {
            [] => "no streams; add an [[upstream]] to the configuration\n".to_owned(),
            streams => table_of(streams),
        },
        Command::UpstreamShow { .. } => shown(answer),
        Command::UpstreamPause { .. } if was_paused => format!("{name} was already paused\n"),
        Command::UpstreamPause { .. } => format!("paused {name}\n"),
        Command::UpstreamResume { .. } if !was_paused => format!("{name} was not paused\n"),
        Command::UpstreamResume { .. } => format!("resumed {name}\n"),
        _ => format!("{answer}\n"),
    }
}

/// A table of streams, from the JSON of the `status` command.
pub(super) fn table_of(streams: &[Value]) -> String {
    let row = |stream: &Value| {
        let relays = list(&stream["relays"]);
        let connected = relays.iter().filter(|relay| !relay["connected_since"].is_null()).count();
        let figure = |name: &str| number(&stream[name]).to_string();
        vec![
            text(&stream["name"]),
            text(&stream["direction"]),
            format!("{connected} of {}", relays.len()),
            figure("received"),
            figure("new"),
            total(&stream["refused"]).to_string(),
            figure("sent"),
            figure("waiting"),
            state_summary(stream),
        ]
    };
    let rows: Vec<_> = streams.iter().map(row).collect();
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
    table(&names, &rows)
}

/// A state with its reason, if there is one.
fn state(of: &Value) -> String {
    match reason(of) {
        Some(reason) => format!("{}: {reason}", text(&of["state"])),
        None => text(&of["state"]),
    }
}

fn reason(of: &Value) -> Option<&str> {
    ["reason", "trouble", "error"].into_iter().find_map(|name| of[name].as_str())
}

/// The state of a stream and the first problem of one of its relays, shortened. `upstream show` has all
/// problems in full.
fn state_summary(stream: &Value) -> String {
    let mut sides = list(&stream["relays"]).iter().flat_map(|relay| [&relay["up"], relay]);
    let Some(failing) = sides.find(|side| reason(side).is_some()) else {
        return state(stream);
    };
    let problem = state(failing);
    let (problem, more) = match problem.char_indices().nth(MAX_PROBLEM_CHARS) {
        Some((end, _)) => (&problem[..end], "…"),
        None => (&*problem, ""),
    };
    format!("{}; a relay is {problem}{more}", state(stream))
}

/// The sum of the counts of all reasons.
fn total(reasons: &Value) -> u64 {
    reasons.as_object().into_iter().flatten().map(|(_, times)| number(times)).sum()
}

/// Formats the time since these Unix seconds, like `5 min`.
fn age(at: &Value) -> Option<String> {
    at.as_u64().map(|at| duration(unix_now().saturating_sub(at)))
}

/// Formats Unix seconds like `5 min ago`.
pub(super) fn ago(at: &Value) -> String {
    age(at).map_or_else(|| "-".to_owned(), |age| format!("{age} ago"))
}

fn reasons(of: &Value) -> String {
    let reasons = of.as_object().into_iter().flatten();
    let reasons = reasons.map(|(reason, times)| format!("{reason} {times}"));
    match reasons.collect::<Vec<_>>() {
        reasons if reasons.is_empty() => "-".to_owned(),
        reasons => reasons.join(", "),
    }
}

fn shown(stream: &Value) -> String {
    let config = &stream["config"];
    let figure = |name: &str| number(&stream[name]).to_string();
    let plugins = match config["plugins"].as_array() {
        Some(_) => joined(&config["plugins"]),
        None => "all whose scope includes it".to_owned(),
    };
    let age = age(&stream["since"]).unwrap_or_else(|| "-".to_owned());
    let rows = [
        ("name", text(&stream["name"])),
        ("state", format!("{}, for {age}", state(stream))),
        ("direction", text(&stream["direction"])),
        ("filter", text(&config["filter"])),
        ("topics", joined(&config["topics"])),
        ("plugins", plugins),
        ("key", text(&stream["key"])),
        ("received", figure("received")),
        ("new", figure("new")),
        ("known", figure("known")),
        ("refused", reasons(&stream["refused"])),
        ("sent", figure("sent")),
        ("waiting", format!("{}, for {}", figure("waiting"), duration(number(&stream["lag_s"])))),
    ];
    let mut lines = String::new();
    for (name, value) in rows {
        lines.push_str(&format!("{name:<10} {value}\n"));
    }
    if !stream["follow"].is_null() {
        lines.push_str(&follow::followed(&stream["follow"]));
    }
    for relay in list(&stream["relays"]) {
        lines.push('\n');
        lines.push_str(&relay_lines(relay));
    }
    let dropped = list(&stream["dropped"]);
    if !dropped.is_empty() {
        let row = |event: &Value| {
            [ago(&event["at"]), text(&event["id"]), text(&event["url"]), text(&event["reason"])]
                .into()
        };
        let rows: Vec<Vec<String>> = dropped.iter().map(row).collect();
        lines.push_str(&format!("\n{}", table(&["REJECTED", "EVENT", "RELAY", "REASON"], &rows)));
    }
    lines
}

fn relay_lines(relay: &Value) -> String {
    let figure = |of: &Value, name: &str| number(&of[name]).to_string();
    let mut rows = vec![
        ("state", state(relay)),
        ("connected", ago(&relay["connected_since"])),
        ("last event", ago(&relay["last_event_at"])),
        ("received", figure(relay, "received")),
        ("new", figure(relay, "new")),
        ("known", figure(relay, "known")),
        ("refused", reasons(&relay["refused"])),
    ];
    if let Some(notice) = relay["notice"].as_str() {
        rows.push(("notice", notice.to_owned()));
    }
    let past = &relay["catch_up"];
    if let Some(way) = past["way"].as_str() {
        let (done, parts) = (figure(past, "done"), figure(past, "parts"));
        let fetched = figure(past, "fetched");
        rows.push(("backfill", format!("{done} of {parts} complete ({way}), {fetched} events")));
    }
    if !past["crowded_at"].is_null() {
        let last = ago(&past["crowded_at"]);
        rows.push((
            "incomplete",
            format!("returned only part of the events of one second, last {last}"),
        ));
    }
    if let Some(problem) = past["trouble"].as_str() {
        rows.push(("problem", problem.to_owned()));
    }
    let worthless: Vec<String> = ["mismatched", "unasked", "malformed"]
        .into_iter()
        .filter(|what| number(&relay[*what]) > 0)
        .map(|what| format!("{what} {}", figure(relay, what)))
        .collect();
    if !worthless.is_empty() {
        rows.push(("invalid", worthless.join(", ")));
    }
    let up = &relay["up"];
    if !up.is_null() {
        let waiting = number(&up["waiting"]);
        rows.extend([
            ("up", state(up)),
            ("sent", format!("{}, duplicates {}", figure(up, "sent"), figure(up, "known"))),
            ("rejected", reasons(&up["refused"])),
            ("waiting", format!("{waiting}, for {}", duration(number(&up["lag_s"])))),
        ]);
    }
    let mut lines = format!("{}\n", text(&relay["url"]));
    for (name, value) in rows {
        lines.push_str(&format!("  {name:<10} {value}\n"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_details_show_how_long_a_state_has_lasted() {
        let since = unix_now() - 320;
        let text = shown(&serde_json::json!({ "state": "running", "since": since }));
        assert!(text.contains("state      running, for 5 min\n"), "{text}");
    }

    #[test]
    fn the_table_shows_the_first_problem_of_a_relay() {
        let told = |relays: Value| {
            state_summary(
                &serde_json::json!({ "state": "running", "reason": null, "relays": relays }),
            )
        };
        let well = serde_json::json!({ "state": "live", "error": null, "up": null });
        assert_eq!(told(serde_json::json!([well])), "running");
        let away = serde_json::json!({ "state": "away", "error": "HTTP 503", "up": null });
        assert_eq!(told(serde_json::json!([well, away])), "running; a relay is away: HTTP 503");
        let up = serde_json::json!({ "state": "paused", "reason": "no ".repeat(100) });
        let paused = told(serde_json::json!([{ "state": "live", "error": null, "up": up }]));
        assert!(paused.starts_with("running; a relay is paused: no no "), "{paused}");
        assert_eq!(paused.chars().count(), "running; a relay is ".len() + MAX_PROBLEM_CHARS + 1);
    }
}
