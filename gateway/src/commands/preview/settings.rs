//! Says what the tables of a configuration destroy or publish. No command previews an edit of the file or a flag of
//! `run`, so each start and reload says this.

use super::describe::{CONTEXT_GOES_ALONG, destination, past, relay_name, selection, source};
use crate::{
    commands::format::{self, escaped, joined},
    config::Config,
    pipeline::{PrivateTopics, rights::Rights},
    store::RetentionConfig,
    upstream::UpstreamConfig,
};

const ANYWHERE: &str = ", in any topic or none, also private ones";
const HOW_TO_COUNT: &str = "`nostr-gateway retention --dry-run` counts them";

/// A line for each limit, route, and direction of a stream.
pub fn effects(config: &Config, private: &PrivateTopics) -> Vec<String> {
    // A topic that the file has just made private gets nothing until it is.
    let configured = config.private_topic.iter().map(|topic| topic.name.clone());
    let later = Vec::from_iter(configured.clone().filter(|name| !private.contains(name)));
    let private = &PrivateTopics::with_rights(Rights::default(), configured.chain(private.names()));

    let mut lines = Vec::new();
    for (index, rule) in config.retention.iter().enumerate() {
        let scope = if rule.topic.is_empty() { ANYWHERE } else { "" };
        lines.push(format!(
            "retention[{index}] deletes events for good: {}{scope}; {HOW_TO_COUNT}",
            limits_of(rule)
        ));
    }
    if let Some(bytes) = config.storage.size_limit() {
        let size = format::size(bytes);
        lines.push(format!(
            "storage.max_bytes deletes events for good: beyond {size}{ANYWHERE}; {HOW_TO_COUNT}"
        ));
    }
    if let kept @ 1.. = config.storage.daily_backups {
        lines.push(format!(
            "storage.daily_backups deletes daily backups for good: beyond the newest {kept}"
        ));
    }

    let mut routed =
        config.route.iter().flat_map(|route| &route.topics).chain(&config.topics.default);
    if let Some(topic) = routed.find(|topic| later.contains(topic)) {
        lines.push(format!(
            "the routes take effect only after a restart, which makes {topic} private; until then, events go where \
             they went before, and may be published"
        ));
    }
    for (index, route) in config.route.iter().enumerate() {
        let topics = destination(private, &route.topics);
        lines.push(format!("route[{index}] shares {} in {topics}", selection(&route.filter)));
    }
    lines.extend(config.upstream.iter().flat_map(|stream| of_stream(stream, private)));
    lines.iter().map(|line| escaped(line)).collect()
}

fn of_stream(stream: &UpstreamConfig, private: &PrivateTopics) -> Vec<String> {
    let name = &stream.name;
    let events = selection(&stream.filter);
    let relays = if stream.follow.is_empty() {
        joined(stream.urls.iter().flat_map(|url| relay_name(url)))
    } else {
        "the relays of the followed people".to_owned()
    };

    let mut lines = Vec::new();
    if stream.direction.is_up() {
        lines.push(format!(
            "unless paused, the stream {name} sends to {relays} {events}, in {}: new ones, and {}",
            source(private, &stream.topics),
            past(stream.history_up())
        ));
    }
    if stream.direction.is_down() && !stream.topics.is_empty() {
        lines.push(format!(
            "unless paused, the stream {name} fetches from {relays} {events}: new ones, and {}; they are shared in {}",
            past(stream.history_down()),
            destination(private, &stream.topics)
        ));
    }
    if stream.context && !lines.is_empty() {
        lines.push(format!("in the stream {name}, {CONTEXT_GOES_ALONG}"));
    }
    lines
}

/// Like `kinds [7], older than 30 days`.
pub fn limits_of(rule: &RetentionConfig) -> String {
    let parts = [
        (!rule.kinds.is_empty()).then(|| format!("kinds {:?}", rule.kinds)),
        (!rule.topic.is_empty()).then(|| format!("topic {:?}", rule.topic)),
        (rule.max_age_s != 0).then(|| format!("older than {}", format::duration(rule.max_age_s))),
        (rule.max_events != 0).then(|| format!("beyond the newest {}", rule.max_events)),
        (rule.max_bytes != 0).then(|| format!("beyond {}", format::size(rule.max_bytes))),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
