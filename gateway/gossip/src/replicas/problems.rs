//! The problems of a replica: it has not caught up, is alone, or differs from the others.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    problems::{Problem, ProblemCode, Severity, argument},
    replicas::SharedSettings,
};
use nostr_gateway_protocol::TopicName;
use tokio::time::Instant;

use super::progress::{Lag, Link, Progress};
use crate::sync::SyncContext;

pub fn problems(context: &SyncContext) -> Vec<Problem> {
    let Some(services) = &context.start.replicas else { return Vec::new() };

    let mut problems = Vec::new();
    for name in context.start.ingest.private_topics().replica_topics() {
        let topic_sync = context.topic(&name);
        let parts = topic_sync
            .as_ref()
            .and_then(|own| own.replicas.as_ref().zip(own.state.private_topic()));
        let Some((replicas, topic)) = parts else {
            problems.push(not_joined(&name, *context.start.reader.head().borrow() == 0));
            continue;
        };

        let settings = services.rules.settings();
        let (progress, now) = (replicas.0.borrow(), Instant::now());
        if progress.is_catching_up(context.start.me, now) {
            problems.push(catching_up(&name, &progress, now));
        } else if progress.is_alone(now) && !topic.others().is_empty() {
            problems.push(alone(&name));
        }
        problems.extend(differences(&name, &progress, &settings));
    }
    problems
}

fn command(verb: &str, name: &TopicName) -> String {
    format!("topic {verb} {}", argument(name.as_str()))
}

/// An empty gateway must not get the relay's clients. One with events may be the relay's first machine.
fn not_joined(name: &TopicName, is_empty: bool) -> Problem {
    let effect = format!("this replica has not joined {name}, so nothing is copied");
    Problem::new(ProblemCode::ReplicaAlone, name.as_str(), effect)
        .severity(if is_empty { Severity::Serious } else { Severity::Warning })
        .remedy("create the topic on the first machine, and join it on the others", "topic --help")
}

fn alone(name: &TopicName) -> Problem {
    let effect = format!(
        "no other replica in {name} can be reached, so new events and decisions are only here"
    );
    Problem::new(ProblemCode::ReplicaAlone, name.as_str(), effect)
        .remedy("start the others, or remove those that are gone", command("members", name))
}

fn catching_up(name: &TopicName, progress: &Progress, now: Instant) -> Problem {
    let cause = match progress.lag(now) {
        Lag::Missing(_) => "is fetching what it has missed",
        _ if progress.neighbors.is_empty() => "has not reached another one yet",
        _ => "has not compared its events with another one yet",
    };
    let effect = format!("this replica {cause}, so clients may not get all events");
    Problem::new(ProblemCode::ReplicaCatchingUp, name.as_str(), effect)
        .remedy("wait; to see the progress", command("sync", name))
}

fn differences(name: &TopicName, progress: &Progress, own: &SharedSettings) -> Option<Problem> {
    let mut effects = Vec::new();
    let neighbors = progress.neighbors.values();

    // A later release may compare more settings.
    let theirs = neighbors.clone().filter_map(|neighbor| neighbor.settings.as_ref()).flatten();
    let differing = theirs.filter(|(name, hash)| own.get(*name).is_some_and(|own| own != *hash));
    let names = BTreeSet::from_iter(differing.map(|(name, _)| name.as_str()));
    if !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        effects.push(format!(
            "replicas in {name} may answer clients differently: they differ in {names}"
        ));
    }

    if neighbors.clone().any(|neighbor| neighbor.link == Link::Refused) {
        effects.push(format!(
            "a member of {name} runs 0.4.0 or older, or lacks `replicas = true`: it gets no bans, and \
             what its clients write reaches no topic or stream"
        ));
    }

    let problem = Problem::new(ProblemCode::ReplicasDiffer, name.as_str(), effects.join("; "));
    let remedy = "give all the same release and settings; to compare them";
    (!effects.is_empty()).then(|| problem.remedy(remedy, "config show"))
}
