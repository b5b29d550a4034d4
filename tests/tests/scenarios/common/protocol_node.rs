//! Helpers for the tests of the sync protocol.

use nostr_sdk::Event;

/// Public requests for an event, by the topic's name.
pub fn requests(topic: &str, event: &Event) -> Vec<Vec<u8>> {
    let opening = |kind: u8| [&[kind, 0, topic.len() as u8], topic.as_bytes()].concat();
    let id = event.id.to_bytes();
    let one = [&[0, 1][..], &id].concat();
    // A sync greeting: a state, and three full time ranges.
    let mut hello = vec![0, 0, 0, 65, 1];
    hello.extend_from_slice(&[7; 16]);
    (0..3).for_each(|_| hello.extend([0_u64.to_be_bytes(), u64::MAX.to_be_bytes()].concat()));
    vec![
        [opening(1), one.clone()].concat(),
        [opening(4), 1_000_000_u32.to_be_bytes().to_vec(), one].concat(),
        [opening(2), hello].concat(),
        opening(3),
    ]
}
