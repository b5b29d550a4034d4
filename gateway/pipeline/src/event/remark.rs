//! Tells the sender of an accepted event that it did not go the usual way.

use std::fmt;

use nostr_gateway_protocol::{Event, TopicName, frame::MAX_EPHEMERAL_BYTES, kinds};

use crate::{
    Audience, Awaited, LocalReason, Placement, PrivateTopics, traits::files::MAX_PER_NOTE,
};

/// The text of an `OK true`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remark {
    Local(LocalReason),
    /// It reaches no other gateway, for this reason.
    Undeliverable(&'static str),
    /// It is ephemeral, and too long for gossip.
    TooLong,
    /// It answers an event of this private topic.
    Answer(TopicName),
    /// It is for the room of this private topic, and was sent to another URL.
    Room(TopicName),
    /// It is public, and names a private event.
    NamesPrivate,
    /// It is public, and has the name of this private topic as a hashtag.
    TagsPrivate(TopicName),
    /// It answers events of several private topics, which the text must not name.
    NotShared,
    /// It is an answer that is not shared yet.
    Awaits(Awaited),
    /// It is stored, and this copy does not widen its audience.
    Unchanged,
    /// It is a deletion request, and kept from a topic of its targets for this reason.
    CopiesRemain(&'static str),
    /// It deletes a replaceable or addressable event by its id alone.
    VersionsRemain,
    /// It is public, and links a file at a loopback address.
    LocalLink,
    /// It is private, and names more files than members fetch.
    TooManyFiles,
}

impl Remark {
    /// Why an event with this placement reaches no other gateway. `now` is in Unix seconds.
    pub fn of(
        event: &Event,
        placement: &Placement,
        private: &PrivateTopics,
        now: u64,
    ) -> Option<Self> {
        let why = match placement.audience {
            _ if event.json().len() > MAX_EPHEMERAL_BYTES
                && event.class() == kinds::Class::Ephemeral
                && !placement.topics.is_empty() =>
            {
                return Some(Self::TooLong);
            }
            Audience::Public => return None,
            Audience::Local(LocalReason::Barred) | Audience::Parties
                if placement.topics.is_empty() =>
            {
                kinds::barred_for_good(event).unwrap_or("it deletes events that are not shared")
            }
            Audience::Local(reason) => return Some(Self::Local(reason)),
            Audience::Isolated => "it is private, and in no topic of this gateway",
            Audience::Private | Audience::Parties => {
                let unjoined = "this gateway has left the private topic, or never shared it";
                let mut why = unjoined;
                for topic in placement.topics.iter().filter(|topic| private.is_joined(topic)) {
                    why = private.way_out(topic).bars(event, now).or(private.pause(topic))?;
                }
                why
            }
        };
        Some(Self::Undeliverable(why))
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(reason) => write!(f, "stored here only: {}", reason.text()),
            Self::Undeliverable(why) => write!(f, "stored here only: {why}"),
            Self::TooLong => write!(
                f,
                "delivered here only: an ephemeral event of more than {MAX_EPHEMERAL_BYTES} bytes does not reach other gateways"
            ),
            Self::Answer(topic) => {
                write!(
                    f,
                    "sent only to the private topic {topic}, because it refers to an event there"
                )
            }
            Self::Room(topic) => {
                write!(f, "sent only to the private topic {topic}, because it is for its room")
            }
            Self::NamesPrivate => {
                f.write_str("warning: this event is public, although it names a private one")
            }
            Self::TagsPrivate(topic) => write!(
                f,
                "warning: this event is public; a hashtag does not send it to the private topic {topic}"
            ),
            Self::CopiesRemain(why) => {
                write!(f, "the request does not reach all copies of its targets: {why}")
            }
            Self::VersionsRemain => f.write_str(
                "older versions may remain elsewhere: the request names no address (a tag)",
            ),
            Self::LocalLink => f.write_str(
                "warning: others cannot open its link to this machine; files are shared only in \
                 private topics",
            ),
            Self::TooManyFiles => write!(
                f,
                "warning: members get only its first {MAX_PER_NOTE} files; post the others in another note"
            ),
            Self::NotShared => f.write_str("stored here only"),
            Self::Awaits(Awaited::Target) => f.write_str(
                "stored here only: it answers an event that may be private, so it waits until that \
                 event arrives; see `nostr-gateway waiting`",
            ),
            Self::Awaits(Awaited::History) => f.write_str(
                "stored here only: it may answer a private event, so it waits until the restored \
                 private topics have caught up; see `nostr-gateway topic members`",
            ),
            Self::Unchanged => f.write_str(
                "duplicate: already have this event, and this copy does not share it further",
            ),
        }
    }
}
