//! What a relay has returned stays readable, and a small change costs few writes. The simulator checks the former at
//! each write of each test.

use super::visits;
use crate::{
    EventId,
    private::{
        epochs::Command,
        mailbox::{
            DAY_S, MailState,
            encoding::Encoded,
            head::Head,
            parcel::{MAX_PIECES, open_letter},
            simulator::{
                relay::Mood,
                world::{RELAYS, World},
            },
        },
    },
};

/// Two members with one relay, at which so many notes of about 500 bytes wait for the second.
fn with_waiting_notes(count: usize) -> (World, Vec<EventId>) {
    let mut world = World::without_mailboxes(1, 2);
    for at in 0..2 {
        world.turn_on(at, &RELAYS[..1]);
    }
    world.meet(0, 1);
    world.stop(1);
    let notes = Vec::from_iter((0..count).map(|_| world.write(0, &"x".repeat(150)).id));
    world.visit(0);
    (world, notes)
}

/// How many writes a change costs, across a restart.
fn cost(world: &mut World, change: impl FnOnce(&mut World)) -> usize {
    let before = world.writes();
    change(world);
    world.visit(0);
    world.writes() - before
}

/// How many events version 0.4.0 gets, which reads no spare slot.
fn events_for_earlier_release(world: &World) -> Option<usize> {
    let mut slots = world.slots(0, 1, RELAYS[0]);
    slots.retain(|slot, _| *slot <= MAX_PIECES);
    Some(open_letter(slots)?.1?.events.len())
}

