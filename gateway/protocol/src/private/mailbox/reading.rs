//! Reads the boxes at this member's relays, and knows whether that is recent enough to act on.

use super::{
    Mailbox,
    encoding::Encoded,
    has_passed,
    head::Head,
    keys::{OpenedSlot, boxes_filter},
    notice::Notice,
    plan::OwnRelay,
    saved::Progress,
};
use crate::{Event, Filter, PublicKey, private::MemberId};

/// After the first answer, the other relays get this long. Otherwise a silent one would hold up all mail.
pub(super) const READ_GRACE_S: u64 = 4;
/// A write begins only if the heads were read this recently, because they may have a removal.
pub(super) const MAX_READ_AGE_S: u64 = 15;
/// The same at the moment of sending, after the connection and the relay's pace have taken their time.
pub(super) const MAX_READ_AGE_AT_SEND_S: u64 = 60;
/// Shorter than [`MAX_READ_AGE_S`], so that a long upload goes on without a break.
pub(super) const READ_AGAIN_AFTER_S: u64 = 10;
/// The heads are checked this long after a new subscription, because some relays cache answers for five minutes.
pub(super) const FIRST_CHECK_AFTER_S: u64 = 360;
pub(super) const CHECK_AFTER_S: u64 = 6 * 3_600;

impl Mailbox {
    pub(super) fn inbound_authors(&self) -> Vec<PublicKey> {
        self.pairs.values().map(|pair| pair.inbound_keys.author()).collect()
    }

    /// What to subscribe to at a relay, if it is one of this member.
    pub fn subscription(&self, relay: &str) -> Option<Filter> {
        // Only new events matter, but relays differ in what a limit of 0 means.
        let filter = Filter { limit: Some(1), ..boxes_filter(self.inbound_authors()) };
        self.own_relays.contains_key(relay).then_some(filter)
    }

    /// Must follow each attempt to subscribe, because events before it were missed.
    pub fn read_heads_again(&mut self, relay: &str) {
        if let Some(own) = self.own_relays.get_mut(relay) {
            own.read_at = None;
            own.check_at = None;
        }
    }

    /// Takes an event of the subscription. It is no evidence for the other boxes, because a relay may withhold events.
    pub fn on_live_event(&mut self, relay: &str, event: &Event, now: u64) {
        self.take_event(relay, event, now);
    }

    pub(super) fn take_event(&mut self, relay: &str, event: &Event, now: u64) {
        let opened = self.pairs.iter().find_map(|(member, pair)| {
            let slot = pair.inbound_keys.open(event)?;
            Some((pair.address(*member, relay, false), slot))
        });
        let Some((address, OpenedSlot { slot, content: Some(content), .. })) = opened else {
            return;
        };
        if !self.is_needed(&address) {
            return;
        }
        self.mark_used(&address);

        let member = address.member;
        let collected_at = self.saved.progress.get(&member).map_or(0, Progress::done_until);
        let Some(pair) = self.pairs.get_mut(&member) else { return };
        if slot > 0 {
            pair.incoming.insert_piece(slot, content);
        } else if let Ok(head) = Head::decode(&content) {
            pair.is_heard = true;
            pair.incoming.insert_head(head, collected_at, now);
        } else if let Ok(notice) = Notice::decode(&content) {
            pair.is_heard = true;
            self.take_notice(member, notice, now);
        }
    }

    /// The relays on this member's card.
    pub(super) fn present_relays(&self) -> impl Iterator<Item = (&String, &OwnRelay)> + Clone {
        self.own_relays.iter().filter(|(_, own)| !own.is_former)
    }

    /// Whether letters may be collected.
    pub(super) fn has_read(&self, now: u64) -> bool {
        self.has_read_within(u64::MAX, now)
    }

    /// Whether letters may be written: the heads were just read, and all are applied.
    pub(super) fn is_informed(&self, max_age_s: u64, now: u64) -> bool {
        self.has_read_within(max_age_s, now)
            && self.pairs.values().all(|pair| !pair.has_unapplied_head())
    }

    /// Whether one relay has answered in this time, and each other one has too, fails, or has had its grace.
    fn has_read_within(&self, max_age_s: u64, now: u64) -> bool {
        let answered_at =
            |own: &OwnRelay| own.read_at.filter(|at| !has_passed(max_age_s, *at, now));
        let mut relays = self.present_relays().map(|(_, own)| own);
        let Some(first_at) = relays.clone().filter_map(answered_at).min() else {
            return self.own_relays.is_empty();
        };
        relays.all(|own| {
            let is_slow =
                own.asked_at.is_some_and(|at| has_passed(READ_GRACE_S, at.max(first_at), now));
            answered_at(own).is_some() || own.backoff.is_failing(now) || is_slow
        })
    }

    /// Whether none of this member's relays can be read. Then nothing is written either.
    pub(super) fn is_cut_off(&self, now: u64) -> bool {
        let mut relays = self.present_relays();
        !self.own_relays.is_empty() && relays.all(|(_, own)| own.backoff.is_failing(now))
    }

    /// Whether pieces of a member's letter are missing that a relay may still return.
    pub(super) fn awaits_pieces(&self, member: MemberId, now: u64) -> bool {
        let Some(pair) = self.pairs.get(&member) else { return false };
        let mut relays = self.present_relays();
        pair.incoming.missing_pieces() > 0
            && relays
                .any(|(url, own)| !pair.incoming.has_asked(url) && !own.backoff.is_failing(now))
    }

    /// How many pieces of a member's letter are missing, once all relays were asked for them.
    pub(super) fn missing_pieces(&self, member: MemberId, now: u64) -> usize {
        let pair = self.pairs.get(&member).filter(|_| !self.awaits_pieces(member, now));
        pair.map_or(0, |pair| pair.incoming.missing_pieces())
    }
}
