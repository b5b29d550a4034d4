//! Wire format of queries and of their listings. Events are sent as in the response to a take.

use nostr_gateway_pipeline::traits::{
    neighbor_queries::{Listed, MAX_LISTED},
    store::updates::{Events, Subject},
};
use nostr_gateway_protocol::{
    EventId, PublicKey, TopicName, context::Want, nip19::Address, references::Reference,
};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::fetch::wire::{self, MAX_IDS, WireError};

/// The most authors in a neighbor's list, and in one request for old events.
pub const MAX_AUTHORS: usize = 21_000;
pub const MAX_ONCE: usize = 500;
/// The most topics of a listed event.
const MAX_TOPICS: usize = 8;

const FOLLOW: u8 = 1;
const LOOK_UP: u8 = 2;
const EVENTS: u8 = 3;
const CHECK: u8 = 4;

#[derive(Debug, PartialEq, Eq)]
pub enum Query {
    /// Changes the list of authors, and requests the next page of their events.
    Follow(ListChange),
    LookUp(Vec<Reference>),
    /// Requests the events behind updates.
    Check(Vec<Subject>),
    Events {
        max_bytes: u32,
        ids: Vec<EventId>,
    },
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct ListChange {
    /// Starts with an empty list.
    pub is_new: bool,
    pub added: Vec<PublicKey>,
    pub removed: Vec<PublicKey>,
    /// Authors whose events older than `before` are listed once.
    pub once: Vec<PublicKey>,
    pub before: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Complete = 0,
    More = 1,
    /// The query had no effect, and may be repeated later.
    Busy = 2,
    /// The responder does not answer this peer, or does not have its list.
    Refused = 3,
}

pub fn put_count(bytes: &mut Vec<u8>, count: usize) {
    bytes.extend(u16::try_from(count).unwrap_or(u16::MAX).to_be_bytes());
}

pub async fn read_count(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> Result<usize, WireError> {
    let count = usize::from(stream.read_u16().await?);
    if count > max { Err(WireError::Count) } else { Ok(count) }
}

/// Encodes the kind and the `d` tag.
pub fn put_address(bytes: &mut Vec<u8>, kind: u16, identifier: &str) {
    bytes.extend(kind.to_be_bytes());
    bytes.push(u8::try_from(identifier.len()).unwrap_or(u8::MAX));
    bytes.extend(identifier.bytes());
}

pub async fn read_address(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<(u16, String), WireError> {
    let kind = stream.read_u16().await?;
    let mut text = vec![0; usize::from(stream.read_u8().await?)];
    stream.read_exact(&mut text).await?;
    Ok((kind, String::from_utf8(text).map_err(|_| WireError::Malformed("an address"))?))
}

async fn read_32(stream: &mut (impl AsyncRead + Unpin)) -> Result<[u8; 32], WireError> {
    let mut bytes = [0; 32];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

async fn read_keys(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> Result<Vec<PublicKey>, WireError> {
    let mut keys = Vec::new();
    for _ in 0..read_count(stream, max).await? {
        keys.push(PublicKey(read_32(stream).await?));
    }
    Ok(keys)
}

impl Query {
    /// Encodes the whole request. Callers keep to the limits.
    pub fn encode(&self, topic: &TopicName) -> Vec<u8> {
        let mut bytes = wire::encode_opening(wire::QUERY, topic);
        match self {
            Self::Follow(change) => {
                bytes.extend([FOLLOW, u8::from(change.is_new)]);
                for keys in [&change.added, &change.removed, &change.once] {
                    put_count(&mut bytes, keys.len());
                    bytes.extend(keys.iter().flat_map(|key| key.0));
                }
                bytes.extend(change.before.to_be_bytes());
            }
            Self::LookUp(wanted) => {
                bytes.push(LOOK_UP);
                put_count(&mut bytes, wanted.len());
                wanted.iter().for_each(|reference| put_reference(&mut bytes, reference));
            }
            Self::Check(subjects) => {
                bytes.push(CHECK);
                put_count(&mut bytes, subjects.len());
                subjects.iter().for_each(|subject| put_subject(&mut bytes, subject));
            }
            Self::Events { max_bytes, ids } => {
                bytes.push(EVENTS);
                bytes.extend(max_bytes.to_be_bytes());
                put_count(&mut bytes, ids.len());
                bytes.extend(ids.iter().flat_map(|id| id.0));
            }
        }
        bytes
    }

    /// Reads what follows the type and the topic.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> Result<Self, WireError> {
        match stream.read_u8().await? {
            FOLLOW => Ok(Self::Follow(ListChange {
                is_new: stream.read_u8().await? != 0,
                added: read_keys(stream, MAX_AUTHORS).await?,
                removed: read_keys(stream, MAX_AUTHORS).await?,
                once: read_keys(stream, MAX_ONCE).await?,
                before: stream.read_u64().await?,
            })),
            LOOK_UP => {
                let mut wanted = Vec::new();
                for _ in 0..read_count(stream, MAX_LISTED).await? {
                    wanted.push(read_reference(stream).await?);
                }
                Ok(Self::LookUp(wanted))
            }
            CHECK => {
                let mut subjects = Vec::new();
                for _ in 0..read_count(stream, MAX_IDS).await? {
                    subjects.push(read_subject(stream).await?);
                }
                Ok(Self::Check(subjects))
            }
            EVENTS => Ok(Self::Events {
                max_bytes: stream.read_u32().await?,
                ids: wire::read_ids(stream, MAX_IDS).await?,
            }),
            _ => Err(WireError::Malformed("the type of a query")),
        }
    }
}

pub fn encode_wants(wants: &[Want]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_count(&mut bytes, wants.len());
    for want in wants {
        bytes.push(matches!(want, Want::Answers(_)).into());
        put_reference(&mut bytes, want.reference());
    }
    bytes
}

pub async fn read_wants(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<Want>, WireError> {
    let mut wants = Vec::new();
    for _ in 0..read_count(stream, MAX_LISTED).await? {
        let want = if stream.read_u8().await? == 0 { Want::Event } else { Want::Answers };
        wants.push(want(read_reference(stream).await?));
    }
    Ok(wants)
}

fn put_reference(bytes: &mut Vec<u8>, reference: &Reference) {
    match reference {
        Reference::Id(id) => {
            bytes.push(0);
            bytes.extend(id.0);
        }
        Reference::Address(at) => {
            bytes.push(1);
            bytes.extend(at.author.0);
            put_address(bytes, at.kind, &at.identifier);
        }
    }
}

async fn read_reference(stream: &mut (impl AsyncRead + Unpin)) -> Result<Reference, WireError> {
    match stream.read_u8().await? {
        0 => Ok(Reference::Id(EventId(read_32(stream).await?))),
        1 => {
            let author = PublicKey(read_32(stream).await?);
            let (kind, identifier) = read_address(stream).await?;
            Ok(Reference::Address(Address { kind, author, identifier }))
        }
        _ => Err(WireError::Malformed("a reference")),
    }
}

pub fn encode_listing(status: Status, listed: &[Listed]) -> Vec<u8> {
    let mut bytes = vec![status as u8];
    put_count(&mut bytes, listed.len());
    for Listed { id, topics } in listed {
        bytes.extend(id.0);
        put_count(&mut bytes, topics.len().min(MAX_TOPICS));
        for topic in topics.iter().take(MAX_TOPICS) {
            put_count(&mut bytes, topic.as_str().len());
            bytes.extend(topic.as_str().bytes());
        }
    }
    bytes
}

pub async fn read_listing(
    stream: &mut (impl AsyncRead + Unpin),
) -> Result<(Status, Vec<Listed>), WireError> {
    let status = match stream.read_u8().await? {
        0 => Status::Complete,
        1 => Status::More,
        2 => Status::Busy,
        3 => Status::Refused,
        _ => return Err(WireError::Malformed("the status of a listing")),
    };
    let mut listed = Vec::new();
    for _ in 0..read_count(stream, MAX_LISTED).await? {
        let mut entry = Listed { id: EventId(read_32(stream).await?), topics: Vec::new() };
        for _ in 0..read_count(stream, MAX_TOPICS).await? {
            entry.topics.push(wire::read_topic(stream).await?);
        }
        listed.push(entry);
    }
    Ok((status, listed))
}

pub fn put_subject(bytes: &mut Vec<u8>, Subject { author, events }: &Subject) {
    bytes.extend(author.to_be_bytes());
    match events {
        Events::Id(id) => {
            bytes.push(0);
            bytes.extend(id.to_be_bytes());
        }
        Events::Address { kind, identifier } => {
            bytes.push(1);
            put_address(bytes, *kind, identifier);
        }
        Events::All => bytes.push(2),
    }
}

pub async fn read_subject(stream: &mut (impl AsyncRead + Unpin)) -> Result<Subject, WireError> {
    let author = stream.read_u64().await?;
    let events = match stream.read_u8().await? {
        0 => Events::Id(stream.read_u64().await?),
        1 => {
            let (kind, identifier) = read_address(stream).await?;
            Events::Address { kind, identifier }
        }
        2 => Events::All,
        _ => return Err(WireError::Malformed("the subject of an update")),
    };
    Ok(Subject { author, events })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read_back(query: &Query) -> Result<Query, WireError> {
        let bytes = query.encode(&TopicName::new("town").unwrap());
        let mut stream = bytes.as_slice();
        assert_eq!(wire::read_type(&mut stream).await?, wire::QUERY);
        wire::read_topic(&mut stream).await?;
        Query::read(&mut stream).await
    }

    #[tokio::test]
    async fn queries_and_listings_are_read_as_written() {
        let (id, author) = (EventId([1; 32]), PublicKey([2; 32]));
        let address = Address { kind: 30_023, author, identifier: "ä".into() };
        let keys = |count| vec![author; count];
        let change =
            ListChange { is_new: true, added: keys(3), removed: keys(2), once: keys(1), before: 7 };
        for query in [
            Query::Follow(change),
            Query::LookUp(vec![Reference::Id(id), Reference::Address(address)]),
            Query::Events { max_bytes: 9, ids: vec![id] },
        ] {
            assert_eq!(read_back(&query).await.unwrap(), query);
        }
        let listed = vec![Listed { id, topics: vec![TopicName::new("town").unwrap()] }];
        let bytes = encode_listing(Status::More, &listed);
        assert_eq!(read_listing(&mut bytes.as_slice()).await.unwrap(), (Status::More, listed));
    }

    #[tokio::test]
    async fn wants_are_read_as_written_and_never_in_part() {
        let address = Address { kind: 30_023, author: PublicKey([2; 32]), identifier: "ä".into() };
        let wants = vec![
            Want::Event(Reference::Id(EventId([1; 32]))),
            Want::Answers(Reference::Address(address)),
        ];
        let bytes = encode_wants(&wants);
        assert_eq!(read_wants(&mut bytes.as_slice()).await.unwrap(), wants);
        for end in 0..bytes.len() {
            assert!(read_wants(&mut &bytes[..end]).await.is_err(), "{end}");
        }
        let bytes = encode_wants(&vec![wants[0].clone(); MAX_LISTED + 1]);
        assert!(read_wants(&mut bytes.as_slice()).await.unwrap_err().is_violation());
    }

    #[tokio::test]
    async fn queries_over_the_limits_are_violations() {
        let once = vec![PublicKey([2; 32]); MAX_ONCE + 1];
        for query in [
            Query::Follow(ListChange { once, ..ListChange::default() }),
            Query::LookUp(vec![Reference::Id(EventId([1; 32])); MAX_LISTED + 1]),
            Query::Events { max_bytes: 9, ids: Vec::new() },
        ] {
            assert!(read_back(&query).await.unwrap_err().is_violation());
        }
    }
}
