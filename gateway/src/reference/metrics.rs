//! Generates the table of metrics from the registry.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{assert_page, code_list, table};
use crate::{
    app::GatewayCore,
    config::Config,
    data_dir::DataDir,
    gossip::TopicPhase,
    metrics::{Metrics, PluginStateLabels, PoolLabels, StreamLabels},
    pipeline::budget::Pool,
    plugins::PluginState,
    relay, upstream,
};

/// Creates the series of a topic, a stream and a plugin, because the registry omits metrics without one. Their
/// names are empty, so that the table lists fixed values only.
fn add_series(metrics: &Metrics) {
    metrics.add_topic("", &TopicPhase::ALL.map(TopicPhase::name));
    metrics.topic_delays.add("");

    metrics.add_stream("", &upstream::publish_outcomes());
    for family in [
        &metrics.upstream_waiting,
        &metrics.upstream_lag_seconds,
        &metrics.upstream_connected,
        &metrics.upstream_refusing,
    ] {
        family.get_or_create(&StreamLabels { stream: String::new() }).set(0);
    }

    metrics.add_plugin("");
    for state in PluginState::NAMES {
        let labels = PluginStateLabels { plugin: String::new(), state };
        metrics.plugin_state.get_or_create(&labels).set(0);
    }

    let budgets = &metrics.budgets;
    let series = |pool: &'static str| (PoolLabels { pool, topic: String::new() }, 0_u64);
    budgets.bytes.replace(Vec::from(Pool::ALL.map(Pool::name).map(series)));
    for gauges in [&budgets.max_bytes, &budgets.burst_used, &budgets.burst, &budgets.topic_bytes] {
        gauges.replace(vec![series("")]);
    }
}

/// Describes a metric from its text in OpenMetrics, which begins after `# HELP `.
fn row(text: &str) -> [String; 4] {
    let mut lines = text.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
    let mut labels = BTreeMap::<&str, BTreeSet<&str>>::new();
    for (_, series) in lines.filter_map(|line| line.split_once('{')) {
        // Values may contain commas.
        let mut pieces = series.split('"');
        while let (Some(label), Some(value)) = (pieces.next(), pieces.next()) {
            let values = labels.entry(label.trim_matches([',', '='])).or_default();
            if !value.is_empty() {
                values.insert(value);
            }
        }
    }
    labels.remove("le");
    let labels = Vec::from_iter(labels.into_iter().map(|(label, values)| {
        let separator = if values.is_empty() { "" } else { ": " };
        format!("**{label}**{separator}{}", code_list(values))
    }));
    let suffix = if kind == "counter" { "_total" } else { "" };
    [format!("`{name}{suffix}`"), kind.to_owned(), labels.join("<br>"), help.to_owned()]
}

#[tokio::test]
async fn the_page_of_metrics_is_current() {
    let (config, metrics) = (Config::default(), Arc::new(Metrics::default()));
    let dir = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(&dir.path().join("data")).unwrap();
    // The store and the pipeline create their own series.
    let own_urls = relay::own_urls(&config.relay, &[]);
    let core = GatewayCore::start(
        &config,
        &data_dir,
        own_urls,
        metrics.clone(),
        crate::app::Activity::Full,
    )
    .await
    .unwrap();
    core.plugins.close();
    core.stop_pipeline().await;
    core.stop_store().await;
    add_series(&metrics);

    let mut rows = Vec::from_iter(metrics.render().split("# HELP ").skip(1).map(row));
    rows.sort();
    let text = table(["Metric", "Type", "Labels", "Meaning"], rows);
    assert_page("docs/reference/metrics.md", &[text]);
}
