//! What passes between members and relays.

use super::{
    super::{
        Action, Request,
        encoding::Encoded,
        head::Head,
        keys::{BoxKeys, Identity},
        parcel::{Parcel, Pieces},
    },
    gateway::Gateway,
    relay::Mood,
    world::{RELAYS, World},
};
use crate::Event;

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
        if let Action::Write(event) = &request.action {
            if !self.gateways[at].mailbox(now).may_write(&request, now) {
                return;
            }
            self.check_write(at, event);
        }
        let relay = self.relays.get_mut(url).unwrap();
        let answer = relay.answer(&request.action, self.now);
        if let Action::Write(event) = &request.action
            && relay.mood != Mood::Down
        {
            self.push(url, event);
        }
        self.gateways[at].mailbox(now).on_answer(request, answer, now);
    }

    /// Nothing goes to a member that the writer has removed, and no note that it has deleted goes anywhere.
    fn check_write(&self, at: usize, event: &Event) {
        if event.content.is_empty() {
            return;
        }
        let disk = &self.gateways[at].disk;
        let mut readers = (0..self.gateways.len()).filter(|reader| *reader != at);
        let opened =
            readers.find_map(|reader| Some((reader, self.box_keys(at, reader).open(event)?)));
        let (reader, slot) = opened.expect("it writes only its own boxes");
        assert!(disk.epochs.is_member(self.id(reader)), "{at} writes to a removed member");
        let content = slot.content.unwrap();
        let text = String::from_utf8_lossy(&content);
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

    fn box_keys(&self, writer: usize, reader: usize) -> BoxKeys {
        let key = self.identity(writer).mail_key();
        self.identity(reader).box_keys(key, self.id(writer), self.id(reader)).unwrap()
    }

    /// Opens a box with its reader's key. `None` if it has no whole letter.
    pub fn parcel(&self, writer: usize, reader: usize, url: &str) -> Option<Parcel> {
        let keys = self.box_keys(writer, reader);
        let mut head = None;
        let mut pieces = Pieces::default();
        for slot in self.relays[url].events.values().filter_map(|event| keys.open(event)) {
            match slot.content {
                Some(content) if slot.slot == 0 => head = Head::decode(&content).ok(),
                Some(content) => pieces.insert(slot.slot, content, None),
                None => {}
            }
        }
        pieces.unpack(&head?)?.ok()
    }
}
