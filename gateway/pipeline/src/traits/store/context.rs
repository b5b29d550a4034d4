//! What the store tells about the context of events: see [`nostr_gateway_protocol::context`].

use std::{collections::HashMap, sync::Arc};

use nostr_gateway_protocol::{
    Event, EventId, PublicKey, TopicName, nip19::Address, references::Reference,
};

use crate::{Audience, EventReader, LocalReason, LogEntry, Placement, Seq, StoreError};

/// Stored events for each reference.
#[derive(Debug, Default)]
pub struct ByReference(pub HashMap<Reference, Vec<Referenced>>);

impl ByReference {
    /// Newest first.
    pub fn of(&self, reference: &Reference) -> &[Referenced] {
        self.0.get(reference).map_or(&[], Vec::as_slice)
    }

    pub fn all(&self) -> impl Iterator<Item = &Referenced> {
        self.0.values().flatten()
    }
}

/// Why a version for which [`is_outdated`] holds is not sent.
pub const OUTDATED: &str = "a relay has delivered a newer version";

/// Whether a relay has delivered a newer version of this public event. The newer version is local, so it has not
/// replaced the event. But the author no longer wants the event spread.
pub async fn is_outdated(reader: &dyn EventReader, event: &Event) -> Result<bool, StoreError> {
    let Some(identifier) = event.identifier() else { return Ok(false) };
    let address = Address { kind: event.kind, author: event.pubkey, identifier: identifier.into() };
    let versions = reader.referenced([Reference::Address(address)].into()).await?;
    let mut newer = versions.all().take_while(|version| version.id != event.id);
    Ok(newer.any(|version| {
        version.placement.audience == Audience::Local(LocalReason::Fetched)
            && version.created_at >= event.created_at
    }))
}

/// A stored event, without its text.
#[derive(Debug)]
pub struct Referenced {
    /// The sequence number of its first log entry.
    pub seq: Seq,
    pub id: EventId,
    pub author: PublicKey,
    pub kind: u16,
    pub created_at: u64,
    pub placement: Placement,
    /// See [`crate::LogEntry::origin`].
    pub origin: String,
}

impl Referenced {
    /// Whether it is public, and in one of these topics. With an empty list, being public is enough.
    pub fn is_public_in(&self, topics: &[TopicName]) -> bool {
        let is_in_one = topics.iter().any(|topic| self.placement.topics.contains(topic));
        self.is_public() && (topics.is_empty() || is_in_one)
    }

    pub fn is_public(&self) -> bool {
        self.placement.audience == Audience::Public
    }

    /// Reads the event; `None` if it was removed since.
    pub async fn read(&self, reader: &dyn EventReader) -> Result<Option<Arc<Event>>, StoreError> {
        let entry = LogEntry::read(reader, self.seq).await?;
        Ok(entry.map(|entry| entry.event))
    }
}
