//! Sends one request to one peer, and reads the events of the response one by one.

use std::{collections::HashSet, io, time::Duration};

use futures_util::{Stream, stream};
use iroh::endpoint::{Connection, RecvStream, SendStream};
use nostr_gateway_pipeline::replicas::Delivered;
use nostr_gateway_protocol::{Event, EventId, event::compute_id, kinds::Class};
use tokio::{
    io::{AsyncRead, BufReader},
    time::timeout,
};

use super::wire::{self, ANSWER_BYTES, Received, ResponseEnd, WireError};
use crate::topics::state::TopicState;

/// Size of the read buffer. Each read locks the connection.
const READ: usize = 32 * 1024;
/// How long a request or response may go without progress.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// One item of a response.
#[allow(clippy::large_enum_variant, reason = "nearly all items are events")]
pub enum ResponseItem {
    Event(Delivered),
    /// An event that was too large, with its size in bytes.
    Skipped(usize),
    /// Always the last item.
    End(ResponseEnd),
}

/// How long to wait for a new stream. The peer limits their number, so another may have to end first.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens a stream for a request about a topic.
///
/// # Errors
/// If the connection fails, no stream can be opened in time, or the peer is not a member of the topic. The
/// text is for debug logs.
pub async fn open(
    topic: &TopicState,
    connection: &Connection,
) -> Result<(SendStream, RecvStream), String> {
    let opened = timeout(OPEN_TIMEOUT, topic.open(connection)).await;
    opened.unwrap_or_else(|_| Err("timed out while opening a stream".to_owned()))
}

/// Sends a request about a topic and returns the stream of its response.
///
/// # Errors
/// If the connection fails or stalls. The text is for debug logs.
pub async fn send_request(
    topic: &TopicState,
    connection: &Connection,
    bytes: &[u8],
) -> Result<RecvStream, String> {
    let (mut send, receive) = open(topic, connection).await?;
    let sending = async {
        send.write_all(bytes).await.map_err(|e| e.to_string())?;
        send.finish().map_err(|e| e.to_string())?;
        Ok(receive)
    };
    timeout(STALL_TIMEOUT, sending).await.unwrap_or_else(|_| Err("stalled".to_owned()))
}

/// Reads the items of a response until its end or the first error. Larger events than `max` are skipped, but
/// count toward the size limit of the response.
pub fn read_response(
    answer: impl AsyncRead + Unpin,
    wanted: HashSet<EventId>,
    max: usize,
) -> impl Stream<Item = Result<ResponseItem, WireError>> {
    let answer = BufReader::with_capacity(READ, answer);
    stream::unfold(Some((answer, wanted, 0)), move |state| async move {
        let (mut answer, mut wanted, received) = state?;
        let item = match timeout(STALL_TIMEOUT, next(&mut answer, &mut wanted, max)).await {
            Ok(item) => item,
            Err(_) => Err(WireError::Io(io::ErrorKind::TimedOut.into())),
        };
        let size = match &item {
            Ok(ResponseItem::Event(delivered)) => delivered.event.json().len(),
            Ok(ResponseItem::Skipped(size)) => *size,
            Ok(ResponseItem::End(_)) | Err(_) => return Some((item, None)),
        };
        // The first event may have any size.
        if received > 0 && received + size > ANSWER_BYTES + max {
            return Some((Err(WireError::Malformed("a response over the size limit")), None));
        }
        Some((item, Some((answer, wanted, received + size))))
    })
}

/// Reads the next item. Each event must have been requested, and may come only once.
async fn next(
    answer: &mut (impl AsyncRead + Unpin),
    wanted: &mut HashSet<EventId>,
    max: usize,
) -> Result<ResponseItem, WireError> {
    let json = match wire::read_event(answer, max).await? {
        Some(Received::Json(json)) => json,
        Some(Received::Skipped(size)) => return Ok(ResponseItem::Skipped(size)),
        None => {
            let rest = wire::read_rest(answer, wanted.len()).await?;
            if rest.gone.iter().any(|(_, id)| !wanted.remove(id)) {
                return Err(WireError::NotAsked);
            }
            return Ok(ResponseItem::End(rest));
        }
    };
    if wanted.is_empty() {
        return Err(WireError::TooMany);
    }
    let event = Event::parse(&json).map_err(|error| WireError::Event(error.to_string()))?;
    if !wanted.remove(&event.id) {
        return Err(WireError::NotAsked);
    }
    // The pipeline rejects some events unverified, such as protected ones, and their ids are not requested
    // again. So the id must be correct. The pipeline checks the signature.
    if compute_id(&event) != event.id {
        return Err(WireError::Forged);
    }
    // Ephemeral events are never stored, so no honest peer can return one.
    if event.class() == Class::Ephemeral {
        return Err(WireError::Malformed("an ephemeral event"));
    }
    Ok(ResponseItem::Event(Delivered::new(event, &json)))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::StreamExt;

    use super::*;

    fn event(tags: &str, id: Option<EventId>) -> Event {
        let json = |id: &str| {
            format!(
                r#"{{"id":"{id}","pubkey":"{0:064x}","created_at":1,"kind":1,"tags":[{tags}],"content":"","sig":"{0:0128x}"}}"#,
                1
            )
        };
        let draft = Event::parse(&json(&"0".repeat(64))).unwrap();
        let id = id.unwrap_or_else(|| compute_id(&draft));
        Event::parse(&json(&id.to_string())).unwrap()
    }

    #[tokio::test]
    async fn events_with_a_forged_id_are_violations() {
        let real = event("", None);
        let forged = event(r#"["-"]"#, Some(real.id));
        let answer = async |event: &Event| {
            let mut bytes = Vec::new();
            wire::write_event(&mut bytes, event.json()).await.unwrap();
            next(&mut &bytes[..], &mut HashSet::from([real.id]), 10_000).await
        };
        assert!(
            matches!(answer(&forged).await, Err(error @ WireError::Forged) if error.is_violation())
        );
        assert!(
            matches!(answer(&real).await, Ok(ResponseItem::Event(found)) if found.event.id == real.id)
        );
        let other = event(r#"["-"]"#, None);
        assert!(matches!(answer(&other).await, Err(WireError::NotAsked)));
    }

    #[tokio::test]
    async fn skipped_events_count_toward_the_size_limit() {
        let mut bytes = Vec::new();
        for _ in 0..2 {
            wire::write_event(&mut bytes, &"x".repeat(ANSWER_BYTES)).await.unwrap();
        }
        let mut items = pin!(read_response(&bytes[..], HashSet::new(), 10));
        assert!(matches!(items.next().await, Some(Ok(ResponseItem::Skipped(ANSWER_BYTES)))));
        assert!(matches!(items.next().await, Some(Err(error)) if error.is_violation()));
        assert!(items.next().await.is_none());
    }

    #[tokio::test]
    async fn only_requested_events_can_be_reported_as_discarded() {
        let requested = EventId([1; 32]);
        let answer = async |gone: Vec<(u64, EventId)>| {
            let mut bytes = Vec::new();
            wire::write_end(&mut bytes, &ResponseEnd { cut: false, gone }).await.unwrap();
            next(&mut &bytes[..], &mut HashSet::from([requested]), 10_000).await
        };
        assert!(
            matches!(answer(vec![(1, requested)]).await, Ok(ResponseItem::End(rest)) if !rest.cut)
        );
        assert!(matches!(answer(vec![(1, EventId([2; 32]))]).await, Err(WireError::NotAsked)));
        let twice = vec![(1, requested), (1, requested)];
        assert!(matches!(answer(twice).await, Err(WireError::TooMany)));
    }
}
