//! Timing tests of the web-of-trust plugin.

use nostr_gateway_tests::{GatewayBuilder, events, poll_until, report};
use nostr_sdk::Keys;

use crate::{
    GATEWAY,
    common::plugin_web_of_trust::{SOON, UNKNOWN, at, follows, hex, may_write},
};

/// A large web is read at the start and in further steps, while the gateway answers requests.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn when_idle_a_large_web_of_trust_loads_incrementally() {
    let (root, stranger) = (Keys::generate(), Keys::generate());
    // Generous, because a call that takes too long restarts the reading.
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&[]).set("plugins", "budget_ms", "5000");
    let gateway = builder.start().await;
    // 400 friends follow 500 authors each, with some overlap. A start reads fewer than these 200,000 follows.
    let friends: Vec<_> = (0..400).map(|_| Keys::generate()).collect();
    let all: Vec<_> = friends.iter().collect();
    let mut client = at(&gateway).await;
    client.publish_accepted(&follows(&root, &all, 1)).await;
    for (n, friend) in friends.iter().enumerate() {
        let keys: Vec<_> =
            (0..500).map(|m| format!("{:016x}", n * 250 + m + 1).repeat(4)).collect();
        let tags: Vec<[&str; 2]> = keys.iter().map(|key| ["p", key.as_str()]).collect();
        let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
        client.publish_accepted(&events::event(friend, 3, "", &tags, events::now())).await;
    }
    let mut gateway = gateway;
    gateway.interrupt().await;
    let config = format!("roots = [{:?}]\non_unready = \"refuse\"", hex(&root));
    let gateway = gateway
        .restart_with(|b| b.install_shipped_plugin("web-of-trust", &config, &["lookup"]))
        .await;
    let mut times = Vec::new();
    let mut client = at(&gateway).await;
    let mut calls = 0;
    // Each worker loads its own web, and logs when it is complete.
    let workers = std::thread::available_parallelism().unwrap().get();
    poll_until("the web of trust is complete in every worker", 2 * SOON, async || {
        calls += 1;
        let event = events::note(&stranger, &format!("note {calls}"));
        let began = std::time::Instant::now();
        let (_, reply) = client.publish(&event).await;
        times.push(began.elapsed());
        let complete = gateway.log().iter().filter(|line| line.contains("are in the web")).count();
        (reply == UNKNOWN && complete >= workers).then_some(())
    })
    .await;
    assert!(may_write(&gateway, friends.last().unwrap()).await.0);
    let news = gateway.log_line(SOON, |line| line.contains("authors are in the web")).await;
    let authors: usize =
        news.split_whitespace().filter_map(|word| word.parse().ok()).next().unwrap();
    // Half of the authors in each list are also in another one.
    assert!((50_000..=101_000).contains(&authors), "{news}");
    times.sort();
    let memory = gateway.metric(r#"nostr_gateway_plugin_memory_bytes{plugin="web-of-trust""#).await;
    report(&format!(
        "web of trust: {authors} authors, loaded after {calls} events, median answer {:?}, maximum \
         {:?}, all instances hold {memory} bytes",
        times[times.len() / 2],
        times[times.len() - 1],
    ));
}
