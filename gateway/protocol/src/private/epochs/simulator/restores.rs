//! Tries orders of backups, an exclusion, restores, rejoins, lost machines and handshakes in a topic of four.

use super::*;
use crate::private::admission::Admission;

const EXCLUDED: usize = 3;

impl World {
    fn of_four(seed: u64) -> Self {
        let mut world = Self::new(seed);
        let invite = world.invite(0, Uses::Many).unwrap();
        for _ in 0..3 {
            let place = world.join(&invite, None);
            world.meet(place, 0);
        }
        world.step(0, Input::Command(Command::Renew));
        world.visit_all(0);
        world
    }

    /// A handshake, before which a recovered admin repeats its request.
    fn visit(&mut self, from: usize, to: usize) {
        let epochs = &self.nodes[from].epochs;
        if let Some(admission) = epochs.admission.filter(|_| epochs.is_recovered() && from != to) {
            self.nodes[to].epochs.admit_admin(admission);
        }
        self.meet(from, to);
    }

    fn visit_all(&mut self, from: usize) {
        (1..=EXCLUDED).for_each(|to| self.visit(from, to));
    }

    fn confirm(&mut self, at: usize, remove: &[usize], keep: &[usize]) {
        let epochs = &mut self.nodes[at].epochs;
        let ids = |all: &[usize]| {
            all.iter().map(|at| id(*at)).filter(|id| epochs.is_member(*id)).collect()
        };
        let (remove, keep) = (ids(remove), ids(keep));
        let mut moment = StepContext { now: self.now, random: &mut || self.random.bytes() };
        let outputs = epochs.confirm(remove, &keep, &mut moment);
        self.perform(at, outputs);
    }

    fn restore(&mut self, at: usize, backup: &Epochs, has_previous_data: bool) {
        let aside = has_previous_data.then(|| self.nodes[at].epochs.clone());
        self.nodes[at].epochs = backup.clone().after_restore(aside);
        self.perform(at, vec![Output::Persist]);
        self.restart(at);
    }

    /// Replaces the admin's machine by one that has only the admin key.
    fn recover(&mut self, lost: usize, through: usize) -> usize {
        let (topic, me) = (self.topic(), id(self.nodes.len()));
        let key = self.nodes[lost].epochs.admin_key().unwrap().clone();
        self.nodes[lost].online = false;
        let member = &mut self.nodes[through].epochs;
        assert!(
            member
                .admit_admin(Admission::sign(&topic, &SigningKey::from_bytes(&[1; 32]), me))
                .is_none()
        );
        let (epoch, secret) = member.admit_admin(Admission::sign(&topic, &key, me)).unwrap();
        let invite = Invite {
            topic,
            topic_key: member.topic_key().clone(),
            epoch,
            secret,
            key,
            peers: vec![],
        };
        let new = self.add(Epochs::recover(me, &invite), vec![], None);
        self.visit(new, through);
        new
    }

    /// Leaves the topic, and joins again with the first invite.
    fn rejoin(&mut self, at: usize) {
        let mut epochs = Epochs::accept(id(at), &self.invites[0]).0;
        epochs.remember_state(&self.nodes[at].epochs.open_state());
        self.nodes[at].epochs = epochs;
        self.perform(at, vec![Output::Persist]);
        self.restart(at);
    }

    fn rotate(&mut self, at: usize) {
        self.step(at, Input::Command(Command::Rotate { exclude: BTreeSet::new(), grace: 0 }));
    }

    fn sends(&self, at: usize) -> bool {
        let epochs = &self.nodes[at].epochs;
        !epochs.is_unconfirmed() && !epochs.is_outdated() && epochs.disputed().is_empty()
    }

    fn reaches_excluded(&self, at: usize) -> bool {
        let epochs = &self.nodes[at].epochs;
        let shares_secret =
            self.nodes[EXCLUDED].epochs.reads().contains(&epochs.publishes_in().unwrap());
        self.sends(at) && (shares_secret || epochs.is_member(id(EXCLUDED)))
    }
}

