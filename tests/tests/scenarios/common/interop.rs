//! Helpers for the tests of other programs.

use std::{path::Path, time::Duration};

use nostr_gateway_tests::{Child, Namespace};

use crate::STOCK_NODE;

/// A stock node starts with several DHT round trips, and may have to wait for the next minute.
pub const MEETING: Duration = Duration::from_secs(90);

pub fn stock_node(namespace: &Namespace, topic: &str) -> Child {
    let mut command = namespace.command(Path::new(STOCK_NODE));
    command.args(["--topic", topic, "--bind", &format!("{}:0", namespace.address())]);
    command.env("RUST_LOG", "info");
    Child::spawn("stock node", command)
}
