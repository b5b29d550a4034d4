//! Quick runs of the program `measure` against the gateway under test.

use std::{process::Command, time::Duration};

use nostr_gateway_tests::Child;
use serde_json::Value;

use crate::{DHT_TESTNET, GATEWAY};

/// Runs `measure --quick`, and checks that it prints `count` rows with figures and that no event is lost.
pub async fn measure(arguments: &str, count: usize) -> Vec<Value> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_measure"));
    command.args([
        "--gateway",
        GATEWAY.as_str(),
        "--dht-testnet",
        DHT_TESTNET,
        "--quick",
        "--json=-",
    ]);
    command.args(arguments.split(' '));
    let mut child = Child::spawn("measure", command);
    let status = child.exit(Duration::from_secs(600)).await;
    assert!(status.success(), "{:#?}", child.stderr());
    let report: Value = serde_json::from_str(&child.stdout().join("\n")).unwrap();
    assert_eq!(report["quick"], true);
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), count, "{rows:#?}");
    for row in rows {
        assert!(row["failure"].is_null() && row["met"].is_null(), "{row}");
        assert!(!row["figures"].as_object().unwrap().is_empty(), "{row}");
        assert_eq!(row["figures"]["missing"].as_f64().unwrap_or(0.0), 0.0, "{row}");
    }
    rows.clone()
}
