//! Timing tests of `import` and `export`.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{RawClient, events};
use nostr_sdk::Keys;

use super::size;
use crate::common::tools_export::{file, gateway, ids, lines};

/// A large export does not delay clients.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_export_does_not_delay_clients() {
    let gateway = gateway("A").await;
    let keys = Keys::generate();
    let mut client = RawClient::connect(&gateway.url()).await;
    let (mut took, mut meanwhile) = (Vec::new(), 0);
    let count: usize = size(300, 9_000);
    let note = |n| events::note(&keys, &format!("{n} {}", "x".repeat(900)));
    let notes: Vec<_> = (0..count).map(note).collect();
    let (_dir, path) = file(&lines(&notes));
    gateway.command(&["import", &path]).await.assert_success();
    let is_over = Cell::new(false);
    let exporting = async {
        let exported = gateway.command(&["export"]).await;
        is_over.set(true);
        exported
    };
    let publishing = async {
        for n in 0..size(5, 50) {
            let begun = Instant::now();
            client.publish_accepted(&events::note(&keys, &format!("meanwhile {n}"))).await;
            took.push(begun.elapsed());
            meanwhile += usize::from(!is_over.get());
        }
    };
    let (exported, ()) = tokio::join!(exporting, publishing);
    assert!(ids(&exported.stdout).len() >= count);
    goal!(meanwhile >= 5, "only {meanwhile} events were accepted during the export: {took:?}");
    let late = took.iter().filter(|took| **took > Duration::from_secs(1)).count();
    goal!(late <= 2, "{took:?}");
}
