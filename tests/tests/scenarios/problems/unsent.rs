//! Scenes with events that a stream has selected, and that its relay lacks.

use nostr_gateway::pipeline::problems::{ProblemCode, Severity};
use nostr_gateway_tests::{
    CountingProxy, Gateway, RawClient, ScriptedRelay, events, poll_until, scripted::OnEvent,
};
use nostr_sdk::{Event, Keys};

use super::support::{Ended, Listed, MINUTE, arrives, listed, listed_with_any_subject, relay, run};
use crate::{
    bridge::stream,
    common::{bridge::builder, plugin_host::note},
};

async fn post(gateway: &Gateway, event: &Event) {
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(event).await;
}

async fn send(gateway: &Gateway, relay: &ScriptedRelay, text: &str) -> Event {
    deliver(gateway, relay, note(text)).await
}

/// Publishes an event, and waits until the gateway has the relay's answer.
async fn deliver(gateway: &Gateway, relay: &ScriptedRelay, event: Event) -> Event {
    post(gateway, &event).await;
    arrives(relay, &event).await;
    let is_done =
        async || (!run(gateway, "waiting").await.contains(&event.id.to_hex())).then_some(());
    poll_until("the event no longer waits", MINUTE, is_done).await;
    event
}

async fn dismiss(mut listed: Listed, gateway: &Gateway) -> Ended {
    assert!(listed.problem.is_dismissible, "{:?}", listed.problem);
    listed.problem.command =
        format!("nostr-gateway problem dismiss {}", listed.problem.code.name());
    listed.run_command(gateway).await;
    listed.ends(gateway).await
}

pub async fn refused_events_are_retried_or_dismissed() -> [Ended; 2] {
    let relay = relay().await;
    let gateway = builder("A").table(&stream("bridge", &relay.url(), "up", "")).start().await;
    let refuse = async |event: &Event| {
        relay.change(|script| script.event = OnEvent::Refuse("invalid: too late".to_owned()));
        post(&gateway, event).await;
        let unsent = listed(&gateway, ProblemCode::StreamUnsent, "bridge", "").await;
        relay.change(|script| script.event = OnEvent::Store);
        send(&gateway, &relay, &format!("after {}", event.content)).await;
        unsent
    };
    let [unwanted, wanted] = ["unwanted", "wanted"].map(note);
    let dismissed = dismiss(refuse(&unwanted).await, &gateway).await;

    let mut unsent = refuse(&wanted).await;
    unsent.run_command(&gateway).await;
    arrives(&relay, &wanted).await;
    assert!(!relay.ids().contains(&unwanted.id.to_hex()));
    [dismissed, unsent.ends(&gateway).await]
}

/// The relay is replaced by an empty one, and then by one that lacks only a deletion.
pub async fn lost_events_are_retried_or_dismissed() -> [Ended; 2] {
    let (mut first, mut second, third) = (relay().await, relay().await, relay().await);
    let proxy = CountingProxy::start(&first.url(), None).await;
    let gateway = builder("A").table(&stream("bridge", &proxy.url(), "up", "")).start().await;
    let ours = send(&gateway, &first, "ours").await;
    proxy.redirect_to(&second.url());
    first.stop();

    let mut lost = listed(&gateway, ProblemCode::RelayLostEvents, "bridge", "").await;
    assert_eq!(lost.problem.severity, Severity::Warning);
    lost.run_command(&gateway).await;
    arrives(&second, &ours).await;
    let retried = lost.ends(&gateway).await;

    let author = Keys::generate();
    let regretted = deliver(&gateway, &second, events::note(&author, "regretted")).await;
    let tags: &[&[&str]] = &[&["e", &regretted.id.to_hex()], &["k", "1"]];
    deliver(&gateway, &second, events::event(&author, 5, "", tags, events::now())).await;
    third.store(&ours);
    third.store(&regretted);
    proxy.redirect_to(&third.url());
    second.stop();
    let lost = listed(&gateway, ProblemCode::RelayLostEvents, "bridge", "").await;
    let dismissed = dismiss(lost, &gateway).await;
    let marker = send(&gateway, &third, "marker").await;
    assert_eq!(third.ids(), events::ids([&ours, &regretted, &marker]));
    [retried, dismissed]
}

pub async fn removed_events_are_dismissed() -> [Ended; 1] {
    let relay = relay().await;
    let builder = builder("A").table("[[retention]]\nmax_events = 2");
    let gateway = builder.table(&stream("bridge", &relay.url(), "up", "")).start().await;
    run(&gateway, "upstream pause bridge").await;
    let notes =
        [3, 2, 1].map(|age| events::event(&Keys::generate(), 1, "", &[], events::now() - age));
    for event in &notes {
        post(&gateway, event).await;
    }

    let mut removed = listed_with_any_subject(&gateway, ProblemCode::UnsentRemoved).await;
    run(&gateway, "upstream resume bridge").await;
    arrives(&relay, &notes[2]).await;
    assert_eq!(relay.ids(), events::ids(&notes[1..]));
    assert!(removed.problem.is_dismissible);
    removed.run_command(&gateway).await;
    [removed.ends(&gateway).await]
}
