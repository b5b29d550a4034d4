//! Tests the shipped web-of-trust plugin in the running gateway.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until, report};
use nostr_sdk::{Event, EventBuilder, Keys};
use serde_json::json;

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

const UNKNOWN: &str = "restricted: this author is not in the web of trust";

/// A gateway with the plugin and these roots.
fn trusting(roots: &[&Keys], more: &str) -> GatewayBuilder {
    let roots: Vec<_> = roots.iter().map(|keys| hex(keys)).collect();
    // Generous, because the machine may be busy and time limits are not tested here.
    GatewayBuilder::new(GATEWAY, "A")
        .topics(&[])
        .set("plugins", "budget_ms", "5000")
        .install_shipped_plugin("web-of-trust", &format!("roots = {roots:?}\n{more}"), &["lookup"])
}

fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

/// A contact list; higher versions are newer.
fn follows(keys: &Keys, whom: &[&Keys], version: u64) -> Event {
    let whom: Vec<_> = whom.iter().map(|keys| hex(keys)).collect();
    let tags: Vec<[&str; 2]> = whom.iter().map(|key| ["p", key.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    events::event(keys, 3, "", &tags, events::now() - 1_000 + version)
}

async fn at(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.url()).await
}

async fn may_write(gateway: &Gateway, keys: &Keys) -> (bool, String) {
    let content = format!("a note {}", Keys::generate().public_key());
    at(gateway).await.publish(&events::note(keys, &content)).await
}

async fn comes_in(gateway: &Gateway, keys: &Keys) {
    poll_until("the author is in the web of trust", SOON, async || {
        may_write(gateway, keys).await.0.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn web_of_trust_admits_followed_authors() {
    let [root, friend, other, far, once, stranger] = [(); 6].map(|()| Keys::generate());
    let gateway = trusting(&[&root], "refresh_s = 10").start().await;
    let refused = (false, UNKNOWN.to_owned());
    assert_eq!(may_write(&gateway, &stranger).await, refused);
    assert_eq!(may_write(&gateway, &friend).await, refused);
    assert!(may_write(&gateway, &root).await.0);

    // A new follow of a root applies at once, those of the followed authors slightly later.
    let mut client = at(&gateway).await;
    client.publish_accepted(&follows(&root, &[&friend, &other], 1)).await;
    comes_in(&gateway, &friend).await;
    client.publish_accepted(&follows(&friend, &[&far, &once], 1)).await;
    client.publish_accepted(&follows(&other, &[&far], 1)).await;
    client.publish_accepted(&follows(&stranger, &[&stranger], 1)).await;
    comes_in(&gateway, &far).await;
    comes_in(&gateway, &once).await;
    assert_eq!(may_write(&gateway, &stranger).await, refused);
    // Unknown authors may publish profiles and deletion requests.
    client.publish_accepted(&events::event(&stranger, 0, "{}", &[], events::now())).await;
    client.publish_accepted(&events::event(&stranger, 5, "", &[&["k", "1"]], events::now())).await;

    // After a restart the web is read from the store, and new settings apply.
    let mut gateway = gateway;
    gateway.interrupt().await;
    let roots =
        format!("roots = [{:?}]\nunknown = \"shadow-reject\"\nmin_followers = 2", hex(&root));
    let gateway = gateway
        .restart_with(|b| b.install_shipped_plugin("web-of-trust", &roots, &["lookup"]))
        .await;
    let mut client = at(&gateway).await;
    let (known, unknown) = (events::note(&far, "known to two"), events::note(&once, "to one"));
    for event in [&known, &unknown] {
        assert_eq!(client.publish(event).await, (true, String::new()));
    }
    let filter = json!({ "ids": [known.id.to_hex(), unknown.id.to_hex()] });
    assert_eq!(client.stored_ids(&[filter]).await, [known.id.to_hex()]);

    // Authors whom nobody follows any more are removed.
    client.publish_accepted(&follows(&root, &[&other], 2)).await;
    let mut gateway = gateway;
    gateway.interrupt().await;
    let roots =
        format!("roots = [{:?}]\nhops = 1\nunknown = \"proof-of-work\"\nwork_bits = 8", hex(&root));
    let gateway = gateway
        .restart_with(|b| b.install_shipped_plugin("web-of-trust", &roots, &["lookup"]))
        .await;
    let told = "pow: 8 bits of work are required outside the web of trust";
    for keys in [&friend, &far] {
        assert_eq!(may_write(&gateway, keys).await, (false, told.to_owned()));
    }
    assert!(may_write(&gateway, &other).await.0);
    let worked =
        |bits| EventBuilder::text_note("work").pow(bits).sign_with_keys(&stranger).unwrap();
    let mut client = at(&gateway).await;
    assert_eq!(client.publish(&worked(4)).await, (false, told.to_owned()));
    client.publish_accepted(&worked(8)).await;
}

/// A large web is read at the start and in further steps, while the gateway answers requests.
pub async fn a_large_web_of_trust_loads_incrementally() {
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
        let (_, told) = client.publish(&event).await;
        times.push(began.elapsed());
        let complete = gateway.log().iter().filter(|line| line.contains("are in the web")).count();
        (told == UNKNOWN && complete >= workers).then_some(())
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
