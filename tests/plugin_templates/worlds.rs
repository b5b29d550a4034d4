//! What the template of each world does in a gateway, in every language.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::NAME;

/// Timeout for a change to take effect, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn note(author: &Keys, hashtags: &[&str]) -> Event {
    let tags = Vec::from_iter(hashtags.iter().map(|hashtag| ["t", hashtag]));
    let tags = Vec::from_iter(tags.iter().map(|tag| tag.as_slice()));
    let content = Keys::generate().public_key().to_hex();
    events::event(author, 1, &content, &tags, events::now())
}

async fn is_served(url: &str, event: &Event) -> bool {
    let mut client = RawClient::connect(url).await;
    client.count(&[json!({ "ids": [event.id.to_hex()] })]).await == 1
}

pub async fn filters_by_hashtags(gateway: &Gateway) {
    let (url, author) = (gateway.url(), Keys::generate());
    let hashtags = ["a", "b", "c", "d", "e", "f"];
    let mut client = RawClient::connect(&url).await;

    for (count, is_shown) in [(3, true), (4, false)] {
        // With its first note, an author on this machine stops being a stranger.
        let event = note(&Keys::generate(), &hashtags[..count]);
        client.publish_accepted(&event).await;
        assert_eq!(is_served(&url, &event).await, is_shown);
    }
    let refusal = |text: &str| (false, format!("blocked: {text}"));
    assert_eq!(client.publish(&note(&author, &hashtags)).await, refusal("6 hashtags, more than 5"));

    // The schema guards the settings.
    let refused = gateway.command(&["plugin", "config", NAME, "max_hashtags=many"]).await;
    refused.assert_fails(2, &["max_hashtags"]);
    gateway.command(&["plugin", "config", NAME, "max_hashtags=1"]).await.assert_success();
    let event = note(&author, &hashtags[..2]);
    assert_eq!(client.publish(&event).await, refusal("2 hashtags, more than 1"));

    let exempt = format!("exempt={}", author.public_key().to_hex());
    gateway.command(&["plugin", "config", NAME, &exempt]).await.assert_success();
    client.publish_accepted(&note(&author, &hashtags)).await;
}

pub async fn routes_by_hashtag(gateway: &Gateway) {
    let event = note(&Keys::generate(), &["Dogs", "birds"]);
    RawClient::connect(&gateway.url()).await.publish_accepted(&event).await;

    assert!(is_served(&gateway.topic_url("dogs"), &event).await);
    assert!(!is_served(&gateway.topic_url("cats"), &event).await);
}

pub async fn keeps_a_new_secret(gateway: &Gateway) {
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();

    let totals = poll_until("the policy has decided", SOON, async || {
        let log = gateway.command(&["plugin", "log", NAME, "--json"]).await.json();
        Some(log["totals"].clone()).filter(|totals| *totals != json!({}))
    })
    .await;
    assert_eq!(totals, json!({ "keep": 1 }));
}
