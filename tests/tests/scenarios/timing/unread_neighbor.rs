//! Tests that a neighbor that reads nothing does not delay others.

use std::time::Duration;

use nostr_gateway_tests::{report, trials};

use super::{medians, size};
use crate::GATEWAY;

#[tokio::test(flavor = "multi_thread")]
async fn a_neighbor_that_reads_nothing_is_disconnected() {
    let [delayed] = medians(async || {
        let stall = trials::unread_peer(GATEWAY, size(4 << 10, 16 << 10)).await;
        report(&format!("a neighbor reads nothing: {stall:?}"));
        assert!(stall.closed > 0 && stall.missing == 0, "{stall:?}");
        [Duration::from_secs(stall.delayed_s as u64)]
    })
    .await;
    goal!(delayed.is_zero(), "{delayed:?}");
}
