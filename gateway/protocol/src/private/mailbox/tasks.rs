//! What the caller must do with the topic and its store, in the order in which it must be done.

use std::sync::Arc;

use super::{
    Draft, Mailbox,
    compose::Change,
    has_passed,
    head::{Head, Report},
    incoming::Received,
    inventory::ShortId,
    outgoing::Content,
    reading::READ_GRACE_S,
    saved::is_plausible,
};
use crate::{
    Event,
    private::{MemberId, epochs::Input, roster::SignedHeader},
};

pub enum Task {
    /// Make this step in the topic's epochs, and call [`Mailbox::on_applied`] once it is saved.
    Apply(LetterId, Box<Input>),
    /// Record this like a handshake, except that it confirms no restore.
    Record(Contact),
    /// Submit the events as if the member had sent them in a reconciliation, and call [`Mailbox::on_submitted`].
    Submit(Delivery),
    /// Load the events, and call [`Mailbox::on_loaded`].
    Load(Box<Draft>),
}

/// Identifies a letter that was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LetterId {
    /// The other member of the box.
    pub member: MemberId,
    written_at: u64,
    /// It is from this gateway's own box.
    is_rescued: bool,
}

impl LetterId {
    /// Whether an event is far in the future by the clocks of both members. Waiting for it would block the box.
    pub fn is_misdated(&self, event: &Event, now: u64) -> bool {
        !is_plausible(event.created_at, self.written_at.max(now))
    }
}

/// Says that a member knew no newer roster at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    pub member: MemberId,
    /// Unix seconds, never in the future.
    pub at: u64,
    /// The epoch of its roster, if that is on this gateway's chain.
    pub epoch: Option<u64>,
}

pub struct Delivery {
    pub letter: LetterId,
    /// They are not verified.
    pub events: Vec<Arc<Event>>,
}

impl Mailbox {
    /// Returns the next task, if there is one now. It is repeated until its result is reported.
    pub fn next_task(&mut self, now: u64) -> Option<Task> {
        if !self.has_read(now) {
            return None;
        }
        // All rosters come first, because one may remove the writer of another letter.
        if let Some(task) = self.next_message() {
            return Some(task);
        }
        while let Some(letter) = self.first_unapplied() {
            if let Some(contact) = self.apply_head(letter, now) {
                return Some(Task::Record(contact));
            }
        }
        while let Some(letter) = self.first_unopened() {
            self.open_parcel(letter, now);
        }
        // A new card leads to a box that is unread.
        if !self.has_read(now) {
            return None;
        }
        self.renew_card_if_unheard(now);
        self.next_delivery(now).map(Task::Submit).or_else(|| self.next_draft(now).map(Task::Load))
    }

    /// The letters that are not collected yet.
    fn letters(&self) -> impl Iterator<Item = (LetterId, &Received)> {
        self.pairs.iter().flat_map(|(&member, pair)| {
            pair.letters().map(move |(letter, is_rescued)| {
                (LetterId { member, written_at: letter.written_at(), is_rescued }, letter)
            })
        })
    }

    /// `None` if the letter has been replaced.
    fn letter_mut(&mut self, id: LetterId) -> Option<&mut Received> {
        let pair = self.pairs.get_mut(&id.member)?;
        let is_meant = |letter: &&mut Received| letter.written_at() == id.written_at;
        if id.is_rescued {
            pair.rescued.values_mut().find(is_meant)
        } else {
            pair.incoming.letters.iter_mut().find(is_meant)
        }
    }

    fn drop_letter(&mut self, id: LetterId) {
        let Some(pair) = self.pairs.get_mut(&id.member) else { return };
        if id.is_rescued {
            pair.rescued.retain(|_, letter| letter.written_at() != id.written_at);
        } else {
            pair.incoming.letters.retain(|letter| letter.written_at() != id.written_at);
        }
    }

    fn next_message(&mut self) -> Option<Task> {
        loop {
            let (letter, message) = self
                .letters()
                .find_map(|(letter, incoming)| Some((letter, incoming.message.clone()?)))?;
            match self.situation.epochs.input_of_mail(letter.member, message) {
                Some(input) => return Some(Task::Apply(letter, Box::new(input))),
                None => self.on_applied(letter),
            }
        }
    }

    pub fn on_applied(&mut self, letter: LetterId) {
        if let Some(incoming) = self.letter_mut(letter) {
            incoming.message = None;
        }
    }

    fn first_unapplied(&self) -> Option<LetterId> {
        self.letters().find(|(_, incoming)| !incoming.is_applied).map(|(letter, _)| letter)
    }

    /// Takes the header, the cards and the report of a head.
    fn apply_head(&mut self, letter: LetterId, now: u64) -> Option<Contact> {
        let incoming = self.letter_mut(letter)?;
        incoming.is_applied = true;
        let Head { report, cards, newest_header, .. } = incoming.head.clone();
        if letter.is_rescued && !incoming.is_whole() {
            self.drop_letter(letter);
        }

        if let Some(header) = newest_header {
            self.take_header(header);
        }
        self.take_cards(&cards, now);
        let member = letter.member;
        if letter.is_rescued || !self.take_report(member, &report, now) {
            return None;
        }
        let epochs = &self.situation.epochs;
        if epochs.is_behind(&report.roster) || !is_plausible(report.written_at, now) {
            return None;
        }
        let epoch = epochs.has_roster(report.roster.hash).then_some(report.roster.place.epoch);
        Some(Contact { member, at: report.written_at.min(now), epoch })
    }

