//! Decides what a member's letter says, and makes it.

use std::{collections::HashMap, sync::Arc};

use super::{
    Card, DAY_S, Mailbox, Report, Sending, has_passed,
    head::{Head, MAX_INLINE_MESSAGE_BYTES},
    inventory::Inventory,
    layout::Layout,
    marks::Mark,
    outgoing::{Content, Letter},
    parcel::{Parcel, PieceHash, RECORD_HEADER_BYTES},
    people::{People, PeopleDigest},
    saved::{Progress, is_plausible},
    target::{Importance, Target},
    topic_log::Backlog,
};
use crate::{
    Event, EventId,
    private::{
        MemberId,
        epochs::{Epochs, StepContext},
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
    message: Option<Message>,
    people: Option<People>,
    known_people: PeopleDigest,
    /// In the order of the log, with their sequence numbers.
    pub ids: Vec<EventId>,
    seqs: Vec<u64>,
    /// Events are left out for lack of space.
    pub is_full: bool,
    farewell: Option<Card>,
    /// The mailbox is being turned off, or the topic left.
    is_last: bool,
}

impl Outline {
    /// Whether it has something that the reader needs, beyond a report.
    fn has_news(&self) -> bool {
        !self.ids.is_empty() || self.message.is_some()
    }

    fn importance(&self) -> Importance {
        if self.has_news() {
            Importance::News
        } else if self.is_last {
            Importance::Last
        } else {
            Importance::Report
        }
    }

    pub fn is_allowed(&self, sending: Sending) -> bool {
        self.summary.sending == sending || sending == Sending::Events
    }
}

/// A letter that lacks only its events.
pub struct Draft {
    member: MemberId,
    outline: Outline,
    /// See [`super::outgoing::Outgoing::discoveries`].
    discoveries: u64,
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
            end: end.filter(|_| self.topic_sending() == Sending::Events && !self.is_turning_off()),
            inventory,
        })
    }

    fn outline(&self, member: MemberId, now: u64) -> Option<Outline> {
        let outgoing = &self.pairs.get(&member)?.outgoing;
        let progress = self.saved.progress.get(&member)?;
        let report = progress.report.as_ref();

        // The head of a mailbox that is turned off says nothing about rosters.
        let epochs = (!self.is_turning_off()).then_some(&self.situation.epochs);
        let newest_header = epochs.and_then(|epochs| self.newest_header(epochs));
        let position = report.map(|report| &report.roster);
        let message = epochs.and_then(|epochs| epochs.message_for(member, position));

        let people = self.people_for(member).filter(|_| !self.is_closing);
        let may_add = self.sending() == Sending::Events
            && !outgoing.is_direct(self.is_stopping, now)
            && !(message.is_some() && self.is_removal_unsent(member));

        // In a dispute, the roster of this head would let the reader pass the events on to a removed member.
        // An outdated roster is different: its proof pauses the reader.
        let is_disputed =
            !self.situation.epochs.disputed().is_empty() && !self.situation.epochs.is_outdated();
        let none = Backlog::default();
        let backlog = if self.is_turning_off() || is_disputed { &none } else { &outgoing.backlog };
        let message_bytes = message.as_ref().map_or(0, bytes_in_parcel);
        let selection = backlog.select(message_bytes, people.map(|one| one.json.len()), may_add);

        let first_omitted = outgoing.backlog.first_omitted(&selection);
        let end = first_omitted.map_or(self.log.as_ref()?.end, |seq| seq - 1);
        let summary = self.summary(member, Some(end), now)?;

        // A reader on 0.4.0 would drop the events of a letter whose head has a farewell.
        let are_known = report.is_some_and(|report| report.cards_digest == summary.cards_digest);
        let mut cards = if are_known { Vec::new() } else { self.shared_cards() };
        let is_last_with_events = self.is_leaving() && !selection.events.is_empty();
        let farewell = cards.pop_if(|card| is_last_with_events && card.member == self.me);

        Some(Outline {
            summary,
            cards,
            newest_header,
            message,
            people: people.filter(|_| selection.has_people).cloned(),
            known_people: progress.their_people,
            ids: selection.events.iter().map(|event| event.id).collect(),
            seqs: selection.events.iter().map(|event| event.seq).collect(),
            is_full: selection.is_full,
            farewell,
            is_last: self.is_closing,
        })
    }

    /// A proof is passed on, because the events in the box may be from that epoch. Their reader must pause too.
    fn newest_header(&self, epochs: &Epochs) -> Option<SignedHeader> {
        let proofs = [self.saved.newer_header, epochs.newer_header()].into_iter().flatten();
        let proofs = proofs.filter(|signed| epochs.is_behind_epoch(&signed.header));
        let newest = proofs.max_by_key(|signed| signed.header.place);
        newest.or_else(|| epochs.roster().map(Roster::signed_header))
    }

    /// Whether a member may lack a removal, and none of its relays has returned a head of the present epoch.
    fn is_removal_unsent(&self, member: MemberId) -> bool {
        self.may_lack_removal(member)
            && !self.boxes_at_relays_of(member).any(|one| self.has_head_of_present_epoch(one))
    }

    /// Returns how the box for a member should change, whatever the rate limit says.
    pub(super) fn due_change(&self, member: MemberId, now: u64) -> Option<Change> {
        let outgoing = &self.pairs.get(&member)?.outgoing;
        let outline = self.outline(member, now)?;
        let emptying = (!matches!(outgoing.content, Content::Nothing)).then_some(Change::Empty);

        // A neighbor needs no mail. But what is in the box stays until it has that, because the connection may end first.
        if outgoing.is_direct(self.is_stopping, now) {
            if outline.ids.is_empty() {
                return emptying;
            }
            if !matches!(outgoing.content, Content::Withdrawn) {
                return None;
            }
        }
        let has_heard_all =
            outline.people.is_none() && outgoing.has_reported(&outline.summary, now);
        if !outline.has_news() && has_heard_all {
            return emptying;
        }

        // Nothing can be written before a box is read, and a letter must know what is there.
        let is_written = outgoing.letter().is_some_and(|letter| {
            letter.outline == outline && !has_passed(DAY_S, letter.written_at, now)
        });
        if is_written || !self.boxes_for(member).any(|(_, one)| one.was_ever_read()) {
            return None;
        }
        let draft = Draft { member, outline, discoveries: outgoing.discoveries };
        Some(Change::Write(Box::new(draft)))
    }

    /// Makes the letter of a draft. `events` may have any order.
    pub fn on_loaded(
        &mut self,
        draft: Draft,
        events: Vec<Arc<Event>>,
        context: &mut StepContext<'_>,
    ) {
        let Draft { member, outline, discoveries } = draft;

        // The topic may have changed while the events were loaded.
        let is_valid = outline.summary.roster.hash == self.situation.epochs.position().hash
            && outline.summary.cards_digest == self.saved.cards.digest()
            && outline.is_allowed(self.sending());
        let outgoing = self.pairs.get_mut(&member).map(|pair| &mut pair.outgoing);
        let outgoing = outgoing.filter(|outgoing| is_valid && outgoing.discoveries == discoveries);
        let (Some(outgoing), Some(progress)) = (outgoing, self.saved.progress.get_mut(&member))
        else {
            return;
        };

        let report = progress.stamp(&outline.summary, context);
        outgoing
            .set_letter(make_letter(outline, report, events, &mut progress.layout), context.now);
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

fn make_letter(
    outline: Outline,
    report: Report,
    events: Vec<Arc<Event>>,
    layout: &mut Layout,
) -> Letter {
    let mut loaded = HashMap::<_, _>::from_iter(events.into_iter().map(|event| (event.id, event)));
    let outlined = outline.seqs.iter().zip(&outline.ids);
    let (seqs, events): (Vec<u64>, _) =
        outlined.filter_map(|(seq, id)| Some((*seq, loaded.remove(id)?))).unzip();
    let parcel = Parcel {
        message: outline.message.clone().filter(|message| !is_inline(message)),
        people: outline.people.as_ref().map(|people| people.json.clone()),
        known_people: Some(outline.known_people),
        events,
        farewell: outline.farewell.clone(),
    };

    let cut = layout.cut(&parcel.encode(&seqs));
    let head = Head {
        report,
        cards: outline.cards.clone(),
        newest_header: outline.newest_header,
        message: outline.message.clone().filter(is_inline),
        pieces: cut.pieces.iter().map(|piece| PieceHash::of(piece)).collect(),
        rest: cut.rest.clone(),
    };
    Letter {
        written_at: head.report.written_at,
        target: Target::of_letter(&head, &parcel, cut, outline.importance()),
        expires_at: parcel.events.iter().filter_map(|event| event.expires_at()).min(),
        outline,
    }
}
