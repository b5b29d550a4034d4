//! Wire format of requests on the sync ALPN: one request and its response on one bidirectional stream.

use std::io;

use nostr_gateway_protocol::{EventId, TopicName, topic::MAX_NAME_BYTES};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The most ids in one [`FETCH`].
pub const MAX_IDS: usize = 100;
/// The most ids in one [`TAKE`].
pub const MAX_TAKEN: usize = 1_000;
/// The most bytes of events in one response, unless its first event alone is larger. The rest can be
/// requested again.
pub const ANSWER_BYTES: usize = 8 << 20;

/// Events that are too large are skipped up to this size. Beyond it, the response is abandoned.
const MAX_SKIPPED_BYTES: usize = 32 << 20;

/// Request type: send announced events. The response may wait for events that are still on their way.
pub const FETCH: u8 = 0x01;
/// Request type: reconcile a topic.
pub const RECONCILE: u8 = 0x02;
/// Request type: the sender has new events in this topic.
pub const HINT: u8 = 0x03;
/// Request type: send events found by a reconciliation. The response never waits.
pub const TAKE: u8 = 0x04;
/// Request type: a query by author or reference, across public topics (`query/`).
pub const QUERY: u8 = 0x05;

/// Request type: compare the stored events of a topic.
pub const COMPARE: u8 = 0x06;
/// Request type: send notices of obsolete events, for as long as the stream is open (`query/updates/`).
pub const UPDATES: u8 = 0x07;
/// Request type: list old events on a want list, for as long as the stream is open (`query/context/`).
pub const CONTEXT: u8 = 0x08;
/// Request type: name the neighbors in public topics (`query/members/`).
pub const NEIGHBORS: u8 = 0x09;
/// Request type: compare how two replicas have placed their events (`sync/placements.rs`).
pub const PLACEMENTS: u8 = 0x0a;
/// Streams of private topics begin with the length of a message, whose first byte is always 0.
pub const PRIVATE: u8 = 0x00;

/// The name of a request type in metrics; `None` for a byte that is none.
pub const fn request_name(kind: u8) -> Option<&'static str> {
    Some(match kind {
        FETCH => "fetch",
        RECONCILE => "reconcile",
        HINT => "hint",
        TAKE => "take",
        QUERY => "query",
        COMPARE => "compare",
        UPDATES => "updates",
        CONTEXT => "context",
        NEIGHBORS => "neighbors",
        PLACEMENTS => "placements",
        _ => return None,
    })
}

/// A request for events of a topic by id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub topic: TopicName,
    pub ids: Vec<EventId>,
}

/// Why a peer's bytes were rejected.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    #[error("unknown request type {0:#04x}")]
    Type(u8),
    #[error("malformed topic name")]
    Topic,
    #[error("too many ids, or none")]
    Count,
    #[error("malformed: {0}")]
    Malformed(&'static str),
    #[error("reconciliation failed: {0}")]
    Compared(String),
    #[error("event too large: {0} bytes")]
    TooLong(usize),
    #[error("more events than requested")]
    TooMany,
    #[error("not an event: {0}")]
    Event(String),
    #[error("an event that was not requested")]
    NotAsked,
    #[error("an event with a wrong id")]
    Forged,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl WireError {
    /// Whether this is a protocol violation.
    pub const fn is_violation(&self) -> bool {
        !matches!(self, Self::Io(_) | Self::TooLong(_))
    }
}

/// The end of a response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResponseEnd {
    /// The response was cut short: missing events may be requested again.
    pub cut: bool,
    /// Requested events that the sender has discarded, or that are too large or expired, with their
    /// `created_at`.
    pub gone: Vec<(u64, EventId)>,
}

/// Encodes the beginning of any request: its type and topic.
pub fn encode_opening(kind: u8, topic: &TopicName) -> Vec<u8> {
    let name = topic.as_str().as_bytes();
    // It fits: a name has at most 128 bytes.
    let length = u16::try_from(name.len()).unwrap_or(u16::MAX);
    let mut bytes = vec![kind];
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(name);
    bytes
}

