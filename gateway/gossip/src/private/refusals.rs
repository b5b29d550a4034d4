//! Notices that members refuse this gateway. They do not say why: a removed gateway gets the same answer as one
//! that asks for an unknown topic.

use std::{collections::BTreeMap, time::Duration};

use nostr_gateway_protocol::{hex, private::MemberId};
use tokio::time::Instant;

use super::PrivateTopic;

/// A gateway that is starting refuses all private topics for a moment.
const MIN_REFUSED_TIME: Duration = Duration::from_secs(5);

const NOT_ACCEPTED: &str = "no member that can be reached accepts this gateway any more: it was \
    removed, or they have left the topic; see `nostr-gateway topic members`";
const ADMIN_REFUSES: &str = "the admin's gateway does not accept this one any more: it was removed, \
    or the admin has left the topic; see `nostr-gateway topic members`";
const NOT_ADMITTED: &str = "the members that can be reached do not accept the invite: it was used, \
    a removal has ended it, or they have not heard of it yet; ask for a new one";

/// The refused handshakes since the last successful one with each endpoint.
#[derive(Default)]
pub(super) struct Refusals {
    /// The time of the first refusal, and whether it has lasted.
    by_peer: BTreeMap<MemberId, (Instant, bool)>,
    has_neighbors: bool,
}

impl Refusals {
    pub fn record_refusal(&mut self, peer: MemberId) {
        let (first, has_lasted) = self.by_peer.entry(peer).or_insert((Instant::now(), false));
        *has_lasted = first.elapsed() >= MIN_REFUSED_TIME;
    }

    pub fn record_acceptance(&mut self, peer: MemberId) {
        self.by_peer.remove(&peer);
    }

    pub fn set_has_neighbors(&mut self, has_neighbors: bool) {
        self.has_neighbors = has_neighbors;
    }

    pub fn is_refused_by(&self, peer: MemberId) -> bool {
        self.by_peer.get(&peer).is_some_and(|(_, has_lasted)| *has_lasted)
    }
}

impl PrivateTopic {
    /// Why this gateway is probably no longer a member, if members refuse it.
    pub fn not_accepted(&self) -> Option<&'static str> {
        // Removed gateways remain neighbors of each other.
        match self.shut_out() {
            None if self.is_refused_by_admin() => Some(ADMIN_REFUSES),
            cause => cause,
        }
    }

    /// Why this gateway has no neighbor, if members refuse it.
    pub(super) fn shut_out(&self) -> Option<&'static str> {
        let epochs = self.epochs.load();
        let refusals = self.refusals.lock();
        let mut refusing = refusals.by_peer.keys().filter(|peer| refusals.is_refused_by(**peer));
        if refusals.has_neighbors {
            None
        } else if epochs.roster().is_none() {
            refusing.next().map(|_| NOT_ADMITTED)
        } else {
            refusing.find(|peer| epochs.is_member(**peer)).map(|_| NOT_ACCEPTED)
        }
    }

    /// Whether the refusals hardly come from members that have left: the admin's gateway refuses, or all do.
    pub fn is_probably_removed(&self) -> bool {
        let others = self.others();
        let do_all_refuse = others.iter().all(|member| self.refusals.lock().is_refused_by(*member));
        !self.is_admin() && (do_all_refuse || self.is_refused_by_admin())
    }

    fn is_refused_by_admin(&self) -> bool {
        let admin = hex::decode(&self.keep.details().names.signer).map(MemberId);
        admin
            .is_some_and(|admin| self.is_member(admin) && self.refusals.lock().is_refused_by(admin))
    }
}
