//! Formats plugins and their state for the terminal.

use serde_json::Value;

use crate::cli::{
    json_fields::{joined, list, number, text},
    table::{size, table},
};

/// Describes a plugin: what it is, the capabilities it needs, its scope and limits.
pub(super) fn requirements(plugin: &Value) -> String {
    let limits = &plugin["limits"];
    let mut limit = format!("{} ms", number(&limits["time_ms"]));
    if !limits["memory_mib"].is_null() {
        limit.push_str(&format!(", {} MiB", number(&limits["memory_mib"])));
    }
    let optional = match list(&plugin["optional_capabilities"]) {
        [] => String::new(),
        _ => format!("; optional {}", joined(&plugin["optional_capabilities"])),
    };
    let mut rows = vec![
        ("plugin", format!("{} {}", text(&plugin["id"]), text(&plugin["version"]))),
        ("world", text(&plugin["world"])),
        ("needs", format!("{}{optional}", joined(&plugin["capabilities"]))),
        ("applies to", scope(&plugin["applies_to"])),
        ("limits", limit),
        ("when it fails", on_failure(plugin).to_owned()),
    ];
    if plugin["dry_run"] == true {
        rows.push(("dry run", "verdicts are only logged and counted".to_owned()));
    }
    if is_program(plugin) {
        // Escaped, so that it cannot contain control sequences for the terminal.
        let word = |word: &Value| format!("\"{}\"", text(word).escape_debug());
        let words: Vec<_> = list(&plugin["program"]).iter().map(word).collect();
        rows.insert(1, ("program", words.join(" ")));
        rows.insert(2, ("sandbox", "NONE: it has all permissions of the gateway".to_owned()));
    }
    let rows: Vec<_> = rows.iter().map(|(name, value)| format!("{name:<15} {value}")).collect();
    rows.join("\n")
}

fn is_program(plugin: &Value) -> bool {
    plugin["sandboxed"] == false
}

fn on_failure(plugin: &Value) -> &'static str {
    match plugin["on_failure"].as_str() {
        Some("pass") => "events pass",
        _ => "events are refused",
    }
}

fn scope(applies_to: &Value) -> String {
    let fields = applies_to.as_object().into_iter().flatten();
    let parts: Vec<_> = fields
        .filter(|(_, values)| !list(values).is_empty())
        .map(|(name, values)| format!("{name} {}", joined(values)))
        .collect();
    if parts.is_empty() { "everything".to_owned() } else { parts.join("; ") }
}

pub(super) fn shown(plugin: &Value) -> String {
    let mut lines = requirements(plugin);
    let mut line = |name: &str, value: String| lines.push_str(&format!("\n{name:<15} {value}"));
    if !list(&plugin["not_granted"]).is_empty() {
        line("not granted", joined(&plugin["not_granted"]));
    }
    line("order", text(&plugin["order"]));
    line("configured", joined(&plugin["config_keys"]));
    line("folder", text(&plugin["folder"]));
    line("state", state(plugin));
    if let Some(bytes) = plugin["memory_bytes"].as_u64() {
        line("memory", size(bytes));
    }
    for (verdict, calls) in plugin["calls"].as_object().into_iter().flatten() {
        line(&format!("{verdict} calls"), text(calls));
    }
    if let Some(mean) = plugin["mean_call_us"].as_f64() {
        line("call time", format!("{mean:.1} µs on average"));
    }
    lines + "\n"
}

/// A table of plugins, from the JSON of the `status` command.
pub fn table_of(plugins: &[Value]) -> String {
    let row = |plugin: &Value| vec![text(&plugin["id"]), text(&plugin["version"]), state(plugin)];
    table(&["PLUGIN", "VERSION", "STATE"], &plugins.iter().map(row).collect::<Vec<_>>())
}

/// Like `ready`, `broken: why` or `in quarantine for 9 s: why`.
pub(super) fn state(plugin: &Value) -> String {
    let fields = plugin["state"].as_object().and_then(|state| state.iter().next());
    let state = match fields {
        Some((name, fields)) => match (name.as_str(), number(&fields["failures"])) {
            ("quarantined", _) => format!(
                "in quarantine for {} s: {}",
                number(&fields["retry_in_s"]),
                text(&fields["cause"])
            ),
            ("broken", _) => format!("broken: {}", text(&fields["cause"])),
            (name, 0) => name.to_owned(),
            (name, failures) => format!("{name}, {failures} calls failed"),
        },
        None => "-".to_owned(),
    };
    let state = if is_program(plugin) { format!("{state} (not sandboxed)") } else { state };
    let state = if plugin["dry_run"] == true { format!("{state} (dry run)") } else { state };
    match plugin["update"].as_str() {
        Some(why) => format!("{state}; the new version in its folder does not start: {why}"),
        None => state,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn states_are_described() {
        for (plugin, told) in [
            (json!({"state": {"ready": {"failures": 0}}}), "ready"),
            (json!({"state": {"ready": {"failures": 3}}}), "ready, 3 calls failed"),
            (json!({"state": {"broken": {"cause": "x"}}}), "broken: x"),
            (json!({"state": {"disabled": {}}}), "disabled"),
            (
                json!({"state": {"quarantined": {"failures": 9, "cause": "x", "retry_in_s": 7}}}),
                "in quarantine for 7 s: x",
            ),
            (
                json!({"state": {"ready": {"failures": 0}}, "update": "y"}),
                "ready; the new version in its folder does not start: y",
            ),
            (
                json!({"state": {"ready": {"failures": 0}}, "sandboxed": false}),
                "ready (not sandboxed)",
            ),
            (json!({}), "-"),
        ] {
            assert_eq!(state(&plugin), told);
        }
    }

    #[test]
    fn a_scope_lists_its_restrictions() {
        assert_eq!(scope(&json!({"origins": [], "kinds": [], "topics": []})), "everything");
        assert_eq!(
            scope(&json!({"origins": ["client"], "kinds": [1, 7], "topics": []})),
            "kinds 1, 7; origins client"
        );
    }
}
