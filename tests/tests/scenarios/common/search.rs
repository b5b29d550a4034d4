//! Helpers for the tests of full-text search.

use std::time::{Duration, Instant};

use nostr_gateway_tests::RawClient;
use serde_json::{Value, json};

/// Timeout for indexing, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Repeats a search until it has `count` results, because the index lags behind the event log.
pub async fn find(client: &mut RawClient, search: &str, count: usize) -> Vec<Value> {
    let started = Instant::now();
    loop {
        let found = client.req("search", &[json!({ "search": search })]).await;
        if found.len() == count {
            return found;
        }
        assert!(
            started.elapsed() < SOON,
            "{search}: {} instead of {count}: {found:?}",
            found.len()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
