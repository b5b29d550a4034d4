//! Tests that a client with many long queries does not delay others.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events, median, report};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::size;
use crate::{
    GATEWAY,
    common::tools_export::{file, lines},
};

/// As many connections as the usual limits allow a page on a busy machine.
const CONNECTIONS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_with_long_queries_does_not_delay_other_clients() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let keys = Keys::generate();
    let count: usize = size(100, 3_000);
    let notes: Vec<Event> = (0..count).map(|n| events::note(&keys, &n.to_string())).collect();
    let (_dir, path) = file(&lines(&notes));
    gateway.command(&["import", &path]).await.assert_success();

    let answered = Arc::new(AtomicUsize::new(0));
    let began = Instant::now();
    let pages: Vec<_> = (0..CONNECTIONS)
        .map(|_| {
            let (url, answered) = (gateway.url(), answered.clone());
            tokio::spawn(async move {
                let mut page = RawClient::connect_from_page(&url, "https://evil.example").await;
                for _ in 0..2 {
                    let filters = vec![json!({"kinds": [1], "limit": 5_000}); 50];
                    assert_eq!(page.req("long", &filters).await.len(), count);
                    page.clear_buffer();
                    answered.fetch_add(1, Ordering::Relaxed);
                }
                began.elapsed()
            })
        })
        .collect();
    let mut local = RawClient::connect(&gateway.url()).await;
    let mut other = RawClient::connect_from_page(&gateway.url(), "https://good.example").await;
    let mut times = [Vec::new(), Vec::new()];
    while times[0].is_empty() || answered.load(Ordering::Relaxed) < CONNECTIONS {
        for (client, times) in [&mut local, &mut other].into_iter().zip(&mut times) {
            let asked = Instant::now();
            assert_eq!(client.req("short", &[json!({"limit": 20})]).await.len(), 20);
            times.push(asked.elapsed());
        }
    }
    let mut long = Vec::new();
    for page in pages {
        long.push(page.await.unwrap() / 2);
    }
    let (long, [local, other]) = (median(&long), times.map(|times| median(&times)));
    report(&format!(
        "during long queries of {long:?}, a local client waits {local:?} and another \
         page {other:?}"
    ));
    // With a single queue for all clients, they would wait about as long as the page.
    goal!(local < long / 8 && other < long / 8, "{:?}", (long, local, other));
}
