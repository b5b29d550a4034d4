//! Says what each box should hold, and learns from the boxes what was sent before.

use std::collections::BTreeMap;

use super::{
    Mailbox,
    backoff::Backoff,
    encoding::Encoded,
    head::Head,
    incoming::Received,
    keys::OpenedSlot,
    notice::Notice,
    parcel::{Parcel, open_letter},
    plan::Pair,
    relay_box::RelayBox,
    saved::{BoxAddress, is_plausible},
    target::{Contents, EMPTY, Target},
};
use crate::private::MemberId;

impl Mailbox {
    /// What a box should hold. `None` if it stays as it is.
    pub(super) fn target_of(&self, address: &BoxAddress) -> Option<&Target> {
        if !address.is_outbound {
            return Some(&EMPTY);
        }
        let Some(pair) = self.active_pair(address.member).filter(|pair| pair.key == address.key)
        else {
            return Some(self.notices.get(&address.member).unwrap_or(&EMPTY));
        };

        // The boxes may have the only copies of these events, or the only trace of a removal.
        let was_told = self.saved.was_told_of_removal(address.member, &self.situation.epochs);
        if was_told || pair.rescued.values().any(Received::is_whole) {
            return None;
        }
        if self.is_needed(address) || self.awaits_move(address, pair) {
            return pair.outgoing.target();
        }
        Some(&EMPTY)
    }

    /// Whether a box at a former relay has an event that no present relay of its reader has yet.
    fn awaits_move(&self, address: &BoxAddress, pair: &Pair) -> bool {
        let stored = self.boxes.get(address).and_then(|relay_box| relay_box.stored.as_ref());
        let Some(stored) = stored.filter(|one| !one.events.is_empty() && !self.is_turning_off())
        else {
            return false;
        };
        let present =
            Vec::from_iter(self.boxes_at_relays_of(address.member).filter_map(RelayBox::readable));
        let has_moved = |id| present.iter().any(|there| there.events.contains(id));
        let mut waiting = pair.outgoing.backlog.events.iter().map(|event| &event.id);
        self.log.is_none() || waiting.any(|id| stored.events.contains(id) && !has_moved(id))
    }

    /// All boxes that this gateway writes for a member.
    pub(super) fn boxes_for(
        &self,
        member: MemberId,
    ) -> impl Iterator<Item = (&BoxAddress, &RelayBox)> {
        self.boxes
            .iter()
            .filter(move |(address, _)| address.member == member && address.is_outbound)
    }

    /// Those of them that are at the relays on the member's card.
    pub(super) fn boxes_at_relays_of(&self, member: MemberId) -> impl Iterator<Item = &RelayBox> {
        let pair = self.pairs.get(&member);
        let addresses = pair.into_iter().flat_map(move |pair| {
            pair.relays.iter().map(move |relay| pair.address(member, relay, true))
        });
        addresses.filter_map(|address| self.boxes.get(&address))
    }

    pub(super) fn has_head_of_present_epoch(&self, relay_box: &RelayBox) -> bool {
        let present = self.situation.epochs.publishes_in().map(|epoch| epoch.commitment);
        relay_box.stored.as_ref().is_some_and(|stored| stored.epoch == present)
    }

    /// Must follow each change of the backlog for a member, or of the head that one of its relays has returned.
    pub(super) fn update_sent(&mut self, member: MemberId) {
        let stored =
            Vec::from_iter(self.boxes_for(member).filter_map(|(_, one)| one.stored.clone()));
        if let Some(pair) = self.pairs.get_mut(&member) {
            pair.outgoing.set_sent(|id| stored.iter().any(|contents| contents.events.contains(id)));
        }
    }

    /// Takes all slots of a box.
    pub(super) fn on_box_read(
        &mut self,
        address: &BoxAddress,
        found: BTreeMap<u8, OpenedSlot>,
        now: u64,
    ) {
        let Some(relay_box) = self.boxes.get_mut(address) else { return };
        let filled = found.iter().filter_map(|(slot, one)| Some((*slot, one.content.clone()?)));
        let slots = BTreeMap::from_iter(filled);
        let notice = slots.get(&0).and_then(|content| Notice::decode(content).ok());
        let letter = open_letter(slots);
        let read_letter = |hash| match &letter {
            Some((head, parcel)) => Contents::of_letter(hash, head, parcel.as_ref()),
            None => Contents::without_letter(hash),
        };
        relay_box.on_read_all(&found, read_letter, now);

        if !address.is_outbound || !relay_box.has_mail() {
            return;
        }
        if self.is_needed(address) {
            self.mark_used(address);
        }
        if let Some(notice) = notice {
            self.take_own_notice(address.member, &notice);
        }
        if let Some((head, parcel)) = letter {
            self.rescue(address, head, parcel, now);
        }
    }

    /// Takes the letter in this gateway's own box, if it was written in a state that the gateway has lost.
    fn rescue(&mut self, address: &BoxAddress, head: Head, parcel: Option<Parcel>, now: u64) {
        let Some(pair) = self.pairs.get_mut(&address.member) else { return };
        let Some(progress) = self.saved.progress.get_mut(&address.member) else { return };
        let written_at = head.report.written_at;
        let is_own = progress.marks.seq_of(head.report.state).is_some();
        if is_own && written_at <= progress.written_at {
            return;
        }

        // The reader would take the next letter for an older one, if the clock was ahead then.
        if written_at >= progress.written_at && is_plausible(written_at, now) {
            progress.written_at = written_at;
            pair.outgoing.rewrite();
        }

        let is_same = |other: &Received| other.written_at() == written_at;
        if pair.rescued.values().any(|other| is_same(other) && other.is_whole()) {
            return;
        }
        pair.rescued.retain(|_, other| !is_same(other));
        let mut letter = Received::new(head);
        if let Some(mut parcel) = parcel {
            // With a known state only rosters and cards can be new. Its events may have been removed on purpose.
            if is_own {
                parcel.events.clear();
            }
            letter.set_parcel(parcel);
        }
        pair.rescued.insert(address.relay.clone(), letter);
    }

    /// Forgets the failure of a box that needs no further step, and the box itself if it is no longer needed.
    pub(super) fn finish_if_done(&mut self, address: &BoxAddress, now: u64) {
        let target = self.target_of(address);
        if self.boxes.get(address).is_none_or(|one| one.next_step(target, now).is_some()) {
            return;
        }
        let awaits_move =
            self.active_pair(address.member).is_some_and(|pair| self.awaits_move(address, pair));
        if target.is_some() && !awaits_move && !self.is_needed(address) {
            self.boxes.remove(address);
            self.saved.used_boxes.retain(|used| used.address != *address);
        } else if let Some(relay_box) = self.boxes.get_mut(address) {
            relay_box.backoff = Backoff::default();
        }
    }
}
