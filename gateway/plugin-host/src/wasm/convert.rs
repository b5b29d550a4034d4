//! Converts events and their context to the WIT records that plugins get.

use nostr_gateway_pipeline::{Context, Direction, Origin, PeerId};
use nostr_gateway_protocol::{Event, Filter, TopicName};
use serde_json::{Map, Value, json};

use super::{bindings::nostr_gateway::plugin::types, capabilities::Facts};

/// Limits of a plugin's filter: its values, and their cost, in which a long one counts as several.
const MAX_FILTER_VALUES: usize = 1_000;
const MAX_FILTER_COST: usize = 4_000;

/// The parts of an event and its context that need conversion, done once for all plugins.
pub struct LoweredEvent<'a> {
    event: &'a Event,
    /// The values of all tags, in one list.
    values: Vec<&'a str>,
    /// The keys with which the publishing client has authenticated.
    keys: Vec<String>,
    /// The address of that client.
    address: Option<String>,
    pub facts: Facts,
}

impl<'a> LoweredEvent<'a> {
    pub fn new(event: &'a Event, origin: &Origin) -> Self {
        let (keys, address) = match origin {
            Origin::Client { viewer, address, .. } => {
                let keys = viewer.keys().iter().map(ToString::to_string).collect();
                // The visitors of a tunnel have 0.0.0.0. Without an address, plugins would take them for
                // local programs.
                let known = !origin.is_from_log();
                (keys, known.then(|| address.to_canonical().to_string()))
            }
            _ => (Vec::new(), None),
        };
        // Events from the log have no peer.
        let neighbor = origin.peer().map(|(_, peer)| peer).filter(|peer| *peer != PeerId([0; 32]));
        Self {
            facts: Facts {
                author: Some(event.pubkey),
                wrap_senders: origin.wrap_senders(event),
                neighbor,
                headers: origin.viewer().and_then(|viewer| viewer.headers().cloned()),
                ..Facts::default()
            },
            event,
            values: event.tags.iter().flatten().map(String::as_str).collect(),
            keys,
            address,
        }
    }

    /// The tags, for [`Self::record`] to borrow.
    pub fn tags(&self) -> Vec<&[&'a str]> {
        let mut rest = self.values.as_slice();
        let cut = |tag: &Vec<String>| {
            let (values, after) = rest.split_at(tag.len());
            rest = after;
            values
        };
        self.event.tags.iter().map(cut).collect()
    }

    /// The keys, for [`context`] to borrow.
    pub fn keys(&self) -> Vec<&str> {
        self.keys.iter().map(String::as_str).collect()
    }

    /// The address, for [`context`] to borrow.
    pub fn address(&self) -> Option<&str> {
        self.address.as_deref()
    }

    pub fn record<'b>(&'b self, tags: &'b [&'b [&'b str]]) -> types::EventParam<'b> {
        let [id, pubkey, sig] = self.event.digits();
        types::EventParam {
            id,
            pubkey,
            created_at: self.event.created_at,
            kind: self.event.kind,
            tags,
            content: &self.event.content,
            sig,
        }
    }
}

/// The topics, for [`context`] to borrow.
pub fn names(topics: &[TopicName]) -> Vec<&str> {
    topics.iter().map(TopicName::as_str).collect()
}

pub fn context<'a>(
    context: &'a Context<'_>,
    topics: &'a [&'a str],
    authenticated: &'a [&'a str],
    address: Option<&'a str>,
) -> types::Context<'a> {
    let direction = match context.direction {
        Direction::In => types::Direction::In,
        Direction::ToTopics => types::Direction::ToTopics,
        Direction::ToUpstream(stream) => types::Direction::ToUpstream(stream),
    };
    let (kind, detail) = match context.origin {
        Origin::Client { .. } => (types::OriginKind::Client, ""),
        Origin::Gossip { topic, .. } => (types::OriginKind::Gossip, topic.as_str()),
        // Plugins need not know how the gateway learned of a fetched event.
        Origin::Fetch { topic, .. } | Origin::Sync { topic, .. } => {
            (types::OriginKind::Fetch, topic.as_str())
        }
        Origin::Import => (types::OriginKind::Import, ""),
        Origin::Upstream { stream, .. } => (types::OriginKind::Upstream, stream.as_ref()),
    };
    types::Context {
        direction,
        origin: types::Origin { kind, detail },
        topics,
        authenticated,
        address,
        received_at: context.received_at,
    }
}

/// Converts a plugin's filter, and returns it with its topic; `None` if it is invalid.
pub fn filter(given: types::Filter) -> Option<(Filter, Option<TopicName>)> {
    let types::Filter { ids, authors, kinds, tags, since, until, topic } = given;
    let mut lists = Map::new();
    for (name, list) in [("ids", json!(ids)), ("authors", json!(authors)), ("kinds", json!(kinds))]
    {
        if list != json!([]) {
            lists.insert(name.to_owned(), list);
        }
    }
    for tag in &tags {
        let (name, values) = tag.split_first().filter(|(_, values)| !values.is_empty())?;
        if lists.insert(format!("#{name}"), json!(values)).is_some() {
            return None;
        }
    }
    let values: usize = lists.values().filter_map(Value::as_array).map(Vec::len).sum();
    let filter = Filter { since, until, ..Filter::parse(&Value::Object(lists).to_string()).ok()? };
    let topic = topic.as_deref().map(TopicName::new).transpose().ok()?;
    (values <= MAX_FILTER_VALUES && filter.values() <= MAX_FILTER_COST).then_some((filter, topic))
}
