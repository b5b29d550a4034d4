//! Tests of the phases, metrics and discovery results of a topic.

use iroh::SecretKey;

use super::*;

#[test]
fn a_topic_goes_through_its_phases() {
    let state = Arc::new(TopicState::new(TopicName::new("t").unwrap(), Default::default()));
    let peer = SecretKey::from_bytes(&[1; 32]).public();
    assert_eq!(state.phase(), TopicPhase::Starting);
    state.subscribed();
    assert_eq!(state.phase(), TopicPhase::Discovering);
    state.step(
        DiscoveryMethod::DhtLookup,
        Instant::now(),
        Ok("found 0 records of other gateways".into()),
    );
    assert_eq!(state.phase(), TopicPhase::Alone, "there was no neighbor to lose");
    state.begin(DiscoveryMethod::Configured);
    assert_eq!(state.phase(), TopicPhase::Discovering, "peers are being asked");
    state.step(DiscoveryMethod::Configured, Instant::now(), Err("none connected".into()));
    assert_eq!(state.phase(), TopicPhase::Alone);
    state.found(peer, FoundBy::Mdns);
    state.found(peer, FoundBy::Dht);
    state.up(peer);
    state.up(peer);
    let status = state.status(JoinSource::Command, 7);
    assert_eq!(status.state, TopicPhase::Joined);
    assert_eq!(status.reason, None);
    assert_eq!(status.neighbors.len(), 1);
    assert_eq!(status.neighbors[0].found_by, FoundBy::Mdns, "the first method counts");
    assert!(status.first_neighbor_ms.is_some());
    let (one, two) = (state.busy(Activity::Sync), state.busy(Activity::Sync));
    assert_eq!(state.phase(), TopicPhase::Syncing);
    let rotation = state.busy(Activity::Rotation);
    assert_eq!(state.phase(), TopicPhase::Rotating);
    drop((one, rotation));
    assert_eq!(state.phase(), TopicPhase::Syncing);
    drop(two);
    state.down(peer);
    assert_eq!(state.phase(), TopicPhase::Disconnected);
    let later = Instant::now().checked_sub(MAX_DISCONNECTED_TIME);
    state.known().left_alone = later;
    assert_eq!(state.phase(), TopicPhase::Alone);
    let text = serde_json::to_string(&state.status(JoinSource::Command, 7)).unwrap();
    assert!(text.contains("dht_lookup") && text.contains(r#""how":"command""#), "{text}");
}

#[test]
fn a_slow_first_lookup_does_not_prolong_the_discovering_phase() {
    let state = TopicState::new(TopicName::new("t").unwrap(), Default::default());
    let since = Instant::now().checked_sub(MAX_DISCOVERING_TIME).unwrap();
    let state = TopicState { joining_since: since, ..state };
    state.subscribed();
    state.begin(DiscoveryMethod::DhtLookup);
    assert_eq!(state.phase(), TopicPhase::Alone);
}

#[test]
fn late_updates_do_not_recreate_the_metrics_of_a_left_topic() {
    let metrics = Arc::new(Metrics::default());
    let [left, stays] = ["left", "stays"]
        .map(|name| Arc::new(TopicState::new(TopicName::new(name).unwrap(), metrics.clone())));
    let peers = [1, 2].map(|n| SecretKey::from_bytes(&[n; 32]).public());
    for state in [&left, &stays] {
        state.up(peers[0]);
        assert!(metrics.render().contains(state.name().as_str()));
    }
    left.remove_metrics();
    left.up(peers[1]);
    left.down(peers[0]);
    left.mirror(1, Some(&*stays));
    left.mirror(1, None);
    let stats = metrics.render();
    assert!(!stats.contains(r#""left""#) && stats.contains(r#""stays""#), "{stats}");
}

#[test]
fn attempts_failures_and_neighbors_of_a_method_are_counted() {
    let metrics = Arc::new(Metrics::default());
    let state = TopicState::new(TopicName::new("t").unwrap(), metrics.clone());
    let step = |result: Result<&str, &str>| {
        let result = result.map(str::to_owned).map_err(str::to_owned);
        state.step(DiscoveryMethod::DhtLookup, Instant::now(), result);
    };
    step(Ok("found 2 records of other gateways"));
    step(Err("timed out"));
    step(Ok("found 1 records of other gateways"));
    let peer = SecretKey::from_bytes(&[1; 32]).public();
    state.found(peer, FoundBy::Dht);
    state.up(peer);
    let status = state.status(JoinSource::Command, 7);
    let result = &status.steps[&DiscoveryMethod::DhtLookup];
    assert_eq!((result.attempts, result.failures, result.neighbors), (3, 1, 1));
    assert!(result.ok && result.result.starts_with("found 1"), "{result:?}");
    assert_eq!(result.error.as_deref(), Some("timed out"));
    let text = metrics.render();
    for line in [
        r#"discovery_steps_total{step="dht_lookup",result="ok"} 2"#,
        r#"discovery_steps_total{step="dht_lookup",result="failed"} 1"#,
        r#"neighbors_found_total{by="dht"} 1"#,
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
}
