//! What passes between members and relays.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use super::{
    super::{
        Action, Request,
        encoding::Encoded,
        keys::{BoxKeys, Identity, OpenedSlot},
        notice::Notice,
        parcel::{Parcel, Piece, open_letter},
    },
    gateway::Gateway,
    world::{RELAYS, World},
};
use crate::{Event, EventId};

/// The keys and slots that the checks have needed. Deriving and verifying them at each write would take most of the time.
#[derive(Default)]
pub(super) struct OpenedBoxes {
    keys: RefCell<BTreeMap<(usize, usize), Rc<BoxKeys>>>,
    slots: RefCell<BTreeMap<EventId, Option<Rc<OpenedSlot>>>>,
}

impl World {
    /// Does one task, introduction or request of a running gateway. Returns whether there was one.
    pub fn work(&mut self, at: usize) -> bool {
        if let Some((url, request)) = self.gateways[at].in_flight.take() {
            self.perform(at, url, request);
            return true;
        }
        if self.with(at, Gateway::do_task) || self.report_to_neighbor(at) {
            return true;
        }
        let first = self.dice.below(RELAYS.len());
        let mut urls = RELAYS.iter().cycle().skip(first).take(RELAYS.len());
        urls.any(|url| self.request(at, url))
    }

    /// Does all that a running gateway can do now if only this relay answers.
    pub fn work_at(&mut self, at: usize, url: &str) {
        while self.with(at, Gateway::do_task) || self.request(at, url) {}
    }

    pub fn next_request(&mut self, at: usize, url: &str) -> Option<Request> {
        self.with(at, |gateway, context| gateway.mailbox(context.now).next_request(url, context))
    }

    /// Does the next request at one relay. Returns whether there was one.
    fn request(&mut self, at: usize, url: &str) -> bool {
        self.next_request(at, url).map(|request| self.perform(at, url, request)).is_some()
    }

    fn perform(&mut self, at: usize, url: &str, request: Request) {
        let now = self.clock(at);
        let mut promise = None;
        if let Action::Write(event) = &request.action {
            if !self.gateways[at].mailbox(now).may_write(&request, now) {
                return;
            }
            self.check_write(at, event);
            promise =
                self.reader_of(at, event).map(|reader| (reader, self.readable(at, reader, url)));
        }

        let answer = self.relays.get_mut(url).unwrap().answer(&request.action, self.now);
        if let Some((reader, before)) = promise {
            self.check_promise(at, reader, url, &before);
        }
        if let Action::Write(event) = &request.action
            && answer.is_ok()
        {
            self.push(url, event);
        }
        self.gateways[at].mailbox(now).on_answer(request, answer, now);
    }

    /// The reader of the box to which an event of this writer belongs.
    fn reader_of(&self, writer: usize, event: &Event) -> Option<usize> {
        let mut readers = (0..self.gateways.len()).filter(|reader| *reader != writer);
        readers.find(|reader| self.box_keys(writer, *reader).author() == event.pubkey)
    }

    /// Only a notice goes to a member that the writer has removed, and no note that it has deleted goes anywhere.
    fn check_write(&self, at: usize, event: &Event) {
        if event.content.is_empty() {
            return;
        }
        let disk = &self.gateways[at].disk;
        let reader = self.reader_of(at, event).expect("it writes only its own boxes");
        let slot = self.open(at, reader, event).unwrap();
        let is_notice =
            matches!(Notice::decode(slot.content.as_ref().unwrap()), Ok(Notice::Removed { .. }));
        assert!(
            disk.epochs.is_member(self.id(reader)) != is_notice,
            "{at} writes to a removed member"
        );
        let text = String::from_utf8_lossy(slot.content.as_ref().unwrap());
        for id in &disk.deleted {
            assert!(!text.contains(&format!(r#""id":"{id}""#)), "{at} writes a deleted note");
        }
    }

    /// Delivers an event to the subscriptions at a relay.
    pub fn push(&mut self, url: &str, event: &Event) {
        for at in 0..self.gateways.len() {
            let now = self.clock(at);
            if let Some(mailbox) = &mut self.gateways[at].mailbox
                && mailbox.subscription(url).is_some_and(|filter| filter.matches(event))
            {
                mailbox.on_live_event(url, event, now);
            }
        }
    }

    pub fn identity(&self, at: usize) -> Identity {
        Identity::new(self.gateways[at].disk.epochs.topic().clone(), self.gateways[at].key.clone())
    }

    pub fn box_keys(&self, writer: usize, reader: usize) -> Rc<BoxKeys> {
        let derive = || {
            let key = self.identity(writer).mail_key();
            Rc::new(self.identity(reader).box_keys(key, self.id(writer), self.id(reader)).unwrap())
        };
        self.opened.keys.borrow_mut().entry((writer, reader)).or_insert_with(derive).clone()
    }

    fn open(&self, writer: usize, reader: usize, event: &Event) -> Option<Rc<OpenedSlot>> {
        let keys =
            Some(self.box_keys(writer, reader)).filter(|keys| keys.author() == event.pubkey)?;
        let open = || keys.open(event).map(Rc::new);
        self.opened.slots.borrow_mut().entry(event.id).or_insert_with(open).clone()
    }

    /// The slots of a box that are not blank, by their numbers.
    pub fn slots(&self, writer: usize, reader: usize, url: &str) -> BTreeMap<u8, Piece> {
        let events = self.relays[url].events.values().filter(|event| !event.is_expired(self.now));
        let opened = events.filter_map(|event| self.open(writer, reader, event));
        opened.filter_map(|slot| Some((slot.slot, slot.content.clone()?))).collect()
    }

    /// Opens a box with its reader's key. `None` if it has no whole letter.
    pub fn parcel(&self, writer: usize, reader: usize, url: &str) -> Option<Parcel> {
        open_letter(self.slots(writer, reader, url))?.1
    }
}
