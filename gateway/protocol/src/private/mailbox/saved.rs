//! What a mailbox keeps across restarts. It has no secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    DAY_S,
    card::Cards,
    head::Report,
    inventory::ShortId,
    marks::{Mark, Marks},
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

    /// Whether mail has proven that there is a newer roster. It may remove a member, so nothing may be sent.
    pub fn proves_newer_roster(&self, epochs: &Epochs) -> bool {
        self.newer_header.is_some_and(|signed| epochs.is_behind_header(&signed.header))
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
    /// The member's newest report. It outlasts its head.
    pub report: Option<Report>,
    /// The events that came with that report.
    pub received: BTreeSet<ShortId>,
}

impl Progress {
    /// The member has processed this gateway's log up to here.
    pub fn collected_seq(&self) -> u64 {
        let receipt = self.report.as_ref().and_then(|report| report.receipt);
        receipt.and_then(|mark| self.marks.seq_of(mark)).unwrap_or(0)
    }

    /// Saves a report unless a later one is saved. Returns whether it is new.
    pub fn take_report(&mut self, report: &Report, now: u64) -> bool {
        let is_later = |saved: &Report| supersedes(report.written_at, saved.written_at, now);
        if self.report.as_ref().is_some_and(|saved| saved == report || !is_later(saved)) {
            return false;
        }
        self.report = Some(report.clone());
        self.received.clear();
        true
    }

    /// Advances the receipt after all events that came with a report are settled. Returns whether this gateway
    /// now has all that the member had when it wrote the report.
    pub fn acknowledge(&mut self, report: &Report) -> bool {
        let is_newest = self.report.as_ref() == Some(report);
        let fits = report.basis.is_none_or(|basis| self.marks.is_current(basis));
        if !is_newest || !fits || report.end.is_none() {
            return false;
        }
        self.receipt = report.end;
        report.basis.is_some() && report.end == Some(report.state)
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
