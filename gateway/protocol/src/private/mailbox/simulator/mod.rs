//! Seeded histories of members that are seldom online together, with faulty relays, restores, pauses and a removal.
//!
//! `SIM_HISTORIES=1000` runs more of them, and `SIM_SEED=7` repeats one.

mod gateway;
mod meetings;
mod promises;
pub(super) mod relay;
mod traffic;
pub(super) mod world;

use std::{collections::BTreeSet, ops::Range, panic::catch_unwind, sync::Arc};

use super::{DAY_S, MailState, Sending};
use crate::{Event, EventId, private::epochs::Command};
use relay::Mood;
use world::{ADMIN, RELAYS, World};

const OPERATIONS: usize = 120;
/// Visits of each member after the faults. A restored one needs three, and a full box one more.
const HEALING_ROUNDS: usize = 6;
const REFUSED: &str = "spam";

struct History {
    world: World,
    /// The last member. It keeps running after its removal.
    outsider: usize,
    /// The epoch that its removal has begun.
    removal_epoch: Option<u64>,
    /// The events of members that knew of the removal.
    secrets: BTreeSet<EventId>,
    /// Each with the gateway of its author.
    notes: Vec<(usize, Arc<Event>)>,
    /// The members that have turned their mailbox off at some time.
    turned_off: BTreeSet<usize>,
    /// All relays but the last have closed for good.
    have_relays_ended: bool,
}

impl History {
    fn new(seed: u64) -> Self {
        let count = 3 + seed as usize % 3;
        let mut world = World::new(seed, count);
        for at in 0..count {
            world.back_up(at);
            world.gateways[at].skew_s = [0, 0, 7_200, -7_200][world.dice.below(4)];
        }
        world.gateways[1].refused_prefix = seed.is_multiple_of(2).then_some(REFUSED);
        Self {
            world,
            outsider: count - 1,
            removal_epoch: None,
            secrets: BTreeSet::new(),
            notes: Vec::new(),
            turned_off: BTreeSet::new(),
            have_relays_ended: false,
        }
    }

    fn knows_removal(&self, at: usize) -> bool {
        let epoch = self.world.gateways[at].disk.epochs.position().place.epoch;
        self.removal_epoch.is_some_and(|removal| epoch >= removal)
    }

    fn operate(&mut self) {
        let world = &mut self.world;
        let at = world.dice.below(world.gateways.len());
        let other = (at + 1 + world.dice.below(world.gateways.len() - 1)) % world.gateways.len();
        match world.dice.below(114) {
            0..22 => self.write(at),
            22..27 => self.delete(),
            27..52 => self.visit(at),
            52..60 => self.work_briefly(at),
            60..64 => world.crash(at),
            64..67 => world.connect(at, other),
            67..72 => world.now += [30, 3_600, DAY_S, 9 * DAY_S][world.dice.below(4)],
            72..82 => self.disturb_relay(),
            82..85 => world.back_up(at),
            85..87 => world.restore(at),
            87..89 => self.move_to_new_machine(at),
            89..91 => world.roll_back(at),
            91..94 => world.confirm(at),
            94..96 => world.gateways[at].is_disk_full ^= true,
            96..97 => {
                let first = world.dice.below(2);
                world.turn_on(at, &RELAYS[first..first + 2]);
            }
            97..98 => {
                world.turn_off(at);
                world.turn_on(at, &RELAYS[..2]);
                self.turned_off.insert(at);
            }
            98..104 => {
                let count = 1 + world.dice.below(8);
                world.crash_after_writes(at, count);
            }
            104..106 => world.gateways[at].is_expired = true,
            106..107 => world.leave_on_old_machine(at),
            107..108 => self.end_relays(),
            108..110 => world.gateways[at].guests = "a guest ".repeat(1 + world.dice.below(400)),
            _ => self.administer(),
        }
    }

    /// Follows the manual: restores, lets the gateway collect its mail, and confirms.
    fn move_to_new_machine(&mut self, at: usize) {
        self.world.restore(at);
        self.world.settle(at);
        self.world.confirm(at);
        self.world.settle(at);
    }

