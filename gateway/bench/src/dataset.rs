//! Definition of the test events, which are generated from a seed, and the samples of them that queries use.

use secp256k1::{Keypair, schnorr};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::protocol::hex;

/// The time span of the events. Users rarely page back more than a month.
const SPAN_S: u64 = 30 * 86_400;

/// The parameters of a data set. The same `Spec` always gives the same bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// Increased whenever the generator creates other events.
    pub version: u32,
    pub seed: u64,
    pub events: u64,
    pub authors: u32,
    /// `created_at` of the newest event, in Unix seconds.
    pub ends_at: u64,
}

impl Spec {
    pub const VERSION: u32 = 1;

    /// `created_at` of an event by its number, counted from 0.
    pub fn created_at(&self, number: u64) -> u64 {
        let left = self.events.saturating_sub(number + 1);
        let seconds = u128::from(left) * u128::from(SPAN_S) / u128::from(self.events);
        self.ends_at - seconds as u64
    }
}

/// Samples for the queries, spread evenly over the data set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    pub spec: Spec,
    /// Size of the JSON of all events.
    pub bytes: u64,
    /// Public keys in hexadecimal, most active first.
    pub authors: Vec<String>,
    /// Hashtags, most used first.
    pub hashtags: Vec<String>,
    /// Words, most used first.
    pub words: Vec<String>,
    pub ids: Vec<String>,
    /// Ids of notes with replies or reactions, in the order of these.
    pub answered: Vec<String>,
    /// Indexes of authors and hashtags that occur in the same event.
    pub pairs: Vec<(u32, u32)>,
}

impl Facts {
    /// Whether there are samples for all queries and all indexes are valid. The data may come from a damaged
    /// file.
    pub fn is_sound(&self) -> bool {
        let are_there = [&self.authors, &self.hashtags, &self.words, &self.ids];
        are_there.iter().all(|list| !list.is_empty())
            && self.pairs.iter().all(|(author, hashtag)| {
                (*author as usize) < self.authors.len() && (*hashtag as usize) < self.hashtags.len()
            })
    }
}

/// An event without its signature. `head` is the message up to the opening quote of `sig`.
#[derive(Debug)]
pub struct Unsigned {
    pub id: [u8; 32],
    pub author: u32,
    pub head: String,
}

/// The keys of an author, derived from the seed. They are not secret.
pub fn keypair(seed: u64, author: u32) -> Keypair {
    let text = format!("nostr-gateway bench, seed {seed}, author {author}");
    let secret: [u8; 32] = Sha256::digest(text.as_bytes()).into();
    Keypair::from_secret_bytes(secret)
        .expect("a hash is a valid key except with probability 2^-127")
}

/// Appends the EVENT message of a signed event and a newline.
pub fn sign(event: &Unsigned, keypair: &Keypair, out: &mut String) {
    // Without random data, the signature is the same in every run.
    let sig = schnorr::sign_no_aux_rand(&event.id, keypair);
    out.push_str(&event.head);
    hex::append(sig.as_ref(), out);
    out.push_str("\"}]\n");
}

/// Builds an event and computes its id (NIP-01). `tags` and `content` are JSON.
pub fn unsigned(
    author: u32,
    pubkey: &str,
    created_at: u64,
    kind: u16,
    tags: &str,
    content: &str,
) -> Unsigned {
    let signed = format!("[0,\"{pubkey}\",{created_at},{kind},{tags},{content}]");
    let id: [u8; 32] = Sha256::digest(signed.as_bytes()).into();
    let head = format!(
        "[\"EVENT\",{{\"id\":\"{}\",\"pubkey\":\"{pubkey}\",\"created_at\":{created_at},\"kind\":{kind},\
         \"tags\":{tags},\"content\":{content},\"sig\":\"",
        hex::encode(&id)
    );
    Unsigned { id, author, head }
}

/// Serializes strings and lists of strings.
pub fn json<T: Serialize + ?Sized>(value: &T) -> String {
    serde_json::to_string(value).expect("strings and lists of strings always serialise")
}
