//! Formats plugins and their state for the terminal.

use crate::{
    commands::format::{fields, joined, plain, size, table},
    plugins::{
        ManifestSummary, PluginDetails, PluginState, PluginSummary,
        package::manifest::{AppliesTo, OnFailure, World},
    },
    plural::pluralize,
};

/// Describes a plugin: what it is, the capabilities it needs, its scope and limits.
pub fn requirements(plugin: &ManifestSummary) -> String {
    let memory = plugin.limits.memory_mib.map(|mib| format!(", {mib} MiB")).unwrap_or_default();
    let optional = match plugin.optional_capabilities.as_slice() {
        [] => String::new(),
        optional => format!("; optional {}", joined(optional)),
    };
    let is_rotation = plugin.world == World::SecretRotation.name();
    let on_failure = match plugin.on_failure {
        _ if is_rotation => "it does not rotate secrets",
        OnFailure::Pass => "events pass",
        OnFailure::Stop => "events are refused",
    };
    let mut rows = vec![
        ("plugin", format!("{} {}", plugin.id, plugin.version)),
        ("world", plugin.world.clone()),
        ("needs", joined(&plugin.capabilities) + &optional),
        ("applies to", scope(&plugin.applies_to, is_rotation)),
        ("limits", format!("{} ms{memory}", plugin.limits.time_ms)),
        ("when it fails", on_failure.to_owned()),
    ];
    rows.extend(plugin.notices.iter().map(|notice| ("note", notice.clone())));
    if plugin.dry_run {
        rows.push(("dry run", "verdicts are only logged and counted".to_owned()));
    }
    if let Some(words) = &plugin.program {
        // Escaped, so that it cannot contain control sequences for the terminal.
        let words = Vec::from_iter(words.iter().map(|word| format!("\"{}\"", word.escape_debug())));
        rows.insert(1, ("program", words.join(" ")));
        rows.insert(2, ("sandbox", "NONE: it has all permissions of the gateway".to_owned()));
    }
    fields(15, rows)
}

fn scope(
    AppliesTo { directions, origins, kinds, topics }: &AppliesTo,
    is_rotation: bool,
) -> String {
    if is_rotation && topics.is_empty() {
        return "all private topics whose admin key is here".to_owned();
    }
    let parts = [
        (!is_rotation).then(|| format!("directions {}", joined(directions))),
        (!kinds.is_empty()).then(|| format!("kinds {}", joined(kinds))),
        (!origins.is_empty()).then(|| format!("origins {}", joined(origins))),
        (!topics.is_empty()).then(|| format!("topics {}", joined(topics))),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join("; ")
}

pub fn details(plugin: &PluginDetails) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: String| text += &fields(15, [(name, value)]);
    match &plugin.manifest {
        Some(manifest) => {
            if !manifest.not_granted.is_empty() {
                line("not granted", joined(&manifest.not_granted));
            }
            line("order", plain(manifest.order));
            line("configured", joined(&manifest.config_keys));
        }
        None => line("plugin", plugin.summary.id.clone()),
    }
    line("folder", plugin.folder.display().to_string());
    line("state", state(&plugin.summary));
    if let Some(bytes) = plugin.memory_bytes {
        line("memory", size(bytes));
    }
    for (verdict, calls) in &plugin.calls {
        line(&format!("{verdict} calls"), plain(calls));
    }
    if let Some(mean) = plugin.mean_call_us {
        line("call time", format!("{mean:.1} µs on average"));
    }
    plugin.manifest.as_ref().map(requirements).unwrap_or_default() + &text
}

pub fn table_of(plugins: &[PluginSummary]) -> String {
    let row =
        |plugin: &PluginSummary| vec![plugin.id.clone(), plugin.version.clone(), state(plugin)];
    table(&["PLUGIN", "VERSION", "STATE"], &Vec::from_iter(plugins.iter().map(row)))
}

/// Like `ready`, `broken: why` or `in quarantine for 9 s: why`.
pub fn state(plugin: &PluginSummary) -> String {
    let mut text = match &plugin.state {
        PluginState::Quarantined { cause, retry_in_s, .. } => {
            format!("in quarantine for {retry_in_s} s: {cause}")
        }
        PluginState::Broken { cause } => format!("broken: {cause}"),
        PluginState::Ready { failures: failures @ 1.. } => {
            format!("ready, {} failed", pluralize(*failures, "call", "calls"))
        }
        state => state.name().to_owned(),
    };
    text.extend((!plugin.sandboxed).then_some(" (not sandboxed)"));
    text.extend(plugin.dry_run.then_some(" in shadow mode (dry run)"));
    text.extend(plugin.waiting.map(|count| {
        format!("; {} for its jobs", pluralize(count.into(), "event waits", "events wait"))
    }));
    text.extend(plugin.passes_all.iter().map(|why| format!("; {why}")));
    text.extend(
        plugin
            .outdated
            .iter()
            .map(|version| format!("; outdated: `nostr-gateway plugin update` installs {version}")),
    );
    match &plugin.update {
        Some(why) => format!("{text}; the new version in its folder does not start: {why}"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn states_are_described() {
        for (mut plugin, text) in [
            (json!({"state": {"ready": {"failures": 0}}}), "ready"),
            (json!({"state": {"ready": {"failures": 3}}}), "ready, 3 calls failed"),
            (json!({"state": {"ready": {"failures": 1}}}), "ready, 1 call failed"),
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
        ] {
            (plugin["id"], plugin["version"]) = (json!("p"), json!("1.0.0"));
            assert_eq!(state(&from_value(plugin).unwrap()), text);
        }
    }

    #[test]
    fn a_scope_lists_its_restrictions() {
        let applies_to = from_value(json!({"origins": ["client"], "kinds": [1, 7]})).unwrap();
        assert_eq!(scope(&applies_to, false), "directions in; kinds 1, 7; origins client");
    }

    #[test]
    fn the_scope_of_a_rotation_policy_has_only_topics() {
        assert!(scope(&AppliesTo::default(), true).starts_with("all private topics"));
        assert_eq!(scope(&from_value(json!({"topics": ["den"]})).unwrap(), true), "topics den");
    }
}
