//! Timing tests of full-text search.

use std::time::{Duration, Instant};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events, median, report};
use nostr_sdk::Keys;
use tokio::sync::watch;

use super::{medians, size};
use crate::{
    GATEWAY,
    common::{
        search::find,
        tools_export::{file, lines},
    },
};

/// Under a steady load, an event is found within a second after its commit.
#[tokio::test(flavor = "multi_thread")]
async fn the_index_lags_at_most_a_second() {
    let gateway = GatewayBuilder::new(GATEWAY, "steady").start().await;
    let (rate, most) = longest_wait_beside_a_stream(&gateway.url()).await;
    goal!(rate > 500.0 && most <= Duration::from_secs(1), "{:?}", (rate, most));
}

/// Publishes a thousand notes per second and searches for the newest one continuously. Returns the reached
/// rate, and the longest time from OK until a note was found.
async fn longest_wait_beside_a_stream(url: &str) -> (f64, Duration) {
    const BATCH: usize = 50;
    let batches: usize = size(4, 100);
    let keys = Keys::generate();
    let note = |n| events::note(&keys, &format!("a steady stream of words, number{n}x"));
    let notes: Vec<_> = (0..BATCH * batches).map(note).collect();
    let mut publisher = RawClient::connect(url).await;
    let (committed, mut newest) = watch::channel((0, Instant::now()));
    let began = Instant::now();
    let publishing = tokio::spawn(async move {
        let mut turns = tokio::time::interval(Duration::from_millis(BATCH as u64));
        for (batch, notes) in notes.chunks(BATCH).enumerate() {
            turns.tick().await;
            for note in notes {
                publisher.send_event(note).await;
            }
            for note in notes {
                assert!(publisher.ok(&note.id.to_hex()).await.0);
            }
            committed.send_replace(((batch + 1) * BATCH - 1, Instant::now()));
        }
    });
    let mut client = RawClient::connect(url).await;
    let mut lags = Vec::new();
    while newest.changed().await.is_ok() {
        let (number, at) = *newest.borrow_and_update();
        find(&mut client, &format!("number{number}x"), 1).await;
        lags.push(at.elapsed());
    }
    publishing.await.unwrap();
    let rate = (BATCH * batches) as f64 / began.elapsed().as_secs_f64();
    let most = lags.iter().copied().max().unwrap();
    report(&format!(
        "search during {rate:.0} events/s: {} answers, median lag {:?}, maximum {most:?}",
        lags.len(),
        median(&lags)
    ));
    (rate, most)
}

/// A burst is indexed in one batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_burst_is_searchable_within_seconds() {
    let count: usize = size(200, 3_000);
    let gateway = GatewayBuilder::new(GATEWAY, "burst").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let keys = Keys::generate();
    let mut round = 0;
    let [took] = medians(async || {
        round += 1;
        let note = |n| events::note(&keys, &format!("burst of words, number{round}x{n}"));
        let notes: Vec<_> = (0..count).map(note).collect();
        for note in &notes {
            client.send_event(note).await;
        }
        assert!(client.ok(&notes[count - 1].id.to_hex()).await.0);
        let committed = Instant::now();
        find(&mut client, &format!("number{round}x{}", count - 1), 1).await;
        let took = committed.elapsed();
        find(&mut client, &format!("burst number{round}x0"), 1).await;
        [took]
    })
    .await;
    goal!(took <= Duration::from_secs(5), "{took:?}");
}

/// The writer is always busy, and most events replace another, which the index must remove.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_the_index_keeps_up_with_an_import_that_replaces_events() {
    const ADDRESSES: u64 = 15_000;
    let (keys, oldest) = (Keys::generate(), events::now() - 3 * ADDRESSES);
    let article = |n: u64| {
        let address = (n % ADDRESSES).to_string();
        events::event(
            &keys,
            30_023,
            &format!("version {n} of an article"),
            &[&["d", &address]],
            oldest + n,
        )
    };
    let (_dir, path) = file(&lines(&Vec::from_iter((0..3 * ADDRESSES).map(article))));
    let gateway = GatewayBuilder::new(GATEWAY, "replacing").start().await;
    let (command, mut max_lag_s) = (["import", &path], 0);
    let watch = async {
        loop {
            max_lag_s = max_lag_s.max(gateway.metric("nostr_gateway_search_lag_seconds").await);
        }
    };
    tokio::select! {
        import = gateway.command(&command) => { import.assert_success(); }
        () = watch => {}
    }
    assert!(max_lag_s < 2, "the index was {max_lag_s} s behind");
}
