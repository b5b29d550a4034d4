//! Mail says what a meeting says, and the status says how complete it is.

use super::visits;
use crate::private::{
    MemberId,
    mailbox::{
        IncomingMail,
        encoding::Encoded,
        notice::Notice,
        simulator::world::{ADMIN, RELAYS, World},
    },
};

const MEMBER: usize = 1;
const REMOVED: usize = 2;

/// Who has told a gateway that it was removed, and whether with the admin's signature.
fn notice(world: &World, at: usize) -> Option<(MemberId, bool)> {
    let disk = &world.gateways[at].disk;
    disk.mailbox.removal_notice(&disk.epochs).map(|(by, notice)| (by, notice.is_signed))
}

fn mail_from(world: &mut World, at: usize, member: usize) -> IncomingMail {
    let member = world.id(member);
    world.settle(at);
    world.gateways[at].mailbox(world.now).mail_from(member, world.now)
}

#[test]
fn a_new_guest_is_mailed_until_the_reader_has_heard_of_it() {
    let mut world = World::new(1, 2);
    let has_people = |world: &World| {
        world.parcel(MEMBER, ADMIN, RELAYS[0]).is_some_and(|parcel| parcel.people.is_some())
    };
    world.visit(MEMBER);
    assert!(!has_people(&world), "the meeting has told it");

    world.gateways[MEMBER].guests = "Dana".to_owned();
    visits(&mut world, &[MEMBER, ADMIN]);
    assert_eq!(world.gateways[ADMIN].disk.people[&world.id(MEMBER)], "Dana");
    world.visit(MEMBER);
    assert!(!has_people(&world));
}

#[test]
fn a_removed_member_gets_a_notice_and_nothing_else() {
    let mut world = World::new(2, 3);
    let kept = world.write(REMOVED, "its own");
    world.write(ADMIN, &"x".repeat(5_000));
    world.visit(ADMIN);
    world.remove(REMOVED);
    visits(&mut world, &[ADMIN, MEMBER, REMOVED]);

    assert_eq!(notice(&world, REMOVED), Some((world.id(ADMIN), true)));
    assert!(world.gateways[REMOVED].has(&kept.id));
    for (writer, bytes) in [(ADMIN, 75), (MEMBER, 11)] {
        let slots = world.slots(writer, REMOVED, RELAYS[0]);
        assert_eq!(Vec::from_iter(slots.values().map(|slot| slot.len())), [bytes]);
    }
}

#[test]
fn a_notice_without_the_right_signature_is_one_members_claim() {
    let mut world = World::new(3, 3);
    world.remove(REMOVED);
    world.visit(ADMIN);
    // The removed member shows the admin's notice for itself to another one.
    let signed = world.slots(ADMIN, REMOVED, RELAYS[0]).remove(&0).unwrap();
    world.start(MEMBER);
    let (removed, now) = (world.id(REMOVED), world.now);
    let mailbox = world.gateways[MEMBER].mailbox(now);
    mailbox.take_notice(removed, Notice::decode(&signed).unwrap(), now);
    world.gateways[MEMBER].save();
    assert_eq!(notice(&world, MEMBER), Some((removed, false)));

    world.visit(MEMBER);
    assert_eq!(notice(&world, MEMBER), None);
}

#[test]
fn a_later_letter_ends_the_claim_of_its_writer() {
    let mut world = World::new(5, 3);
    world.start(MEMBER);
    let (claimant, now) = (world.id(2), world.now);
    let claim = Notice::Removed { epoch: u64::MAX, signature: None };
    world.gateways[MEMBER].mailbox(now).take_notice(claimant, claim, now);
    world.visit(MEMBER);
    assert_eq!(notice(&world, MEMBER), Some((claimant, false)));
    world.now += 60;
    visits(&mut world, &[2, MEMBER]);
    assert_eq!(notice(&world, MEMBER), None);
}

#[test]
fn the_reader_knows_up_to_when_mail_is_complete() {
    let mut world = World::new(4, 2);
    world.now += 60;
    let first_visit = world.now;
    world.write(ADMIN, "hello");
    world.visit(ADMIN);
    world.now += 3_600;
    let complete = IncomingMail { complete_until: Some(first_visit), is_partial: false };
    assert_eq!(mail_from(&mut world, MEMBER, ADMIN), complete);
    world.stop(MEMBER);

    (0..3).for_each(|_| drop(world.write(ADMIN, &"x".repeat(500_000))));
    world.visit(ADMIN);
    assert_eq!(mail_from(&mut world, MEMBER, ADMIN), IncomingMail { is_partial: true, ..complete });
    world.stop(MEMBER);

    let last_visit = world.now;
    world.visit(ADMIN);
    let mail = mail_from(&mut world, MEMBER, ADMIN);
    assert!(!mail.is_partial && mail.complete_until >= Some(last_visit), "{mail:?}");
}

#[test]
fn a_letter_from_a_clock_that_is_ahead_is_complete_only_up_to_its_collection() {
    let mut world = World::new(4, 2);
    world.gateways[ADMIN].skew_s = 3 * 3_600;
    world.write(ADMIN, "hello");
    world.visit(ADMIN);
    world.visit(MEMBER);
    let collected = world.now;

    world.now += 3_600;
    let complete_until = mail_from(&mut world, MEMBER, ADMIN).complete_until;
    assert!(complete_until.is_some_and(|until| until <= collected), "{complete_until:?}");
}

#[test]
fn an_upgrade_takes_the_records_that_the_earlier_release_has_skipped() {
    let mut world = World::new(6, 2);
    world.write(MEMBER, "goodbye");
    world.leave(MEMBER);
    let cards = world.gateways[ADMIN].disk.mailbox.cards.clone();
    world.visit(ADMIN);

    // This is what 0.4.0 saves after it has collected that letter.
    let member = world.id(MEMBER);
    let saved = &mut world.gateways[ADMIN].disk.mailbox;
    saved.cards = cards;
    saved.progress.get_mut(&member).unwrap().is_collected_whole = false;
    world.visit(ADMIN);
    assert!(world.gateways[ADMIN].disk.mailbox.has_left(member));
}
