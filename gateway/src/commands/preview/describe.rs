//! Puts filters and topics into words.

use std::fmt::Display;

use crate::{
    clock::unix_now,
    commands::{CommandError, Context, format::ago},
    protocol::{Filter, PublicKey, TopicName, input::date_text},
};

const MAX_NAMED_VALUES: usize = 5;

/// Like `the events of kind 1, until 2026-12-01 14:30 UTC (6 min ago)`.
pub fn selection(filter: &Filter) -> String {
    // A new condition must not go unmentioned, so all fields are named.
    let Filter { ids, authors, kinds, tags, since, until, limit, search } = filter;

    let mut conditions = Vec::new();
    conditions.extend(ids.iter().map(|ids| format!("with id {}", any_of(ids.iter()))));
    conditions.extend(kinds.iter().map(|kinds| format!("of kind {}", any_of(kinds.iter()))));
    conditions.extend(
        authors.iter().map(|keys| format!("by {}", any_of(keys.iter().map(PublicKey::npub)))),
    );
    for (letter, values) in tags {
        let values = any_of(values.iter().map(|value| format!("{value:?}")));
        conditions.push(format!("with tag {} {values}", char::from(*letter)));
    }
    conditions
        .extend(search.iter().map(|search| format!("found by the search {:?}", search.as_str())));
    conditions.extend(since.map(|since| format!("since {}", moment(since))));
    conditions.extend(until.map(|until| format!("until {}", moment(until))));
    conditions.extend(limit.map(|limit| format!("limited to the newest {limit}")));

    if conditions.is_empty() {
        return "all events".to_owned();
    }
    format!("the events {}", conditions.join(", "))
}

fn any_of(values: impl ExactSizeIterator<Item = impl Display>) -> String {
    let more = values.len().saturating_sub(MAX_NAMED_VALUES);
    let mut named = Vec::from_iter(values.take(MAX_NAMED_VALUES).map(|value| value.to_string()));
    if more > 0 {
        named.push(format!("{more} more"));
    }
    if named.is_empty() { "(none)".to_owned() } else { named.join(" or ") }
}

fn moment(time: u64) -> String {
    let distance = if time > unix_now() { "in the future".to_owned() } else { ago(Some(time)) };
    format!("{} ({distance})", date_text(time))
}

/// Like `the public topic cats and the private topic den`.
pub fn destination(gateway: &Context, topics: &[TopicName]) -> String {
    let one = |name: &TopicName| {
        let kind = if gateway.private.contains(name) { "private" } else { "public" };
        format!("the {kind} topic {name}")
    };
    if topics.is_empty() {
        return "no topic".to_owned();
    }
    Vec::from_iter(topics.iter().map(one)).join(" and ")
}

/// Where events go for which a command names no topic.
pub(super) fn usual_destination(gateway: &Context) -> Result<String, CommandError> {
    let defaults = destination(gateway, &gateway.core()?.routing.defaults());
    Ok(format!("{defaults} (topics.default), or in those that their hashtags or routes name"))
}
