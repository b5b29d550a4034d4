//! Tests that `run` writes nothing but JSON lines to standard error with `log.format = "json"`.

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::Keys;
use serde_json::Value;

use crate::{GATEWAY, metrics};

fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Vec<Value> {
    let parse = |line: &str| {
        let entry: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        for field in ["timestamp", "level", "target", "message"] {
            assert!(entry[field].is_string(), "{field}: {line}");
        }
        entry
    };
    lines.into_iter().map(parse).collect()
}

#[tokio::test]
async fn the_whole_log_is_json_from_start_to_stop() {
    let builder = metrics::with_all_parts("json").set("log", "format", r#""json""#);
    let mut gateway = builder.env("RUST_LOG", "debug,cranelift=off,wasmtime=off").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_rejected(&events::note(&Keys::generate(), "spam"), "blocked").await;
    gateway.command(&["topic", "join", r#"a "b" \c"#]).await.assert_success();
    assert!(gateway.interrupt().await.success());

    let log = parse(gateway.log().iter().map(String::as_str));
    assert!(log.iter().any(|entry| entry["fields"]["topic"] == r#"a "b" \c"#), "{log:?}");
    assert!(log.iter().any(|entry| entry["target"].as_str().unwrap().starts_with("iroh")));
    assert!(log.iter().any(|entry| entry["message"] == "stopped" && entry["level"] == "INFO"));
}

#[tokio::test]
async fn failed_starts_are_reported_as_json() {
    let plain = || GatewayBuilder::new(GATEWAY, "bad");
    let json = || plain().set("log", "format", r#""json""#);
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("\"{}\"", taken.local_addr().unwrap());
    for (builder, code, words) in [
        (json().set("limits", "min_pow", "-1"), 2, "limits.min_pow"),
        (json().env("RUST_LOG", "iroh=loud"), 2, "RUST_LOG"),
        (json().set("relay", "listen", &taken), 1, "cannot listen"),
        (plain().table("not TOML").env("NOSTR_GATEWAY_LOG__FORMAT", "json"), 2, "config.toml"),
    ] {
        let result = builder.command(&["run"]).await;
        result.assert_fails(code, &[]);
        let last = parse(result.stderr.lines()).pop().unwrap();
        assert_eq!(last["level"], "ERROR");
        assert!(last["message"].as_str().unwrap().contains(words), "{last}");
    }
    let unknown = plain().set("log", "format", r#""xml""#).command(&["run"]).await;
    unknown.assert_fails(2, &[r#"log.format: "xml" is not one of: "text", "json""#]);
}
