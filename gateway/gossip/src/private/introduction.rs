//! Tells a member which authors write from this gateway, who reads at it, and the names from the admin. It has a tag of its own,
//! so earlier releases take it for an unknown topic.

use std::collections::BTreeSet;

use iroh::endpoint::{Connection, RecvStream, SendStream};
use nostr_gateway_protocol::{
    PublicKey,
    private::{MemberId, derive::introduction_key, message::Message, names::Names, proof::Role},
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    HandshakeError, PrivateTopic, Readers,
    room::MAX_WRITERS,
    stream::{HANDSHAKE_TIMEOUT, binding, broken, write},
};

const MAX_BYTES: usize = 512 << 10;

#[derive(Default, Serialize, Deserialize)]
struct Introduction {
    writers: Vec<PublicKey>,
    names: Names,
    /// The ids of members that the sender knows as excluded.
    disputed: BTreeSet<String>,
    /// `None` from earlier releases, and during a pause.
    #[serde(default)]
    readers: Option<Readers>,
}

pub(super) async fn initiate(
    topic: &PrivateTopic,
    connection: &Connection,
) -> Result<(), HandshakeError> {
    let calling = async {
        let (mut send, mut receive) = connection.open_bi().await.map_err(broken)?;
        let binding = binding(connection, topic.me, Role::Initiator)?;
        let tag =
            binding.tag(&topic.topic, &introduction_key(&topic.topic, &topic.key), Role::Initiator);
        write(&mut send, &Message::Hello { tag, admission: None }).await?;
        exchange(topic, binding.responder, &mut send, &mut receive).await
    };
    timeout(HANDSHAKE_TIMEOUT, calling).await.unwrap_or(Err(HandshakeError::Slow))
}

pub(super) async fn exchange(
    topic: &PrivateTopic,
    peer: MemberId,
    send: &mut SendStream,
    receive: &mut RecvStream,
) -> Result<(), HandshakeError> {
    if !topic.is_member(peer) {
        return Err(HandshakeError::Unknown);
    }
    let mut own = Introduction {
        disputed: topic.epochs.load().disputed().iter().map(MemberId::to_string).collect(),
        ..Introduction::default()
    };
    if topic.is_confirmed() {
        own.readers = Some(topic.own_readers());
        let details = topic.keep.details();
        own.writers = details.writers.get(&topic.me.to_string()).cloned().unwrap_or_default();
        own.names = details.names.clone();
    }
    send.write_all(&serde_json::to_vec(&own).map_err(broken)?).await.map_err(broken)?;
    send.finish().map_err(broken)?;
    let bytes = receive.read_to_end(MAX_BYTES).await.map_err(broken)?;
    let Introduction { mut writers, names, disputed, readers } =
        serde_json::from_slice(&bytes).map_err(|_| HandshakeError::Malformed)?;
    writers.truncate(MAX_WRITERS);
    if topic.is_admin() {
        let mut members = topic.epochs.load().members();
        members.retain(|id| disputed.contains(&id.to_string()));
        let before = topic.disputes.lock().insert(peer, members.clone());
        if !members.is_empty() && before != Some(members) {
            tracing::warn!(topic = %topic.name(), "a member has paused, because it says that a removed one is listed again; see `nostr-gateway topic members`");
        }
    }
    let mut details = topic.keep.details();
    // A paused member reports neither writers nor readers.
    if (readers.is_some() || !writers.is_empty())
        && details.writers.insert(peer.to_string(), writers.clone()) != Some(writers)
    {
        topic.unsaved.notify_one();
    }
    if let Some(readers) = readers.map(Readers::checked)
        && details.readers.insert(peer.to_string(), readers.clone()) != Some(readers)
    {
        topic.unsaved.notify_one();
    }
    drop(details);
    topic.report_room();
    let mut details = topic.keep.details();
    if names.replace(&details.names, &topic.topic) {
        let earlier = std::mem::replace(&mut details.names, names);
        drop(details);
        // Another gateway of the admin may lack some.
        topic.name_members(&topic.epochs.load(), [].iter(), earlier.names);
        topic.unsaved.notify_one();
        topic.near.notify_one();
    }
    Ok(())
}
