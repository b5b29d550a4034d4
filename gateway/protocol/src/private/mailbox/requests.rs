//! Chooses the next request to each relay, and takes the answers. A relay has one request in flight at most.

use super::{
    Mailbox, RelayError,
    backoff::Backoff,
    has_passed,
    keys::slots_filter,
    reading::{
        CHECK_AFTER_S, FIRST_CHECK_AFTER_S, MAX_READ_AGE_AT_SEND_S, MAX_READ_AGE_S,
        READ_AGAIN_AFTER_S,
    },
    relay_box::{RelayBox, Step},
    saved::BoxAddress,
};
use crate::{
    Event, Filter, PublicKey,
    private::{MemberId, epochs::StepContext},
};

pub struct Request {
    pub action: Action,
    relay: String,
    purpose: Purpose,
}

pub enum Action {
    /// Only a complete answer counts as one.
    Read(Filter),
    /// [`Mailbox::may_write`] must be checked right before the event is sent.
    Write(Box<Event>),
}

enum Purpose {
    Heads { authors: Vec<PublicKey> },
    Pieces { member: MemberId, head_count: u64 },
    Step { address: BoxAddress, step: Step },
}

/// The order in which the boxes at one relay are served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// A letter of a new epoch, which may remove a member.
    Epoch,
    /// Mail that must no longer wait there, and a letter that readers on 0.4.0 cannot open yet.
    Soon,
    Usual,
    /// Slots that the head no longer names.
    Cleanup,
}

impl Mailbox {
    /// Returns the next request to a relay, if there is one now.
    pub fn next_request(&mut self, relay: &str, context: &mut StepContext<'_>) -> Option<Request> {
        let request = self.choose_request(relay, context);
        if let Some(own) = self.own_relays.get_mut(relay) {
            own.asked_at = request.is_some().then_some(context.now);
        }
        request
    }

    fn choose_request(&mut self, relay: &str, context: &mut StepContext<'_>) -> Option<Request> {
        if !self.may_use_relays() {
            return None;
        }
        let now = context.now;
        let request = |action, purpose| Request { action, relay: relay.to_owned(), purpose };
        if self.must_read_heads(relay, now) {
            let authors = self.inbound_authors();
            let filter = slots_filter(authors.clone(), &[0]);
            return Some(request(Action::Read(filter), Purpose::Heads { authors }));
        }
        let next = self.next_step(relay, now);
        let is_urgent = next.as_ref().is_some_and(|(urgency, ..)| *urgency < Urgency::Usual);
        if !is_urgent && let Some((filter, purpose)) = self.pieces_to_read(relay, now) {
            return Some(request(Action::Read(filter), purpose));
        }
        let (_, address, step) = next?;
        let action = self.start_step(&address, &step, context)?;
        Some(request(action, Purpose::Step { address, step }))
    }

    fn must_read_heads(&self, relay: &str, now: u64) -> bool {
        let Some(own) = self.own_relays.get(relay) else { return false };
        if own.backoff.is_waiting(now) {
            return false;
        }
        let Some(read_at) = own.read_at else { return true };
        if own.check_at.is_some_and(|at| at <= now) {
            return true;
        }
        !own.is_former
            && has_passed(READ_AGAIN_AFTER_S, read_at, now)
            && self.due_steps(now).any(|(address, step)| self.sends_letter(address, &step))
    }

    fn pieces_to_read(&self, relay: &str, now: u64) -> Option<(Filter, Purpose)> {
        self.own_relays.get(relay)?.read_at?;
        self.pairs.iter().find_map(|(member, pair)| {
            let slots = pair.incoming.wanted_slots();
            if slots.is_empty() || !pair.incoming.may_ask(relay, now) {
                return None;
            }
            let filter = slots_filter(vec![pair.inbound_keys.author()], &slots);
            Some((
                filter,
                Purpose::Pieces { member: *member, head_count: pair.incoming.head_count },
            ))
        })
    }

    /// The next step of each box that is not in a backoff.
    pub(super) fn due_steps(&self, now: u64) -> impl Iterator<Item = (&BoxAddress, Step)> {
        let ready = self.boxes.iter().filter(move |(_, one)| !one.backoff.is_waiting(now));
        ready.filter_map(move |(address, relay_box)| {
            Some((address, relay_box.next_step(self.target_of(address), now)?))
        })
    }

    pub(super) fn sends_letter(&self, address: &BoxAddress, step: &Step) -> bool {
        matches!(step, Step::Write(_)) && !self.notices.contains_key(&address.member)
    }

    fn next_step(&self, relay: &str, now: u64) -> Option<(Urgency, BoxAddress, Step)> {
        let is_informed = self.is_informed(MAX_READ_AGE_S, now);
        self.due_steps(now)
            .filter(|(address, _)| address.relay == relay)
            .filter(|(address, step)| is_informed || !self.sends_letter(address, step))
            .map(|(address, step)| (self.urgency(address, &step), address.clone(), step))
            // Otherwise the first box would get all writes that a relay with a rate limit takes.
            .min_by_key(|(urgency, address, _)| (*urgency, self.boxes[address].head_accepted_at))
    }

    fn urgency(&self, address: &BoxAddress, step: &Step) -> Urgency {
        let relay_box = &self.boxes[address];
        let Some(target) = self.target_of(address) else { return Urgency::Usual };
        if target.slots.is_empty() || self.notices.contains_key(&address.member) {
            Urgency::Soon
        } else if self.may_lack_removal(address.member)
            && !self.has_head_of_present_epoch(relay_box)
        {
            Urgency::Epoch
        } else if matches!(step, Step::Blank(_)) {
            Urgency::Cleanup
        } else if relay_box.is_finishing(target) {
            Urgency::Soon
        } else {
            Urgency::Usual
        }
    }

