//! `nostr-gateway status`: shows the status of the running gateway.

use std::process::ExitCode;

use serde_json::Value;

use super::{
    GlobalArgs, Output, control,
    json_fields::{joined, list, number, text},
    owner, plugin, print, sites,
    table::{duration, size},
    topic, upstream,
};
use crate::{
    admin::api::{Command, OwnerRequest},
    plural::pluralize,
};

pub(super) fn run(output: Output, global_args: GlobalArgs) -> ExitCode {
    let data_dir = match control::data_dir(global_args) {
        Ok(data_dir) => data_dir,
        Err(code) => return code,
    };
    let status = control::ask(&data_dir, &Command::Status, drop).map(|mut status| {
        // A gateway of an earlier version does not know this command.
        let sharing = Command::Owner { request: OwnerRequest::Status };
        status["sharing"] = control::ask(&data_dir, &sharing, drop).unwrap_or_default();
        status
    });
    match status {
        Ok(answer) if output.json => print(&format!("{answer}\n")),
        Ok(answer) => print(&render(&answer)),
        Err(failure) => failure.report(),
    }
}

fn render(status: &Value) -> String {
    let relay = match status["relay_url"].as_str() {
        Some(url) if !url.is_empty() => format!("{}, public URL {url}", text(&status["relay"])),
        _ => text(&status["relay"]),
    };
    let store = &status["store"];
    let events = pluralize(number(&store["events"]), "event", "events");
    let store = format!("{events}, {}", size(number(&store["bytes"])));
    let health = match status["trouble"].as_str() {
        Some(problem) => format!("problem: {problem}"),
        None => "ok".to_owned(),
    };
    let rows = [
        ("nostr-gateway", text(&status["version"])),
        ("running", duration(number(&status["uptime_s"]))),
        ("health", health),
        ("relay", relay),
        ("admin", text(&status["admin"])),
        ("data", text(&status["data_dir"])),
        ("store", store),
        ("endpoint", text(&status["endpoint"])),
        ("addresses", joined(&status["addresses"])),
        ("iroh relays", joined(&status["iroh_relays"])),
        ("config", config(&status["config"])),
    ];
    let mut lines = String::new();
    let sharing = owner::sharing::status_rows(&status["sharing"]);
    for (name, value) in rows.into_iter().chain(sharing).chain(sites::status_rows(&status["sites"]))
    {
        lines.push_str(&format!("{name:<14} {value}\n"));
    }
    lines.push('\n');
    lines.push_str(&topic::topics(&status["topics"]));
    if let streams @ [_, ..] = list(&status["upstreams"]) {
        lines.push_str(&format!("\n{}", upstream::table_of(streams)));
    }
    lines.push_str(&plugins(list(&status["plugins"])));
    lines
}

/// The configuration file with its errors and the settings that need a restart.
fn config(config: &Value) -> String {
    let file = text(&config["file"]);
    let errors = list(&config["errors"]);
    if let Some(first) = errors.first() {
        let more = match errors.len() {
            1 => String::new(),
            many => format!(" (and {} more)", many - 1),
        };
        return format!("{file} rejected, previous configuration in effect: {}{more}", text(first));
    }
    match list(&config["needs_restart"]) {
        [] => file,
        _ => format!("{file}; restart required for: {}", joined(&config["needs_restart"])),
    }
}

fn plugins(plugins: &[Value]) -> String {
    match plugins {
        [] => String::new(),
        plugins => format!("\n{}", plugin::table_of(plugins)),
    }
}
