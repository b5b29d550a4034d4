//! Decides whether the roster is known to be the newest, so that events may be sent, and when to sign it again.
//!
//! The roster is the admin's signed list of members. A gateway with an old one could send events to a member that was
//! removed since. So it pauses while it is in doubt, until members or its operator confirm the roster.

use std::{collections::BTreeSet, sync::Arc};

use iroh::EndpointId;
use nostr_gateway_pipeline::TopicProgress;
use nostr_gateway_protocol::private::{
    MemberId,
    epochs::{EpochId, Epochs, Output},
    mailbox::Contact,
};
use nostr_gateway_sys::clock::unix_now;

use super::{PrivateTopic, PrivateTopicError, member, removals::ChangeSource};

/// How many other members must have the same roster for it to stay in use after it has expired. A single member is not
/// enough, because that member may have been excluded since.
const CONFIRMATIONS: usize = 2;
/// The admin renews a roster after this time at the latest, whatever its own setting is.
const RENEW_AFTER_S: u64 = 12 * 3_600;

/// The operator's decision to go on. `M` identifies a member.
pub struct Confirmation<M> {
    /// The members to remove first, and those to keep although they were removed once.
    pub remove: Vec<M>,
    pub keep: Vec<M>,
    /// The history is no longer waited for.
    pub is_caught_up: bool,
    /// An admin goes on although it has proof of newer rosters, because these are lost.
    pub discards_newer: bool,
}

/// Why a private topic sends no events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    Expired,
    Unconfirmed,
    Disputed,
    Outdated,
}

impl Pause {
    /// The cause and the remedy, for clients and for the commands about the topic.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Expired => {
                "sending is paused, because the admin has been away too long to vouch for the members; \
                 `nostr-gateway topic confirm` goes on with them"
            }
            Self::Unconfirmed => {
                "sending is paused, because a member may have been removed since this gateway's copy \
                 of the topic was made; check `nostr-gateway topic members`, and run `topic confirm`"
            }
            Self::Disputed => {
                "sending is paused, because a removed member is listed again; an admin must remove or keep \
                 it: see `nostr-gateway topic members`"
            }
            Self::Outdated => {
                "sending is paused, because this gateway has seen a newer list of members than it has \
                 now; it goes on when a member that is up to date is online, or mails that list"
            }
        }
    }
}

impl PrivateTopic {
    pub fn pause(&self) -> Option<Pause> {
        let epochs = self.epochs.load();
        if self.proven_epoch(&epochs).is_some() {
            Some(Pause::Outdated)
        } else if epochs.is_unconfirmed() {
            Some(Pause::Unconfirmed)
        } else if !epochs.disputed().is_empty() {
            Some(Pause::Disputed)
        } else if epochs.is_outdated() {
            Some(Pause::Outdated)
        } else if !self.is_recent() {
            Some(Pause::Expired)
        } else {
            None
        }
    }

    /// The number of a newer epoch of which this gateway has signed proof. Until it has that roster, it sends and signs
    /// nothing, whatever is confirmed.
    pub(super) fn proven_epoch(&self, epochs: &Epochs) -> Option<u64> {
        epochs.proven_epoch().max(self.keep.details().mailbox.proven_epoch(epochs))
    }

    pub fn is_confirmed(&self) -> bool {
        self.pause().is_none()
    }

    /// Whether this gateway may fetch from members. One that is back from a backup fetches the history while it is
    /// paused, unless it has proof that a member may be removed.
    pub fn may_request(&self) -> bool {
        matches!(self.pause(), None | Some(Pause::Unconfirmed))
    }

    /// Tells the pipeline whether the topic is paused, and whether it has its history.
    pub(super) fn report_progress(&self) {
        let is_catching_up = self.keep.details().is_catching_up;
        let epochs = self.epochs.load();
        let progress = TopicProgress {
            pause: self.shut_out().or(self.pause().map(Pause::text)),
            is_catching_up,
            is_unconfirmed: epochs.is_unconfirmed() || epochs.is_outdated(),
        };
        self.topics.set_progress(self.name(), progress);
    }

    /// Records a complete handshake.
    pub(super) async fn record_proof(
        self: &Arc<Self>,
        peer: MemberId,
        epoch: EpochId,
    ) -> Result<(), PrivateTopicError> {
        self.mark_seen([peer]);
        self.refusals.lock().record_acceptance(peer);
        let epochs = self.epochs.load_full();
        let previous = self.keep.details().epochs.insert(peer.to_string(), epoch.number);
        if previous != Some(epoch.number) {
            self.unsaved.notify_one();
        }
        if epochs.is_member(self.me) {
            self.met.lock().insert(peer);
        }
        if epochs.is_unconfirmed()
            && self.has_met_admin(&epochs)
            && epochs.is_confirmed_by(&self.met.lock())
        {
            let met = self.met.lock().clone();
            self.change(ChangeSource::Report, move |epochs, _| epochs.confirm_by(&met)).await?;
        }
        Ok(())
    }

    /// Other members may all be gateways of one person who was removed. If the admin is not known, it is among all.
    fn has_met_admin(&self, epochs: &Epochs) -> bool {
        let admin = self.keep.details().names.signer.clone();
        let met = self.met.lock();
        let mut listed =
            epochs.roster().into_iter().flat_map(|roster| roster.body().members.keys());

        met.iter().any(|member| member.to_string() == admin)
            || listed.all(|member| *member == self.me || met.contains(member))
    }

