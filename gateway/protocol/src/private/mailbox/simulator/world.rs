//! Members and relays with one clock, and what people do with them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ed25519_dalek::SigningKey;
use sha2::{Digest, Sha256};

use super::{super::MemberMail, gateway::Gateway, relay::Relay, traffic::OpenedBoxes};
use crate::{
    Event, EventId, TopicName, kinds,
    private::{
        MemberId,
        epochs::{Command, Epochs, Input, Output, StepContext},
        roster::Uses,
    },
    test_events::Author,
};

pub const RELAYS: [&str; 4] =
    ["wss://one.example", "wss://two.example", "wss://three.example", "wss://four.example"];
pub const ADMIN: usize = 0;
const START: u64 = 1_800_000_000;
/// More steps without rest are a loop.
const MAX_STEPS: usize = 5_000;

/// SHA-256 of a seed and a counter.
pub struct Dice(pub u64, pub u64);

impl Dice {
    pub fn bytes(&mut self) -> [u8; 32] {
        self.1 += 1;
        Sha256::digest([self.0.to_be_bytes(), self.1.to_be_bytes()].concat()).into()
    }

    pub fn below(&mut self, count: usize) -> usize {
        u32::from_be_bytes(*self.bytes().first_chunk().unwrap()) as usize % count
    }
}

pub struct World {
    pub dice: Dice,
    pub now: u64,
    pub gateways: Vec<Gateway>,
    pub relays: BTreeMap<String, Relay>,
    pub(super) opened: OpenedBoxes,
    notes: u64,
}

impl World {
    /// Members that have all met, and are offline. None has a mailbox.
    pub fn without_mailboxes(seed: u64, count: usize) -> Self {
        let relays = RELAYS.iter().map(|url| (url.to_string(), Relay::default())).collect();
        let mut world = Self {
            dice: Dice(seed, 0),
            now: START,
            gateways: Vec::new(),
            relays,
            opened: OpenedBoxes::default(),
            notes: 0,
        };
        let key = SigningKey::from_bytes(&world.dice.bytes());
        let id = MemberId(key.verifying_key().to_bytes());
        let context = &mut StepContext { now: START, random: &mut || world.dice.bytes() };
        let (epochs, _) = Epochs::create(id, TopicName::new("book club").unwrap(), context);
        world.gateways.push(Gateway::new(key, epochs));
        for _ in 1..count {
            world.add_member();
        }
        for member in 1..count {
            world.handshake(ADMIN, member);
        }
        world
    }

    /// The same with mailboxes at the first two relays, of which all have heard.
    pub fn new(seed: u64, count: usize) -> Self {
        let mut world = Self::without_mailboxes(seed, count);
        for at in 0..count {
            world.turn_on(at, &RELAYS[..2]);
        }
        for one in 0..count {
            for other in 0..one {
                world.meet(one, other);
            }
        }
        (0..count).for_each(|at| world.stop(at));
        world
    }

    /// Adds a member, whom the admin lists a second later than the one before.
    pub fn add_member(&mut self) {
        self.now += 1;
        let outputs = self.command(Command::Invite { uses: Uses::Once, peers: Vec::new() });
        let Some(invite) = outputs.iter().find_map(|output| match output {
            Output::Invited(invite) => Some(invite),
            _ => None,
        }) else {
            panic!("{outputs:?}");
        };
        let key = SigningKey::from_bytes(&self.dice.bytes());
        let (epochs, _) = Epochs::accept(MemberId(key.verifying_key().to_bytes()), invite);
        self.gateways.push(Gateway::new(key, epochs));
        self.handshake(ADMIN, self.gateways.len() - 1);
        self.command(Command::Renew);
    }

    pub fn id(&self, at: usize) -> MemberId {
        self.gateways[at].id()
    }

    /// The time by a gateway's clock.
    pub fn clock(&self, at: usize) -> u64 {
        self.now.saturating_add_signed(self.gateways[at].skew_s)
    }