    /// It is rare, because little happens afterwards.
    fn end_relays(&mut self) {
        if self.world.dice.below(4) == 0 {
            (0..RELAYS.len() - 1).for_each(|number| self.world.relay(number).has_ended = true);
            self.have_relays_ended = true;
        }
    }

    fn write(&mut self, at: usize) {
        let world = &mut self.world;
        let text = match world.dice.below(10) {
            0 => "long ".repeat(world.dice.below(4_000)),
            1 => REFUSED.to_owned(),
            _ => "hello".to_owned(),
        };
        let age_s = [0, 0, 0, 400 * DAY_S][world.dice.below(4)];
        // More than an inventory lists.
        let count = if text.len() < 10 && world.dice.below(25) == 0 { 40 } else { 1 };
        for _ in 0..count {
            let note = self.world.write_dated(at, &text, self.world.clock(at) - age_s);
            if self.knows_removal(at) {
                self.secrets.insert(note.id);
            }
            self.notes.push((at, note));
        }
    }

    fn delete(&mut self) {
        if !self.notes.is_empty() {
            let (at, note) = &self.notes[self.world.dice.below(self.notes.len())];
            self.world.delete(*at, note.id);
        }
    }

    /// Leaves a gateway running in the middle of its work.
    fn work_briefly(&mut self, at: usize) {
        self.world.start(at);
        for _ in 0..self.world.dice.below(40) {
            self.world.work(at);
        }
        if self.world.gateways[at].in_flight.is_none() {
            let url = RELAYS[self.world.dice.below(RELAYS.len())];
            let request = self.world.next_request(at, url);
            self.world.gateways[at].in_flight = request.map(|request| (url, request));
        }
    }

    fn disturb_relay(&mut self) {
        let dice = &mut self.world.dice;
        let number = dice.below(RELAYS.len());
        let fault = dice.below(11);
        let choice = dice.below(1 << 20);
        if fault < 3 {
            for gateway in &mut self.world.gateways {
                gateway.deceived_by.insert(RELAYS[number]);
            }
        }

        let relay = self.world.relay(number);
        match fault {
            0 => relay.events.clear(),
            1 if !relay.events.is_empty() => {
                let address = relay.events.keys().nth(choice % relay.events.len()).cloned();
                relay.events.remove(&address.unwrap());
            }
            2 if !relay.received.is_empty() => {
                let old = relay.received[choice % relay.received.len()].clone();
                relay.put(old.clone());
                self.world.push(RELAYS[number], &old);
            }
            3 => relay.mood = Mood::Down,
            4 => relay.mood = Mood::Lying,
            5 | 6 => relay.mood = Mood::Limiting,
            7 => relay.mood = Mood::Cutting,
            _ => relay.mood = Mood::Honest,
        }
    }

    /// Removes the outsider, and afterwards only renews the roster.
    fn administer(&mut self) {
        if self.world.gateways[ADMIN].sending() != Sending::Events {
            return;
        }
        if self.removal_epoch.is_none() && self.world.dice.below(2) == 0 {
            self.world.remove(self.outsider);
            self.removal_epoch =
                Some(self.world.gateways[ADMIN].disk.epochs.position().place.epoch);
        } else {
            // Now and then more than a head holds.
            for _ in 0..[1, 1, 1, 40][self.world.dice.below(4)] {
                self.world.command(Command::Renew);
            }
        }
    }

    /// A whole visit, after which the status must be true.
    fn visit(&mut self, at: usize) {
        self.world.stop(at);
        self.world.settle(at);
        for member in (0..self.world.gateways.len()).filter(|member| *member != at) {
            self.check_status(at, member);
        }
        self.world.stop(at);
    }

    fn check_status(&mut self, at: usize, member: usize) {
        let parcels = RELAYS.map(|url| self.world.parcel(at, member, url));
        let member_id = self.world.id(member);
        let now = self.world.clock(at);
        for id in Vec::from_iter(self.world.gateways[at].disk.events.keys().copied()) {
            let mail = self.world.gateways[at].mailbox(now).mail_of_event(member_id, &id, now);
            let copies = parcels.iter().flatten();
            let copies = copies.filter(|parcel| parcel.events.iter().any(|event| event.id == id));
            match mail.state {
                MailState::Collected => {
                    assert!(
                        self.world.gateways[member].processed.contains(&id),
                        "{at} to {member}"
                    );
                }
                MailState::AtRelays => assert!(copies.count() >= mail.relays_with_mail),
                _ => {}
            }
        }
    }

