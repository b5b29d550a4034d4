//! Decides what a member's letter says, and makes it.

use std::{collections::HashMap, sync::Arc};

use zeroize::Zeroizing;

use super::{
    Card, DAY_S, Mailbox, Report, Sending,
    encoding::Encoded,
    has_passed,
    head::{Head, MAX_INLINE_MESSAGE_BYTES},
    inventory::Inventory,
    marks::Mark,
    outgoing::{Content, Letter},
    parcel::{Parcel, PieceHash, RECORD_HEADER_BYTES},
    saved::{Progress, is_plausible},
    topic_log::Selection,
};
use crate::{
    Event, EventId,
    private::{
        MemberId,
        epochs::StepContext,
        message::{Message, Position},
        roster::{Roster, SignedHeader},
    },
};

/// Of the earlier rosters in a position, a report names so many of the newest, and the oldest.
const NEWEST_LOCATOR_HASHES: usize = 2;

/// A report without its time, and with sequence numbers for its own marks. Equal ones need not be sent again.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Summary {
    sending: Sending,
    roster: Position,
    cards_digest: [u8; 8],
    has_gaps: bool,
    state: u64,
    receipt: Option<Mark>,
    basis: Option<Mark>,
    end: Option<u64>,
    inventory: Inventory,
}

/// All that a letter says, with ids for its events.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Outline {
    summary: Summary,
    cards: Vec<Card>,
    newest_header: Option<SignedHeader>,
    pub message: Option<Message>,
    pub ids: Vec<EventId>,
}

impl Outline {
    /// Whether it has something that the reader needs, beyond a report.
    pub fn has_news(&self) -> bool {
        !self.ids.is_empty() || self.message.is_some()
    }

    /// Whether it is the last letter of a mailbox that is turned off.
    pub fn is_farewell(&self) -> bool {
        self.newest_header.is_none()
    }

    /// Whether events are left out for lack of space.
    pub fn is_full(&self) -> bool {
        self.summary.end.is_some_and(|end| end < self.summary.state)
    }

    pub fn is_allowed(&self, sending: Sending) -> bool {
        self.summary.sending == sending || sending == Sending::Events
    }
}

/// A letter that lacks only its events.
pub struct Draft {
    member: MemberId,
    outline: Outline,
}

impl Draft {
    /// The events to load. The caller leaves out those that it would not send on a direct stream.
    pub fn ids(&self) -> &[EventId] {
        &self.outline.ids
    }
}

/// What should happen to the content of a box.
pub(super) enum Change {
    Empty,
    Write(Box<Draft>),
}

impl Mailbox {
    /// Summarizes the state for a parcel that has all that the member lacks up to `end`.
    pub(super) fn summary(&self, member: MemberId, end: Option<u64>, now: u64) -> Option<Summary> {
        let log = self.log.as_ref()?;
        let progress = self.saved.progress.get(&member)?;
        let sending = self.sending();
        let mut roster = self.situation.epochs.position();
        let oldest = roster.locator.pop();
        roster.locator.truncate(NEWEST_LOCATOR_HASHES);
        roster.locator.extend(oldest);
        // It would only make each head longer: a member with a card is admitted already.
        roster.admission = None;
        let inventory = match sending {
            Sending::Paused => Inventory::default(),
            Sending::Events | Sending::OnlyIds => log.inventory.clone(),
        };
        Some(Summary {
            sending,
            roster,
            cards_digest: self.saved.cards.digest(),
            has_gaps: self.missing_pieces(member, now) > 0,
            state: log.end,
            receipt: progress.receipt,
            basis: progress.report.as_ref().map(|report| report.state),
            end: end.filter(|_| sending == Sending::Events),
            inventory,
        })
    }

    fn outline(&self, member: MemberId, now: u64) -> Option<Outline> {
        let backlog = &self.pairs.get(&member)?.outgoing.backlog;
        let report = self.saved.progress.get(&member)?.report.as_ref();
        // A farewell says nothing about rosters.
        let epochs = Some(&self.situation.epochs).filter(|_| !self.is_closing);
        let newest_header = epochs.and_then(|epochs| epochs.roster()).map(Roster::signed_header);
        let position = report.map(|report| &report.roster);
        let message = epochs.and_then(|epochs| epochs.message_for(member, position));
        let Selection { ids, first_omitted } = match self.sending() {
            Sending::Events => backlog.select(message.as_ref().map_or(0, bytes_in_parcel)),
            Sending::OnlyIds | Sending::Paused => Selection::default(),
        };
        let end = first_omitted.map_or(self.log.as_ref()?.end, |seq| seq - 1);
        let summary = self.summary(member, Some(end), now)?;
        let are_known = report.is_some_and(|report| report.cards_digest == summary.cards_digest);
        let cards = if are_known { Vec::new() } else { self.shared_cards() };
        Some(Outline { summary, cards, newest_header, message, ids })
    }

