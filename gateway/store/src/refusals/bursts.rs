//! Separates bursts of refusals from sporadic ones, with quotas per minute (fixed window). Each tier has its
//! own space in the log, so a flood replaces only other bursts.

use std::net::{IpAddr, Ipv6Addr};

use nostr_gateway_pipeline::event::refusals::{Cause, Refusal, Source};
use nostr_gateway_protocol::PublicKey;

/// The first refusals of a minute count as sporadic, up to these numbers: with the same author, source and cause; with
/// the same source and cause; and in all. At the total rate, 100,000 of them span 13 hours.
const MAX_PER_AUTHOR: usize = 10;
const MAX_PER_SOURCE: usize = 30;
const MAX_TOTAL: usize = 120;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tier {
    Sporadic,
    Burst,
}

#[derive(Default)]
pub(super) struct BurstDetector {
    minute: u64,
    /// The sporadic refusals of this minute, by source and cause.
    groups: Vec<Group>,
    total: usize,
}

struct Group {
    source: Source,
    cause: Cause,
    /// One entry per refusal.
    authors: Vec<Option<PublicKey>>,
}

impl BurstDetector {
    pub fn classify(&mut self, refusal: &Refusal) -> Tier {
        if self.minute != refusal.at / 60 {
            *self = Self { minute: refusal.at / 60, ..Self::default() };
        }
        if self.total >= MAX_TOTAL {
            return Tier::Burst;
        }
        let (source, author) = (&refusal.subject.source, refusal.subject.author);
        let cause = refusal.grounds.cause;
        let is_same = |group: &&mut Group| {
            group.cause.name() == cause.name() && shares_quota(&group.source, source)
        };
        match self.groups.iter_mut().find(is_same) {
            Some(Group { authors, .. }) => {
                if authors.len() >= MAX_PER_SOURCE
                    || authors.iter().filter(|other| **other == author).count() >= MAX_PER_AUTHOR
                {
                    return Tier::Burst;
                }
                authors.push(author);
            }
            None => {
                self.groups.push(Group { source: source.clone(), cause, authors: vec![author] })
            }
        }
        self.total += 1;
        Tier::Sporadic
    }
}

/// Whether two senders share a quota. Peer ids and the addresses of an IPv6 /64 cost nothing.
fn shares_quota(a: &Source, b: &Source) -> bool {
    let network = |address: &Ipv6Addr| address.to_bits() >> 64;
    match (a, b) {
        (Source::Client(IpAddr::V6(a)), Source::Client(IpAddr::V6(b))) => network(a) == network(b),
        (Source::Peer(a, _), Source::Peer(b, _)) => a == b,
        _ => a == b,
    }
}
