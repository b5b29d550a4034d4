//! The handshake that begins every direct stream of a private topic: both sides identify the topic, update to
//! the newest roster and prove that they have its secret ("Direct streams" in `docs/spec/private-topics.md`).

use std::sync::Arc;

use iroh::endpoint::{Connection, ReadError, ReadExactError, RecvStream, SendStream};
use nostr_gateway_protocol::private::{
    MemberId,
    derive::{introduction_key, recovery_key, replica_key},
    epochs::{EpochId, Input, Output, Refusal},
    message::{Handover, MAX_HELLO_BYTES, MAX_MESSAGE_BYTES, Message, Position},
    proof::{Binding, Role},
};
use tokio::time::timeout;

use super::{
    introduction, recovery,
    registry::PrivateTopicRegistry,
    state::PrivateTopic,
    stream::{HANDSHAKE_TIMEOUT, HandshakeError, binding, broken, read_body, write},
};
use crate::fetch::UNKNOWN;

/// The longest message that contains only a position, in bytes.
const MAX_POSITION_BYTES: usize = 1_024;

/// The most messages between the positions and the proof: a hand-over or admissions, and further ones if
/// something changed meanwhile.
const MAX_BETWEEN: usize = 3;

/// Opens a stream for a topic and does the handshake. Afterwards the peer is known to be a member, and both
/// have the same roster. An ordinary request may follow.
///
/// # Errors
/// If the peer is not a member, does not accept us as one, or ends the stream.
pub async fn initiate(
    private_topic: &Arc<PrivateTopic>,
    connection: &Connection,
) -> Result<(SendStream, RecvStream), HandshakeError> {
    let calling = async {
        recovery::renew(private_topic, connection).await;
        let (mut send, mut receive) = connection.open_bi().await.map_err(broken)?;
        let role = Role::Initiator;
        let binding = binding(connection, private_topic.me(), role)?;
        let (tag, admission) = (private_topic.tag(&binding, role), private_topic.admission());
        let mut talk = Handshake {
            private_topic,
            peer: binding.responder,
            binding,
            role,
            send: &mut send,
            receive: &mut receive,
        };
        talk.write(&Message::Hello { tag, admission }).await?;
        let Message::Welcome { tag, position } = talk.read_welcome().await? else {
            return Err(HandshakeError::Malformed);
        };
        if !private_topic.is_named_by(&talk.binding, Role::Responder, &tag) {
            return Err(HandshakeError::Unknown);
        }
        let wanted = private_topic.is_behind(&position)
            || private_topic.welcomes(talk.peer, position.admission.as_ref());
        if !wanted {
            return Err(HandshakeError::Unknown);
        }
        talk.write(&Message::Status(private_topic.position())).await?;
        talk.run(position).await?;
        Ok((send, receive))
    };
    timeout(HANDSHAKE_TIMEOUT, calling).await.unwrap_or(Err(HandshakeError::Slow))
}

/// Opens the stream on which a replica follows another. Its tag has a key of its own, so that earlier releases take
/// it for an unknown topic.
///
/// # Errors
/// If the connection fails.
pub async fn open_for_replica(
    topic: &PrivateTopic,
    connection: &Connection,
) -> Result<(SendStream, RecvStream), HandshakeError> {
    let calling = async {
        let (mut send, receive) = connection.open_bi().await.map_err(broken)?;
        let binding = binding(connection, topic.me(), Role::Initiator)?;
        let tag =
            binding.tag(&topic.topic, &replica_key(&topic.topic, &topic.key), Role::Initiator);
        write(&mut send, &Message::Hello { tag, admission: None }).await?;
        Ok((send, receive))
    };
    timeout(HANDSHAKE_TIMEOUT, calling).await.unwrap_or(Err(HandshakeError::Slow))
}

/// Whether a read has failed because the peer has answered as for an unknown topic.
pub fn is_refusal(error: &std::io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(ReadError::Reset(code)) if *code == UNKNOWN)
}

