//! Turning the mailbox on and off, moving it, and its limits.

use super::visits;
use crate::private::mailbox::{
    Card, ConsentError, MailState,
    simulator::{
        relay::Mood,
        world::{ADMIN, RELAYS, World},
    },
};

fn check(world: &mut World, at: usize, urls: &[&str]) -> Result<Vec<String>, ConsentError> {
    world.start(at);
    let urls = Vec::from_iter(urls.iter().map(ToString::to_string));
    world.gateways[at].mailbox(world.now).check_relays(&urls)
}

#[test]
fn without_consent_no_relay_is_used() {
    let mut world = World::without_mailboxes(1, 2);
    world.turn_on(ADMIN, &RELAYS[..2]);
    world.meet(ADMIN, 1);
    world.write(ADMIN, "hello");
    world.write(1, "hello");
    assert!(world.gateways[1].mailbox(world.now).relays_in_use().is_empty());
    assert!(!world.work(1) && !world.work(ADMIN));
    assert_eq!(world.status(ADMIN, 1).state, MailState::NoMailbox);
}

#[test]
fn urls_are_checked_and_put_into_normal_form() {
    let mut world = World::without_mailboxes(2, 1);
    let normal =
        check(&mut world, ADMIN, &["WSS://B.example/", "wss://a.example", "wss://b.example"]);
    assert_eq!(normal.unwrap(), ["wss://a.example", "wss://b.example"]);
    let long = format!("wss://a.example/{}", "x".repeat(200));
    for url in ["a.example", "https://a.example", "wss://user:secret@a.example", &long] {
        assert_eq!(check(&mut world, ADMIN, &[url]), Err(ConsentError::Url(url.to_owned())));
    }
    let five = ["ws://a", "ws://b", "ws://c", "ws://d", "ws://e"];
    assert_eq!(check(&mut world, ADMIN, &five), Err(ConsentError::RelayCount));
}

#[test]
fn a_ninth_member_is_refused_and_displaces_no_senior_one() {
    let mut world = World::without_mailboxes(3, 10);
    // This one has heard of no other mailbox.
    world.turn_on(9, &RELAYS[..1]);
    for at in 0..8 {
        world.turn_on(at, &RELAYS[..1]);
        world.meet(ADMIN, at.max(1));
    }
    world.meet(ADMIN, 8);
    assert_eq!(check(&mut world, 8, &RELAYS[..1]), Err(ConsentError::Full));
    assert!(check(&mut world, ADMIN, &RELAYS[1..3]).is_ok());
    world.meet(ADMIN, 9);
    assert!(world.gateways[9].mailbox(world.now).is_over_limit());
    assert_eq!(world.gateways[ADMIN].mailbox(world.now).partners().len(), 7);
    assert_eq!(world.status(ADMIN, 9).state, MailState::NoMailbox);
}

#[test]
fn a_card_spreads_by_mail_after_one_meeting() {
    let mut world = World::new(4, 2);
    world.add_member();
    world.turn_on(2, &RELAYS[2..3]);
    world.meet(ADMIN, 2);
    visits(&mut world, &[ADMIN, 2, 1]);
    let note = world.write(1, "for the newcomer");
    visits(&mut world, &[1, 2]);
    assert!(world.gateways[2].has(&note.id));
}

#[test]
fn turning_off_empties_the_boxes_and_tells_the_others() {
    let mut world = World::new(5, 2);
    for at in [0, 1] {
        world.write(at, &"x".repeat(5_000));
        world.visit(at);
    }
    world.turn_off(0);
    assert!(world.parcel(0, 1, RELAYS[0]).unwrap().events.is_empty());
    let before = world.writes();
    world.write(0, "stays here");
    world.visit(0);
    assert_eq!(world.writes(), before);
    world.settle(1);
    assert_eq!(world.status(1, 0).state, MailState::NoMailbox);
    assert!(world.parcel(1, 0, RELAYS[0]).is_none());
    assert_eq!([world.slots(0, 1, RELAYS[0]).len(), world.slots(1, 0, RELAYS[0]).len()], [1, 1]);
}