    fn first_unopened(&self) -> Option<LetterId> {
        let mut letters = self.letters();
        letters.find(|(_, letter)| letter.is_whole() && !letter.is_opened).map(|(id, _)| id)
    }

    /// Takes the records of a parcel that are no events.
    fn open_parcel(&mut self, id: LetterId, now: u64) {
        let Some(letter) = self.letter_mut(id) else { return };
        letter.is_opened = true;
        let Some(parcel) = &mut letter.parcel else { return };
        let (people, known_people) = (parcel.people.take(), parcel.known_people);
        if let Some(farewell) = parcel.farewell.take() {
            self.take_cards(&[farewell], now);
        }

        // A later letter or a meeting knows better.
        let Some(progress) = self.saved.progress.get_mut(&id.member) else { return };
        let reported_at = progress.report.as_ref().map(|report| report.written_at);
        if !id.is_rescued && reported_at == Some(id.written_at) {
            progress.my_people = known_people.unwrap_or(progress.my_people);
            self.received_people.extend(people.map(|json| (id.member, json)));
        }
    }

    /// Remembers a header that is ahead of the epoch, and of the one remembered so far.
    fn take_header(&mut self, signed: SignedHeader) {
        let is_newest =
            |known: SignedHeader| known.header.place <= signed.header.place && known != signed;
        if self.situation.epochs.is_behind_epoch(&signed.header)
            && self.saved.newer_header.is_none_or(is_newest)
            && signed.is_valid(&self.identity.topic)
        {
            self.saved.newer_header = Some(signed);
            self.rewrite_all();
        }
    }

    /// Returns whether the report is new.
    pub(super) fn take_report(&mut self, member: MemberId, report: &Report, now: u64) -> bool {
        let progress = self.saved.progress.get_mut(&member);
        if !progress.is_some_and(|progress| progress.take_report(report, now)) {
            return false;
        }
        self.update_backlog(member);
        if report.cards_digest == self.saved.cards.digest() {
            self.saved.is_unannounced = false;
            if !self.knows_own_card(member) {
                self.plan(now);
            }
        }
        if report.has_gaps {
            let boxes = self.boxes.iter_mut().filter(|(address, _)| address.member == member);
            boxes.for_each(|(_, relay_box)| relay_box.read_again());
        }
        true
    }

    /// A letter from another chain of rosters waits, as its writer would in a handshake. Otherwise this gateway
    /// could pass its events on to a member whose removal only the writer knows.
    pub(super) fn next_delivery(&self, now: u64) -> Option<Delivery> {
        self.letters().find_map(|(id, letter)| {
            let parcel = letter.parcel.as_ref().filter(|_| letter.is_due(now))?;

            // An earlier letter is taken only if no relay has the pieces of the newest.
            let is_due = id.is_rescued
                || self.situation.epochs.has_roster(letter.head.report.roster.hash)
                    && !self.awaits_pieces(id.member, now);
            is_due.then(|| Delivery { letter: id, events: parcel.events.clone() })
        })
    }

    /// Takes the result of a delivery: whether each event is committed or refused for good. Returns whether this
    /// gateway now has all that the member had when it wrote.
    pub fn on_submitted(&mut self, letter: LetterId, is_settled: bool, now: u64) -> bool {
        let Some(incoming) = self.letter_mut(letter) else { return false };
        let report = incoming.head.report.clone();
        let events = incoming.parcel.iter().flat_map(|parcel| &parcel.events);
        let ids = events.map(|event| ShortId::of(&event.id)).collect();
        if is_settled {
            self.drop_letter(letter);
        } else {
            incoming.postponed_at = Some(now);
        }
        if letter.is_rescued {
            return false;
        }

        let Some(progress) = self.saved.progress.get_mut(&letter.member) else { return false };
        if progress.report.as_ref() == Some(&report) {
            progress.received = ids;
        }
        let mut is_complete = false;
        if is_settled {
            progress.collected_at = letter.written_at;
            progress.is_collected_whole = true;
            is_complete = progress.acknowledge(&report, now);
        }
        self.update_backlog(letter.member);
        is_complete
    }

    fn next_draft(&mut self, now: u64) -> Option<Box<Draft>> {
        // Otherwise each parcel that completes after the start would cause a round of letters.
        let first_read_at = *self.first_read_at.get_or_insert(now);
        let awaits_pieces = self.pairs.keys().any(|member| self.awaits_pieces(*member, now));
        if awaits_pieces && !has_passed(READ_GRACE_S, first_read_at, now) {
            return None;
        }
        for member in Vec::from_iter(self.active_pairs().map(|(member, _)| member)) {
            let Some(change) = self.due_change(member, now) else { continue };
            let outgoing = &mut self.pairs.get_mut(&member)?.outgoing;
            match change {
                Change::Empty => outgoing.content = Content::Nothing,
                Change::Write(draft) if !outgoing.is_rate_limited(now) => return Some(draft),
                Change::Write(_) => {}
            }
        }
        None
    }
}
