//! Joins a topic with nothing but its admin key, after the admin's machine was lost.
//!
//! The gateway signs its own admission, and sends it with a tag that is derived from the topic. A member answers with
//! the topic's secrets. Any gateway may be asked, because only a member recognizes the tag.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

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
    removals::ChangeSource,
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
        let search = self.search_member(key, linked);
        let invite = timeout(SEARCH_TIMEOUT, search).await.map_err(|_| TopicError::NoMember)?;
        let (name, ..) = self.join_by_invite(Box::new(invite), name).await?;
        Ok(name)
    }

    /// Asks all known peers again and again, until one answers.
    async fn search_member(&self, key: &AdminKey, linked: Option<EndpointId>) -> Invite {
        loop {
            let mut peers = BTreeSet::from_iter(linked);
            peers.extend(self.launcher.configured.iter().copied());
            for topic in self.registry.all() {
                peers.extend(topic.state.neighbors());
            }
            let mut answers: FuturesUnordered<_> =
                peers.into_iter().map(|peer| self.ask_for_recovery(key, peer)).collect();
            while let Some(answer) = answers.next().await {
                if let Some(invite) = answer {
                    return invite;
                }
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }

    async fn ask_for_recovery(&self, key: &AdminKey, peer: EndpointId) -> Option<Invite> {
        let connection = self.launcher.connections.connect(peer).await.ok()?;
        let answer = request(key, self.private_registry.me(), &connection);
        timeout(HANDSHAKE_TIMEOUT, answer).await.ok()?
    }
}

/// Asks a peer to admit this gateway. The result is an invite whose key is the admin key.
async fn request(key: &AdminKey, me: MemberId, connection: &Connection) -> Option<Invite> {
    let (mut send, mut receive) = connection.open_bi().await.ok()?;
    let topic = key.topic();
    let binding = binding(connection, me, Role::Initiator).ok()?;
    let mut admission = Admission::sign(&topic, &key.key, me);
    let tag_key = recovery_key(&topic);
    // This field is the admin's public key, with which any peer could guess the topic's name. A member fills it in.
    admission.invite = [0; 32];
    let tag = binding.tag(&topic, &tag_key, Role::Initiator);
    write(&mut send, &Message::Hello { tag, admission: Some(admission) }).await.ok()?;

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
    if !is_known
        && topic.epochs.load().is_recovered()
        && let Some(key) = topic.admin_key()
    {
        request(&key, topic.me, connection).await;
    }
}

/// Admits a gateway that has proven the admin key, and sends it the secrets.
pub(super) async fn respond(
    topic: &Arc<PrivateTopic>,
    binding: &Binding,
    mut admission: Admission,
    send: &mut SendStream,
) -> Result<(), HandshakeError> {
    admission.invite = topic.topic.admin;
    admission.member = binding.initiator;
    // Checked on a copy, so that an invalid or repeated request causes no write.
    let mut copy = Arc::unwrap_or_clone(topic.epochs.load_full());
    let (epoch, secret) = copy.admit_admin(admission).ok_or(HandshakeError::Unknown)?;
    if !topic.is_member(admission.member) {
        let admitted = topic.change(ChangeSource::Report, move |epochs, _| {
            match epochs.admit_admin(admission) {
                Some(_) => vec![Output::Persist],
                None => Vec::new(),
            }
        });
        admitted.await?;
    }
    let tag = binding.tag(&topic.topic, &recovery_key(&topic.topic), Role::Responder);
    let answer = Zeroizing::new(
        [&tag[..], topic.key.expose(), &epoch.to_be_bytes(), secret.expose()].concat(),
    );
    send.write_all(&answer).await.map_err(broken)
}
