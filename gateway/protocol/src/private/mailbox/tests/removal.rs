//! Mail weakens no removal.

use super::visits;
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
    world.turn_on(MEMBER, &RELAYS[2..3]);
    world.meet(ADMIN, MEMBER);
    world.relay(2).mood = Mood::Down;
    world.write(MEMBER, "hello");
    world.settle(MEMBER);
    assert_eq!((world.writes(), world.status(MEMBER, ADMIN).state), (0, MailState::WaitingHere));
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

#[test]
fn no_confirmation_overrides_the_proof_of_a_newer_epoch() {
    for at in [MEMBER, ADMIN] {
        let mut world = World::new(13, 4);
        world.back_up(at);
        world.remove(REMOVED);
        visits(&mut world, &[ADMIN, MEMBER, 3, ADMIN, MEMBER, 3]);
        world.restore(at);
        world.visit(at);
        world.confirm(at);
        assert_eq!(world.gateways[at].sending(), Sending::Paused);

        let secret = world.write(at, "secret");
        visits(&mut world, &[at, REMOVED, 3, at, REMOVED, 3]);
        assert!(world.gateways[3].has(&secret.id) && !world.gateways[REMOVED].has(&secret.id));
    }
}

#[test]
fn a_newer_roster_of_the_same_epoch_proves_no_removal() {
    let mut world = World::new(14, 3);
    world.back_up(MEMBER);
    world.command(Command::Renew);
    visits(&mut world, &[ADMIN, MEMBER, ADMIN]);
    world.restore(MEMBER);
    world.visit(MEMBER);
    world.confirm(MEMBER);
    assert_eq!(world.gateways[MEMBER].sending(), Sending::Events);
}

#[test]
fn a_restored_admin_finds_the_proof_in_its_notice_for_the_only_other_member() {
    let mut world = World::new(15, 2);
    world.back_up(ADMIN);
    world.remove(MEMBER);
    world.visit(ADMIN);
    world.restore(ADMIN);
    world.confirm(ADMIN);
    let secret = world.write(ADMIN, "secret");
    visits(&mut world, &[ADMIN, MEMBER, ADMIN, MEMBER]);
    assert!(!world.gateways[MEMBER].has(&secret.id));
}

#[test]
fn an_admin_whose_newer_rosters_are_lost_ends_the_pause_of_all() {
    let mut world = World::new(16, 3);
    world.back_up(ADMIN);
    world.back_up(MEMBER);
    for _ in 0..3 {
        world.command(Command::Rotate { exclude: [].into(), grace: 0 });
    }
    visits(&mut world, &[ADMIN, MEMBER, ADMIN, MEMBER]);
    // Only the headers in the boxes between these two are left.
    let kept =
        [(ADMIN, MEMBER), (MEMBER, ADMIN)].map(|(from, to)| world.box_keys(from, to).author());
    for relay in world.relays.values_mut() {
        relay.events.retain(|(author, _), _| kept.contains(author));
    }
    for at in [ADMIN, MEMBER] {
        world.restore(at);
        world.visit(at);
        world.confirm(at);
        assert_eq!(world.gateways[at].sending(), Sending::Paused);
    }

    world.discard_newer_rosters();
    let note = world.write(MEMBER, "hello");
    visits(&mut world, &[ADMIN, MEMBER, ADMIN]);
    assert!(world.gateways[ADMIN].has(&note.id));
}

#[test]
fn a_restored_writer_passes_its_proof_on_with_the_events_that_it_keeps() {
    let mut world = World::new(17, 4);
    let uninformed = 3;
    world.back_up(MEMBER);
    // The hand-over for the uninformed member then does not fit the backup.
    world.command(Command::Renew);
    visits(&mut world, &[ADMIN, uninformed]);
    world.remove(REMOVED);
    world.handshake(ADMIN, MEMBER);
    let secret = world.write(MEMBER, "secret");
    world.visit(MEMBER);
    let of_admin = [(ADMIN, MEMBER), (MEMBER, ADMIN), (uninformed, MEMBER)]
        .map(|(from, to)| world.box_keys(from, to).author());
    for relay in world.relays.values_mut() {
        relay.events.retain(|(author, _), _| !of_admin.contains(author));
    }

    world.restore(MEMBER);
    visits(&mut world, &[MEMBER, uninformed, REMOVED]);
    assert!(world.gateways[uninformed].has(&secret.id) && !world.gateways[REMOVED].has(&secret.id));
}

#[test]
fn a_removal_waits_for_no_event() {
    let mut world = World::new(18, 3);
    world.write(ADMIN, &"x".repeat(500_000));
    world.remove(REMOVED);
    world.relay(1).has_ended = true;
    // One of the writes may be the notice.
    world.crash_after_writes(ADMIN, 2);
    world.visit(MEMBER);
    assert!(knows_removal(&world, MEMBER));
}

#[test]
fn a_live_event_is_no_evidence_that_no_removal_waits() {
    let mut world = World::new(19, 4);
    world.settle(MEMBER);
    world.now += 60;
    // The relays withhold the admin's head from the subscription, and deliver a later one.
    let running = world.gateways[MEMBER].mailbox.take();
    world.remove(REMOVED);
    world.visit(ADMIN);
    world.gateways[MEMBER].mailbox = running;
    world.visit(REMOVED);
    let secret = world.write(MEMBER, "secret");
    visits(&mut world, &[MEMBER, REMOVED]);
    assert!(!world.gateways[REMOVED].has(&secret.id));
}

#[test]
fn a_restored_member_leaves_its_notice_until_its_operator_keeps_the_removed_one() {
    let mut world = World::new(20, 3);
    world.back_up(MEMBER);
    world.remove(REMOVED);
    // The admin is a neighbor, so no head has the newer header.
    world.connect(ADMIN, MEMBER);
    world.visit(MEMBER);
    for _ in 0..2 {
        world.restore(MEMBER);
        world.confirm(MEMBER);
        let secret = world.write(MEMBER, "secret");
        visits(&mut world, &[MEMBER, REMOVED]);
        assert!(!world.gateways[REMOVED].has(&secret.id));
    }

    let note = world.write(MEMBER, "after all");
    world.start(MEMBER);
    let removed = world.id(REMOVED);
    world.gateways[MEMBER].mailbox(world.now).keep_member(removed);
    visits(&mut world, &[MEMBER, REMOVED]);
    assert!(world.gateways[REMOVED].has(&note.id));
}
