//! What a wave remembers of each copy.

use nostr_gateway_plugin::{Event, references};

use crate::{
    destination::{Destination, DestinationKind},
    fingerprint::hash,
};

pub const BYTES: usize = 56;
/// Version 0.2.0 of the plugin saved no host and no domain.
pub const EARLIER_BYTES: usize = 52;

/// One copy of a text. Authors, destinations and addresses are short hashes, and 0 stands for none.
#[derive(Clone, Copy)]
pub struct Post {
    id: [u32; 8],
    pub author: u32,
    pub created_at: u32,
    /// See [`crate::destination`].
    pub destination: u32,
    pub host: u16,
    pub domain: u16,
    /// The person that it answers or mentions.
    pub addressee: u32,
    /// Of an article, whose versions are one post.
    address: u32,
    /// Its destination is a name or a picture, as good wishes have them. Not saved.
    may_be_wish: bool,
}

impl Post {
    pub fn new(event: &Event, destination: Option<&Destination>) -> Self {
        let id_part = |index: usize| {
            let digits = event.id.get(8 * index..8 * index + 8).unwrap_or_default();
            u32::from_str_radix(digits, 16).unwrap_or_default()
        };
        // All mentions together, because clients put the answered author anywhere among the inherited ones.
        let mentioned = references::values(event, "p").filter(|key| *key != event.pubkey);
        let mentioned = mentioned.map(short_hash).reduce(|all, key| all ^ key);
        Self {
            id: std::array::from_fn(id_part),
            author: short_hash(&event.pubkey),
            created_at: u32::try_from(event.created_at).unwrap_or(u32::MAX),
            destination: destination.map_or(0, |found| short_hash(&found.name)),
            host: destination.and_then(|found| found.host.as_deref()).map_or(0, tiny_hash),
            domain: destination.and_then(|found| found.domain.as_deref()).map_or(0, tiny_hash),
            addressee: mentioned.or(references::parent(event).map(short_hash)).unwrap_or(0),
            address: references::address(event).as_deref().map_or(0, short_hash),
            may_be_wish: destination.is_some_and(|found| found.kind != DestinationKind::Link),
        }
    }

    pub fn is_same(&self, other: &Self) -> bool {
        self.id == other.id
            || self.address != 0 && self.address == other.address && self.author == other.author
    }

    pub fn has_addressee_of(&self, other: &Self) -> bool {
        self.addressee != 0 && self.addressee == other.addressee
    }

    /// Returns whether another author may be sending the same wish to the same person.
    pub fn joins_wish(&self, other: &Self) -> bool {
        self.may_be_wish && self.author != other.author && self.has_addressee_of(other)
    }

    pub fn event_id(&self) -> String {
        self.id.map(|part| format!("{part:08x}")).concat()
    }

    /// Missing fields are 0.
    pub fn decode(bytes: &[u8]) -> Self {
        let field =
            |index: usize| bytes.as_chunks().0.get(index).map_or(0, |at| u32::from_le_bytes(*at));
        Self {
            id: std::array::from_fn(field),
            author: field(8),
            created_at: field(9),
            destination: field(10),
            addressee: field(11),
            address: field(12),
            host: field(13) as u16,
            domain: (field(13) >> 16) as u16,
            may_be_wish: false,
        }
    }

    pub fn encode(&self, bytes: &mut Vec<u8>) {
        let rest = [self.author, self.created_at, self.destination, self.addressee, self.address];
        bytes.extend(self.id.into_iter().chain(rest).flat_map(u32::to_le_bytes));
        bytes.extend([self.host, self.domain].into_iter().flat_map(u16::to_le_bytes));
    }
}

fn short_hash(text: &str) -> u32 {
    (hash(text) as u32).max(1)
}

/// Enough to tell the copies of one wave apart.
fn tiny_hash(text: &str) -> u16 {
    (hash(text) as u16).max(1)
}
