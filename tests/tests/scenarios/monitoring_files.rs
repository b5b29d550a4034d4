//! Tests the Grafana dashboard and the alert rules in `config/` against a real gateway, and with promtool.

use std::{fs, path::Path, process::Command};

use serde_json::{Value, json};

use crate::metrics;

const DASHBOARD: &str = include_str!("../../../config/grafana/dashboards/nostr-gateway.json");
const ALERTS: &str = include_str!("../../../config/prometheus/alerts.yml");
const ALERT_TESTS: &str = include_str!("../../../config/prometheus/alerts.test.yml");
const MANUAL: &str = include_str!("../../../docs/reference/monitoring.md");
const REFERENCE: &str = include_str!("../../../docs/reference/metrics.md");

/// The values of a field at any depth.
fn find_all<'a>(value: &'a Value, field: &str) -> Vec<&'a Value> {
    let children: Vec<_> = match value {
        Value::Array(list) => list.iter().collect(),
        Value::Object(fields) => fields.values().collect(),
        _ => Vec::new(),
    };
    let nested = children.into_iter().flat_map(|child| find_all(child, field));
    value.get(field).into_iter().chain(nested).collect()
}

/// The queries of panels, annotations and variables.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    assert!(find_all(&dashboard, "datasource").iter().all(|source| source["uid"] == "prometheus"));
    let panels = find_all(&dashboard, "expr").into_iter().map(|expr| expr.as_str().unwrap());
    let variables = find_all(&dashboard, "query").into_iter().map(|query| {
        let arguments = query.as_str().unwrap().strip_prefix("label_values(").unwrap();
        arguments.rsplit_once(',').unwrap().0
    });
    panels.chain(variables).map(str::to_owned).collect()
}

/// The metrics that a text names, each with the labels that it selects, as `label="value"`.
fn selectors(text: &str) -> Vec<(&str, Vec<String>)> {
    let selector = |(start, _): (usize, _)| {
        let rest = &text[start..];
        let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        let matchers = rest[end..].strip_prefix('{').map_or("", |m| m.split('}').next().unwrap());
        let mut labels = Vec::new();
        for (label, values) in matchers.split(',').filter_map(|m| m.trim().split_once('=')) {
            // Prometheus adds the first two, and Grafana fills in variables.
            if !matches!(label, "job" | "instance") && !values.contains('$') {
                let values = values.trim_matches(['~', '"']).split('|');
                labels.extend(values.map(|value| format!("{label}=\"{value}\"")));
            }
        }
        (&rest[..end], labels)
    };
    text.match_indices("nostr_gateway_").map(selector).collect()
}

#[tokio::test]
async fn a_fresh_gateway_has_all_metrics_and_labels_that_the_files_use() {
    let gateway = metrics::with_all_parts("files").start().await;
    let exposed = metrics::scrape(&gateway).await;
    let has = |name: &str, label: &str| {
        exposed
            .keys()
            .any(|series| series.split('{').next() == Some(name) && series.contains(label))
    };
    let queries = dashboard_queries().join("\n");
    for (text, at_least) in [(queries.as_str(), 50), (ALERTS, 16), (MANUAL, 5)] {
        let selectors = selectors(text);
        assert!(selectors.len() >= at_least, "{selectors:?}");
        for (name, labels) in selectors {
            assert!(has(name, ""), "there is no metric {name}");
            assert!(labels.iter().all(|label| has(name, label)), "{name} lacks one of {labels:?}");
        }
    }
    // The generator of the reference does not see a metric for which it creates no series.
    for series in exposed.keys() {
        let name = series.split('{').next().unwrap();
        let histogram =
            ["_bucket", "_count", "_sum"].iter().find_map(|end| name.strip_suffix(*end));
        let is_listed = REFERENCE.contains(&format!("`{}`", histogram.unwrap_or(name)));
        assert!(is_listed, "gateway/src/reference/metrics.rs lacks {name}");
    }
}

fn promtool(arguments: [&str; 2], file: &Path) {
    let output = Command::new("promtool").args(arguments).arg(file).output().expect("promtool");
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn all_dashboard_queries_parse() {
    // promtool checks queries only as part of rules. JSON is valid YAML.
    let rule = |query: &String| {
        let query = query.replace("$__rate_interval", "1m").replace("$__range", "3h");
        json!({ "record": "panel", "expr": query })
    };
    let rules: Vec<_> = dashboard_queries().iter().map(rule).collect();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("queries.yml");
    fs::write(&file, json!({ "groups": [{ "name": "all", "rules": rules }] }).to_string()).unwrap();
    promtool(["check", "rules"], &file);
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn alert_rules_pass_their_tests() {
    for alert in ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(ALERT_TESTS.contains(alert), "{alert} has no test");
        assert!(MANUAL.contains(&alert["NostrGateway".len()..]), "{alert} is not documented");
    }
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/prometheus");
    promtool(["check", "rules"], &folder.join("alerts.yml"));
    promtool(["test", "rules"], &folder.join("alerts.test.yml"));
}