/// Encodes a [`FETCH`], or, with the size of the largest accepted event, a [`TAKE`]. Callers limit the number
/// of ids.
pub fn encode_request(request: &Request, longest: Option<usize>) -> Vec<u8> {
    let kind = if longest.is_some() { TAKE } else { FETCH };
    let mut bytes = encode_opening(kind, &request.topic);
    if let Some(longest) = longest {
        let longest = u32::try_from(longest).unwrap_or(u32::MAX);
        bytes.extend_from_slice(&longest.to_be_bytes());
    }
    let count = u16::try_from(request.ids.len()).unwrap_or(u16::MAX);
    bytes.extend_from_slice(&count.to_be_bytes());
    request.ids.iter().for_each(|id| bytes.extend_from_slice(&id.0));
    bytes
}

/// Reads the type of a request.
pub async fn read_type(stream: &mut (impl AsyncRead + Unpin)) -> Result<u8, WireError> {
    let kind = stream.read_u8().await?;
    if kind == PRIVATE || request_name(kind).is_some() {
        Ok(kind)
    } else {
        Err(WireError::Type(kind))
    }
}

/// Reads the topic of a request.
pub async fn read_topic(stream: &mut (impl AsyncRead + Unpin)) -> Result<TopicName, WireError> {
    let length = usize::from(stream.read_u16().await?);
    if length > MAX_NAME_BYTES {
        return Err(WireError::Topic);
    }
    let mut name = vec![0; length];
    stream.read_exact(&mut name).await?;
    let name = str::from_utf8(&name).ok().and_then(|name| TopicName::new(name).ok());
    name.ok_or(WireError::Topic)
}

