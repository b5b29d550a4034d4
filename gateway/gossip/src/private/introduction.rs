//! Exchanges what members know of the people in a topic: the authors that write from each gateway, its readers, and
//! the names that the admin has given. It also carries the cards and reports of the mailbox, which in turn mails the
//! rest to members that are never online together.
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
    absences::Contacts,
    room::MAX_WRITERS,
    stream::{HANDSHAKE_TIMEOUT, binding, broken, write},
};

const MAX_BYTES: usize = 512 << 10;

#[derive(Serialize, Deserialize)]
struct Introduction {
    #[serde(flatten)]
    people: People,
    #[serde(flatten)]
    mail: mailbox::Introduction,
    /// `None` from version 0.4.0 and earlier.
    #[serde(default)]
    contacts: Option<Contacts>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct People {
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
    let (people, mail) = match &mailbox {
        Some(mailbox) => mailbox.introduce(peer).await,
        None => (topic.people(), mailbox::Introduction::default()),
    };
    let local = Introduction { people, mail, contacts: Some(topic.contacts()) };
    send.write_all(&serde_json::to_vec(&local).map_err(broken)?).await.map_err(broken)?;
    send.finish().map_err(broken)?;
    let bytes = receive.read_to_end(MAX_BYTES).await.map_err(broken)?;
    let remote: Introduction =
        serde_json::from_slice(&bytes).map_err(|_| HandshakeError::Malformed)?;
    topic.take_people(peer, remote.people);
    topic.take_contacts(peer, remote.contacts);
    if let Some(mailbox) = &mailbox {
        mailbox.on_introduced(peer, &local.mail, &remote.mail);
    }
    Ok(())
}

impl PrivateTopic {
    /// During a pause it names no people, because the peer may have been removed.
    pub(super) fn people(&self) -> People {
        let disputed = self.epochs.load().disputed().iter().map(MemberId::to_string).collect();
        if !self.is_confirmed() {
            return People { disputed, ..People::default() };
        }
        let readers = Some(self.own_readers());
        let details = self.keep.details();
        let writers = details.writers.get(&self.me.to_string()).cloned().unwrap_or_default();
        let names = details.names.clone();
        People { writers, names, disputed, readers }
    }

    /// Records what a member has said, in a meeting or by mail.
    pub(super) fn take_people(&self, peer: MemberId, people: People) {
        if self.is_admin() {
            self.record_disputes(peer, &people.disputed);
        }
        self.record_people(peer, people.writers, people.readers);
        self.report_room();
        self.take_names(people.names);
    }

    /// Records which present members a peer knows as excluded, so that the admin can decide about them.
    fn record_disputes(&self, peer: MemberId, disputed: &BTreeSet<String>) {
        let present = self.epochs.load().members().iter().map(MemberId::to_string).collect();
        let members = disputed & &present;
        let previous = self.keep.details().disputes.insert(peer.to_string(), members.clone());
        if previous.unwrap_or_default() == members {
            return;
        }

        self.unsaved.notify_one();
        if !members.is_empty() {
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