#[test]
fn two_members_may_move_at_the_same_time() {
    let mut world = World::without_mailboxes(6, 2);
    world.turn_on(0, &RELAYS[..1]);
    world.turn_on(1, &RELAYS[..1]);
    world.meet(0, 1);
    world.now += 60;
    for at in [0, 1] {
        world.turn_on(at, &RELAYS[at + 1..at + 2]);
        world.stop(at);
    }
    let notes = [world.write(0, "there"), world.write(1, "back")];
    visits(&mut world, &[0, 1, 0, 1, 0, 1]);
    assert!(world.gateways[1].has(&notes[0].id) && world.gateways[0].has(&notes[1].id));
    assert!(world.relay(0).events.values().all(|event| event.content.is_empty()));
    world.start(0);
    assert!(!world.gateways[0].mailbox(world.now).relays_in_use().contains(RELAYS[0]));
}

#[test]
fn a_member_restored_from_before_its_move_gets_mail_again() {
    let mut world = World::new(7, 2);
    world.back_up(1);
    world.now += 60;
    world.turn_on(1, &RELAYS[2..3]);
    visits(&mut world, &[1, 0, 1, 0]);
    world.roll_back(1);
    world.now += 60;
    let note = world.write(0, "hello");
    visits(&mut world, &[1, 0, 1]);
    assert!(world.gateways[1].has(&note.id));
}

#[test]
fn no_card_from_others_turns_a_mailbox_on_or_moves_one() {
    let mut world = World::without_mailboxes(8, 3);
    world.start(1);
    let relays = vec![RELAYS[0].to_owned()];
    let of_lost_state = Card::sign(&world.identity(1), world.now, relays.clone());
    let mut forged = Card::sign(&world.identity(2), world.now, relays);
    forged.member = world.id(ADMIN);
    let admin = world.id(ADMIN);
    let mailbox = world.gateways[1].mailbox(world.now);
    mailbox.take_cards(&[of_lost_state.clone(), forged], world.now);
    assert!(mailbox.relays().is_empty() && mailbox.saved.cards.of(admin).is_none());
    assert!(mailbox.shared_cards()[0].replaces(&of_lost_state));
}

#[test]
fn turning_off_names_a_relay_that_keeps_the_mail() {
    let mut world = World::new(9, 2);
    world.write(0, "hello");
    world.settle(0);
    world.relay(1).mood = Mood::Lying;
    world.gateways[0].is_turning_off = true;
    world.gateways[0].mailbox(world.now).turn_off(world.now);
    world.settle(0);
    let unfinished = world.gateways[0].mailbox(world.now).unfinished_relays(world.now);
    assert_eq!(Vec::from_iter(unfinished.iter().map(|one| &one.relay)), [RELAYS[1]]);
}

#[test]
fn a_member_tells_a_restored_gateway_that_its_mailbox_was_turned_off() {
    let mut world = World::new(10, 2);
    world.back_up(1);
    world.now += 60;
    world.start(1);
    world.gateways[1].mailbox(world.now).turn_off(world.now);
    visits(&mut world, &[1, 0]);
    world.restore(1);
    world.visit(1);
    world.meet(0, 1);
    assert!(world.gateways[1].mailbox(world.now).relays_in_use().is_empty());
}

#[test]
fn a_mailbox_that_is_turned_on_again_is_announced_by_mail() {
    let mut world = World::new(11, 2);
    let is_announced = |world: &mut World| {
        world.start(0);
        world.gateways[0].mailbox(world.now).is_announced()
    };
    assert!(is_announced(&mut world));
    world.turn_off(0);
    visits(&mut world, &[0, 1]);
    world.turn_on(0, &RELAYS[..2]);
    world.visit(0);
    assert!(!is_announced(&mut world));
    visits(&mut world, &[1, 0]);
    assert!(is_announced(&mut world));
}

