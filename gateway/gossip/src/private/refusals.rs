//! Notices that members refuse this gateway. They do not say why: a removed gateway gets the same answer as one
//! that asks for an unknown topic. Only mail tells it that it was removed.

use std::{collections::BTreeMap, time::Duration};

use nostr_gateway_protocol::{
    hex,
    private::{MemberId, mailbox::RemovalNotice},
};
use tokio::time::Instant;

use super::{PrivateTopic, members::short_id};

/// A gateway that is starting refuses all private topics for a moment.
const MIN_REFUSED_TIME: Duration = Duration::from_secs(5);

const NOT_ACCEPTED: &str = "no member that can be reached accepts this gateway any more: it was \
    removed, or they have left the topic; see `nostr-gateway topic members`";
const ADMIN_REFUSES: &str = "the admin's gateway does not accept this one any more: it was removed, \
    or the admin has left the topic; see `nostr-gateway topic members`";
const REMOVED: &str = "the admin has removed this gateway, so no member gets its notes any more; \
    see `nostr-gateway topic members`";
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
    pub fn not_accepted(&self) -> Option<String> {
        // Removed gateways remain neighbors of each other.
        let cause = self.shut_out().or(self.is_refused_by_admin().then_some(ADMIN_REFUSES));
        cause.map(str::to_owned).or_else(|| {
            let (member, _) = self.removal_notice()?;
            let name = self.keep.details().names.names.get(&member.to_string()).cloned();
            Some(format!(
                "{} says that this gateway was removed, and reads none of its mail, but the admin has \
                 not signed that; see `nostr-gateway topic members`",
                name.unwrap_or_else(|| short_id(member))
            ))
        })
    }

    /// The member whose mail says that this gateway was removed.
    pub(super) fn removal_notice(&self) -> Option<(MemberId, RemovalNotice)> {
        self.keep.details().mailbox.removal_notice(&self.epochs.load())
    }

    pub fn is_said_to_be_removed(&self) -> bool {
        self.removal_notice().is_some()
    }

    fn has_signed_removal(&self) -> bool {
        self.removal_notice().is_some_and(|(_, notice)| notice.is_signed)
    }

    /// Why this gateway reaches no member, if they refuse it.
    pub(super) fn shut_out(&self) -> Option<&'static str> {
        if self.has_signed_removal() {
            return Some(REMOVED);
        }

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
        self.has_signed_removal()
            || !self.is_admin() && (do_all_refuse || self.is_refused_by_admin())
    }

    fn is_refused_by_admin(&self) -> bool {
        let admin = hex::decode(&self.keep.details().names.signer).map(MemberId);
        admin
            .is_some_and(|admin| self.is_member(admin) && self.refusals.lock().is_refused_by(admin))
    }
}
