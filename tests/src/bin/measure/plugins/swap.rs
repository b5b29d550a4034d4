//! Measures how long events are delayed while plugins are replaced.

use std::{fs, ops::Range, time::Duration};

use nostr_gateway_tests::{
    Gateway,
    plugins::{other_component, replace},
    report::{Row, Samples},
};
use tokio::time::{Instant, sleep};

use super::{
    fixtures::{fixture, fixture_manifest},
    load::{self, Answered, Frames, Stop},
};
use crate::setup::Setup;

/// Events per second that the plugin rejects, and that it accepts and the store saves.
const REFUSED: f64 = 400.0;
const STORED: f64 = 200.0;
/// Time between two swaps.
const PAUSE: Duration = Duration::from_millis(1_000);
/// The measured window of a swap begins when its files are written. It ends this long after the metrics show
/// the swap, to include its aftermath.
const AROUND: Duration = Duration::from_millis(300);
/// Maximum additional delay of an event by a swap.
const GOAL_MS: f64 = 5.0;
const GOAL: &str = "no event waits > 5 ms longer";
/// Window length for the measurement without swaps, about as long as a swap.
const WINDOW: Duration = Duration::from_millis(1_000);
/// The gateway checks for changed files twice a second.
const NOTICED: Duration = Duration::from_millis(500);

/// What is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Files outside the plugin folders.
    FilesAlone,
    /// The configuration of a plugin.
    Configuration,
    /// The component, too, so that it must be compiled.
    Component,
}

const KINDS: [Kind; 3] = [Kind::FilesAlone, Kind::Configuration, Kind::Component];

impl Kind {
    fn title(self, times: usize) -> String {
        match self {
            Self::FilesAlone => format!("{times} files written"),
            Self::Configuration => format!("{times} swaps, configuration"),
            Self::Component => format!("{times} swaps, component"),
        }
    }
}

pub async fn rows(setup: &Setup) -> Vec<Row> {
    let builder = setup.sharing();
    let manifest = fixture(&builder, "a", "[config]\nsay = \"version 0\"\n");
    let gateway = builder.start().await;
    let (swaps, quiet) = (setup.or(10_u32, 1), Duration::from_secs(setup.or(15, 3)));
    // Enough for all swaps, also with a slow gateway.
    let seconds = quiet.as_secs_f64() + f64::from(swaps) * 3.0 * 4.0;
    let refused = Frames::sign((seconds * REFUSED) as usize, 1, Some("say"));
    let stored = Frames::sign((seconds * STORED) as usize, 1, None);

    let stop = Stop::default();
    let refused = tokio::spawn(load::steady(gateway.url(), refused, REFUSED, false, stop.clone()));
    let stored = tokio::spawn(load::steady(gateway.url(), stored, STORED, true, stop.clone()));
    // Skip the warm-up.
    sleep(Duration::from_secs(2)).await;
    let started_at = Instant::now();
    sleep(quiet).await;
    let quiet = started_at..Instant::now();
    // Write the same files outside the plugin folders first, because disk activity alone delays commits, too.
    let elsewhere = gateway.control_socket().with_file_name("elsewhere");
    fs::create_dir(&elsewhere).unwrap();
    let mut kinds = Vec::new();
    let mut taken = 0;
    for kind in KINDS {
        let folder = match kind {
            Kind::FilesAlone => &elsewhere,
            _ => manifest.parent().unwrap(),
        };
        let mut spans = Vec::new();
        for version in 1..=swaps {
            let at = Instant::now();
            if kind == Kind::Component {
                other_component(&folder.join("fixtures.wasm"));
            }
            let config = format!("[config]\nsay = \"{kind:?} {version}\"\n");
            replace(&folder.join("plugin.toml"), fixture_manifest("a", &config).as_bytes());
            if kind == Kind::FilesAlone {
                sleep(NOTICED).await;
            } else {
                taken += 1;
                wait(&gateway, taken).await;
            }
            sleep(AROUND).await;
            spans.push(at..Instant::now());
            sleep(PAUSE).await;
        }
        kinds.push((kind, spans));
    }
    stop.set();
    let (refused, stored) = (refused.await.unwrap(), stored.await.unwrap());

    let windows: Vec<_> = (0..u32::MAX)
        .map(|n| quiet.start + WINDOW * n)
        .take_while(|start| *start + WINDOW <= quiet.end)
        .map(|start| start..start + WINDOW)
        .collect();
    let mut rows = Vec::new();
    for (what, answers) in [("refused", refused), ("stored", stored)] {
        let without = Waits::within(&windows, &answers);
        rows.push(without.row(format!("{what}, no swap")));
        // The longest delay that no swap can have caused.
        let mut longest = without.times.max();
        for (kind, spans) in &kinds {
            let waits = Waits::within(spans, &answers);
            let row = waits.row(format!("{what}, {}", kind.title(spans.len())));
            if *kind == Kind::FilesAlone {
                longest = longest.max(waits.times.max());
                rows.push(row);
            } else {
                let added = waits.times.max() - longest;
                rows.push(row.figure("of that by swaps ms", added).met(added <= GOAL_MS));
            }
        }
    }
    rows
}

/// Response times within some periods.
struct Waits {
    times: Samples,
    /// Median of the longest response time in each period. It separates the cost of a swap from occasional
    /// delays of a busy disk or machine.
    typical: f64,
}

impl Waits {
    fn within(spans: &[Range<Instant>], answers: &[Answered]) -> Self {
        let of = |span: &Range<Instant>| {
            let span = span.clone();
            answers.iter().filter(move |answer| span.contains(&answer.at)).copied()
        };
        let longest = Samples::of(spans.iter().map(|span| load::times(of(span)).max()));
        Self { times: load::times(spans.iter().flat_map(of)), typical: longest.median() }
    }

    fn row(&self, name: String) -> Row {
        Row::new(name, GOAL)
            .figure("p50 ms", self.times.percentile(0.5))
            .figure("p99 ms", self.times.percentile(0.99))
            .figure("longest of each ms, median", self.typical)
            .figure("longest of all ms", self.times.max())
    }
}

/// Waits until the metrics show this many swaps.
async fn wait(gateway: &Gateway, swaps: u64) {
    let metric = r#"nostr_gateway_plugin_swaps_total{plugin="a",result="taken""#;
    let end = Instant::now() + Duration::from_secs(60);
    while gateway.metric(metric).await < swaps {
        assert!(Instant::now() < end, "swap {swaps} did not happen");
        // Poll slowly, because each request costs the gateway CPU time.
        sleep(Duration::from_millis(200)).await;
    }
}