#[test]
fn informed_members_never_send_to_an_excluded_one() {
    let seeds = std::env::var("SIMULATOR_SEEDS").map_or(400, |seeds| seeds.parse().unwrap());
    let mut disputed_runs = BTreeSet::new();
    for seed in 0..seeds {
        let (mut world, mut admin, mut informed) = (World::of_four(seed), 0, BTreeSet::new());
        let mut backups = Vec::from_iter(world.nodes.iter().map(|node| node.epochs.clone()));
        for step in 0..50 {
            world.now += 1_000;
            let (at, other) =
                ([admin, admin, 1, 2][world.random.below(4)], 1 + world.random.below(3));
            match world.random.below(20) {
                0 => backups[at] = world.nodes[at].epochs.clone(),
                1 => world.confirm(admin, &[EXCLUDED], &[]),
                2 => world.restore(at, &backups[at], true),
                3 | 4 => {
                    world.restore(at, &backups[at], false);
                    let before = world.nodes[at].epochs.place();
                    world.rotate(at);
                    assert!(
                        !world.sends(at) && world.nodes[at].epochs.place() == before,
                        "seed {seed}"
                    );
                    informed.remove(&at);
                }
                5 => {
                    admin = world.recover(admin, other);
                    backups.push(world.nodes[admin].epochs.clone());
                    assert!(!world.sends(admin), "seed {seed}");
                }
                // A careless operator.
                6..10 => {
                    world.confirm(at, &[], &[]);
                    (0..other).for_each(|_| world.rotate(at));
                }
                10..13 => world.visit(other, at),
                _ => world.visit(at, other),
            }
            for at in [admin, 1, 2] {
                disputed_runs.extend(world.nodes[at].epochs.disputed().first().map(|_| seed));
                informed.extend((!world.nodes[at].epochs.is_member(id(EXCLUDED))).then_some(at));
                assert!(
                    !informed.contains(&at) || !world.reaches_excluded(at),
                    "seed {seed}, step {step}: {at}"
                );
            }
        }

        for _ in 0..2 {
            world.visit_all(admin);
            let disputed = [admin, 1, 2].map(|at| world.nodes[at].epochs.disputed());
            let remove = Vec::from_iter(
                disputed
                    .into_iter()
                    .flatten()
                    .map(number)
                    .chain([EXCLUDED])
                    .filter(|at| *at != admin),
            );
            world.confirm(admin, &remove, &[admin]);
        }
        for at in [1, 2] {
            world.confirm(at, &[], &[]);
            assert!(world.sends(at) && !world.reaches_excluded(at), "seed {seed}: {at}");
            assert_eq!(
                world.nodes[at].epochs.publishes_in(),
                world.nodes[admin].epochs.publishes_in(),
                "seed {seed}"
            );
        }
    }
    assert!(disputed_runs.len() as u64 > seeds / 20, "{disputed_runs:?}");
}

#[test]
fn an_exclusion_outlives_leaving() {
    let mut world = World::of_four(1);
    world.confirm(0, &[EXCLUDED], &[]);
    world.visit(0, 1);
    for _ in 0..2 {
        world.rejoin(1);
        world.visit(1, EXCLUDED);
        assert!(world.nodes[1].epochs.roster().is_none(), "the excluded one has admitted it");
    }
    // This member has not heard of the exclusion.
    world.visit(1, 2);
    world.restart(1);
    assert_eq!(world.nodes[1].epochs.disputed(), [id(EXCLUDED)].into());
    world.visit(1, 0);
    assert!(world.sends(1) && !world.reaches_excluded(1));
}

#[test]
fn a_member_never_sends_under_an_older_roster() {
    let mut world = World::of_four(1);
    world.rotate(0);
    world.visit(0, 1);
    world.rejoin(1);
    world.visit(1, 2);
    assert!(world.nodes[1].epochs.roster().is_some() && !world.sends(1));
    world.visit(0, 1);
    assert!(world.sends(1));
}

#[test]
fn a_member_that_joined_after_an_exclusion_suspects_the_excluded_one() {
    let mut world = World::of_four(1);
    world.confirm(0, &[EXCLUDED], &[]);
    let invite = world.invite(0, Uses::Once).unwrap();
    let newcomer = world.join(&invite, None);
    world.visit(newcomer, 0);
    world.rejoin(newcomer);
    world.visit(newcomer, EXCLUDED);
    assert_eq!(world.nodes[newcomer].epochs.disputed(), [id(EXCLUDED)].into());
}

#[test]
fn members_confirm_a_restored_member_but_no_admin() {
    let mut world = World::of_four(1);
    let met = [id(2), id(EXCLUDED)].into();
    for (at, is_confirmed) in [(0, false), (1, true)] {
        let backup = world.nodes[at].epochs.clone();
        world.restore(at, &backup, false);
        world.nodes[at].epochs.confirm_by(&met);
        assert_eq!(world.sends(at), is_confirmed, "{at}");
    }
}

#[test]
fn an_admin_lifts_a_lost_exclusion_once() {
    let mut world = World::of_four(1);
    for _ in 0..2 {
        let backup = world.nodes[0].epochs.clone();
        world.confirm(0, &[EXCLUDED], &[]);
        world.visit(0, 1);
        world.restore(0, &backup, false);
        world.confirm(0, &[], &[]);
        (0..2).for_each(|_| world.rotate(0));
        world.visit_all(0);
        world.restart(1);
        assert_eq!(world.nodes[1].epochs.disputed(), [id(EXCLUDED)].into());
        world.confirm(0, &[], &[EXCLUDED]);
        world.visit_all(0);
        assert!(world.reaches_excluded(1));
    }
}
