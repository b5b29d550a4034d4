//! The parts that reach relays: the columns of the table. Each transfers events of its own, and checks the result.

use std::time::Duration;

use nostr_gateway_protocol::Filter;
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    samples::{Sample, TIMELINE_KINDS, aged, hex},
    scene::{Claim, Progress, Scene},
};
use crate::{
    one_time_sync::SyncRequest,
    tests::{
        context::answer,
        events,
        outbox::Outbox,
        scripted::Failure,
        stream,
        sync::{down, sync_as, up},
    },
};

const TIMELINE: &str = "timeline";
/// A lookup fails at once during the backoff after a relay was away: five minutes, and up to a quarter more of jitter.
const MAX_BACKOFF: Duration = Duration::from_secs(375);

pub async fn stream_down(scene: &Scene) {
    let author = Keys::generate();
    let (sample, filter) = Sample::hashtags(scene.habits(), &author);
    scene.put_on_relay(&sample);
    scene.add_stream(stream("down", &scene.relay, json!({"filter": filter}))).await;
    settle_reading(scene, "down", &sample).await;
    scene.arrives_live("down", &aged(&author, 1, &[&["t", "dogs"]], 0)).await;
}

pub async fn stream_with_context(scene: &Scene) {
    let authors = [(); 3].map(|()| Keys::generate());
    let sample = Sample::threads(scene.habits(), &authors);
    scene.put_on_relay(&sample);
    let filter = json!({"kinds": [1, 30_023], "authors": authors.each_ref().map(hex)});
    let settings = json!({"filter": filter, "context": true});
    scene.add_stream(stream("context", &scene.relay, settings)).await;
    settle_reading(scene, "context", &sample).await;
    new_thread_arrives(scene, "context", &authors[0]).await;
}

/// A stream as `timeline on` writes it, for an owner with three friends at the relay.
pub async fn timeline(scene: &Scene) {
    let (owner, friends) = (Keys::generate(), [(); 3].map(|()| Keys::generate()));
    let sample = Sample::threads(scene.habits(), &friends);
    scene.put_on_relay(&sample);
    let [ann, bob, cat] = friends.each_ref().map(hex);
    scene.index.store(&aged(&owner, 3, &[&["p", &ann], &["p", &bob], &["p", &cat]], 9_000));
    for keys in friends.iter().chain([&owner]) {
        scene.index.store(&aged(keys, 10_002, &[&["r", &scene.relay.url()]], 9_000));
    }
    let stream = json!({
        "name": TIMELINE, "follow": [hex(&owner)], "local": true, "context": true, "history": "30d",
        "filter": {"kinds": TIMELINE_KINDS}, "discover": [scene.index.url()],
        "allow_private_relays": true,
    });
    scene.add_stream(stream).await;
    settle_reading(scene, TIMELINE, &sample).await;
    new_thread_arrives(scene, TIMELINE, &friends[0]).await;
}

async fn new_thread_arrives(scene: &Scene, name: &str, author: &Keys) {
    let note = events::note(author, "new");
    scene.arrives_live(name, &note).await;
    scene.arrives_live(name, &answer(&Keys::generate(), 1, &note, 0)).await;
}

async fn settle_reading(scene: &Scene, name: &str, sample: &Sample) {
    let progress = async || {
        let status = scene.gateway.status(name);
        Progress {
            claim: reading_claim(&status),
            status,
            arrived: scene.stored(&sample.events).await,
        }
    };
    scene.settle(name, sample, progress).await;
}

fn reading_claim(status: &Value) -> Claim {
    let (relays, follow) = (status["relays"].as_array().unwrap(), &status["follow"]);
    let names_problem = |relay: &Value| {
        [&relay["error"], &relay["catch_up"]["trouble"], &relay["context"]["problem"]]
            .into_iter()
            .any(Value::is_string)
    };
    let is_complete = |relay: &Value| {
        relay["state"] == "live"
            && relay["catch_up"]["completed_at"].is_u64()
            && relay["context"]["complete"] != false
    };
    let has_plan = follow.is_null()
        || follow["planning"] == false
            && follow["without_follows"] == json!([])
            && follow["at_home"] == follow["authors"];
    if relays.iter().any(names_problem) {
        Claim::Incomplete
    } else if has_plan && !relays.is_empty() && relays.iter().all(is_complete) {
        Claim::Complete
    } else {
        Claim::Working
    }
}

