//! Tests that all places show the same list.

use nostr_gateway::pipeline::problems::{Problem, ProblemCode, Severity};
use nostr_gateway_tests::{Gateway, events, http, poll_until, scripted::OnEvent};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use super::support::{MINUTE, arrives, listed, problems, publish, relay, relay_list, with_outbox};

async fn overview(gateway: &Gateway) -> Value {
    let origin = format!("http://{}", gateway.relay);
    let headers = [("Origin", origin.as_str())];
    let response = http::with_body(&gateway.relay, "POST", "/page/overview", &headers, "{}").await;
    assert_eq!(response.status, 200, "{response:?}");
    serde_json::from_str(&response.body).unwrap()
}

async fn assert_lists_agree(gateway: &Gateway, expected: &[Problem]) {
    assert_eq!(overview(gateway).await["status"]["problems"], json!(expected), "the page");
    assert_eq!(gateway.status().await["problems"], json!(expected), "/status");
    for command in [&["status"][..], &["doctor"], &["problem", "list"]] {
        let reply = gateway.command(&[command, &["--json"]].concat()).await.json();
        assert_eq!(reply["problems"], json!(expected), "{command:?}");

        let result = gateway.command(command).await;
        result.assert_success();
        let mut lines = result.stdout.lines();
        let health = Vec::from_iter(lines.next().unwrap().split_whitespace());
        assert_eq!(health[0], "health", "{result:?}");
        assert_eq!(health == ["health", "ok"], expected.is_empty(), "{result:?}");
        for Problem { code, severity, effect, remedy, command, .. } in expected {
            let entry = lines.next().unwrap().to_owned() + lines.next().unwrap();
            for part in [severity.name(), code.name(), effect, remedy, command] {
                assert!(entry.contains(part), "{part}: {result:?}");
            }
        }
    }
}

async fn assert_timeline_agrees(gateway: &Gateway, expected: &[Problem]) {
    let related =
        Vec::from_iter(expected.iter().filter(|one| one.code != ProblemCode::RestartNeeded));
    let reply = gateway.command(&["timeline", "status", "--json"]).await.json();
    let lines = Vec::from_iter(related.iter().map(|one| format!("{}: {one}", one.code.name())));
    assert_eq!(reply["problems"], json!(lines));
    let text = gateway.command(&["timeline", "status"]).await.stdout;
    assert!(text.lines().zip(&lines).all(|(shown, line)| shown.ends_with(line)), "{text}");
}

async fn assert_monitoring_agrees(gateway: &Gateway, expected: &[Problem]) {
    assert_eq!(gateway.metric("nostr_gateway_problems").await, expected.len() as u64);
    for Problem { code, severity, .. } in expected {
        let labels = format!(r#"code="{}",severity="{}""#, code.name(), severity.name());
        assert_eq!(gateway.metric(&format!("nostr_gateway_problems{{{labels}")).await, 1);
    }
    let is_serious = expected.iter().any(Problem::is_serious);
    assert_eq!(gateway.command(&["status", "--check"]).await.code, Some(is_serious.into()));

    let status = if is_serious { 503 } else { 200 };
    let admin = http::get(&gateway.admin, "/health?strict").await;
    assert_eq!(admin.status, status, "{admin:?}");
    // The relay's port may answer from a list that is a second old.
    let public = poll_until("the relay's port agrees", MINUTE, async || {
        Some(http::get(&gateway.relay, "/health?strict").await)
            .filter(|reply| reply.status == status)
    })
    .await;
    for problem in expected {
        assert_eq!(admin.body.contains(&problem.effect), problem.is_serious(), "{admin:?}");
        for private in [problem.code.name(), &problem.subject, &problem.effect] {
            assert!(private.is_empty() || !public.body.contains(private), "{private}: {public:?}");
        }
    }

    // The released checks report only an outage of the whole gateway.
    for address in [&gateway.admin, &gateway.relay] {
        assert_eq!(http::get(address, "/health").await.status, 200);
    }
    assert_eq!(gateway.status().await.get("trouble"), Some(&Value::Null));
    assert_eq!(gateway.metric("nostr_gateway_healthy").await, 1);
}

async fn assert_all_agree(gateway: &Gateway, expected: &[(ProblemCode, Severity)]) {
    let list = problems(gateway).await;
    assert_eq!(Vec::from_iter(list.iter().map(|one| (one.code, one.severity))), expected);
    assert_lists_agree(gateway, &list).await;
    assert_timeline_agrees(gateway, &list).await;
    assert_monitoring_agrees(gateway, &list).await;
}

/// The owner's client sees only `OK` while their only relay refuses every note.
#[tokio::test(flavor = "multi_thread")]
async fn all_places_show_the_same_problems() {
    let (own, owner) = (relay().await, Keys::generate());
    let (mut gateway, list) = (with_outbox(&owner).start().await, relay_list(&owner, &[&own]));
    publish(&gateway, &list).await;
    arrives(&own, &list).await;
    assert_all_agree(&gateway, &[]).await;

    gateway.configure(|builder| builder.table("[[private_topic]]\nname = 'den'"));
    listed(&gateway, ProblemCode::RestartNeeded, "", "").await;
    let warning = (ProblemCode::RestartNeeded, Severity::Warning);
    assert_all_agree(&gateway, &[warning]).await;

    let refusal = "restricted: your subscription has ended";
    own.change(|script| script.event = OnEvent::Refuse(refusal.to_owned()));
    let note = events::note(&owner, "reaches no relay");
    publish(&gateway, &note).await;
    let mut waiting = listed(&gateway, ProblemCode::DeliveryWaiting, &own.url(), refusal).await;
    assert_all_agree(&gateway, &[(ProblemCode::DeliveryWaiting, Severity::Serious), warning]).await;
    let Problem { since, effect, remedy, .. } = &waiting.problem;
    assert!((note.created_at.as_secs()..events::now()).contains(since), "{since}");
    let released = json!({
        "code": "delivery_waiting", "subject": own.url(), "severity": "serious", "since": since,
        "effect": effect, "remedy": remedy, "command": "nostr-gateway waiting", "is_dismissible": false,
    });
    assert_eq!(gateway.status().await["problems"][0], released);

    assert!(waiting.run_command(&gateway).await.contains(refusal));
    own.change(|script| script.event = OnEvent::Store);
    gateway.configure(|builder| builder.no_tables());
    waiting.ends(&gateway).await;
    assert_all_agree(&gateway, &[]).await;
}