/// What a peer has opened a stream for.
pub enum Opened {
    /// It is a member, and both have the same roster. A request may follow.
    Request(Arc<PrivateTopic>),
    /// It knows the topic's key, and wants to follow this gateway as a replica.
    Replica(Arc<PrivateTopic>),
    /// A recovery or an introduction, which is over.
    Done,
}

/// Responds to a handshake whose first byte, a zero, was read.
///
/// # Errors
/// All except [`HandshakeError::Malformed`] must look like an unknown topic to the peer.
pub async fn respond(
    private_registry: &PrivateTopicRegistry,
    connection: &Connection,
    send: &mut SendStream,
    receive: &mut RecvStream,
) -> Result<Opened, HandshakeError> {
    let answering = async {
        let mut length = [0; 4];
        receive.read_exact(&mut length[1..]).await.map_err(broken)?;
        let hello = read_body(receive, length, MAX_HELLO_BYTES).await?;
        let Message::Hello { tag, admission } = hello else {
            return Err(HandshakeError::Malformed);
        };
        let role = Role::Responder;
        let binding = binding(connection, private_registry.me(), role)?;
        // The key behind the tag says which exchange the peer wants. All are tried, whichever matches.
        let for_handshake = private_registry.find(&binding, &tag, |_, key| key.clone());
        let for_recovery = private_registry.find(&binding, &tag, |topic, _| recovery_key(topic));
        let for_introduction = private_registry.find(&binding, &tag, introduction_key);
        let for_replica = private_registry.find(&binding, &tag, replica_key);
        if let Some(topic) = for_replica {
            return Ok(Opened::Replica(topic));
        }
        let Some(private_topic) = for_handshake else {
            if let Some(topic) = for_recovery
                && let Some(admission) = admission
            {
                recovery::respond(&topic, &binding, admission, send).await?;
            } else {
                let topic = for_introduction.ok_or(HandshakeError::Unknown)?;
                introduction::exchange(&topic, binding.initiator, send, receive).await?;
            }
            return Ok(Opened::Done);
        };
        if !private_topic.welcomes(binding.initiator, admission.as_ref()) {
            if private_topic.keep.details().was_restored {
                private_topic.caller.send_replace(Some(binding.initiator));
            }
            return Err(HandshakeError::Unknown);
        }
        let (tag, position) = (private_topic.tag(&binding, role), private_topic.position());
        let mut talk = Handshake {
            private_topic: &private_topic,
            peer: binding.initiator,
            binding,
            role,
            send,
            receive,
        };
        talk.write(&Message::Welcome { tag, position }).await?;
        let Message::Status(position) = talk.read(MAX_POSITION_BYTES).await? else {
            return Err(HandshakeError::Malformed);
        };
        talk.run(position).await?;
        Ok(Opened::Request(private_topic))
    };
    timeout(HANDSHAKE_TIMEOUT, answering).await.unwrap_or(Err(HandshakeError::Slow))
}

struct Handshake<'a> {
    private_topic: &'a Arc<PrivateTopic>,
    peer: MemberId,
    binding: Binding,
    role: Role,
    send: &'a mut SendStream,
    receive: &'a mut RecvStream,
}