    fn start_step(
        &mut self,
        address: &BoxAddress,
        step: &Step,
        context: &mut StepContext<'_>,
    ) -> Option<Action> {
        let content = match step {
            Step::Write(slot) => {
                self.mark_used(address);
                Some(self.target_of(address)?.content(*slot)?)
            }
            Step::ReadAll | Step::Check(_) | Step::Blank(_) => None,
        };

        let relay_box = self.boxes.get_mut(address)?;
        let authors = vec![relay_box.keys.author()];
        Some(match step {
            Step::ReadAll => Action::Read(slots_filter(authors, &RelayBox::all_slots())),
            Step::Check(slots) => Action::Read(slots_filter(authors, slots)),
            Step::Write(slot) | Step::Blank(slot) => {
                Action::Write(Box::new(relay_box.write(*slot, content, context)))
            }
        })
    }

    /// Whether the event of a request may still be sent. If not, the request is dropped without an answer.
    pub fn may_write(&self, request: &Request, now: u64) -> bool {
        let Purpose::Step { address, step } = &request.purpose else { return false };
        let (Some(relay_box), Some(target)) = (self.boxes.get(address), self.target_of(address))
        else {
            return false;
        };
        self.may_use_relays()
            && relay_box.is_wanted(step, target)
            && (!self.sends_letter(address, step) || self.is_informed(MAX_READ_AGE_AT_SEND_S, now))
    }

    /// Takes the events that a relay has returned. A write has none.
    pub fn on_answer(
        &mut self,
        request: Request,
        answer: Result<Vec<Event>, RelayError>,
        now: u64,
    ) {
        let Request { relay, purpose, .. } = request;
        if let Some(own) = self.own_relays.get_mut(&relay) {
            own.asked_at = None;
        }
        match purpose {
            Purpose::Heads { authors } => self.on_heads(&relay, &authors, answer, now),
            Purpose::Pieces { member, head_count } => {
                // After a failure, the pieces count as missing there. The box may be the cause, not the relay.
                for event in answer.unwrap_or_default() {
                    self.take_event(&relay, &event, now);
                }
                if let Some(pair) = self.pairs.get_mut(&member) {
                    pair.incoming.record_request(&relay, head_count, now);
                }
            }
            Purpose::Step { address, step } => self.on_step(&address, step, answer, now),
        }
    }

    fn on_heads(
        &mut self,
        relay: &str,
        authors: &[PublicKey],
        answer: Result<Vec<Event>, RelayError>,
        now: u64,
    ) {
        let has_all_boxes = self.inbound_authors().iter().all(|author| authors.contains(author));
        let Some(own) = self.own_relays.get_mut(relay) else { return };
        match answer {
            Ok(events) => {
                own.backoff = Backoff::default();
                own.read_at = has_all_boxes.then_some(now);
                own.check_at = Some(match own.check_at {
                    None => now + FIRST_CHECK_AFTER_S,
                    Some(at) if at <= now => now + CHECK_AFTER_S,
                    Some(at) => at,
                });
                for event in events {
                    self.take_event(relay, &event, now);
                }
            }
            Err(error) => {
                own.backoff.fail(error, now);
                own.read_at = None;
            }
        }
    }

    fn on_step(
        &mut self,
        address: &BoxAddress,
        step: Step,
        answer: Result<Vec<Event>, RelayError>,
        now: u64,
    ) {
        let stored = |mailbox: &Self| Some(mailbox.boxes.get(address)?.stored.as_ref()?.head);
        let is_read_all = step == Step::ReadAll;
        let head_before = stored(self);

        let Some(relay_box) = self.boxes.get_mut(address) else { return };
        let found = match answer {
            Ok(events) => relay_box.open(&events),
            Err(error) => return relay_box.backoff.fail(error, now),
        };
        match step {
            Step::Write(slot) | Step::Blank(slot) => relay_box.on_accepted(slot, now),
            Step::Check(slots) => relay_box.on_checked(&slots, &found, now),
            Step::ReadAll => self.on_box_read(address, found, now),
        }

        if is_read_all || stored(self) != head_before {
            self.update_sent(address.member);
        }
        self.finish_if_done(address, now);
    }

    /// Records that the connection to a relay was lost. The relay may have lost mail too.
    pub fn on_disconnected(&mut self, relay: &str) {
        self.read_heads_again(relay);
        let boxes = self.boxes.iter_mut().filter(|(address, _)| address.relay == relay);
        boxes.for_each(|(_, relay_box)| relay_box.read_again());
    }

    /// Reads everything again and ends all backoffs: after sleep, a change of the network, or on request.
    pub fn check_again(&mut self) {
        for own in self.own_relays.values_mut() {
            own.read_at = None;
        }
        for relay_box in self.boxes.values_mut() {
            relay_box.read_again();
        }
        for pair in self.pairs.values_mut() {
            pair.incoming.ask_again();
        }
        self.end_backoffs();
    }

    /// Tries the relays that have failed again now.
    pub fn end_backoffs(&mut self) {
        for own in self.own_relays.values_mut() {
            own.backoff.retry_now();
        }
        for relay_box in self.boxes.values_mut() {
            relay_box.backoff.retry_now();
        }
    }
}
