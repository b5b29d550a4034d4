//! Mail weakens no removal.

use super::{visits, writes};
use crate::private::{
    epochs::Command,
    mailbox::{
        DAY_S, MailState, Sending,
        simulator::{
            relay::Mood,
            world::{ADMIN, RELAYS, World},
        },
    },
};

const MEMBER: usize = 1;
const REMOVED: usize = 2;

fn knows_removal(world: &World, at: usize) -> bool {
    !world.gateways[at].disk.epochs.is_member(world.id(REMOVED))
}

#[test]
fn a_removal_takes_effect_before_any_event_is_sent_or_taken() {
    let mut world = World::new(1, 3);
    let waiting = world.write(MEMBER, "mailed before the removal");
    world.visit(MEMBER);
    assert!(world.parcel(MEMBER, REMOVED, RELAYS[0]).is_some());
    world.remove(REMOVED);
    world.settle(ADMIN);
    assert_eq!(world.status(ADMIN, MEMBER).state, MailState::AtRelays);
    world.stop(ADMIN);
    let secret = world.write(MEMBER, "written before reading");
    world.visit(MEMBER);
    assert!(knows_removal(&world, MEMBER));
    assert!(world.parcel(MEMBER, REMOVED, RELAYS[0]).is_none());

    let intruding = world.write(REMOVED, "after the removal");
    visits(&mut world, &[REMOVED, MEMBER, ADMIN]);
    assert!(!world.gateways[REMOVED].has(&waiting.id) && !world.gateways[REMOVED].has(&secret.id));
    assert!(!world.gateways[MEMBER].has(&intruding.id) && world.gateways[ADMIN].has(&secret.id));
    assert_eq!(world.gateways[ADMIN].contacts.last().unwrap().epoch, Some(2));
}

#[test]
fn a_fast_relay_does_not_hide_a_removal_at_a_slower_one() {
    let mut world = World::new(2, 3);
    world.remove(REMOVED);
    world.visit(ADMIN);
    world.relay(0).events.clear();
    world.write(MEMBER, "secret");
    world.start(MEMBER);
    // Both are slow to connect.
    let slower = world.next_request(MEMBER, RELAYS[1]).unwrap();
    world.now += 10;
    for _ in 0..4 {
        world.work_at(MEMBER, RELAYS[0]);
        world.now += 1;
    }
    assert!(world.relay(0).events.is_empty());
    world.gateways[MEMBER].in_flight = Some((RELAYS[1], slower));
    world.settle(MEMBER);
    assert!(world.parcel(MEMBER, REMOVED, RELAYS[0]).is_none());
}

#[test]
fn no_mail_passes_to_or_from_a_banned_member() {
    let mut world = World::new(12, 2);
    let waiting = world.write(ADMIN, "before the ban");
    world.visit(ADMIN);
    world.gateways[ADMIN].banned = [world.id(MEMBER)].into();
    world.visit(ADMIN);
    let answer = world.write(MEMBER, "during the ban");
    visits(&mut world, &[MEMBER, ADMIN, MEMBER]);
    assert!(!world.gateways[MEMBER].has(&waiting.id) && !world.gateways[ADMIN].has(&answer.id));
    world.start(ADMIN);
    assert_eq!(world.status(ADMIN, MEMBER).state, MailState::Banned);
    world.gateways[ADMIN].banned.clear();
    visits(&mut world, &[ADMIN, MEMBER]);
    assert!(world.gateways[MEMBER].has(&waiting.id) && world.gateways[ADMIN].has(&answer.id));
}

#[test]
fn nothing_is_written_while_no_own_relay_can_be_read() {
    let mut world = World::new(3, 2);
    world.turn_on(MEMBER, &RELAYS[2..]);
    world.meet(ADMIN, MEMBER);
    world.relay(2).mood = Mood::Down;
    world.write(MEMBER, "hello");
    world.settle(MEMBER);
    assert_eq!((writes(&world), world.status(MEMBER, ADMIN).state), (0, MailState::WaitingHere));
}

