//! What a mailbox keeps across restarts. It has no secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    Card, DAY_S,
    card::Cards,
    head::Report,
    inventory::ShortId,
    layout::Layout,
    marks::{Mark, Marks},
    notice::RemovalNotice,
    people::PeopleDigest,
};
use crate::{
    PublicKey,
    private::{MemberId, epochs::Epochs, roster::SignedHeader},
};

/// Must be saved in the same database as the events, and after those that it acknowledges. It may be saved late.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedMailbox {
    pub(super) cards: Cards,
    /// The last mail keys of the members whose card is a farewell.
    pub(super) former_keys: BTreeMap<MemberId, PublicKey>,
    /// The mailbox is off because another machine or a lost state of this gateway has turned it off.
    pub(super) was_turned_off_elsewhere: bool,
    /// The mailbox was turned on, and no member has reported the cards with that yet.
    pub(super) is_unannounced: bool,
    /// The relays that the operator has named, as long as they are in use. They need no address check.
    pub(super) chosen_relays: BTreeSet<String>,
    /// Relays of an earlier card. They are read until all members have the present one, or for 30 days from this
    /// Unix time on. Otherwise two members that move at the same time would never hear of it.
    pub(super) former_relays: BTreeMap<String, u64>,
    /// The boxes that may have mail, so that they are blanked when they are no longer needed.
    pub(super) used_boxes: Vec<UsedBox>,
    /// A valid header from mail that was ahead of the roster.
    pub(super) newer_header: Option<SignedHeader>,
    /// The epoch of a signed notice in a box that this gateway writes, if that was ahead of the roster.
    pub(super) newer_epoch: u64,
    /// The last entry of the gateway's journal after which the members were asked for all events again.
    pub(super) last_refetch: u64,
    /// The store's repair deletes this field by its name.
    pub(super) progress: BTreeMap<MemberId, Progress>,
}

impl SavedMailbox {
    /// The members whose cards are known.
    pub fn card_holders(&self) -> impl Iterator<Item = MemberId> {
        self.cards.all().iter().map(|card| card.member)
    }

    /// Whether mail has proven that there is a newer epoch. It may have removed a member, so nothing may be sent.
    pub fn proves_newer_roster(&self, epochs: &Epochs) -> bool {
        self.proven_epoch(epochs).is_some()
    }

    /// The number of that epoch.
    pub fn proven_epoch(&self, epochs: &Epochs) -> Option<u64> {
        epochs.roster()?;
        let header = self.newer_header.filter(|signed| epochs.is_behind_epoch(&signed.header));
        let by_header = header.map(|signed| signed.header.place.epoch);
        let by_notice = Some(self.newer_epoch).filter(|epoch| *epoch > epochs.epoch_number());
        by_header.max(by_notice)
    }

    /// Takes over the proofs of an earlier state of the same topic, as after leaving it and joining again.
    pub fn keep_proofs_of(&mut self, earlier: &Self) {
        let headers = self.newer_header.into_iter().chain(earlier.newer_header);
        self.newer_header = headers.max_by_key(|signed| signed.header.place);
        self.newer_epoch = self.newer_epoch.max(earlier.newer_epoch);
    }

    /// Whether the box for a member says that it was removed in an epoch that this gateway lacks. Only a lost state of
    /// this gateway or the member itself can have written that. The member gets no mail until the operator keeps it.
    pub fn was_told_of_removal(&self, member: MemberId, epochs: &Epochs) -> bool {
        let progress = self.progress.get(&member);
        progress.is_some_and(|with| with.told_epoch > with.kept_epoch.max(epochs.epoch_number()))
    }

    /// The member that has written that this gateway was removed. A notice with the admin's signature comes first.
    pub fn removal_notice(&self, epochs: &Epochs) -> Option<(MemberId, RemovalNotice)> {
        let notices =
            self.progress.iter().filter_map(|(member, with)| Some((*member, with.removal?)));
        // A gateway with a later epoch was invited again.
        let valid = notices.filter(|(_, notice)| notice.epoch > epochs.epoch_number());
        valid.max_by_key(|(_, notice)| notice.is_signed)
    }

    /// Whether a member has said that it has left the topic.
    pub fn has_left(&self, member: MemberId) -> bool {
        self.cards.of(member).is_some_and(Card::is_farewell)
    }