#[test]
fn turning_on_outranks_a_lost_withdrawal_from_a_clock_that_was_ahead() {
    let mut world = World::new(12, 2);
    world.back_up(1);
    world.gateways[1].skew_s = 7_200;
    world.start(1);
    world.with(1, |gateway, context| gateway.mailbox(context.now).turn_off(context.now));
    visits(&mut world, &[1, 0]);
    world.roll_back(1);
    world.gateways[1].skew_s = 0;
    world.turn_on(1, &RELAYS[..2]);
    world.meet(0, 1);
    assert_eq!(world.status(0, 1).state, MailState::Collected);
}

#[test]
fn members_find_each_other_at_a_new_relay_after_all_earlier_ones_have_ended() {
    type Preparation = fn(&mut World);
    let cases: [(&str, Preparation); 4] = [
        ("both were on", |_| {}),
        ("one was off", |world| {
            world.turn_off(0);
            visits(world, &[0, 1]);
        }),
        ("each knows that the other was off", |world| {
            world.turn_off(0);
            world.turn_off(1);
            world.meet(0, 1);
        }),
        ("an old machine has left", |world| {
            world.back_up(0);
            world.leave_on_old_machine(0);
            world.visit(1);
        }),
    ];
    for (case, prepare) in cases {
        for first in [0, 1] {
            let mut world = World::new(13, 2);
            prepare(&mut world);
            (0..2).for_each(|number| world.relay(number).has_ended = true);
            let notes = [first, 1 - first].map(|at| {
                world.now += 60;
                world.turn_on(at, &RELAYS[2..3]);
                world.visit(at);
                world.write(at, "are you there?")
            });
            visits(&mut world, &[0, 1, 0, 1, 0]);
            let has_all = |at: usize| notes.iter().all(|note| world.gateways[at].has(&note.id));
            assert!(has_all(0) && has_all(1), "{case}, {first}");
        }
    }
}

#[test]
fn a_letter_leaves_the_writers_relays_once_the_reader_knows_its_card() {
    let mut world = World::new(14, 2);
    world.turn_on(0, &RELAYS[2..3]);
    world.visit(0);
    assert!(world.parcel(0, 1, RELAYS[2]).is_some());
    visits(&mut world, &[1, 0]);
    assert!(world.slots(0, 1, RELAYS[2]).is_empty());
}

#[test]
fn mail_goes_on_whenever_an_old_machine_leaves() {
    for is_new_machine_first in [true, false] {
        for has_friend_heard in [true, false] {
            let mut world = World::new(15, 2);
            world.back_up(1);
            if is_new_machine_first {
                world.restore(1);
                world.confirm(1);
                visits(&mut world, &[1, 0, 1]);
            }
            world.now += 60;
            world.leave_on_old_machine(1);
            if has_friend_heard {
                world.visit(0);
            }
            if !is_new_machine_first {
                world.restore(1);
                world.confirm(1);
            }
            let notes = [world.write(0, "there"), world.write(1, "back")];
            visits(&mut world, &[1, 0, 1]);
            assert!(world.gateways[1].has(&notes[0].id) && world.gateways[0].has(&notes[1].id));
        }
    }
}

#[test]
fn a_gateway_hears_by_mail_that_its_mailbox_was_turned_off_elsewhere() {
    let mut world = World::new(16, 2);
    world.back_up(1);
    world.now += 60;
    world.turn_off(1);
    visits(&mut world, &[1, 0]);
    world.restore(1);
    world.settle(1);
    let mailbox = world.gateways[1].mailbox(world.now);
    assert!(mailbox.was_turned_off_elsewhere() && mailbox.relays_in_use().is_empty());
    world.turn_on(1, &RELAYS[..2]);
    assert!(!world.gateways[1].mailbox(world.now).was_turned_off_elsewhere());
}
