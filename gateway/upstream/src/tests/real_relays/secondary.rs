//! Tests that a timeline asks little of relays that the operator has not chosen for it.

use serde_json::Value;
use tokio::time::sleep;

use super::{HOUR, MINUTE, callers, habits::Habit, scene::Scene};

/// What a client on a phone needs to open its feed.
const PHONE_FILTERS: u64 = 30;
/// khatru's rate limit for an address: at once, and per minute.
const MAX_FILTERS: u64 = 100;
const FILTERS_PER_MINUTE: u64 = 20;

#[tokio::test(start_paused = true)]
async fn a_small_timeline_leaves_room_for_a_phone_at_all_times() {
    let habit = Habit::new("khatru", |habits| habits.filters_left = Some(MAX_FILTERS));
    let scene = Scene::new(habit).await;
    let watch_rate_limit = async {
        let (mut left, mut counted) = (MAX_FILTERS, 0);
        for minute in 0..30 {
            sleep(MINUTE).await;
            let filters = scene.relay.counts().filters;
            left = left.saturating_sub(filters - counted);
            assert!(left >= PHONE_FILTERS, "{left} filters are left in minute {minute}");
            left = MAX_FILTERS.min(left + FILTERS_PER_MINUTE);
            counted = filters;
        }
    };
    tokio::join!(callers::timeline(&scene), watch_rate_limit);
    assert_eq!(scene.relay.counts().disturbances, 0);
}

#[tokio::test(start_paused = true)]
async fn an_index_relay_is_asked_only_for_profiles_and_lists() {
    let scene = Scene::new(Habit::none()).await;
    callers::timeline(&scene).await;
    sleep(HOUR).await;
    let requests = scene.index.counts().requests;
    assert!(!requests.is_empty());
    let is_profile_or_list = |kind: &Value| matches!(kind.as_u64(), Some(0 | 3 | 10_000..20_000));
    for filter in requests.iter().flat_map(|request| &request.as_array().unwrap()[2..]) {
        let kinds = filter["kinds"].as_array();
        assert!(kinds.is_some_and(|kinds| kinds.iter().all(is_profile_or_list)), "{filter}");
    }
}