impl Handshake<'_> {
    /// Updates both sides to the same roster, and lets both prove that they have its secret.
    async fn run(&mut self, remote: Position) -> Result<(), HandshakeError> {
        let behind = self.private_topic.is_behind(&remote);
        let admission = remote.admission;
        let met = Input::Met { peer: self.peer, position: remote };
        let mut common = None;
        for output in self.private_topic.step(met).await? {
            match output {
                Output::HandOver { handover, .. } => {
                    common = Some(epoch(&handover));
                    self.write(&Message::Handover(handover)).await?;
                }
                Output::SendAdmissions { admissions, .. } => {
                    self.write(&Message::Admissions(admissions)).await?;
                }
                Output::Refused(refusal) => return Err(HandshakeError::Refused(refusal)),
                _ => {}
            }
        }
        if behind {
            common = Some(self.take_over().await?);
        }
        let newest = self.private_topic.publishes_in().ok_or(HandshakeError::Apart)?;
        if common.is_some_and(|common| common != newest) {
            return Err(HandshakeError::Apart);
        }
        self.prove(newest).await?;
        // The peer may have been excluded meanwhile.
        if self.private_topic.is_member(self.peer) {
            let epochs = self.private_topic.epochs.load_full();
            if self.private_topic.name_members(&epochs, admission.iter(), Default::default()) {
                self.private_topic.tell_members.notify_one();
            }
            Ok(self.private_topic.record_proof(self.peer, newest).await?)
        } else {
            Err(HandshakeError::Unknown)
        }
    }

    /// Receives the newer roster and its secret. Returns its epoch.
    async fn take_over(&mut self) -> Result<EpochId, HandshakeError> {
        let Message::Handover(handover) = self.read(MAX_MESSAGE_BYTES).await? else {
            return Err(HandshakeError::Malformed);
        };
        let epoch = epoch(&handover);
        let received = Input::Received { peer: self.peer, handover };
        for output in self.private_topic.step(received).await? {
            // Another handshake may just have brought the same roster.
            if let Output::Refused(refusal) = output
                && !matches!(refusal, Refusal::NotNewer(_))
            {
                return Err(HandshakeError::Refused(refusal));
            }
        }
        Ok(epoch)
    }

    async fn prove(&mut self, epoch: EpochId) -> Result<(), HandshakeError> {
        let keys = self.private_topic.keys(epoch).ok_or(HandshakeError::Apart)?;
        let own = Message::Proof(self.binding.prove(&keys, epoch.number, self.role));
        let other = match self.role {
            Role::Initiator => Role::Responder,
            Role::Responder => Role::Initiator,
        };
        if self.role == Role::Initiator {
            self.write(&own).await?;
        }
        let proof = self.proof(epoch).await?;
        if !self.binding.verify(&keys, epoch.number, other, &proof) {
            return Err(HandshakeError::Proof);
        }
        if self.role == Role::Responder {
            self.write(&own).await?;
        }
        Ok(())
    }

    /// Reads the peer's proof, and any changes that it sends before.
    async fn proof(&mut self, common: EpochId) -> Result<[u8; 32], HandshakeError> {
        for _ in 0..MAX_BETWEEN {
            match self.read(MAX_MESSAGE_BYTES).await? {
                Message::Proof(proof) => return Ok(proof),
                Message::Admissions(admissions) => {
                    let input = Input::Admissions { peer: self.peer, admissions };
                    self.private_topic.step(input).await?;
                }
                // The peer received a newer roster during the handshake.
                Message::Handover(handover) => {
                    let new = epoch(&handover);
                    self.private_topic.step(Input::Received { peer: self.peer, handover }).await?;
                    if new != common || self.private_topic.publishes_in() != Some(common) {
                        return Err(HandshakeError::Apart);
                    }
                }
                _ => return Err(HandshakeError::Malformed),
            }
        }
        Err(HandshakeError::Malformed)
    }

    async fn write(&mut self, message: &Message) -> Result<(), HandshakeError> {
        write(self.send, message).await
    }

    /// Reads the answer to hello. Only here does a reset mean a refusal; later it can have other causes.
    async fn read_welcome(&mut self) -> Result<Message, HandshakeError> {
        let mut length = [0; 4];
        match self.receive.read_exact(&mut length).await {
            Ok(()) => read_body(self.receive, length, MAX_POSITION_BYTES).await,
            Err(ReadExactError::ReadError(ReadError::Reset(code))) if code == UNKNOWN => {
                Err(HandshakeError::NotAccepted)
            }
            Err(error) => Err(broken(error)),
        }
    }

    async fn read(&mut self, max: usize) -> Result<Message, HandshakeError> {
        let mut length = [0; 4];
        self.receive.read_exact(&mut length).await.map_err(broken)?;
        read_body(self.receive, length, max).await
    }
}

fn epoch(handover: &Handover) -> EpochId {
    let header = &handover.roster.header;
    EpochId { number: header.place.epoch, commitment: header.commitment }
}
