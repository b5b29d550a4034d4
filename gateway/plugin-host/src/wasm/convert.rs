//! Converts events and their context to the WIT records that plugins get.

use nostr_gateway_pipeline::{Context, Direction, Origin};
use nostr_gateway_protocol::{Event, TopicName};

use super::bindings::nostr_gateway::plugin::types;

/// The parts of an event and its context that need conversion, done once for all plugins.
pub struct LoweredEvent<'a> {
    event: &'a Event,
    /// The values of all tags, in one list.
    values: Vec<&'a str>,
    /// The keys with which the publishing client has authenticated.
    keys: Vec<String>,
    /// The address of that client.
    address: Option<String>,
}

impl<'a> LoweredEvent<'a> {
    pub fn new(event: &'a Event, origin: &Origin) -> Self {
        let (keys, address) = match origin {
            Origin::Client { viewer, address, .. } => {
                let keys = viewer.keys().iter().map(ToString::to_string).collect();
                // Events from the log have no address.
                let known = !address.is_unspecified();
                (keys, known.then(|| address.to_canonical().to_string()))
            }
            _ => (Vec::new(), None),
        };
        Self {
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
