//! Writes the events of a response to a peer, within the limits of size, time and quota.

use std::{collections::HashSet, io, time::Duration};

use iroh::{EndpointId, endpoint::SendStream};
use nostr_gateway_protocol::EventId;
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    time::{Instant, timeout},
};

use super::{
    reputation::{PeerReputation, TransferDirection},
    wire::{self, WireError},
};

/// How long a peer may read nothing of a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Buffers this much of a response before writing it, because each write locks the connection.
const WRITE_CHUNK: usize = 32 * 1024;
/// After this time a response is cut short, so that a peer on a slow link can keep what it received.
const SOFT_TIMEOUT: Duration = Duration::from_secs(20);

/// Writes a response within its limits.
pub(crate) struct ResponseWriter<'a, W = SendStream> {
    pub send: &'a mut W,
    pub sent: HashSet<EventId>,
    /// Bytes that may still be sent. 0 ends the response.
    pub room: usize,
    /// The peer whose quota is used.
    pub trust: Option<(&'a PeerReputation, EndpointId)>,
    /// Size of the largest event that the peer accepts.
    pub longest: usize,
    pub until: Instant,
    /// Larger and expired events. They are listed at the end of the response.
    pub too_long: Vec<(u64, EventId)>,
    /// Total size of the events sent.
    pub bytes: usize,
    /// Encoded events that are not written yet.
    pub gathered: Vec<u8>,
}

impl<'a, W> ResponseWriter<'a, W> {
    pub(crate) fn new(send: &'a mut W, room: usize) -> Self {
        let (sent, too_long) = (HashSet::new(), Vec::new());
        let until = Instant::now() + SOFT_TIMEOUT;
        let (longest, gathered) = (usize::MAX, Vec::new());
        Self { send, sent, room, trust: None, longest, until, too_long, bytes: 0, gathered }
    }
}

impl<W: AsyncWrite + Unpin> ResponseWriter<'_, W> {
    pub(crate) fn missing(&self, ids: &[EventId]) -> Vec<EventId> {
        ids.iter().filter(|id| !self.sent.contains(*id)).copied().collect()
    }

    pub(crate) async fn event(&mut self, id: EventId, json: &str) -> Result<(), WireError> {
        if self.sent.contains(&id) {
            return Ok(());
        }
        // The first event is sent whatever its size. Otherwise a large one could never be fetched.
        if self.room == 0 || (json.len() > self.room && !self.sent.is_empty()) {
            self.room = 0;
        } else {
            self.sent.insert(id);
            self.bytes += json.len();
            self.room = self.room.saturating_sub(json.len());
            let spent = self.trust.is_some_and(|(trust, peer)| {
                trust.record_bytes(peer, TransferDirection::Out, json.len())
            });
            if spent || Instant::now() > self.until {
                self.room = 0;
            }
            wire::write_event(&mut self.gathered, json).await?;
            if self.gathered.len() >= WRITE_CHUNK {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Writes the buffered events. A peer that does not read must not occupy a slot for long.
    pub(crate) async fn flush(&mut self) -> Result<(), WireError> {
        let mut rest = self.gathered.as_slice();
        while !rest.is_empty() {
            let written =
                timeout(STALL_TIMEOUT, self.send.write(rest)).await.map_err(io::Error::from)??;
            rest = match rest.get(written..) {
                Some(rest) if written > 0 => rest,
                _ => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
            };
        }
        self.gathered.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn only_the_first_event_may_exceed_the_size_limit() {
        let json = "x".repeat(10);
        let mut bytes = Vec::new();
        let mut answer = ResponseWriter::new(&mut bytes, 9);
        answer.event(EventId([1; 32]), &json).await.unwrap();
        answer.event(EventId([2; 32]), "y").await.unwrap();
        answer.flush().await.unwrap();
        assert_eq!((answer.sent.len(), answer.room), (1, 0));
        assert_eq!(bytes.len(), 4 + 10);

        let mut bytes = Vec::new();
        let mut answer = ResponseWriter::new(&mut bytes, 12);
        for (n, json) in [(1, &*json), (1, &*json), (2, &*json), (3, "y")] {
            answer.event(EventId([n; 32]), json).await.unwrap();
        }
        answer.flush().await.unwrap();
        assert_eq!(answer.sent, HashSet::from([EventId([1; 32])]), "this ends the response");
        assert_eq!(bytes.len(), 4 + 10);
    }

    #[tokio::test]
    async fn responses_are_written_in_chunks_and_time_out_if_not_read() {
        tokio::time::pause();
        let json = "x".repeat(1_000);
        let (mut near, mut far) = tokio::io::duplex(100);
        let mut answer = ResponseWriter::new(&mut near, usize::MAX);
        for n in 0..40 {
            // The pipe holds less than one event. The 33rd event fills the buffer, which is then written.
            let mut read = vec![0; 33 * 1_004];
            let (sent, _) = tokio::join!(answer.event(EventId([n; 32]), &json), async {
                if n == 32 { far.read_exact(&mut read).await.map(drop) } else { Ok(()) }
            });
            sent.unwrap();
        }
        assert_eq!(answer.gathered.len(), 7 * 1_004);
        let slow = answer.flush().await.unwrap_err();
        assert!(matches!(slow, WireError::Io(error) if error.kind() == io::ErrorKind::TimedOut));
    }
}