    fn check_secrets(&self) {
        let outsider = &self.world.gateways[self.outsider];
        assert!(self.secrets.is_disjoint(&outsider.processed), "the removed member has a new note");
        assert!(!self.knows_removal(self.outsider), "the removed member has the new secret");
    }

    /// Ends all faults, and lets the members visit in turns. They never meet.
    fn heal(&mut self) {
        let count = self.world.gateways.len();
        for at in 0..count {
            self.world.gateways[at].is_disk_full = false;
            self.world.confirm(at);
            if self.have_relays_ended {
                self.world.turn_on(at, &RELAYS[RELAYS.len() - 1..]);
            }
            self.world.stop(at);
        }
        for relay in self.world.relays.values_mut() {
            relay.mood = Mood::Honest;
        }
        for _ in 0..HEALING_ROUNDS {
            for at in 0..count {
                self.world.now += 3_600;
                self.visit(at);
                self.turn_on_if_off(at);
                self.check_secrets();
            }
        }
    }

    /// A restored gateway may hear that its mailbox was turned off since. Its operator follows the problem's remedy.
    fn turn_on_if_off(&mut self, at: usize) {
        let card = self.world.gateways[at].disk.mailbox.cards.of(self.world.id(at));
        if self.turned_off.contains(&at) && card.is_none_or(|card| !card.has_relays()) {
            let first = if self.have_relays_ended { RELAYS.len() - 1 } else { 0 };
            self.world.turn_on(at, &RELAYS[first..=first]);
            self.visit(at);
        }
    }

    /// The members that should agree in the end.
    fn members(&self) -> Range<usize> {
        0..self.outsider + usize::from(!self.knows_removal(ADMIN))
    }

    /// Whether the newest roster was lost with all its copies, so that operators must decide.
    fn is_paused(&self) -> bool {
        self.members().any(|at| self.world.gateways[at].sending() != Sending::Events)
    }

    /// Each member has what any other has, and nothing waits at the relays.
    fn check_agreement(&self) {
        let members = self.members();
        for (one, other) in
            members.clone().flat_map(|one| members.clone().map(move |other| (one, other)))
        {
            let [writer, reader] = [one, other].map(|at| &self.world.gateways[at]);
            for (id, (_, event)) in &writer.disk.events {
                assert!(reader.has(id) || reader.refuses(event), "{other} lacks an event of {one}");
            }
            let introduction = reader.disk.people.get(&writer.id());
            assert!(
                one == other || introduction == Some(&writer.guests),
                "{other} lacks the guests of {one}"
            );
            for url in
                writer.disk.mailbox.cards.of(reader.id()).iter().flat_map(|card| &card.relays)
            {
                let parcel = self.world.parcel(one, other, url);
                assert!(parcel.is_none_or(|parcel| parcel.events.is_empty()), "{one} to {other}");
            }
        }
    }
}

/// Returns whether the history has ended in a pause, so that agreement was not checked.
fn run(seed: u64) -> bool {
    let mut history = History::new(seed);
    for _ in 0..OPERATIONS {
        history.operate();
        history.check_secrets();
    }
    history.heal();
    if !history.is_paused() {
        history.check_agreement();
    }
    history.is_paused()
}

#[test]
fn members_agree_and_a_removed_one_gets_nothing_new() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number("SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("SIM_HISTORIES").unwrap_or(12),
    };
    let attempt = |seed| catch_unwind(|| run(seed)).inspect_err(|_| eprintln!("in seed {seed}"));
    let results = Vec::from_iter(seeds.map(|seed| (seed, attempt(seed))));
    let failed = results.iter().filter(|(_, result)| result.is_err());
    let failed = Vec::from_iter(failed.map(|(seed, _)| seed));
    assert!(failed.is_empty(), "repeat with SIM_SEED: {failed:?}");
    let paused = results.iter().filter(|(_, result)| matches!(result, Ok(true))).count();
    println!("{paused} of {} histories have ended in a pause", results.len());
    assert!(paused <= 1 + results.len() / 10);
}
