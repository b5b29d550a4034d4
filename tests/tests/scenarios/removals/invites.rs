//! Tests that a removal names the invites that it ends, and that a gateway which no member accepts says so.

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{Gateway, RawClient, events, http};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use super::support::{admin, entry_of, json_of, machine, meets, members, sorted};
use crate::{
    private_people::{members_until, run},
    private_topics::reaches_epoch,
    problems::support::{codes, listed},
};

fn sorted_invites(invites: &Value) -> Vec<String> {
    sorted(invites.as_array().unwrap().iter().map(Value::to_string))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_removal_names_the_open_invites_that_it_ends() {
    let admin = admin().await;
    let expected = sorted_invites(&json!([
        {"holder": "Carol", "once": true},
        {"holder": null, "once": true},
        {"holder": null, "once": false},
    ]));
    let member = machine("member").start().await;
    let open_invites = async || json_of(&admin, "topic members den").await["open_invites"].take();
    for (command, is_json) in ["remove den", "rotate den --exclude", "confirm den --remove"]
        .into_iter()
        .flat_map(|command| [(command, true), (command, false)])
    {
        run(&member, &format!("topic join {}", run(&admin, "topic invite den --for Eve").await))
            .await;
        meets(&admin, &member).await;
        for flags in [" --for Carol", " --once", ""] {
            run(&admin, &format!("topic invite den{flags}")).await;
        }
        assert_eq!(sorted_invites(&open_invites().await), expected, "the used invite is not open");

        let line = format!("topic {command} {}", member.endpoint);
        if is_json {
            let ended = json_of(&admin, &line).await["ended_invites"].take();
            assert_eq!(sorted_invites(&ended), expected, "{command}");
        } else {
            let text = run(&admin, &line).await;
            assert!(text.contains("Carol"), "{command}: {text}");
        }
        assert_eq!(open_invites().await, json!([]), "{command}");
        run(&member, "topic leave den").await;
    }

    run(&admin, "topic invite den --for Carol").await;
    assert!(!run(&admin, "topic rotate den").await.contains("ended"));
    assert_eq!(open_invites().await, json!([{"holder": "Carol", "once": true}]));
}

/// The texts about the topic that a user reads, with their places.
async fn texts(gateway: &Gateway) -> Vec<(&'static str, String)> {
    let mut texts = Vec::new();
    for command in ["topic show den", "topic list", "topic members den"] {
        texts.push((command, run(gateway, command).await));
    }
    let note = events::note(&Keys::generate(), "is anyone there");
    let (is_stored, text) =
        RawClient::connect(&gateway.topic_url("den")).await.publish(&note).await;
    assert!(is_stored, "{text}");
    texts.push(("OK", text));
    let origin = format!("http://{}", gateway.relay);
    let headers = [("Origin", origin.as_str())];
    let overview = http::with_body(&gateway.relay, "POST", "/page/overview", &headers, "{}").await;
    assert_eq!(overview.status, 200, "{overview:?}");
    let overview: Value = serde_json::from_str(&overview.body).unwrap();
    texts.push(("the page", overview["status"]["problems"].to_string()));
    texts
}

async fn assert_says_not_accepted(gateway: &Gateway, expected: bool) {
    for (place, text) in texts(gateway).await {
        assert_eq!(text.contains("accept"), expected, "{place}: {text}");
    }
    let list = json_of(gateway, "topic members den").await;
    assert_eq!(list["not_accepted"].is_string(), expected, "{list}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_whose_invite_has_ended_is_told_also_beside_a_removed_neighbor() {
    let mut admin = admin().await;
    let [mut bob, mut eve] = members(&admin, ["bob", "eve"]).await;
    let invite = run(&admin, "topic invite den --for Carol").await;
    for member in [&bob, &eve] {
        members_until(member, "the invite is known", |list| list["open_invites"] != json!([]))
            .await;
    }
    admin.interrupt().await;
    let mut carol = machine("carol").start().await;
    run(&carol, &format!("topic join {invite}")).await;
    for member in [&bob, &eve] {
        meets(&carol, member).await;
        meets(member, &carol).await;
    }
    bob.interrupt().await;
    eve.interrupt().await;
    // Members that are offline refuse nothing.
    members_until(&carol, "it is alone", |list| entry_of(list, &eve)["online"] == false).await;
    assert_says_not_accepted(&carol, false).await;
    carol.interrupt().await;

    let admin = admin.restart().await;
    assert!(run(&admin, "topic remove den eve").await.contains("Carol"));
    let bob = bob.restart().await;
    reaches_epoch(&bob, 2).await;
    let carol = carol.restart().await;
    listed(&carol, ProblemCode::TopicNotAccepted, "den", "").await;
    assert_says_not_accepted(&carol, true).await;
    let list = json_of(&carol, "topic members den").await;
    assert_eq!(entry_of(&list, &bob)["refuses"], true, "{list}");
    assert_eq!(entry_of(&list, &eve)["refuses"], false, "{list}");

    // Eve has the same old roster.
    let eve = eve.restart().await;
    meets(&carol, &eve).await;
    let names_admin = |list: &Value| list["not_accepted"].to_string().contains("the admin's");
    members_until(&carol, "the admin's refusal is named", names_admin).await;
    run(&carol, "topic leave den").await;
    assert!(!codes(&carol).await.contains(&ProblemCode::TopicNotAccepted));
}
