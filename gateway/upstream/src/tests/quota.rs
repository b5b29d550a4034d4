//! Tests when the count of a daily quota is saved.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::{events, gateway::Gateway};
use crate::streams::quota::DailyQuota;

#[tokio::test(start_paused = true)]
async fn a_count_is_saved_under_its_name_once_it_exceeds_a_hundredth_of_the_limit() {
    let gateway = Gateway::start().await;
    // Starts at midnight, so that the day does not change.
    sleep(Duration::from_secs(86_400 - events::now() % 86_400)).await;
    let config = serde_json::from_value(json!({"name": "s", "urls": []})).unwrap();
    let load = |name| DailyQuota::new(&config, name, 1_000, gateway.setup.store.clone());
    let quota = load("a");
    for (bytes, left, after_restart) in
        [(0, 1_000, 1_000), (10, 990, 1_000), (1, 989, 989), (2_000, 0, 0)]
    {
        quota.charge(bytes);
        assert_eq!(quota.is_used_up(), left == 0);
        assert_eq!(quota.left().await.unwrap(), left);
        assert_eq!(load("a").left().await.unwrap(), after_restart);
    }
    assert_eq!(load("b").left().await.unwrap(), 1_000);
}

#[tokio::test(start_paused = true)]
async fn bytes_that_could_not_be_saved_are_saved_again() {
    let gateway = Gateway::start().await;
    let config = serde_json::from_value(json!({"name": "s", "urls": []})).unwrap();
    let quota = DailyQuota::new(&config, "a", 1_000, gateway.setup.store.clone());
    assert_eq!(quota.left().await, Ok(1_000));
    gateway.store.close().await;
    quota.charge(600);
    assert!(quota.left().await.is_err());
    assert!(quota.left().await.is_err(), "it has not tried again");
    assert!(!quota.is_used_up(), "they count twice");
}
