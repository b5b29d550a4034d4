//! Timing tests of plugin authoring.

use std::fs;

use crate::common::plugin_authoring::{folder, test};

const COMPONENT: &str = "fixtures-store/fixtures-store.wasm";
const CAPABILITIES: &str = r#""log", "kv", "lookup""#;

#[tokio::test(flavor = "multi_thread")]
async fn plugin_test_provides_kv() {
    let events = [100, 159, 160]
        .map(|at| format!("{{\"event\":{{\"content\":\"increment n 1 60\"}},\"at\":{at}}}\n"));
    let dir = folder(COMPONENT, CAPABILITIES, &events.concat());
    let said = test(dir.path(), &["--json"]).await.json();
    for (at, count) in [1, 2, 1].into_iter().enumerate() {
        assert_eq!(said["events"][at]["detail"], format!("blocked: Ok({count})"), "{said}");
    }
}

/// Lookups are limited to 20 ms, which a busy machine exceeds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn when_idle_plugin_test_provides_lookup() {
    let (a, b) = ("01".repeat(32), "02".repeat(32));
    let events = format!(
        "{{\"content\":\"follows {a} {b}\"}}\n{{\"content\":\"author {b}\"}}\n\
         {{\"pubkey\":\"{b}\",\"content\":\"passes\"}}\n{{\"content\":\"author {b}\",\"kind\":2}}\n"
    );
    let dir = folder(COMPONENT, CAPABILITIES, &events);
    let store = dir.path().join("held.jsonl");
    fs::write(&store, format!("{{\"kind\":3,\"tags\":[[\"p\",\"{b}\"]],\"pubkey\":\"{a}\"}}\n"))
        .unwrap();
    let said = test(dir.path(), &["--json", "--store", store.to_str().unwrap()]).await.json();
    let details = [0_usize, 1, 3].map(|at| said["events"][at]["detail"].to_string());
    assert!(!details.iter().any(|detail| detail.contains("cost")), "{said}");
    assert_eq!(said["events"][0]["detail"], "blocked: Ok(true)");
    assert!(!details[1].contains("events: 1") && details[2].contains("events: 1"), "{said}");
    assert_eq!(said["events"][2]["verdict"], "accept");
}
