//! What a replica says about an event that it sends: a further field of the event's JSON, which earlier releases
//! ignore. Clients cannot set it, because every gateway stores and sends only the canonical form of their events.

use nostr_gateway_protocol::{Event, EventId, PublicKey, TopicName, kinds};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{
    Audience, Candidate, Origin, Placement, PrivateTopics, Target, WriterId, budget::Account,
};

/// What follows the canonical fields.
const FIELD: &str = r#","replica":"#;

/// How a replica has stored an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaCopy {
    /// Its topics are public ones.
    pub placement: Placement,
    /// How the event came to the first replica.
    pub origin: Origin,
    pub account: Option<Account>,
    /// It is a request to vanish that applies to the relay.
    pub vanish: bool,
    /// A decision that is not shared keeps it from other relays.
    pub is_kept_back: bool,
    /// See [`crate::Write::shares_files`].
    pub shares_files: bool,
    /// For a request to delete messages: the other keys that read it. Only the deleted messages have named them.
    pub parties: Vec<PublicKey>,
}

#[derive(Serialize, Deserialize)]
struct Field {
    audience: Audience,
    origin: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    topics: Vec<TopicName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    writer: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    account: Option<Account>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    relayed: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    vanish: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    kept_back: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    files: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    parties: Vec<PublicKey>,
}

impl ReplicaCopy {
    /// Leaves out the private topics, which a copy never enters.
    pub fn new(mut placement: Placement, origin: Origin, private: &PrivateTopics) -> Self {
        let is_public = placement.audience == Audience::Public;
        placement.topics.retain(|topic| is_public && !private.contains(topic));
        Self {
            placement,
            origin,
            account: None,
            vanish: false,
            is_kept_back: false,
            shares_files: false,
            parties: Vec::new(),
        }
    }

    /// The event's JSON with this as a field.
    pub fn attached_to(&self, event: &Event) -> String {
        let field = Field {
            audience: self.placement.audience,
            origin: self.origin.log_name(),
            topics: self.placement.topics.clone(),
            writer: self.placement.writer.map(|writer| writer.0),
            account: self.account.clone(),
            relayed: self.placement.is_from_relay,
            vanish: self.vanish,
            kept_back: self.is_kept_back,
            files: self.shares_files,
            parties: self.parties.clone(),
        };

        // These types always serialize.
        let field = serde_json::to_string(&field).unwrap_or_default();
        format!("{}{FIELD}{field}}}", without_end(event))
    }

    /// Whether a gateway that ignores the field would show the event to too many: it takes a request to delete
    /// direct messages for an ordinary one, unless the request names their kind.
    pub fn is_only_for_replicas(&self, event: &Event) -> bool {
        self.placement.audience == Audience::Parties
            && event.kind == kinds::DELETION
            && !kinds::deletes_confidential(event)
    }

    /// A field that this release cannot read makes the event as private as possible.
    fn parse(text: &str) -> Self {
        let Ok(field) = serde_json::from_str::<Field>(text) else {
            let placement = Placement::private(Vec::new());
            return Self::new(placement, Origin::unknown_client(), &PrivateTopics::default());
        };

        let Field {
            audience,
            origin,
            topics,
            writer,
            account,
            relayed,
            vanish,
            kept_back,
            files,
            parties,
        } = field;
        let writer = writer.map(WriterId);
        Self {
            placement: Placement { audience, topics, writer, is_from_relay: relayed },
            origin: Origin::of_log_name(&origin),
            account,
            vanish,
            is_kept_back: kept_back,
            shares_files: files,
            parties,
        }
    }
}

fn without_end(event: &Event) -> &str {
    event.json().strip_suffix('}').unwrap_or_default()
}

/// An event as a peer has sent it.
#[derive(Debug)]
pub struct Delivered {
    pub event: Event,
    /// The text of a [`ReplicaCopy`].
    field: Option<Box<str>>,
}

