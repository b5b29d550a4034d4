//! Tests that a refusal ends with its cause, and that `topic sync` and `topic show` explain each difference.

use nostr_gateway_tests::{Gateway, GatewayBuilder, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    GATEWAY,
    common::{
        plugin_programs,
        plugin_web_of_trust::{follows, hex},
        sync::{SOON, held, notes, publish},
    },
    obsolete_copies::builder,
    plugin_jobs,
    sync::{becomes, knowing},
};

/// Starts a gateway with these events, and then its neighbor. Neither reconciles periodically.
async fn pair(all: &[Event], other: GatewayBuilder) -> (Gateway, Gateway) {
    let a = builder("A", &Keys::generate()).set("sync", "interval_s", "3600").start().await;
    publish(&a, all).await;
    let other = other.set("sync", "interval_s", "3600").set("plugins", "budget_ms", "5000");
    let b = knowing(other, &[&a]).await.start().await;
    a.wait_for_neighbors("town", 1, SOON).await;
    b.wait_for_neighbors("town", 1, SOON).await;
    (a, b)
}

/// A gateway whose plugin answers with this action, until its file changes.
fn with_switch(action: &str) -> GatewayBuilder {
    let builder = plugin_programs::with("B", &[("switch", "switch.sh", "")]).topics(&["town"]);
    std::fs::write(builder.data_dir().join("action"), action).unwrap();
    builder
}

/// Checks the exit code and the text of `topic sync`, and the text of `topic show`.
async fn assert_verdict(gateway: &Gateway, code: i32, text: &str) {
    let synced = gateway.command(&["topic", "sync", "town"]).await;
    let verdict = if text == "in sync" { "town is" } else { "town is not in sync:" };
    assert!(synced.stdout.contains(&format!("{verdict} {text}")), "{synced:?}");
    assert_eq!(synced.code, Some(code), "{synced:?}");
    let shown = gateway.command(&["topic", "show", "town"]).await;
    assert!(shown.stdout.contains(text), "{shown:?}");
}

/// Checks `why`, `rule`, `plugin` and `events` of each difference in the JSON of both commands.
async fn assert_differences(gateway: &Gateway, expected: Value) {
    for command in ["sync", "show"] {
        let output = gateway.command(&["topic", command, "town", "--json"]).await;
        // Progress comes before the reply.
        let values = serde_json::Deserializer::from_str(&output.stdout).into_iter::<Value>();
        let reply = values.last().unwrap().unwrap();
        let comparison = &reply["agreement"]["comparison"];
        let fields = |one: &Value| json!([one["why"], one["rule"], one["plugin"], one["events"]]);
        let found: Value =
            comparison["differences"].as_array().unwrap().iter().map(fields).collect();
        assert_eq!(found, expected, "{reply}");
        assert_eq!(comparison["in_sync"], expected == json!([]), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follow_brings_the_notes_that_the_web_of_trust_refused() {
    let [owner, author, stranger] = [(); 3].map(|()| Keys::generate());
    let (earlier, roots) =
        (notes(&author, 5, "earlier"), format!("roots = [{:?}]\nrefresh_s = 10", hex(&owner)));
    let trusting = builder("B", &owner).install_shipped_plugin("web-of-trust", &roots, &["lookup"]);
    let mut first = trusting.clone().start().await;
    publish(&first, &[follows(&owner, &[&Keys::generate()], 0)]).await;
    assert!(first.interrupt().await.success());
    let (_a, b) = pair(&[earlier.clone(), notes(&stranger, 1, "spam")].concat(), trusting).await;
    poll_until("all notes are refused", SOON, async || {
        let shown = b.command(&["topic", "show", "town"]).await;
        shown.stdout.contains("6 refused by plugin web-of-trust").then_some(())
    })
    .await;
    let list = [follows(&owner, &[&author], 1)];
    publish(&b, &list).await;
    becomes(&b, &events::ids(earlier.iter().chain(&list))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_difference_has_its_cause_and_the_neighbor_learns_no_rule() {
    let [author, banned] = [(); 2].map(|()| Keys::generate());
    let removed = events::note(&author, "removed");
    let old = events::event(&author, 1, "old", &[], events::now() - 40 * 86_400);
    let all =
        [vec![removed.clone(), old], notes(&banned, 2, "rude"), notes(&author, 3, "spam")].concat();
    let (a, b) = pair(&all, builder("B", &Keys::generate()).blocklist(&[], &["spam"])).await;
    becomes(&b, &events::ids([&removed, &all[2], &all[3]])).await;
    b.command(&["ban", &hex(&banned), "--key"]).await.assert_success();
    let filter = json!({"ids": [removed.id.to_hex()]}).to_string();
    b.command(&["delete", &filter, "--yes"]).await.assert_success();
    becomes(&b, &[]).await;

    let text = "7 events differ: 2 refused by a ban, 3 refused by plugin blocklist, \
                1 removed by the operator, 1 outside the window";
    assert_verdict(&b, 0, text).await;
    let outside = json!(["outside_window", null, null, 1]);
    let causes = json!([
        ["refused", "ban", null, 2],
        ["refused", "plugin", "blocklist", 3],
        ["removed", null, null, 1],
        outside
    ]);
    assert_differences(&b, causes).await;
    assert_verdict(&a, 0, "7 events differ: 6 not stored by a neighbor, 1 outside the window")
        .await;
    assert_differences(&a, json!([["missing_there", null, null, 6], outside])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_events_fail_the_command_and_arrive_when_the_plugin_recovers() {
    let all = notes(&Keys::generate(), 3, "fine");
    let (a, b) = pair(&all, with_switch("invalid").set("plugins", "quarantine_after", "1")).await;
    assert_verdict(&a, 0, "3 events differ: 3 not stored by a neighbor").await;
    assert_verdict(&b, 1, "3 events differ: 3 failed in plugin switch").await;
    assert_differences(&b, json!([["failed", "plugin", "switch", 3]])).await;
    std::fs::write(b.data_dir().join("action"), "accept").unwrap();
    b.command(&["plugin", "enable", "switch"]).await.assert_success();
    becomes(&b, &events::ids(&all)).await;
    assert_verdict(&b, 0, "in sync").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_event_that_is_deleted_is_no_longer_called_held() {
    let all = [events::note(&Keys::generate(), "wait gate")];
    let other =
        plugin_jobs::install(GatewayBuilder::new(GATEWAY, "B").topics(&["town"]), &["one"], &[]);
    let (_a, b) = pair(&all, other).await;
    assert_verdict(&b, 0, "1 event differs: 1 held by plugin one").await;
    let filter = json!({"ids": [all[0].id.to_hex()]}).to_string();
    b.command(&["delete", &filter, "--yes"]).await.assert_success();
    assert_verdict(&b, 0, "1 event differs: 1 removed by the operator").await;
    assert!(!b.command(&["topic", "show", "town"]).await.stdout.contains("held by"));
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_sync_retries_refused_events() {
    let all = notes(&Keys::generate(), 3, "fine");
    let (a, b) = pair(&all, with_switch("reject")).await;
    assert_verdict(&b, 0, "3 events differ: 3 refused by plugin switch").await;
    std::fs::write(b.data_dir().join("action"), "accept").unwrap();
    assert_verdict(&b, 0, "in sync").await;
    assert_eq!(held(&b).await, events::ids(&all));
    assert_differences(&a, json!([])).await;
}
