//! The simulated network: the links between nodes, and the slots of a DHT.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, rngs::StdRng};

use crate::discovery::{advertisement::PeerAdvertisement, dht_slot::Slot};

/// Limits of the one-way latency between two nodes.
const NEAR_US: u64 = 5_000;
const FAR_US: u64 = 60_000;

/// Which nodes can reach each other, and how fast.
pub struct SimNetwork {
    seed: u64,
    /// The side of a partition that each node is on.
    sides: BTreeMap<usize, u8>,
    /// The share of Plumtree's messages that are lost. QUIC repeats lost packets, so this stands for messages
    /// that are dropped under load.
    pub loss: f64,
}

impl SimNetwork {
    pub const fn new(seed: u64) -> Self {
        Self { seed, sides: BTreeMap::new(), loss: 0.0 }
    }

    /// Returns the latency of a link, which is the same in both directions and never changes.
    pub fn latency(&self, a: usize, b: usize) -> Duration {
        let (low, high) = (a.min(b) as u64, a.max(b) as u64);
        let spread = mix(mix(self.seed ^ low) ^ high) % (FAR_US - NEAR_US);
        Duration::from_micros(NEAR_US + spread)
    }

    pub fn connects(&self, a: usize, b: usize) -> bool {
        self.side(a) == self.side(b)
    }

    pub fn side(&self, node: usize) -> u8 {
        self.sides.get(&node).copied().unwrap_or(0)
    }

    pub fn put(&mut self, node: usize, side: u8) {
        self.sides.insert(node, side);
    }

    pub fn loses(&self, random: &mut StdRng) -> bool {
        self.loss > 0.0 && random.random_bool(self.loss)
    }
}

/// One step of SplitMix64: spreads a number over all 64 bits.
pub const fn mix(number: u64) -> u64 {
    let number = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

/// DHT nodes that store one slot. All of them are queried, and concurrent writers may leave their
/// records on different ones.
const HOLDERS: usize = 8;

/// The slots of one topic, on each side of a partition.
#[derive(Default)]
pub struct Dht {
    slots: BTreeMap<(u8, Slot), [Option<PeerAdvertisement>; HOLDERS]>,
}

impl Dht {
    /// Writes a record. As in libtorrent, the first one stays if the sequence numbers are equal.
    pub fn put(&mut self, side: u8, slot: Slot, record: &PeerAdvertisement, random: &mut StdRng) {
        let holders = self.slots.entry((side, slot)).or_default();
        for holder in holders {
            if random.random_bool(0.8) && (holder.is_none() || matches!(slot, Slot::Hour { .. })) {
                *holder = Some(record.clone());
            }
        }
    }

    /// Returns the distinct records of a slot.
    pub fn get(&self, side: u8, slot: Slot) -> Vec<PeerAdvertisement> {
        let mut found: Vec<PeerAdvertisement> = Vec::new();
        for record in self.slots.get(&(side, slot)).into_iter().flatten().flatten() {
            if !found.contains(record) {
                found.push(record.clone());
            }
        }
        found
    }
}
