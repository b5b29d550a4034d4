//! Learns which clients are caches, which users write with the others, and which programs use private topics.
//!
//! These facts are saved, and expire unless they are seen again. Times are Unix seconds.

use std::collections::HashMap;

use crate::{pipeline::ClientApp, protocol::PublicKey, store::owners::client_facts::ClientFact};

/// Limit on the facts of each kind.
pub const MAX_FACTS: u32 = 10_000;
pub const FACT_TTL_S: u64 = 90 * 86_400;
/// Programs without a name share one id, so what one of them does must not affect the others for long.
const ANONYMOUS_TTL_S: u64 = 600;

/// How long a fact about this client holds.
pub const fn ttl_of(app: ClientApp) -> u64 {
    if app.is_anonymous { ANONYMOUS_TTL_S } else { FACT_TTL_S }
}

#[derive(Default)]
pub struct KnownClients {
    /// By kind: when each fact expires, and whether this is saved.
    facts: [HashMap<ClientFact, (u64, bool)>; ClientFact::KINDS],
    /// For each client, the first unknown author among its old events.
    first_old: HashMap<i64, PublicKey>,
}

impl KnownClients {
    pub fn new(saved: Vec<(ClientFact, u64)>) -> Self {
        let mut clients = Self::default();
        for (fact, expires_at) in saved {
            clients.facts[fact.kind()].insert(fact, (expires_at, true));
        }
        clients
    }

    pub fn knows(&self, fact: ClientFact, now: u64) -> bool {
        self.facts[fact.kind()].get(&fact).is_some_and(|(expires_at, _)| *expires_at > now)
    }

    /// Shortens a fact that was learned while the clock was ahead.
    pub fn limit_ttl(&mut self, fact: ClientFact, ttl: u64, now: u64) {
        if let Some(known) = self.facts[fact.kind()].get_mut(&fact)
            && known.0 > now + ttl
        {
            *known = (now + ttl, false);
        }
    }

    /// Records or renews a fact. Returns whether there is something to save.
    pub fn learn(&mut self, fact: ClientFact, ttl: u64, now: u64) -> bool {
        if self.knows(fact, now + ttl - ttl / 20) {
            return false;
        }
        let facts = &mut self.facts[fact.kind()];
        if facts.len() >= MAX_FACTS as usize {
            let mut times: Vec<_> = facts.values().map(|(expires_at, _)| *expires_at).collect();
            let cutoff = *times.select_nth_unstable(facts.len() / 10).1;
            facts.retain(|_, (expires_at, _)| *expires_at > cutoff);
        }
        facts.insert(fact, (now + ttl, false));
        true
    }

    /// Records an old event of an unknown author. It takes two such authors to make a client a cache, because
    /// clients send their own user's old lists to a new relay. Returns whether there is something to save.
    pub fn record_old(&mut self, app: ClientApp, author: PublicKey, now: u64) -> bool {
        if self.first_old.len() >= MAX_FACTS as usize {
            self.first_old.clear();
        }
        let first = *self.first_old.entry(app.id).or_insert(author);
        if first == author || self.knows(ClientFact::Author(app.id, first), now) {
            self.first_old.insert(app.id, author);
            return false;
        }
        self.learn(ClientFact::Caches(app.id), ttl_of(app), now)
    }

    /// The facts that have changed since the last call.
    pub fn take_unsaved(&mut self) -> Vec<(ClientFact, u64)> {
        let facts = self.facts.iter_mut().flatten();
        facts
            .filter_map(|(fact, (expires_at, is_saved))| {
                (!std::mem::replace(is_saved, true)).then_some((*fact, *expires_at))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::RelayHost;

    const APP: ClientApp = ClientApp {
        id: 1,
        program: 1,
        is_anonymous: false,
        is_own_page: false,
        host: RelayHost::Loopback,
    };

    #[test]
    fn two_accounts_with_old_lists_do_not_make_a_cache() {
        let [first, second, stranger] = [1, 2, 3].map(|n| PublicKey([n; 32]));
        let mut clients = KnownClients::default();
        clients.record_old(APP, first, 0);
        clients.learn(ClientFact::Author(1, first), FACT_TTL_S, 0);
        clients.record_old(APP, second, 0);
        assert!(!clients.knows(ClientFact::Caches(1), 0));
        clients.record_old(APP, stranger, 0);
        assert!(clients.knows(ClientFact::Caches(1), FACT_TTL_S - 1));
        assert!(!clients.knows(ClientFact::Caches(1), FACT_TTL_S));
    }

    #[test]
    fn a_clock_that_was_ahead_does_not_prolong_a_fact() {
        let (mut clients, fact) = (KnownClients::default(), ClientFact::Caches(1));
        clients.learn(fact, ANONYMOUS_TTL_S, 86_400);
        clients.limit_ttl(fact, ANONYMOUS_TTL_S, 0);
        assert!(clients.knows(fact, ANONYMOUS_TTL_S - 1) && !clients.knows(fact, ANONYMOUS_TTL_S));
    }

    #[test]
    fn many_authors_are_bounded_and_do_not_displace_caches() {
        let mut clients = KnownClients::default();
        clients.learn(ClientFact::Caches(1), FACT_TTL_S, 0);
        for n in 0..3 * MAX_FACTS {
            clients.learn(ClientFact::Author(n.into(), PublicKey([1; 32])), FACT_TTL_S, n.into());
        }
        assert!(clients.knows(ClientFact::Caches(1), 1));
        assert!((9_000..=10_001).contains(&clients.take_unsaved().len()));
        assert!(clients.take_unsaved().is_empty());
    }
}