    /// Records what a member's mail says about its roster. Unlike a handshake, it confirms no restore.
    pub(super) fn record_contact(&self, Contact { member, at, epoch }: Contact) {
        // Each new letter counts, also one from a member whose clock is behind.
        self.end_absence(member);

        let seen_at = self.keep.seen().get(&member).copied().filter(|seen| *seen <= unix_now());
        let is_latest = seen_at.is_none_or(|seen_at| seen_at <= at);
        if is_latest {
            self.mark_seen_at([member], at);
        }
        if let Some(epoch) = epoch {
            let mut details = self.keep.details();
            let known = details.epochs.entry(member.to_string()).or_default();
            *known = if is_latest { epoch } else { epoch.max(*known) };
        }
        self.unsaved.notify_one();
    }

    /// Records that this gateway has all events of a peer.
    pub fn record_reconciled(&self, peer: &EndpointId) {
        if !self.is_confirmed() || !self.is_member(member(peer)) {
            return;
        }
        let mut details = self.keep.details();
        if details.is_catching_up {
            tracing::debug!(peer = %peer.fmt_short(), "the restored topic has caught up with a member");
            details.is_catching_up = false;
            self.unsaved.notify_one();
        }
    }

    /// Applies the operator's decision to go on. The outputs are empty, unless it is refused.
    pub(super) async fn confirm(
        self: &Arc<Self>,
        decision: Confirmation<MemberId>,
    ) -> Result<Vec<Output>, PrivateTopicError> {
        let Confirmation { remove, keep, is_caught_up, discards_newer } = decision;
        let (remove, keep) = (BTreeSet::from_iter(remove), BTreeSet::from_iter(keep));

        let lost_epoch = self.proven_epoch(&self.epochs.load()).filter(|_| discards_newer);
        let kept = keep.clone();
        let outputs = self
            .change_despite_proof(lost_epoch, ChangeSource::Command, move |epochs, moment| {
                match lost_epoch {
                    Some(lost_epoch) => epochs.confirm_beyond(lost_epoch, remove, &keep, moment),
                    None => epochs.confirm(remove, &keep, moment),
                }
            })
            .await?;
        if outputs.is_empty() {
            self.keep.details().confirmed_at = unix_now();
            // Without other members, no history can come.
            if is_caught_up || self.others().is_empty() {
                self.keep.details().is_catching_up = false;
            }
            self.keep.details().disputes.clear();
            if let Some(mailbox) = self.mailbox() {
                mailbox.keep_members(kept);
            }
            self.report_progress();
            self.changed.notify_one();
            self.save_details().await?;
        }
        Ok(outputs)
    }

    /// Whether this gateway, as an admin, has members to add to the roster. Only listed ones can confirm it.
    pub(super) fn must_list(&self) -> bool {
        let epochs = self.epochs.load();
        self.may_sign(&epochs) && epochs.admitted().next().is_some()
    }

    pub(super) fn may_sign(&self, epochs: &Epochs) -> bool {
        epochs.is_admin() && !epochs.is_unconfirmed() && self.proven_epoch(epochs).is_none()
    }

    /// When the roster expires, in Unix seconds. `None` if there is none, or no limit.
    pub fn valid_until(&self) -> Option<u64> {
        if self.max_roster_age_s == 0 {
            return None;
        }
        let issued_at = self.epochs.load().roster()?.header().issued_at;
        Some(issued_at.saturating_add(self.max_roster_age_s))
    }

    /// Whether the epoch is known to be the newest, so that events may be sent in it. A gateway that was away
    /// must not send them to a member that has been excluded since.
    fn is_recent(&self) -> bool {
        let now = unix_now();
        // Future times are limited too, so that a wrong clock extends the validity by at most `max_roster_age_s`.
        let is_recent = |at: u64| now.abs_diff(at) < self.max_roster_age_s;
        let epochs = self.epochs.load();
        let Some(roster) = epochs.roster() else { return true };
        if self.is_admin() || self.max_roster_age_s == 0 || is_recent(roster.header().issued_at) {
            return true;
        }
        let confirmed_at = self.keep.details().confirmed_at;
        if confirmed_at > 0 && is_recent(confirmed_at) {
            return true;
        }
        // Recently met members confirm it too. Only listed ones count, because an excluded member can admit
        // endpoints with an old invite.
        let listed = roster.body().members.keys();
        let others: Vec<_> = listed.filter(|member| **member != self.me).copied().collect();
        let seen = self.keep.seen();
        let recent =
            others.iter().filter_map(|member| seen.get(member)).filter(|at| is_recent(**at));
        recent.count() >= others.len().min(CONFIRMATIONS)
    }

    /// When this gateway, as an admin, should sign the roster again, in Unix seconds.
    pub fn renew_at(&self) -> Option<u64> {
        let epochs = self.epochs.load();
        if !self.may_sign(&epochs) {
            return None;
        }
        let issued_at = epochs.roster()?.header().issued_at;
        // Early, so that an admin can be offline for most of the roster's lifetime.
        let after = match self.max_roster_age_s {
            0 => RENEW_AFTER_S,
            max => max.div_ceil(4).min(RENEW_AFTER_S),
        };
        let now = unix_now();
        if issued_at <= now.saturating_add(after) {
            return Some(issued_at.saturating_add(after));
        }
        // Signed by a clock that was ahead. Counting from our last renewal keeps two admins with different
        // clocks from renewing in turns without a pause.
        let renewed_at = *self.renewed_at.lock();
        Some(if renewed_at > now { now } else { renewed_at.saturating_add(after).max(now) })
    }

    /// Records that this gateway has signed the roster again.
    pub fn record_renewal(&self) {
        *self.renewed_at.lock() = unix_now();
    }
}
