//! Puts filters, topics and relays into words.

use std::fmt::Display;

use crate::{
    clock::unix_now,
    commands::{CommandError, Context, format::ago},
    pipeline::PrivateTopics,
    protocol::{
        Filter, PublicKey, TopicName,
        input::{self, date_text, duration_text},
    },
    upstream::config::History,
};

const MAX_NAMED_VALUES: usize = 5;

/// What a stream with `context` transfers beyond its filter.
pub(super) const CONTEXT_GOES_ALONG: &str =
    "profiles, answers and what they answer go along, also older ones";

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
pub fn destination(private: &PrivateTopics, topics: &[TopicName]) -> String {
    let one = |name: &TopicName| {
        let kind = if private.contains(name) { "private" } else { "public" };
        format!("the {kind} topic {name}")
    };
    if topics.is_empty() {
        return "no topic".to_owned();
    }
    Vec::from_iter(topics.iter().map(one)).join(" and ")
}

/// Where events go for which a command names no topic.
pub(super) fn usual_destination(gateway: &Context) -> Result<String, CommandError> {
    let defaults = destination(&gateway.private, &gateway.core()?.routing.defaults());
    Ok(format!("{defaults} (topics.default), or in those that their hashtags or routes name"))
}

/// Where the events are that are sent to a relay.
pub(super) fn source(private: &PrivateTopics, topics: &[TopicName]) -> String {
    match topics {
        [] => "any topic or none, unless private".to_owned(),
        topics => destination(private, topics),
    }
}

/// The relay without its path and query, which may have a token.
pub fn relay_name(text: &str) -> Result<String, CommandError> {
    let url = input::relay_url(text).map_err(CommandError::invalid)?;
    Ok(url::Url::parse(&url).map_err(CommandError::invalid)?.origin().ascii_serialization())
}

/// How much of the past a stream transfers.
pub(super) fn past(history: History) -> String {
    match history {
        History::All => "the whole past".to_owned(),
        History::None => "nothing of the past".to_owned(),
        History::Seconds(seconds) => format!("the last {}", duration_text(seconds)),
    }
}