    /// Deletes all marks and receipts, because they belong to another state of the events.
    pub fn forget_progress(&mut self) {
        self.progress.clear();
    }
}

/// One box at one relay.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct BoxAddress {
    pub relay: String,
    /// The other member of the pair, and its mail key.
    pub member: MemberId,
    pub key: PublicKey,
    /// This gateway is the writer.
    pub is_outbound: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UsedBox {
    pub address: BoxAddress,
    /// Since when it is no longer needed, in Unix seconds.
    pub retired_at: Option<u64>,
}

/// How far the mail with one member has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    pub marks: Marks,
    /// The `written_at` of the last report for the member.
    pub written_at: u64,
    /// The member's log has been processed up to here.
    pub receipt: Option<Mark>,
    /// The `written_at` of the last letter that was collected.
    pub collected_at: u64,
    /// All its records were taken. Version 0.4.0 has skipped some.
    pub is_collected_whole: bool,
    /// The member's newest report. It outlasts its head.
    pub report: Option<Report>,
    /// The events that came with that report.
    pub received: BTreeSet<ShortId>,
    /// The `written_at` of the last report with which this gateway had all that the member had.
    pub complete_at: Option<u64>,
    /// The newest version of this gateway's card that the member has reported.
    pub known_card: u64,
    /// The introduction of this gateway that the member has, and that of the member that this gateway has.
    pub my_people: PeopleDigest,
    pub their_people: PeopleDigest,
    /// The member has written that this gateway was removed.
    pub removal: Option<RemovalNotice>,
    /// The epoch of a notice in the box for the member, by which a lost state of this gateway has told it of its removal.
    pub told_epoch: u64,
    /// The operator has kept the member despite the notices up to this epoch.
    pub kept_epoch: u64,
    pub layout: Layout,
}

impl Progress {
    /// The member has processed this gateway's log up to here.
    pub fn collected_seq(&self) -> u64 {
        let receipt = self.report.as_ref().and_then(|report| report.receipt);
        receipt.and_then(|mark| self.marks.seq_of(mark)).unwrap_or(0)
    }

    /// Letters up to this `written_at` are not read again.
    pub fn done_until(&self) -> u64 {
        self.collected_at.saturating_sub(u64::from(!self.is_collected_whole))
    }

    /// Saves a report unless a later one is saved. Returns whether it is new.
    pub fn take_report(&mut self, report: &Report, now: u64) -> bool {
        let is_later = |saved: &Report| supersedes(report.written_at, saved.written_at, now);
        if self.report.as_ref().is_some_and(|saved| saved == report || !is_later(saved)) {
            return false;
        }
        self.report = Some(report.clone());
        self.received.clear();
        // A member that writes letters again has taken its claim back.
        self.removal.take_if(|notice| !notice.is_signed && report.written_at > notice.seen_at);
        true
    }

    /// Advances the receipt after all events that came with a report are settled. Returns whether this gateway
    /// now has all that the member had when it wrote the report.
    pub fn acknowledge(&mut self, report: &Report, now: u64) -> bool {
        let is_newest = self.report.as_ref() == Some(report);
        let fits = report.basis.is_none_or(|basis| self.marks.is_current(basis));
        if !is_newest || !fits || report.end.is_none() {
            return false;
        }
        self.receipt = report.end;

        let is_complete = report.end == Some(report.state);
        if is_complete {
            // A clock that is ahead must not vouch for the time that follows.
            self.complete_at = Some(report.written_at.min(now));
        }
        is_complete && report.basis.is_some()
    }

    /// Whether the member's newest report shows that it has more than came with it.
    pub fn is_partial(&self) -> bool {
        let report = self.report.as_ref();
        report.is_some_and(|report| report.end.is_some_and(|end| end != report.state))
    }
}

/// Whether another clock can have shown this time. One from far in the future must not outrank all later ones.
pub(super) fn is_plausible(time: u64, now: u64) -> bool {
    time <= now.saturating_add(DAY_S)
}

/// Whether a report with the `written_at` of `new` replaces one with that of `old`.
pub(super) fn supersedes(new: u64, old: u64, now: u64) -> bool {
    new > old || new < old && !is_plausible(old, now)
}