/// Reads the ids of a request. Allocates memory for at most `max` of them.
pub async fn read_ids(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> Result<Vec<EventId>, WireError> {
    let count = usize::from(stream.read_u16().await?);
    if count == 0 || count > max {
        return Err(WireError::Count);
    }
    let mut ids = Vec::with_capacity(count);
    for _ in 0..count {
        let mut id = [0; 32];
        stream.read_exact(&mut id).await?;
        ids.push(EventId(id));
    }
    Ok(ids)
}

/// Writes one event of a response.
pub async fn write_event(stream: &mut (impl AsyncWrite + Unpin), json: &str) -> io::Result<()> {
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(json.as_bytes()).await
}

/// Writes the end of a response.
pub async fn write_end(
    stream: &mut (impl AsyncWrite + Unpin),
    rest: &ResponseEnd,
) -> io::Result<()> {
    let count = u16::try_from(rest.gone.len()).map_err(io::Error::other)?;
    let mut bytes = vec![0, 0, 0, 0, u8::from(rest.cut)];
    bytes.extend_from_slice(&count.to_be_bytes());
    for (created_at, id) in &rest.gone {
        bytes.extend_from_slice(&created_at.to_be_bytes());
        bytes.extend_from_slice(&id.0);
    }
    stream.write_all(&bytes).await
}

/// Reads what follows the four zero bytes at the end of a response. `max` is the number of requested ids.
pub async fn read_rest(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> Result<ResponseEnd, WireError> {
    let cut = match stream.read_u8().await? {
        0 => false,
        1 => true,
        _ => return Err(WireError::Malformed("the end of a response")),
    };
    let count = usize::from(stream.read_u16().await?);
    if count > max {
        return Err(WireError::TooMany);
    }
    let mut gone = Vec::with_capacity(count);
    for _ in 0..count {
        let created_at = stream.read_u64().await?;
        let mut id = [0; 32];
        stream.read_exact(&mut id).await?;
        gone.push((created_at, EventId(id)));
    }
    Ok(ResponseEnd { cut, gone })
}

/// An event of a response.
#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    Json(String),
    /// Skipped without loading it into memory, because it is too large. Contains its size in bytes.
    Skipped(usize),
}

/// Reads the next event of a response, or `None` at its end. Events larger than `max` bytes are skipped.
pub async fn read_event(
    stream: &mut (impl AsyncRead + Unpin),
    max: usize,
) -> Result<Option<Received>, WireError> {
    let length = stream.read_u32().await?;
    let bytes = usize::try_from(length).unwrap_or(usize::MAX);
    if bytes == 0 {
        return Ok(None);
    }
    if bytes > max {
        if bytes > MAX_SKIPPED_BYTES {
            return Err(WireError::TooLong(bytes));
        }
        let mut event = stream.take(length.into());
        if tokio::io::copy(&mut event, &mut tokio::io::sink()).await? < length.into() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        return Ok(Some(Received::Skipped(bytes)));
    }
    let mut json = vec![0; bytes];
    stream.read_exact(&mut json).await?;
    let json = String::from_utf8(json).map_err(|_| WireError::Event("not UTF-8".to_owned()))?;
    Ok(Some(Received::Json(json)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(count: usize) -> Request {
        let ids = (0..count).map(|n| EventId([n as u8; 32])).collect();
        Request { topic: TopicName::new("föö").unwrap(), ids }
    }

    async fn read_request(stream: &mut &[u8]) -> Result<Request, WireError> {
        read_type(stream).await?;
        let topic = read_topic(stream).await?;
        Ok(Request { topic, ids: read_ids(stream, MAX_IDS).await? })
    }

    #[tokio::test]
    async fn requests_round_trip() {
        for count in [1, 2, MAX_IDS] {
            let bytes = encode_request(&request(count), None);
            assert_eq!(read_request(&mut &bytes[..]).await.unwrap(), request(count));
        }
        let bytes = encode_request(&request(1), Some(258));
        assert_eq!(bytes[..14], [4, 0, 5, b'f', 0xc3, 0xb6, 0xc3, 0xb6, 0, 0, 1, 2, 0, 1]);
        let bytes = encode_request(&request(1), None);
        assert_eq!(bytes[..10], [1, 0, 5, b'f', 0xc3, 0xb6, 0xc3, 0xb6, 0, 1]);
    }

    #[tokio::test]
    async fn malformed_requests_are_refused() {
        let good = encode_request(&request(2), None);
        for length in 0..good.len() {
            assert!(read_request(&mut &good[..length]).await.is_err(), "{length} bytes");
        }
        let refused = async |bytes: &[u8]| read_request(&mut &bytes[..]).await.unwrap_err();
        assert!(matches!(refused(&[99]).await, WireError::Type(99)));
        assert!(matches!(refused(&[1, 255, 255]).await, WireError::Topic));
        assert!(matches!(refused(&[1, 0, 1, 0xff]).await, WireError::Topic));
        assert!(matches!(refused(&[1, 0, 1, b'a', 0, 0]).await, WireError::Count));
        assert!(matches!(refused(&[1, 0, 1, b'a', 0, 101]).await, WireError::Count));
    }

    #[tokio::test]
    async fn responses_round_trip_and_large_events_are_skipped() {
        let mut bytes = Vec::new();
        write_event(&mut bytes, "{}").await.unwrap();
        write_event(&mut bytes, "{\"a\":1}").await.unwrap();
        let rest = ResponseEnd { cut: true, gone: vec![(7, EventId([3; 32]))] };
        write_end(&mut bytes, &rest).await.unwrap();
        let json = |text: &str| Some(Received::Json(text.to_owned()));
        let mut stream = &bytes[..];
        assert_eq!(read_event(&mut stream, 7).await.unwrap(), json("{}"));
        assert_eq!(read_event(&mut stream, 7).await.unwrap(), json("{\"a\":1}"));
        assert_eq!(read_event(&mut stream, 7).await.unwrap(), None);
        let after = stream;
        assert_eq!(read_rest(&mut stream, 1).await.unwrap(), rest);
        assert!(matches!(read_rest(&mut &after[..], 0).await, Err(WireError::TooMany)));
        let mut stream = &bytes[..];
        assert_eq!(read_event(&mut stream, 2).await.unwrap(), json("{}"));
        assert_eq!(read_event(&mut stream, 2).await.unwrap(), Some(Received::Skipped(7)));
        assert_eq!(read_event(&mut stream, 2).await.unwrap(), None);
        assert_eq!(stream, after);
        let broken_off = [&[0, 0, 0, 9][..], b"1234"].concat();
        assert!(matches!(read_event(&mut &broken_off[..], 2).await, Err(WireError::Io(_))));
        assert!(matches!(read_event(&mut &[0xff; 4][..], 9).await, Err(WireError::TooLong(_))));
    }
}