    /// Returns how the box for a member should change, whatever the rate limit says.
    pub(super) fn due_change(&self, member: MemberId, now: u64) -> Option<Change> {
        let outgoing = &self.pairs.get(&member)?.outgoing;
        let outline = self.outline(member, now)?;
        let emptying = (!matches!(outgoing.content, Content::Nothing)).then_some(Change::Empty);
        if outgoing.is_direct(self.is_stopping, now) {
            // What is in the box stays while the member lacks events, because the connection may end first.
            let is_withdrawn = matches!(outgoing.content, Content::Withdrawn);
            return emptying.filter(|_| outline.ids.is_empty() || is_withdrawn);
        }
        if !outline.has_news() && outgoing.has_reported(&outline.summary, now) {
            return emptying;
        }
        let is_written = outgoing.letter().is_some_and(|letter| {
            letter.outline == outline && !has_passed(DAY_S, letter.written_at, now)
        });
        if is_written {
            return None;
        }
        Some(Change::Write(Box::new(Draft { member, outline })))
    }

    /// Makes the letter of a draft. `events` may have any order.
    pub fn on_loaded(
        &mut self,
        draft: Draft,
        mut events: Vec<Arc<Event>>,
        context: &mut StepContext<'_>,
    ) {
        let Draft { member, outline } = draft;
        // The topic may have changed while the events were loaded.
        let is_valid = outline.summary.roster.hash == self.situation.epochs.position().hash
            && outline.summary.cards_digest == self.saved.cards.digest()
            && outline.is_allowed(self.sending());
        let Some(progress) = self.saved.progress.get_mut(&member).filter(|_| is_valid) else {
            return;
        };
        let report = progress.stamp(&outline.summary, context);
        let places = HashMap::<_, usize>::from_iter(outline.ids.iter().zip(0..));
        events.sort_by_key(|event| places.get(&event.id).copied());
        let letter = make_letter(outline, report, events);
        if let Some(pair) = self.pairs.get_mut(&member) {
            pair.outgoing.set_letter(letter, context.now);
        }
    }
}

impl Progress {
    /// Makes a report of a summary, with marks and a time after that of the previous one.
    pub(super) fn stamp(&mut self, summary: &Summary, context: &mut StepContext<'_>) -> Report {
        let next = self.written_at.saturating_add(1);
        let now = context.now;
        self.written_at = if is_plausible(next, now) { next.max(now) } else { now };
        let last_receipt = self.report.as_ref().and_then(|report| report.receipt);
        Report {
            written_at: self.written_at,
            roster: summary.roster.clone(),
            cards_digest: summary.cards_digest,
            has_gaps: summary.has_gaps,
            state: self.marks.issue(summary.state, last_receipt, context),
            receipt: summary.receipt,
            basis: summary.basis,
            end: summary.end.map(|end| self.marks.issue(end, last_receipt, context)),
            inventory: summary.inventory.clone(),
        }
    }
}

fn is_inline(message: &Message) -> bool {
    message.encode().len() <= MAX_INLINE_MESSAGE_BYTES
}

fn bytes_in_parcel(message: &Message) -> usize {
    if is_inline(message) { 0 } else { RECORD_HEADER_BYTES + message.encode().len() }
}

fn make_letter(outline: Outline, report: Report, events: Vec<Arc<Event>>) -> Letter {
    let written_at = report.written_at;
    let parcel = Parcel { message: outline.message.clone().filter(|one| !is_inline(one)), events };
    let (pieces, rest) = parcel.cut();
    let head = Head {
        report,
        cards: outline.cards.clone(),
        newest_header: outline.newest_header,
        message: outline.message.clone().filter(is_inline),
        pieces: pieces.iter().map(|piece| PieceHash::of(piece)).collect(),
        rest,
    };
    let contents = [Zeroizing::new(head.encode())].into_iter().chain(pieces);
    Letter {
        outline,
        written_at,
        slots: contents.map(|content| (PieceHash::of(&content), content)).collect(),
        events: parcel.events.iter().map(|event| event.id).collect(),
        expires_at: parcel.events.iter().filter_map(|event| event.expires_at()).min(),
    }
}
