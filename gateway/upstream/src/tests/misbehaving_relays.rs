//! Tests misbehaving relays: their problems are shown, and they cause no loops and delay no other stream.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Gateway, Relay, events, new_notes, realistic_events,
    scripted::{Document, OnConnect, OnNeg, OnReq, Script},
    stream,
};

/// How long relays are watched for request loops after all problems were shown: several initial backoffs.
const WATCH_PERIOD: Duration = Duration::from_secs(15);

/// A misbehaving relay and the expected result.
struct Case {
    name: &'static str,
    script: Script,
    /// Part of the problem that the operator is shown.
    word: &'static str,
    /// Whether its events arrive nevertheless.
    is_survived: bool,
}

fn case(name: &'static str, word: &'static str, script: Script) -> Case {
    Case { name, script, word, is_survived: false }
}

/// A case in which all events arrive.
fn survived(name: &'static str, script: Script) -> Case {
    Case { name, script: Script { max_limit: 50, ..script }, word: "", is_survived: true }
}

fn on_connect(connect: OnConnect) -> Script {
    Script { connect, ..Script::default() }
}

fn document(document: Document) -> Script {
    Script { document, ..Script::default() }
}

fn cases() -> Vec<Case> {
    let text = |text: &str| text.to_owned();
    let lies = json!({"name": 7, "supported_nips": "77", "limitation": {"max_limit": "many",
        "max_subscriptions": -3, "max_message_length": {}, "min_pow_difficulty": 1e300}});
    let zeros = json!({"max_limit": 0, "max_subscriptions": 0, "max_filters": 0,
        "max_message_length": 0, "max_subid_length": 0, "min_pow_difficulty": 0});
    vec![
        case("never-upgrades", "", on_connect(OnConnect::Silent)),
        case("hangs-up", "", on_connect(OnConnect::HangUp)),
        case("refuses", "503", on_connect(OnConnect::Refuse(503))),
        case("closes-again", "", on_connect(OnConnect::CloseAfter(Duration::from_millis(200)))),
        case("silent", "", Script::on_req(OnReq::Silence)),
        case(
            "closed",
            "no room for you",
            Script::on_req(OnReq::Closed(text("error: no room for you"))),
        ),
        case(
            "notices",
            "cannot be bothered",
            Script::on_req(OnReq::Notice(text("cannot be bothered"))),
        ),
        case("no-eose", "", Script::on_req(OnReq::NoEose)),
        case("wrong-subscription", "", Script::on_req(OnReq::WrongSubscription)),
        case("forges", "invalid", Script::on_req(OnReq::Forged(40))),
        case("unasked", "", Script::on_req(OnReq::Unsolicited(40))),
        case("oversize", "", Script::on_req(OnReq::Oversize(12 << 20))),
        case("garbage", "", Script::on_req(OnReq::Garbage(text("{\"EVENT\"")))),
        case("garbage-event", "", Script::on_req(OnReq::Garbage(text(r#"["EVENT","x",[]]"#)))),
        survived("slow", Script { delay: Duration::from_millis(400), ..Script::default() }),
        survived("same-page", Script::on_req(OnReq::SamePage)),
        survived("binary", Script::on_req(OnReq::Binary)),
        survived("no-document", document(Document::None)),
        survived("no-json", document(Document::Text(text("<html>hello</html>")))),
        survived("deep-json", document(Document::Text("[".repeat(100_000)))),
        survived("lies", document(Document::Json(lies))),
        survived("zeros", Script::default().limits(zeros)),
        survived("endless-document", document(Document::Endless)),
        survived("silent-document", document(Document::Silent)),
        survived("neg-silence", Script::lying_about_negentropy(OnNeg::Silence)),
        survived(
            "neg-notice",
            Script::lying_about_negentropy(OnNeg::Notice(text("ERROR: bad msg"))),
        ),
        survived("neg-error", Script::lying_about_negentropy(OnNeg::Error(text("blocked: no")))),
        survived("neg-closed", Script::lying_about_negentropy(OnNeg::Closed(text("error: what?")))),
        survived("neg-garbage", Script::lying_about_negentropy(OnNeg::Garbage(text("61ff00zz")))),
        survived("neg-nonsense", Script::lying_about_negentropy(OnNeg::Garbage(text("6102ffff")))),
        survived("neg-echo", Script::lying_about_negentropy(OnNeg::Echo)),
    ]
}

/// The problem that is shown for a relay: errors, notices, rejected events and invalid messages.
fn problem(relay: &Value) -> Option<String> {
    let mut words: Vec<String> = ["error", "notice"]
        .iter()
        .filter_map(|field| Some(relay[field].as_str()?.to_owned()))
        .collect();
    if let Some(refused) = relay["refused"].as_object().filter(|refused| !refused.is_empty()) {
        words.push(Value::Object(refused.clone()).to_string());
    }
    if let Some(why) = relay["catch_up"]["trouble"].as_str() {
        words.push(why.to_owned());
    }
    for figure in ["mismatched", "unasked", "malformed"] {
        if let Some(count) = relay[figure].as_u64().filter(|count| *count > 0) {
            words.push(format!("{count} {figure}"));
        }
    }
    (!words.is_empty()).then(|| words.join("; "))
}

#[tokio::test(start_paused = true)]
async fn misbehaving_relays_are_shown_and_do_not_delay_others() {
    check(cases()).await;
}

/// Apart from the others, because every second of paused time costs real time for its events.
#[tokio::test(start_paused = true)]
async fn an_endless_answer_is_shown_and_does_not_delay_others() {
    let script = Script::on_req(OnReq::Endless(Duration::from_millis(100)));
    check(vec![case("endless", "", script)]).await;
}

/// Connects one gateway to all of these relays at once, and to a correct one.
async fn check(mut cases: Vec<Case>) {
    cases.insert(0, survived("good", Script::default()));
    let names: Vec<&str> = cases.iter().map(|case| case.name).collect();
    let gateway = Gateway::with_topics(&names).await;
    let (mut relays, mut stored, mut streams) = (Vec::new(), Vec::new(), Vec::new());
    for case in &cases {
        // A relay that always returns the same page needs all events on it.
        let count = if case.name == "same-page" { 50 } else { 120 };
        let all = realistic_events(count, events::now() - 3_600);
        let relay = Relay::new(case.script.clone(), &all);
        let filter = json!({"kinds": [0, 1, 3, 6, 7, 10_002, 30_078]});
        streams.push(stream(case.name, &relay, json!({"topics": [case.name], "filter": filter})));
        relays.push(relay);
        stored.push(all);
    }
    let started_at = Instant::now();
    gateway.apply(&streams).await;

    // Meanwhile, the correct relay is backfilled and live.
    gateway.has_exactly("good", &stored[0]).await;
    for event in new_notes(20) {
        relays[0].publish(&event);
        stored[0].push(event);
        sleep(Duration::from_millis(500)).await;
        assert_eq!(gateway.ids("good", json!({})).await, events::ids(&stored[0]));
    }
    for (case, all) in cases.iter().zip(&stored) {
        if case.is_survived {
            gateway.has_exactly(case.name, all).await;
        } else {
            let is_shown = |relay: &Value| problem(relay).is_some_and(|it| it.contains(case.word));
            gateway.wait_for_relay(case.name, is_shown).await;
        }
    }

    // Afterwards the gateway sends them few messages, without loops.
    let before: Vec<_> = relays.iter().map(|relay| relay.counts()).collect();
    sleep(WATCH_PERIOD).await;
    for ((name, relay), before) in names.iter().zip(&relays).zip(&before) {
        let counts = relay.counts();
        let connections = counts.connections - before.connections;
        let messages = counts.messages() - before.messages();
        let documents = counts.documents - before.documents;
        assert!(
            connections <= 8 && messages <= 30 && documents <= 8,
            "{name}: {connections} connections, {messages} messages, {documents} documents"
        );
        // This also holds since the start. A relay that seems to restart is retried every three seconds.
        let max = 10 + started_at.elapsed().as_secs() * 4 / 10;
        assert!(counts.connections <= max, "{name}: {} connections", counts.connections);
        // Four messages for each of them, and a quarter more for evidence.
        assert!(counts.messages() <= 5 * max, "{name}: {:?}", counts.verbs);
        assert!(counts.open <= 1, "{name}: {} connections are open", counts.open);
    }

    // No forged or unrequested event is stored.
    for name in names.iter().filter(|name| ["forges", "unasked"].contains(*name)) {
        gateway.has_exactly(name, &[]).await;
        assert_eq!(gateway.status(name)["new"], 0, "{name}");
    }
}
