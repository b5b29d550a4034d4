//! Fuzz targets for untrusted input: streams from other gateways, and records in the DHT.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use std::sync::LazyLock;

use distributed_topic_tracker::{MAX_RECORD_PEERS, Record, TopicId};
use ed25519_dalek::{Signer, SigningKey};
use futures_util::FutureExt;
use nostr_gateway_protocol::{EventId, TopicName, id_set::IdSet};
use sha2::{Digest, Sha256};

use super::{
    discovery::dht_record::{MAX_ITEM_BYTES, RecordKeys},
    fetch::wire::{self, Received, Request},
    sync::wire::{self as frames, Frame, MAX_MESSAGE},
};

/// Maximum size of an event in a response.
const MAX_EVENT: usize = 4_096;
const MINUTE: u64 = 29_000_000;

/// The output of a future that never has to wait.
fn now<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("all bytes are there")
}

/// Decodes a fetch request, and a response.
pub fn fetch(input: &[u8]) {
    let mut rest = input;
    if let Ok((request, longest)) = now(read_request(&mut rest)) {
        let used = &input[..input.len() - rest.len()];
        assert_eq!(wire::encode_request(&request, longest), used);
    }
    let mut rest = input;
    let mut written = Vec::new();
    while let Ok(event) = now(wire::read_event(&mut rest, MAX_EVENT)) {
        match event {
            Some(Received::Json(json)) => {
                assert!((1..=MAX_EVENT).contains(&json.len()));
                now(wire::write_event(&mut written, &json)).unwrap();
                continue;
            }
            Some(Received::Skipped(_)) => continue,
            None => {}
        }
        if let Ok(end) = now(wire::read_rest(&mut rest, wire::MAX_TAKEN)) {
            now(wire::write_end(&mut written, &end)).unwrap();
            let used = &input[..input.len() - rest.len()];
            // Events that are too long are skipped, which makes the copy shorter.
            assert!(written == used || written.len() < used.len());
        }
        return;
    }
}

async fn read_request(rest: &mut &[u8]) -> Result<(Request, Option<usize>), wire::WireError> {
    use tokio::io::AsyncReadExt;
    let kind = wire::read_type(rest).await?;
    let topic = wire::read_topic(rest).await?;
    let (longest, max) = match kind {
        wire::TAKE => (Some(rest.read_u32().await? as usize), wire::MAX_TAKEN),
        wire::FETCH => (None, wire::MAX_IDS),
        other => return Err(wire::WireError::Type(other)),
    };
    Ok((Request { topic, ids: wire::read_ids(rest, max).await? }, longest))
}

/// Decodes the frames of a reconciliation, and processes each with sets of several sizes.
pub fn sync(input: &[u8]) {
    let mut rest = input;
    loop {
        let before = rest;
        let Ok(Some(frame)) = now(frames::read(&mut rest)) else { return };
        assert_eq!(frames::encode(&frame), before[..before.len() - rest.len()]);
        if let Frame::Open { message, .. } | Frame::Compare(message) = frame {
            reconcile(&message);
        }
    }
}

fn reconcile(message: &[u8]) {
    static SETS: LazyLock<[IdSet; 3]> = LazyLock::new(|| [0..0, 0..20, 10..2_000].map(set));
    for (at, set) in SETS.iter().enumerate() {
        // As the initiator, which accepts all ids that the peer sends.
        if let Ok((next, found)) = set.process(message) {
            assert!(next.is_none_or(|next| next.len() <= MAX_MESSAGE));
            assert!(found.need.len() <= message.len() / 32);
        }
        // As the responder, whose response every initiator must understand.
        let Ok(response) = set.respond(message) else { continue };
        assert!(response.len() <= MAX_MESSAGE);
        if response.len() > 1 {
            let other = &SETS[(at + 1) % SETS.len()];
            other.process(&response).unwrap();
        }
    }
}

fn set(numbers: std::ops::Range<u64>) -> IdSet {
    let id = |n: u64| (n / 3, EventId(Sha256::digest(n.to_le_bytes()).into()));
    IdSet::new(&numbers.map(id).collect::<Vec<_>>(), MAX_MESSAGE).unwrap()
}

/// Decodes the value of a DHT item: as it is, and as the content of a record that a member signed and
/// encrypted.
pub fn record(input: &[u8]) {
    static KEYS: LazyLock<RecordKeys> =
        LazyLock::new(|| RecordKeys::public(&TopicName::new("global").unwrap()));
    let _ = KEYS.open(MINUTE, input);

    let me = SigningKey::from_bytes(&[1; 32]);
    let publisher = me.verifying_key().to_bytes();
    let topic = TopicId::new("global").hash();
    let mut record = [&topic[..], &MINUTE.to_le_bytes(), &publisher, input].concat();
    record.extend_from_slice(&me.sign(&record).to_bytes());
    let record = Record::from_bytes(record).unwrap();
    let Ok(value) = record.encrypt(&KEYS.encryption(MINUTE)).to_bytes() else { return };
    match KEYS.open(MINUTE, &value) {
        Ok(advertisement) => {
            assert_eq!(advertisement.publisher.as_bytes(), &publisher);
            assert!(advertisement.neighbors.len() <= MAX_RECORD_PEERS);
            assert!(!advertisement.neighbors.contains(&advertisement.publisher));
        }
        Err(_) => assert!(value.len() > MAX_ITEM_BYTES),
    }
}
