//! Joins a topic with nothing but its admin key. Any gateway may be asked: only a member recognizes the tag.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::{
    EndpointId,
    endpoint::{Connection, SendStream},
};
use nostr_gateway_protocol::{
    TopicName,
    private::{
        MemberId,
        admin_key::AdminKey,
        admission::Admission,
        derive::{EpochSecret, TopicKey, recovery_key},
        epochs::Output,
        invite::{Invite, Peer},
        message::Message,
        proof::{Binding, Role},
    },
    topic_link::TopicLink,
};
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

use super::{
    HandshakeError, PrivateTopic, member,
    stream::{HANDSHAKE_TIMEOUT, binding, broken, write},
};
use crate::{Membership, TopicError};

const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Tag, topic key, epoch and its secret.
const ANSWER_BYTES: usize = 16 + 32 + 8 + 32;

impl Membership {
    /// Finds a member among the neighbors, or by a link, and joins. Returns the topic's name here.
    pub(super) async fn recover(
        self: &Arc<Self>,
        key: &AdminKey,
        link: Option<TopicLink>,
        name: Option<TopicName>,
    ) -> Result<TopicName, TopicError> {
        let linked = link.map(|link| self.add_addresses(&link)).transpose()?;
        let ask = async |peer: EndpointId| {
            let connection = self.launcher.connections.connect(peer).await.ok()?;
            timeout(HANDSHAKE_TIMEOUT, request(key, self.private_registry.me(), &connection))
                .await
                .ok()?
        };
        let search = async {
            loop {
                let mut peers = Vec::from_iter(
                    self.registry.all().iter().flat_map(|topic| topic.state.neighbors()),
                );
                peers.extend(self.launcher.configured.iter().copied().chain(linked));
                peers.sort();
                peers.dedup();
                let mut answers = FuturesUnordered::from_iter(peers.into_iter().map(&ask));
                while let Some(answer) = answers.next().await {
                    if let Some(invite) = answer {
                        return invite;
                    }
                }
                sleep(SEARCH_INTERVAL).await;
            }
        };
        let invite = timeout(SEARCH_TIMEOUT, search).await.map_err(|_| TopicError::NoMember)?;
        Ok(self.join_by_invite(Box::new(invite), name).await?.0)
    }
}

/// Asks a peer to admit this gateway. The result is an invite whose key is the admin key.
async fn request(key: &AdminKey, me: MemberId, connection: &Connection) -> Option<Invite> {
    let (mut send, mut receive) = connection.open_bi().await.ok()?;
    let (topic, binding) = (key.topic(), binding(connection, me, Role::Initiator).ok()?);
    let (mut admission, tag_key) = (Admission::sign(&topic, &key.key, me), recovery_key(&topic));
    // With the public key, a stranger could guess the name.
    admission.invite = [0; 32];
    write(
        &mut send,
        &Message::Hello {
            tag: binding.tag(&topic, &tag_key, Role::Initiator),
            admission: Some(admission),
        },
    )
    .await
    .ok()?;
    let answer = Zeroizing::new(receive.read_to_end(ANSWER_BYTES).await.ok()?);
    let (tag, rest) = answer.split_first_chunk()?;
    binding.find(tag, Role::Responder, [(&topic, &tag_key)])?;
    let (topic_key, rest) = rest.split_first_chunk()?;
    let (epoch, secret) = rest.split_first_chunk()?;
    Some(Invite {
        topic,
        topic_key: TopicKey::new(*topic_key),
        epoch: u64::from_be_bytes(*epoch).max(1),
        secret: EpochSecret::new(secret.try_into().ok()?),
        key: key.key.clone(),
        peers: vec![Peer { id: binding.responder, addresses: Vec::new() }],
    })
}

/// Repeats the request before a handshake with a member whose roster may not list this gateway yet.
pub(super) async fn renew(topic: &PrivateTopic, connection: &Connection) {
    let is_known =
        topic.is_member(topic.me) && topic.met.lock().contains(&member(&connection.remote_id()));
    if let Some(key) = topic.admin_key().filter(|_| topic.epochs.load().is_recovered() && !is_known)
    {
        request(&key, topic.me, connection).await;
    }
}

pub(super) async fn respond(
    topic: &Arc<PrivateTopic>,
    binding: &Binding,
    mut admission: Admission,
    send: &mut SendStream,
) -> Result<(), HandshakeError> {
    (admission.invite, admission.member) = (topic.topic.admin, binding.initiator);
    let (epoch, secret) = Arc::unwrap_or_clone(topic.epochs.load_full())
        .admit_admin(admission)
        .ok_or(HandshakeError::Unknown)?;
    if !topic.is_member(admission.member) {
        topic
            .change(false, move |epochs, _| {
                Vec::from_iter(epochs.admit_admin(admission).map(|_| Output::Persist))
            })
            .await?;
    }
    let tag = binding.tag(&topic.topic, &recovery_key(&topic.topic), Role::Responder);
    let answer = Zeroizing::new(
        [&tag[..], topic.key.expose(), &epoch.to_be_bytes(), secret.expose()].concat(),
    );
    send.write_all(&answer).await.map_err(broken)
}
