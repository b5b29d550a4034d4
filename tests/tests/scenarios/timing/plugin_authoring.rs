//! Timing tests of plugin authoring.

use std::fs;

use crate::common::plugin_authoring::{folder, test};

/// Lookups are limited to 20 ms, which a busy machine exceeds.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn plugin_test_provides_kv_and_lookup() {
    let (a, b) = ("01".repeat(32), "02".repeat(32));
    let events = format!(
        "{{\"event\":{{\"content\":\"increment n 1 60\"}},\"at\":100}}\n\
         {{\"event\":{{\"content\":\"increment n 1 60\"}},\"at\":159}}\n\
         {{\"event\":{{\"content\":\"increment n 1 60\"}},\"at\":160}}\n\
         {{\"content\":\"follows {a} {b}\"}}\n{{\"content\":\"author {b}\"}}\n\
         {{\"pubkey\":\"{b}\",\"content\":\"passes\"}}\n{{\"content\":\"author {b}\",\"kind\":2}}\n"
    );
    let dir = folder("fixtures-store/fixtures-store.wasm", r#""log", "kv", "lookup""#, &events);
    let store = dir.path().join("held.jsonl");
    fs::write(&store, format!("{{\"kind\":3,\"tags\":[[\"p\",\"{b}\"]],\"pubkey\":\"{a}\"}}\n"))
        .unwrap();
    let said = test(dir.path(), &["--json", "--store", store.to_str().unwrap()]).await.json();
    let details = [0_usize, 1, 2, 3, 4, 6].map(|at| said["events"][at]["detail"].to_string());
    assert!(!details.iter().any(|detail| detail.contains("cost")), "{said}");
    let expected = ["blocked: Ok(1)", "blocked: Ok(2)", "blocked: Ok(1)", "blocked: Ok(true)"];
    assert_eq!(details[..4], expected.map(|detail| format!("{detail:?}")));
    assert!(!details[4].contains("events: 1") && details[5].contains("events: 1"), "{said}");
    assert_eq!(said["events"][5]["verdict"], "accept");
}