impl Delivered {
    /// `json` is the text from which the event was parsed.
    pub fn new(event: Event, json: &str) -> Self {
        let rest = json.strip_prefix(without_end(&event));
        let field = rest.and_then(|rest| rest.strip_prefix(FIELD)?.strip_suffix('}'));
        Self { field: field.map(Box::from), event }
    }

    /// The candidate for the topic of this origin. In a public topic, anyone could have written the field.
    pub fn into_candidate(self, origin: Origin, private: &PrivateTopics) -> Candidate {
        let topic = origin.topic().cloned();
        let field = self.field.filter(|_| topic.as_ref().is_some_and(|own| private.contains(own)));
        let copy = field.map(|text| ReplicaCopy::parse(&text));

        // A member that is no replica takes what all clients of that relay read, as events of the private topic.
        let is_replica = topic.as_ref().is_some_and(|own| private.is_for_replicas(own));
        let is_for_members = |copy: &ReplicaCopy| {
            !is_replica && matches!(copy.placement.audience, Audience::Public | Audience::Private)
        };

        let target = match copy {
            Some(copy) if !is_for_members(&copy) => Target::Copied(Box::new(copy)),
            _ => Target::Topics(Vec::from_iter(topic)),
        };
        Candidate { event: self.event, origin, target }
    }
}

/// Stands for a public event together with its public topics, so that comparing these items finds the events that two
/// replicas have placed differently. It is the event's id, with a hash of the topics in the last eight bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementItem(pub EventId);

impl PlacementItem {
    /// The bytes that it has of the id.
    pub const ID_BYTES: usize = 24;

    /// `topics` is the XOR of [`Self::hash_of`] for each topic.
    pub fn new(mut id: EventId, topics: u64) -> Self {
        id.0[Self::ID_BYTES..].copy_from_slice(&topics.to_be_bytes());
        Self(id)
    }

    pub fn hash_of(topic: &TopicName) -> u64 {
        Sha256::digest(topic.as_str()).first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;
    use crate::{LocalReason, PeerId};

    fn name(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    fn topics() -> PrivateTopics {
        let private = PrivateTopics::default().with_replicas([name("replicas")]);
        private.insert(&name("family"));
        private
    }

    fn target_of(json: &str, topic: &str) -> Target {
        let origin = Origin::Sync { topic: name(topic), peer: PeerId([1; 32]) };
        Delivered::new(Event::parse(json).unwrap(), json).into_candidate(origin, &topics()).target
    }

    #[test]
    fn the_field_counts_only_in_a_private_topic_and_names_no_other() {
        let event = Author::new(1).sign(1, 1, &[], r#"","replica":{"audience":"public"}}"#);
        let copy_with = |audience| {
            let placement = Placement::new(audience, vec![name("town"), name("family")]);
            ReplicaCopy::new(placement, Origin::Import, &topics())
        };
        let (public, draft) =
            (copy_with(Audience::Public), copy_with(Audience::Local(LocalReason::Personal)));
        assert_eq!(public.placement.topics, [name("town")]);

        let copied = |copy: &ReplicaCopy| Target::Copied(Box::new(copy.clone()));
        let plain = |topic| Target::Topics(vec![name(topic)]);
        for (json, topic, expected) in [
            (public.attached_to(&event), "replicas", copied(&public)),
            (draft.attached_to(&event), "replicas", copied(&draft)),
            (event.json().to_string(), "replicas", plain("replicas")),
            (public.attached_to(&event), "town", plain("town")),
            (draft.attached_to(&event), "town", plain("town")),
            (public.attached_to(&event), "family", plain("family")),
            (draft.attached_to(&event), "family", copied(&draft)),
        ] {
            assert_eq!(target_of(&json, topic), expected, "{topic}: {json}");
        }
    }

    #[test]
    fn an_unknown_audience_is_the_most_private_one() {
        let event = Author::new(1).sign(1, 1, &[], "");
        let json = format!(r#"{}{FIELD}{{"audience":"later"}}}}"#, without_end(&event));
        let Target::Copied(copy) = target_of(&json, "replicas") else { panic!("{json}") };
        assert_eq!(copy.placement.audience, Audience::Isolated);
    }
}