pub async fn stream_up(scene: &Scene) {
    let (sample, filter) = Sample::outgoing(scene.habits());
    scene.gateway.publish(&sample.events).await;
    let settings = json!({"direction": "up", "filter": filter, "history": "all"});
    scene.add_stream(stream("up", &scene.relay, settings)).await;
    let progress = async || {
        let status = scene.gateway.status("up")["relays"][0]["up"].clone();
        let claim = if status["refused"] != json!({}) || status["reason"].is_string() {
            Claim::Incomplete
        } else if status["state"] == "idle" && status["waiting"] == 0 {
            Claim::Complete
        } else {
            Claim::Working
        };
        Progress { claim, status, arrived: scene.relay.ids() }
    };
    scene.settle("up", &sample, progress).await;
}

pub async fn sync_down(scene: &Scene) {
    let (sample, filter) = Sample::hashtags(scene.habits(), &Keys::generate());
    scene.put_on_relay(&sample);
    let request = SyncRequest { filter: parse(&filter), ..down(&scene.relay) };
    run_command(scene, "sync down", &sample, async || {
        let (result, counts) = sync_as(&scene.gateway, request.clone(), None).await;
        let claim = if result.is_ok() { Claim::Complete } else { Claim::Incomplete };
        Progress {
            claim,
            status: json!([format!("{result:?}"), counts]),
            arrived: scene.stored(&sample.events).await,
        }
    })
    .await;
}

pub async fn sync_up(scene: &Scene) {
    let (sample, filter) = Sample::outgoing(scene.habits());
    scene.gateway.publish(&sample.events).await;
    let request = SyncRequest { filter: parse(&filter), ..up(&scene.relay, None) };
    run_command(scene, "sync up", &sample, async || {
        let (result, counts) = sync_as(&scene.gateway, request.clone(), None).await;
        let claim = if result.is_ok() { Claim::Complete } else { Claim::Incomplete };
        Progress {
            claim,
            status: json!([format!("{result:?}"), counts]),
            arrived: scene.relay.ids(),
        }
    })
    .await;
}

pub async fn outbox_lookup(scene: &Scene) {
    let outbox = Outbox::new(&scene.gateway, &scene.relay);
    // A lookup does not page, so the events must fit into one answer.
    let mut habits = scene.habits().clone();
    habits.max_tag_values = None;
    for (sample, filter) in [Sample::lists(), Sample::hashtags(&habits, &Keys::generate())] {
        scene.put_on_relay(&sample);
        run_command(scene, "lookup", &sample, async || {
            let lookup = outbox.look_up(&parse(&filter)).await;
            let claim = if lookup.problem.is_none() { Claim::Complete } else { Claim::Incomplete };
            Progress { claim, status: json!(lookup.problem), arrived: lookup.ids }
        })
        .await;
    }
}

pub async fn outbox_delivery(scene: &Scene) {
    let (sample, _) = Sample::outgoing(scene.habits());
    let outbox = Outbox::new(&scene.gateway, &scene.relay);
    let delivery = outbox.deliver(&sample.events, scene.deadline()).await;
    let missing = sample.missing_from(&scene.relay.ids());
    let (refused, pending) = (delivery.refused.len(), delivery.pending.len());
    let summary = format!("delivery: {refused} refused, {pending} pending: {:?}", delivery.problem);
    assert!(sample.excuses(&missing), "{summary}");
    assert_eq!(sample.missing_from(&events::ids(&delivery.accepted)), missing, "{summary}");
}

/// Runs work that ends by itself. It may give up while the relay is failing, if it says so, and must then
/// succeed when the failure has passed.
async fn run_command(
    scene: &Scene,
    caller: &str,
    sample: &Sample,
    run: impl AsyncFn() -> Progress,
) {
    for failures_left in (0..=scene.habit.max_failed_runs()).rev() {
        let started_at = Instant::now();
        let Progress { claim, status, arrived } = run().await;
        let missing = sample.missing_from(&arrived);
        let (kinds, elapsed) = (sample.kinds_of(&missing), started_at.elapsed());
        let summary = format!(
            "{caller}: {claim:?} after {elapsed:?}, without events of kinds {kinds:?}: {status}"
        );
        assert!(claim == Claim::Incomplete || missing.is_empty(), "{summary}");
        if claim == Claim::Complete || !missing.is_empty() && sample.excuses(&missing) {
            return;
        }
        assert!(failures_left > 0, "{summary}");
        sleep(scene.habit.failing_for()).await;
        if scene.habits().outages.iter().any(|outage| outage.failure == Failure::Away) {
            sleep(MAX_BACKOFF).await;
        }
    }
}

fn parse(filter: &Value) -> Filter {
    Filter::parse(&filter.to_string()).unwrap()
}
