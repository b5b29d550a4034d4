//! Tests a stream that follows public keys (outbox model) while a relay fails and returns.

use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use super::{Gateway, Relay, events};

/// Creates a contact list or a relay list.
fn list(keys: &Keys, kind: u16, tag: &str, values: &[String]) -> Event {
    let tags: Vec<[&str; 2]> = values.iter().map(|value| [tag, value.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(|tag| &tag[..]).collect();
    events::event(keys, kind, "", &tags, events::now() - 1_000)
}

/// Role, own authors and substituted authors of a relay; null if it is not open.
fn role(status: &Value, relay: &Relay) -> Value {
    let mut open = status["follow"]["relays"].as_array().into_iter().flatten();
    open.find(|open| open["url"] == relay.url())
        .map_or(Value::Null, |open| json!([open["role"], open["authors"], open["stand_ins"]]))
}

#[tokio::test(start_paused = true)]
async fn substitutes_replace_a_dead_relay_until_it_returns() {
    let gateway = Gateway::start().await;
    let [me, ann, bob] = [(); 3].map(|()| Keys::generate());
    let [lists, first, second, last] = [(); 4].map(|()| Relay::empty());
    lists.store(&list(&me, 3, "p", &[ann.public_key().to_hex(), bob.public_key().to_hex()]));
    lists.store(&list(&me, 10_002, "r", &[first.url()]));
    lists.store(&list(&ann, 10_002, "r", &[first.url(), second.url()]));
    lists.store(&list(&bob, 10_002, "r", &[first.url()]));
    let stream = json!({
        "name": "s", "follow": [me.public_key().to_hex()], "topics": ["town"],
        "filter": {"kinds": [1]}, "discover": [lists.url()], "fallback": [last.url()],
        "allow_private_relays": true, "relays_per_author": 1,
    });
    gateway.apply(&[stream]).await;
    let uses_first = |status: &Value| {
        let role = role(status, &first);
        role[0] == "home" && role[1] == 3 && status["follow"]["at_home"] == 3
    };
    gateway.wait_for("s", uses_first).await;
    // A visit that found a note only at the second relay would make that a home.
    gateway.wait_for("s", |status| status["follow"]["visits"]["pending"] == 0).await;

    first.go_offline();
    let mut all =
        vec![events::note(&ann, "at the second relay"), events::note(&bob, "at the last")];
    first.store(&all[0]);
    second.store(&all[0]);
    last.store(&all[1]);
    gateway
        .wait_for("s", |status| {
            let mut exceptions = status["follow"]["exceptions"].as_array().into_iter().flatten();
            role(status, &second) == json!(["stand-in", 0, 1])
                && role(status, &last) == json!(["fallback", 0, 2])
                && exceptions.any(|exception| {
                    exception["why"] == "all relays away"
                        && exception["authors"] == 3
                        && exception["away"] == json!([first.url()])
                        && exception["instead"] == json!({second.url(): 1, last.url(): 2})
                })
        })
        .await;
    gateway.has_matching("town", json!({"kinds": [1]}), &all).await;

    all.push(events::note(&me, "only at the first relay"));
    first.store(&all[2]);
    first.go_online();
    gateway.has_matching("town", json!({"kinds": [1]}), &all).await;
    gateway
        .wait_for("s", |status| {
            uses_first(status)
                && role(status, &second).is_null()
                && role(status, &last).is_null()
                && status["follow"]["exceptions"] == json!([])
        })
        .await;
}
