//! Measures the publish rate of other clients during a flood of refused events, with and without the refusal
//! log.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{SinkExt, StreamExt, future::join_all};
use nostr_gateway_tests::{
    events,
    load::{self, Notes},
    poll_until,
    report::{Row, Samples},
};
use nostr_sdk::Keys;
use tokio::{net::TcpStream, time::Instant};
use tokio_tungstenite::tungstenite::Message;

use crate::setup::Setup;

const REFUSALS_PER_S: usize = 10_000;
/// The flood is sent in this many parts per second.
const TICKS_PER_S: u32 = 100;
const MAX_REFUSALS: usize = 100_000;
const PUBLISHERS: usize = 4;

/// The results of one gateway.
struct Run {
    published_per_s: f64,
    refused_per_s: f64,
    kept: usize,
    dropped: u64,
}

pub async fn compare(setup: &Setup) -> Vec<Row> {
    let (pairs, notes, max) = setup.or((setup.pairs, 100_000, MAX_REFUSALS), (1, 500, 1_000));
    let notes = Notes::sign(notes);
    let (mut on, mut off) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        // The order alternates, so that a drift of the machine's speed cancels out.
        for records in [pair % 2 == 0, pair % 2 != 0] {
            let run = run(setup, &notes, max, records).await;
            eprintln!("recording {records}: {:.0} events/s", run.published_per_s);
            if records { on.push(run) } else { off.push(run) }
        }
    }
    let median =
        |runs: &[Run], figure: fn(&Run) -> f64| Samples::of(runs.iter().map(figure)).median();
    let ratios = on.iter().zip(&off).map(|(on, off)| on.published_per_s / off.published_per_s);
    let ratios = Samples::of(ratios);
    let (ratio, refused) = (ratios.median(), median(&on, |run| run.refused_per_s));
    let kept = on.iter().map(|run| run.kept).min().unwrap();
    vec![
        Row::new("publishing during a flood", "ratio at least 0.95 at 10,000 refusals/s")
            .figure("refused/s", refused)
            .figure("off events/s", median(&off, |run| run.published_per_s))
            .figure("on events/s", median(&on, |run| run.published_per_s))
            .figure("ratio", ratio)
            .figure("lowest", ratios.percentile(0.0))
            .figure("highest", ratios.max())
            .met(ratio >= 0.95 && refused >= 0.98 * REFUSALS_PER_S as f64),
        Row::new("refusal log", "100,000 kept")
            .figure("kept", kept as f64)
            .figure("dropped", on.iter().map(|run| run.dropped).sum::<u64>() as f64)
            .met(kept >= MAX_REFUSALS),
    ]
}

async fn run(setup: &Setup, notes: &Arc<Notes>, max: usize, records: bool) -> Run {
    let gateway = setup
        .plain("A")
        .share_all()
        .set("storage", "max_refusals", &if records { max } else { 0 }.to_string())
        .start()
        .await;
    // A ban is the cheapest refusal, so recording has its largest share in the cost.
    let flooder = Keys::generate();
    gateway.command(&["ban", &flooder.public_key().to_hex()]).await.assert_success();
    let count = Arc::new(AtomicUsize::new(0));
    let flooding = tokio::spawn(flood(gateway.relay.clone(), flooder, count.clone()));
    let refused = || count.load(Ordering::Relaxed);
    // The log is full before the measurement, so that it includes removing old rows.
    let is_full = async || (refused() > max).then_some(());
    poll_until("the log is full", Duration::from_secs(300), is_full).await;

    let (started_at, refused_before) = (Instant::now(), refused());
    let publish = |first| load::write(gateway.url(), notes.clone(), first, PUBLISHERS, None);
    join_all((0..PUBLISHERS).map(publish)).await;
    let seconds = started_at.elapsed().as_secs_f64();
    let refused_per_s = (refused() - refused_before) as f64 / seconds;
    assert!(!flooding.is_finished(), "the flood ended early");
    flooding.abort();

    let log = gateway.command(&["refused", "--limit", "1000000", "--json"]).await.json();
    Run {
        published_per_s: notes.count() as f64 / seconds,
        refused_per_s,
        kept: log["refusals"].as_array().unwrap().len(),
        dropped: log["dropped"].as_u64().unwrap(),
    }
}

/// Publishes notes of a banned key at a steady rate, and counts the refusals.
async fn flood(relay: String, keys: Keys, refused: Arc<AtomicUsize>) {
    let frame = |n| {
        let note = events::note(&keys, &format!("{n} {}", "buy now ".repeat(27)));
        Message::text(format!(r#"["EVENT",{}]"#, events::json(&note)))
    };
    let frames: Vec<_> = (0..REFUSALS_PER_S / TICKS_PER_S as usize).map(frame).collect();
    let stream = TcpStream::connect(&relay).await.unwrap();
    let socket = tokio_tungstenite::client_async(format!("ws://{relay}"), stream).await.unwrap().0;
    let (mut sink, mut answers) = socket.split();
    let sending = async {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / TICKS_PER_S);
        loop {
            ticks.tick().await;
            for frame in &frames {
                sink.feed(frame.clone()).await.unwrap();
            }
            sink.flush().await.unwrap();
        }
    };
    let counting = async {
        while let Some(Ok(answer)) = answers.next().await {
            if let Message::Text(text) = answer {
                assert!(text.contains("the author is banned"), "{text}");
                refused.fetch_add(1, Ordering::Relaxed);
            }
        }
    };
    tokio::select! {
        () = sending => {}
        () = counting => {}
    }
}