#[test]
fn a_note_or_a_deletion_costs_few_writes_however_full_the_box_is() {
    for count in [10, 500, 2_050, 3_000] {
        let (mut world, notes) = with_waiting_notes(count);
        for index in [0, count / 3, count / 2, count - 1, 1, 2] {
            let writes = cost(&mut world, |world| drop(world.delete(0, notes[index])));
            assert!(writes <= 9, "{count} notes: deleting number {index} has cost {writes} writes");

            let id = notes[index].to_string();
            let record = format!(r#""id":"{id}""#);
            let slots = world.slots(0, 1, RELAYS[0]);
            assert!(slots.values().all(|slot| !String::from_utf8_lossy(slot).contains(&record)));
        }

        let costs =
            [(); 40].map(|()| cost(&mut world, |world| drop(world.write(0, &"x".repeat(150)))));
        assert!(costs.iter().all(|writes| *writes <= 4), "{count} notes: {costs:?}");
        assert!(costs.iter().sum::<usize>() <= 2 * costs.len(), "{count} notes: {costs:?}");
    }
}

#[test]
fn a_reader_gets_the_earlier_notes_wherever_the_writer_is_stopped() {
    let changes: [fn(&mut World, &[EventId]); 4] = [
        |world, notes| drop(world.delete(0, notes[3])),
        |world, _| (0..60).for_each(|_| drop(world.write(0, "merges the small pieces"))),
        |world, _| (0..60).for_each(|_| drop(world.command(Command::Renew))),
        |world, _| world.gateways[0].guests = "a new guest".to_owned(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        for writes in 1..12 {
            let (mut world, notes) = with_waiting_notes(50);
            change(&mut world, &notes);
            world.crash_after_writes(0, writes);
            world.visit(1);
            let has_all = notes[4..].iter().all(|id| world.gateways[1].has(id));
            assert!(has_all, "change {number}, stopped after {writes} writes");
        }
    }
}

#[test]
fn a_further_note_never_hides_earlier_ones_from_an_earlier_release_until_pieces_are_merged() {
    let (mut world, notes) = with_waiting_notes(10);
    for _ in 0..15 {
        world.write(0, &"x".repeat(150));
        world.crash_after_writes(0, 1);
        assert!(events_for_earlier_release(&world) >= Some(notes.len()));
    }
    world.delete(0, notes[0]);
    world.visit(0);
    assert_eq!(events_for_earlier_release(&world), Some(25));
}

#[test]
fn at_a_relay_with_a_rate_limit_each_reader_gets_its_turn() {
    let mut world = World::new(2, 6);
    world.relay(0).mood = Mood::Limiting;
    world.relay(1).has_ended = true;
    world.start(0);
    let first = world.write(0, "hello");
    for second in 0..300 {
        if second % 3 == 0 {
            world.write(0, "hello");
        }
        while world.work(0) {}
        world.now += 1;
    }
    for reader in 1..6 {
        assert!(world.readable(0, reader, RELAYS[0]).contains(&first.id), "{reader}");
    }
}

#[test]
fn a_pause_keeps_what_was_sent_and_follows_deletions() {
    let (mut world, notes) = with_waiting_notes(20);
    world.now += 11 * DAY_S;
    world.gateways[0].is_expired = true;
    let held = world.write(0, "written in the pause");
    world.delete(0, notes[0]);
    world.settle(0);
    assert_eq!(world.status(0, 1).events_here, 2);
    visits(&mut world, &[0, 1]);
    let reader = &world.gateways[1];
    assert!(notes[1..].iter().all(|id| reader.has(id)));
    assert!(!reader.processed.contains(&notes[0]) && !reader.has(&held.id));
}

#[test]
fn a_forged_parcel_makes_no_event_count_as_sent() {
    let (mut world, notes) = with_waiting_notes(1);
    world.gateways[0].is_expired = true;
    let held = world.write(0, "written in the pause");

    // The reader has the keys of the box, and may know the id.
    let mut head = Head::decode(&world.slots(0, 1, RELAYS[0])[&0]).unwrap();
    let rest = String::from_utf8_lossy(&head.rest).into_owned();
    let at = head.rest.len() - (rest.len() - rest.find(&notes[0].to_string()).unwrap());
    head.rest[at..at + 64].copy_from_slice(held.id.to_string().as_bytes());
    let keys = world.box_keys(0, 1);
    let forged = world.with(1, |_, context| keys.seal(0, Some(&head.encode()), 0, context));
    world.relay(0).put(forged);
    world.start(0);
    world.gateways[0].deceived_by.insert(RELAYS[0]);

    visits(&mut world, &[0, 1]);
    assert!(!world.gateways[1].has(&held.id));
}

#[test]
fn a_farewell_keeps_the_last_notes_and_deletions() {
    let mut world = World::new(3, 2);
    let regretted = world.write(1, "something personal");
    visits(&mut world, &[1, 0]);
    world.delete(1, regretted.id);
    let goodbye = world.write(1, "goodbye");
    world.leave(1);

    let head = Head::decode(&world.slots(1, 0, RELAYS[0])[&0]).unwrap();
    assert!(head.cards.is_empty(), "version 0.4.0 would end the pair before it collects");
    world.settle(0);
    assert!(world.gateways[0].has(&goodbye.id) && !world.gateways[0].has(&regretted.id));
    assert_eq!(world.status(0, 1).state, MailState::NoMailbox);
    let member = world.id(1);
    assert!(world.gateways[0].mailbox(world.now).saved().has_left(member));
}

#[test]
fn a_farewell_is_collected_although_another_member_has_told_of_it() {
    let mut world = World::new(4, 3);
    world.gateways[1].refused_prefix = Some("goodbye");
    let goodbye = world.write(2, "goodbye");
    world.leave(2);
    world.visit(1);
    world.meet(0, 1);
    world.visit(0);
    assert!(world.gateways[0].has(&goodbye.id));
}

#[test]
fn a_letter_with_a_gap_hides_no_whole_one_at_another_relay() {
    let mut world = World::new(5, 2);
    let earlier = world.write(0, &"x".repeat(5_000));
    world.visit(0);
    world.relay(1).mood = Mood::Down;
    let later = world.write(0, &"x".repeat(5_000));
    world.visit(0);
    world.relay(1).mood = Mood::Honest;
    world.relay(0).events.retain(|(_, slot), _| slot != "s04");

    world.settle(1);
    assert!(world.gateways[1].has(&earlier.id) && !world.gateways[1].has(&later.id));
    let writer = world.id(0);
    assert!(world.gateways[1].mailbox(world.now).mail_from(writer, world.now).is_partial);
    visits(&mut world, &[1, 0, 1]);
    assert!(world.gateways[1].has(&later.id));
}

#[test]
fn mail_stays_at_a_former_relay_until_it_is_at_the_present_one() {
    let mut world = World::new(6, 2);
    world.turn_on(0, &RELAYS[3..]);
    visits(&mut world, &[0, 1, 0, 1]);
    let [note, regretted] = ["hello", "regretted"].map(|text| world.write(0, text));
    world.visit(0);
    world.turn_on(1, &RELAYS[2..3]);
    world.start(0);
    world.introduce(0, 1);
    world.stop(1);
    world.relay(2).mood = Mood::Down;
    world.delete(0, regretted.id);
    world.visit(0);
    let readable = world.readable(0, 1, RELAYS[0]);
    assert!(readable.contains(&note.id) && !readable.contains(&regretted.id));
    world.relay(2).mood = Mood::Honest;
    world.visit(0);
    assert!(world.slots(0, 1, RELAYS[0]).is_empty());
}

#[test]
fn a_relay_that_renews_nothing_is_not_written_without_a_pause() {
    let (mut world, _) = with_waiting_notes(10);
    world.now += 16 * DAY_S;
    world.relay(0).mood = Mood::Lying;
    assert!(cost(&mut world, |_| {}) <= 3);
}

#[test]
fn a_restored_writer_leaves_its_mail_for_a_member_that_has_joined_since() {
    let mut world = World::new(7, 2);
    world.back_up(1);
    world.add_member();
    world.turn_on(2, &RELAYS[..2]);
    world.meet(0, 2);
    world.meet(0, 1);
    let note = world.write(1, "welcome");
    world.visit(1);
    world.restore(1);
    world.start(1);
    let cards = world.gateways[0].disk.mailbox.cards.all().to_vec();
    world.gateways[1].mailbox(world.now).take_cards(&cards, world.now);
    world.visit(1);
    assert!(world.readable(1, 2, RELAYS[0]).contains(&note.id));
}
