//! Exchanges what members know of the people in a topic: the authors that write from each gateway, its readers, and
//! the names that the admin has given. It also carries the cards and reports of the mailbox.
//!
//! The stream begins with a tag of its own, so earlier releases take it for an unknown topic.

use std::collections::BTreeSet;

use iroh::endpoint::{Connection, RecvStream, SendStream};
use nostr_gateway_protocol::{
    PublicKey,
    private::{
        MemberId, derive::introduction_key, mailbox, message::Message, names::Names, proof::Role,
    },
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
    #[serde(flatten)]
    mail: mailbox::Introduction,
}

pub(super) async fn initiate(
    topic: &PrivateTopic,
    connection: &Connection,
) -> Result<(), HandshakeError> {
    let calling = async {
        let (mut send, mut receive) = connection.open_bi().await.map_err(broken)?;
        let binding = binding(connection, topic.me, Role::Initiator)?;
        let key = introduction_key(&topic.topic, &topic.key);
        let tag = binding.tag(&topic.topic, &key, Role::Initiator);
        write(&mut send, &Message::Hello { tag, admission: None }).await?;
        exchange(topic, binding.responder, &mut send, &mut receive).await
    };
    timeout(HANDSHAKE_TIMEOUT, calling).await.unwrap_or(Err(HandshakeError::Slow))
}

/// Sends this gateway's introduction, and records that of the peer. Both sides do the same.
pub(super) async fn exchange(
    topic: &PrivateTopic,
    peer: MemberId,
    send: &mut SendStream,
    receive: &mut RecvStream,
) -> Result<(), HandshakeError> {
    if !topic.is_member(peer) {
        return Err(HandshakeError::Unknown);
    }
    let mailbox = topic.mailbox();
    let mut local = topic.introduction();
    if let Some(mailbox) = &mailbox {
        local.mail = mailbox.introduce(peer).await;
    }
    send.write_all(&serde_json::to_vec(&local).map_err(broken)?).await.map_err(broken)?;
    send.finish().map_err(broken)?;
    let bytes = receive.read_to_end(MAX_BYTES).await.map_err(broken)?;
    let remote: Introduction =
        serde_json::from_slice(&bytes).map_err(|_| HandshakeError::Malformed)?;
    if topic.is_admin() {
        topic.record_disputes(peer, &remote.disputed);
    }
    topic.record_people(peer, remote.writers, remote.readers);
    topic.report_room();
    topic.take_names(remote.names);
    if let Some(mailbox) = &mailbox {
        mailbox.on_introduced(peer, &local.mail, &remote.mail);
    }
    Ok(())
}

impl PrivateTopic {
    /// During a pause it names no people, because the peer may have been removed.
    fn introduction(&self) -> Introduction {
        let disputed = self.epochs.load().disputed().iter().map(MemberId::to_string).collect();
        if !self.is_confirmed() {
            return Introduction { disputed, ..Introduction::default() };
        }
        let readers = Some(self.own_readers());
        let details = self.keep.details();
        let writers = details.writers.get(&self.me.to_string()).cloned().unwrap_or_default();
        let names = details.names.clone();
        Introduction { writers, names, disputed, readers, ..Introduction::default() }
    }

    /// Records which present members a peer knows as excluded, so that the admin can decide about them.
    fn record_disputes(&self, peer: MemberId, disputed: &BTreeSet<String>) {
        let mut members = self.epochs.load().members();
        members.retain(|id| disputed.contains(&id.to_string()));
        let previous = self.disputes.lock().insert(peer, members.clone());
        if !members.is_empty() && previous != Some(members) {
            tracing::warn!(
                topic = %self.name(),
                "a member has paused, because it says that a removed one is listed again; \
                    see `nostr-gateway topic members`"
            );
        }
    }

    fn record_people(&self, peer: MemberId, mut writers: Vec<PublicKey>, readers: Option<Readers>) {
        // A paused member reports neither, and its last report stays.
        if writers.is_empty() && readers.is_none() {
            return;
        }
        writers.truncate(MAX_WRITERS);
        let id = peer.to_string();
        let mut details = self.keep.details();
        if details.writers.get(&id) != Some(&writers) {
            details.writers.insert(id.clone(), writers);
            self.unsaved.notify_one();
        }
        if let Some(readers) = readers.map(Readers::checked)
            && details.readers.get(&id) != Some(&readers)
        {
            details.readers.insert(id, readers);
            self.unsaved.notify_one();
        }
    }
}