#[test]
fn a_long_hand_over_with_a_gap_pauses_its_reader() {
    let mut world = World::new(4, 3);
    (0..60).for_each(|_| drop(world.command(Command::Renew)));
    world.remove(REMOVED);
    world.visit(ADMIN);
    for relay in world.relays.values_mut() {
        relay.events.retain(|(_, slot), _| slot != "s01");
    }
    let secret = world.write(MEMBER, "secret");
    visits(&mut world, &[MEMBER, REMOVED]);
    assert_eq!(world.gateways[MEMBER].sending(), Sending::Paused);
    visits(&mut world, &[ADMIN, MEMBER, ADMIN, REMOVED]);
    assert!(knows_removal(&world, MEMBER) && world.gateways[ADMIN].has(&secret.id));
    assert!(!world.gateways[REMOVED].has(&secret.id));
}

#[test]
fn a_member_that_has_lost_a_removal_passes_nothing_on() {
    let mut world = World::new(5, 3);
    world.back_up(MEMBER);
    world.remove(REMOVED);
    visits(&mut world, &[ADMIN, MEMBER]);
    let secret = world.write(ADMIN, "secret");
    world.visit(ADMIN);
    world.roll_back(MEMBER);
    visits(&mut world, &[MEMBER, REMOVED, ADMIN, MEMBER, REMOVED]);
    assert!(world.gateways[MEMBER].has(&secret.id) && !world.gateways[REMOVED].has(&secret.id));
}

#[test]
fn a_chain_that_lacks_a_removal_takes_no_events_of_the_other() {
    let mut world = World::new(6, 4);
    let uninformed = 3;
    world.back_up(ADMIN);
    world.remove(REMOVED);
    world.handshake(ADMIN, MEMBER);
    world.roll_back(ADMIN);
    for _ in 0..2 {
        world.command(Command::Rotate { exclude: [].into(), grace: 0 });
    }
    let secret = world.write(MEMBER, "secret");
    world.visit(MEMBER);
    world.handshake(ADMIN, uninformed);
    visits(&mut world, &[uninformed, REMOVED, MEMBER, uninformed, REMOVED]);
    assert!(!world.gateways[REMOVED].has(&secret.id));
    assert_eq!(world.gateways[MEMBER].sending(), Sending::Paused);
}

#[test]
fn a_restored_admin_gets_its_removal_back_from_its_own_box() {
    let mut world = World::new(7, 3);
    world.back_up(ADMIN);
    world.remove(REMOVED);
    world.visit(ADMIN);
    world.restore(ADMIN);
    visits(&mut world, &[ADMIN, MEMBER]);
    assert!(knows_removal(&world, ADMIN) && knows_removal(&world, MEMBER));
}

#[test]
fn a_restored_member_collects_but_sends_no_event() {
    let mut world = World::new(8, 3);
    world.back_up(MEMBER);
    world.restore(MEMBER);
    let notes = [world.write(ADMIN, "in"), world.write(MEMBER, "out")];
    visits(&mut world, &[ADMIN, REMOVED, MEMBER, ADMIN, REMOVED, MEMBER, ADMIN]);
    assert!(world.gateways[MEMBER].has(&notes[0].id) && !world.gateways[ADMIN].has(&notes[1].id));
}

#[test]
fn a_head_confirms_a_roster_as_of_its_writing() {
    let mut world = World::new(9, 2);
    world.now += 60;
    let written_at = world.now;
    world.visit(ADMIN);
    world.now += 20 * DAY_S;
    visits(&mut world, &[MEMBER, MEMBER]);
    let times = Vec::from_iter(world.gateways[MEMBER].contacts.iter().map(|contact| contact.at));
    assert_eq!(times, [written_at]);
}

#[test]
fn a_removal_in_another_epoch_of_the_same_number_is_not_collected() {
    let mut world = World::new(10, 3);
    world.back_up(ADMIN);
    world.command(Command::Rotate { exclude: [].into(), grace: 0 });
    visits(&mut world, &[ADMIN, MEMBER]);
    world.roll_back(ADMIN);
    world.remove(REMOVED);
    world.command(Command::Renew);
    world.settle(ADMIN);
    assert_eq!(world.status(ADMIN, MEMBER).state, MailState::AtRelays);
}

#[test]
fn a_write_that_has_waited_through_a_sleep_is_not_sent() {
    let mut world = World::new(11, 3);
    world.settle(MEMBER);
    world.now += 2;
    world.write(MEMBER, "secret");
    while world.with(MEMBER, |gateway, context| gateway.do_task(context)) {}
    let request = world.next_request(MEMBER, RELAYS[0]).unwrap();
    let mailbox = world.gateways[MEMBER].mailbox(world.now);
    assert!(mailbox.may_write(&request, world.now));
    assert!(!mailbox.may_write(&request, world.now + 60));
}
