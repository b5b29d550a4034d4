//! Common code of the three exchanges on a QUIC stream between members: handshake, introduction and recovery.

use std::time::Duration;

use iroh::endpoint::{Connection, RecvStream, SendStream};
use nostr_gateway_protocol::private::{
    MemberId,
    epochs::Refusal,
    message::Message,
    proof::{Binding, EXPORTER_LABEL, Role},
};
use zeroize::Zeroizing;

use super::error::PrivateTopicError;

/// Timeout of a whole handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    /// The same for all reasons: the topic is unknown, or the peer is not a member.
    #[error("unknown topic, or not a member")]
    Unknown,
    /// The peer has answered as for an unknown topic.
    #[error("the peer does not know the topic, or does not accept this gateway")]
    NotAccepted,
    #[error("malformed message")]
    Malformed,
    #[error(transparent)]
    Refused(Refusal),
    /// The roster changed during the handshake. Another stream will find both sides up to date.
    #[error("the two sides do not have the same roster yet")]
    Apart,
    #[error("the peer does not have the secret")]
    Proof,
    #[error("{0}")]
    Broken(String),
    #[error("timed out")]
    Slow,
    #[error(transparent)]
    PrivateTopic(#[from] PrivateTopicError),
}

pub(super) async fn write(send: &mut SendStream, message: &Message) -> Result<(), HandshakeError> {
    let bytes = message.encode();
    let length = u32::try_from(bytes.len()).map_err(|_| HandshakeError::Malformed)?;
    send.write_all(&length.to_be_bytes()).await.map_err(broken)?;
    send.write_all(&bytes).await.map_err(broken)
}

pub(super) fn broken(error: impl std::fmt::Display) -> HandshakeError {
    HandshakeError::Broken(error.to_string())
}

/// Returns the values that bind tags and proofs to this connection.
pub(super) fn binding(
    connection: &Connection,
    me: MemberId,
    role: Role,
) -> Result<Binding, HandshakeError> {
    let mut material = Zeroizing::new([0; 32]);
    connection.export_keying_material(&mut *material, EXPORTER_LABEL, &[]).map_err(|_| {
        HandshakeError::Broken("the connection exports no keying material".to_owned())
    })?;
    let peer = MemberId(*connection.remote_id().as_bytes());
    let (initiator, responder) = match role {
        Role::Initiator => (me, peer),
        Role::Responder => (peer, me),
    };
    Ok(Binding { material, initiator, responder })
}

pub(super) async fn read_body(
    receive: &mut RecvStream,
    length: [u8; 4],
    max: usize,
) -> Result<Message, HandshakeError> {
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length == 0 || length > max {
        return Err(HandshakeError::Malformed);
    }
    let mut bytes = Zeroizing::new(vec![0; length]);
    receive.read_exact(&mut bytes).await.map_err(broken)?;
    Message::decode(&bytes).map_err(|_| HandshakeError::Malformed)
}