    pub fn with<T>(
        &mut self,
        at: usize,
        work: impl FnOnce(&mut Gateway, &mut StepContext<'_>) -> T,
    ) -> T {
        let now = self.clock(at);
        work(&mut self.gateways[at], &mut StepContext { now, random: &mut || self.dice.bytes() })
    }

    pub fn command(&mut self, command: Command) -> Vec<Output> {
        self.with(ADMIN, |admin, context| admin.step(Input::Command(command), context))
    }

    pub fn remove(&mut self, member: usize) {
        self.command(Command::Rotate { exclude: [self.id(member)].into(), grace: 0 });
    }

    pub fn relay(&mut self, number: usize) -> &mut Relay {
        self.relays.get_mut(RELAYS[number]).unwrap()
    }

    pub fn start(&mut self, at: usize) {
        self.with(at, |gateway, context| gateway.start(context.now));
    }

    pub fn stop(&mut self, at: usize) {
        self.gateways[at].save();
        self.crash(at);
    }

    pub fn crash(&mut self, at: usize) {
        let id = self.id(at);
        self.gateways[at].mailbox = None;
        self.gateways[at].in_flight = None;
        self.gateways[at].connected.clear();
        for other in &mut self.gateways {
            other.connected.remove(&id);
        }
    }

    pub fn turn_on(&mut self, at: usize, relays: &[&str]) {
        self.start(at);
        let relays = Vec::from_iter(relays.iter().map(ToString::to_string));
        let now = self.clock(at);
        self.gateways[at].mailbox(now).turn_on(&relays, now).unwrap();
        self.gateways[at].save();
    }

    /// Starts a gateway, lets it work until it is idle, and stops it.
    pub fn visit(&mut self, at: usize) {
        self.settle(at);
        self.stop(at);
        self.now += 1;
    }

    /// Starts a gateway, and lets it work until it is idle.
    pub fn settle(&mut self, at: usize) {
        self.start(at);
        for _ in 0..MAX_STEPS {
            if !self.work(at) {
                let now = self.clock(at);
                if self.gateways[at].mailbox(now).is_idle(now) {
                    return;
                }
                self.now += 1;
            }
        }
        panic!("gateway {at} comes to no rest");
    }

    /// Stores a note at a gateway, whether it runs or not.
    pub fn write(&mut self, at: usize, text: &str) -> Arc<Event> {
        self.write_dated(at, text, self.clock(at))
    }

    pub fn write_dated(&mut self, at: usize, text: &str, created_at: u64) -> Arc<Event> {
        self.notes += 1;
        let number = self.notes.to_string();
        self.publish(at, Author::new(at as u8 + 1).sign(created_at, 1, &[&["n", &number]], text))
    }

    pub fn delete(&mut self, at: usize, id: EventId) -> Arc<Event> {
        let tags: &[&[&str]] = &[&["e", &id.to_string()]];
        self.publish(at, Author::new(at as u8 + 1).sign(self.clock(at), kinds::DELETION, tags, ""))
    }

    pub fn publish(&mut self, at: usize, event: Event) -> Arc<Event> {
        let event = Arc::new(event);
        self.gateways[at].submit(&event);
        event
    }

    pub fn back_up(&mut self, at: usize) {
        self.gateways[at].backup = Some(self.gateways[at].disk.clone());
    }

    /// Copies the backup's files back, which the gateway cannot notice.
    pub fn roll_back(&mut self, at: usize) {
        self.crash(at);
        self.gateways[at].disk = self.gateways[at].backup.clone().unwrap();
    }

    /// Restores the backup on a new machine.
    pub fn restore(&mut self, at: usize) {
        self.roll_back(at);
        let gateway = &mut self.gateways[at];
        gateway.change_epochs(|epochs| *epochs = epochs.clone().after_restore(None));
        gateway.disk.mailbox.forget_progress();
    }

    /// Does what `topic confirm` does.
    pub fn confirm(&mut self, at: usize) {
        self.start(at);
        self.with(at, |gateway, context| {
            gateway.is_expired = false;
            gateway
                .change_epochs(|epochs| epochs.confirm(BTreeSet::new(), &BTreeSet::new(), context));
        });
    }

    /// Does what `topic confirm --discard-newer` does.
    pub fn discard_newer_rosters(&mut self) {
        self.with(ADMIN, |admin, context| {
            let epochs = admin.disk.epochs.clone();
            let lost_epoch = admin.mailbox(context.now).saved().proven_epoch(&epochs).unwrap();
            admin.change_epochs(|epochs| {
                epochs.confirm_beyond(lost_epoch, BTreeSet::new(), &BTreeSet::new(), context)
            });
        });
    }

    /// Does what `topic mailbox --off` does.
    pub fn turn_off(&mut self, at: usize) {
        self.start(at);
        self.gateways[at].is_turning_off = true;
        self.with(at, |gateway, context| gateway.mailbox(context.now).turn_off(context.now));
        self.settle(at);
        self.with(at, |gateway, context| gateway.mailbox(context.now).end_closing(context.now));
        self.gateways[at].is_turning_off = false;
    }

    /// Does what `topic leave` does to the mailbox.
    pub fn leave(&mut self, at: usize) {
        self.settle(at);
        self.with(at, |gateway, context| gateway.mailbox(context.now).leave(context.now));
        self.settle(at);
        self.with(at, |gateway, context| gateway.mailbox(context.now).end_closing(context.now));
        self.stop(at);
    }

    /// Starts a machine with the last backup, and leaves the topic there. The member's present machine is offline.
    pub fn leave_on_old_machine(&mut self, at: usize) {
        self.stop(at);
        let present = self.gateways[at].disk.clone();
        self.roll_back(at);
        self.leave(at);
        self.gateways[at].disk = present;
    }

    /// How many events the relays were sent.
    pub fn writes(&self) -> usize {
        self.relays.values().map(|relay| relay.received.len()).sum()
    }

    /// Lets a gateway work until it has made so many writes, and ends it without saving.
    pub fn crash_after_writes(&mut self, at: usize, count: usize) {
        self.start(at);
        let limit = self.writes() + count;
        while self.writes() < limit && self.work(at) {}
        self.crash(at);
    }

    /// What a running gateway says about the mail for a member.
    pub fn status(&mut self, at: usize, member: usize) -> MemberMail {
        let member = self.id(member);
        let now = self.clock(at);
        self.gateways[at].mailbox(now).mail_for(member, now)
    }
}
