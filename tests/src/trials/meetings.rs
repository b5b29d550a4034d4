//! Lets pairs of gateways meet in a DHT, also while a third party blocks their slots.

use std::{sync::Arc, time::Duration};

use distributed_topic_tracker::{TopicId, salt, signing_keypair};
use futures_util::{StreamExt, stream};
use mainline::{Dht, MutableItem};
use sha2::{Digest, Sha512};

use super::{GIVE_UP, on_host};
use crate::{Network, Testnet, events};

pub struct Meetings {
    pub count: usize,
    /// How many take place at once, each in a topic of its own.
    pub concurrent: usize,
    /// The second gateway starts between half a second and this long after the first.
    pub max_delay: Duration,
    /// A third party has written the slots of the minutes, and of so many levels of the hours.
    pub blocked_levels: Option<u8>,
}

impl Meetings {
    /// Returns the times from the start of each second gateway's topic to its first neighbor, sorted.
    pub async fn run(&self, binary: &str, network: &Network, dht: &Testnet) -> Vec<Duration> {
        let hosts = [2, 3].map(|number| Arc::new(network.add(&format!("m{number}"), number, 1)));
        let run = nostr_sdk::Keys::generate().public_key().to_hex();
        let meet = async |number: usize| {
            let topic = format!("{run}-{number}");
            if let Some(levels) = self.blocked_levels {
                block(dht, &topic, levels).await;
            }
            let builder = |host| on_host(binary, host).topics(&[&topic]).dht(dht);
            let first = builder(&hosts[0]).start().await;
            let shortest = Duration::from_millis(500);
            let share = (number * 37 % self.count) as f64 / self.count as f64;
            tokio::time::sleep(shortest + (self.max_delay - shortest).mul_f64(share)).await;
            let second = builder(&hosts[1]).start().await;
            second.wait_for_neighbors(&topic, 1, GIVE_UP).await;
            if self.blocked_levels.is_some_and(|levels| levels > 0) {
                first.log_line(GIVE_UP, |line| line.contains("the usual slot is blocked")).await;
            }
            let status = second.topic_status(&topic).await;
            Duration::from_millis(status["first_neighbor_ms"].as_u64().unwrap())
        };
        let meetings = stream::iter(0..self.count).map(meet);
        let mut times: Vec<_> = meetings.buffer_unordered(self.concurrent).collect().await;
        times.sort();
        times
    }
}

/// Writes garbage with the highest sequence number into all slots that the meeting can use. It follows
/// `docs/spec/protocol.md`, not the gateway's code.
async fn block(dht: &Testnet, topic: &str, levels: u8) {
    let client = Dht::builder().bootstrap(&dht.bootstrap).port(0).build().unwrap().as_async();
    let (topic, now) = (TopicId::new(topic), events::now() / 60);
    let mut slots: Vec<_> =
        (now - 1..now + 4).map(|minute| (minute, salt(&topic, minute).to_vec())).collect();
    for minute in (now / 60..=(now + 4) / 60).map(|hour| hour * 60) {
        for (level, index) in
            (0..levels).flat_map(|l| (0..1_u32 << (4 * l)).map(move |i| (l, i as u16)))
        {
            let hash = Sha512::digest(
                [&salt(&topic, minute)[..], &[level], &index.to_be_bytes()].concat(),
            );
            slots.push((minute, hash[..32].to_vec()));
        }
    }
    let put = async |(minute, salt): (u64, Vec<u8>)| {
        let item =
            MutableItem::new(signing_keypair(&topic, minute), b"taken", i64::MAX, Some(&salt));
        for _ in 0..10 {
            if client.put_mutable(item.clone(), None).await.is_ok() {
                return;
            }
        }
        panic!("the DHT does not accept the third party's items");
    };
    // Many at the same moment would overflow the client's socket.
    let spaced = stream::iter(slots).then(|slot| async {
        tokio::time::sleep(Duration::from_millis(40)).await;
        slot
    });
    spaced.for_each_concurrent(None, put).await;
}
