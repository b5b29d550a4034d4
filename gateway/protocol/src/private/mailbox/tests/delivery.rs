//! Events arrive, whatever relays, clocks and restores do, and the status says where they are.

use super::visits;
use crate::{
    Event, hex,
    private::mailbox::{
        DAY_S, MailState, RelayError,
        simulator::{
            relay::Mood,
            world::{RELAYS, World},
        },
    },
    test_events::Author,
};

#[test]
fn the_status_follows_a_note() {
    let mut world = World::new(1, 2);
    let note = world.write(0, "hello");
    world.start(0);
    assert_eq!(world.status(0, 1).state, MailState::WaitingHere);
    world.settle(0);
    let mail = world.status(0, 1);
    assert_eq!((mail.state, mail.events, mail.relays_with_mail), (MailState::AtRelays, 1, 2));
    assert_eq!(mail.expires_at, Some(world.now + 30 * DAY_S));
    world.stop(0);
    world.visit(1);
    assert!(world.gateways[1].has(&note.id));
    world.settle(0);
    assert_eq!(world.status(0, 1).state, MailState::Collected);
    assert!(world.parcel(0, 1, RELAYS[0]).unwrap().events.is_empty());
}

#[test]
fn three_members_get_every_note_of_two_weeks_and_no_deleted_one() {
    let mut world = World::new(2, 3);
    let mut notes = Vec::new();
    let mut deleted = Vec::new();
    for day in 0..14 {
        for at in 0..3 {
            notes.extend((0..16).map(|_| world.write(at, "hello").id));
            let regretted = world.write(at, "regretted").id;
            world.settle(at);
            world.delete(at, regretted);
            deleted.push((at, regretted));
            world.visit(at);
            world.now += DAY_S / 3;
            if day % 2 == 0 {
                world.relay(0).events.clear();
            }
        }
    }
    visits(&mut world, &[0, 1]);
    for (at, gateway) in world.gateways.iter().enumerate() {
        assert!(notes.iter().all(|id| gateway.has(id)), "{at}");
        assert!(
            deleted.iter().all(|(author, id)| *author == at || !gateway.processed.contains(id))
        );
    }
}

#[test]
fn relays_see_no_text_id_author_topic_or_endpoint() {
    let mut world = World::new(3, 2);
    let note = world.write(0, &"a secret ".repeat(1_000));
    visits(&mut world, &[0, 1, 0]);
    let topic = world.gateways[0].disk.epochs.topic().clone();
    let keys = [0, 1].map(|at| world.identity(at).mail_key().0);
    let values =
        [note.id.0, note.pubkey.0, topic.admin, world.id(0).0, world.id(1).0, keys[0], keys[1]];
    let mut secrets = vec![b"a secret".to_vec(), topic.name.as_str().into()];
    secrets.extend(
        values.iter().flat_map(|value| [value[..8].to_vec(), hex::encode(&value[..8]).into()]),
    );
    assert!(world.writes() > 10);
    for event in &world.relay(0).received {
        let payload = data_encoding::BASE64.decode(event.content.as_bytes()).unwrap();
        let seen = [event.json().as_bytes(), &payload].concat();
        assert!(
            !secrets.iter().any(|secret| seen.windows(secret.len()).any(|part| part == secret))
        );
    }
}

#[test]
fn a_full_box_delivers_the_rest_later_and_an_oversized_event_never() {
    let mut world = World::new(4, 2);
    let oversized = world.write(0, &"x".repeat(1 << 20));
    let notes = [(); 3].map(|()| world.write(0, &"x".repeat(500_000)));
    world.settle(0);
    let mail = world.status(0, 1);
    assert_eq!((mail.state, mail.events, mail.events_here), (MailState::WaitingHere, 3, 1));
    assert_eq!((mail.is_full, mail.oversized_events), (true, 1));
    visits(&mut world, &[0, 1, 0, 1]);
    assert!(notes.iter().all(|note| world.gateways[1].has(&note.id)));
    world.settle(0);
    let member = world.id(1);
    let now = world.now;
    let mail = world.gateways[0].mailbox(now).mail_of_event(member, &oversized.id, now);
    assert_eq!(mail.state, MailState::NeedsConnection);
}

#[test]
fn a_relay_that_stores_nothing_does_not_count() {
    let mut world = World::new(5, 2);
    world.relay(0).mood = Mood::Lying;
    world.write(0, "hello");
    world.settle(0);
    let mail = world.status(0, 1);
    assert_eq!((mail.relays_with_mail, mail.relays), (1, 2));
    assert_eq!(mail.failures[0].error, RelayError::NotStored.to_string());
    world.relay(0).mood = Mood::Honest;
    world.now += 10;
    world.settle(0);
    let mail = world.status(0, 1);
    assert_eq!((mail.relays_with_mail, mail.failures.len()), (2, 0));
}

#[test]
fn the_mail_of_a_member_is_known_only_after_reading_and_while_the_relays_of_both_work() {
    let knows_mail = |world: &mut World| {
        let (member, now) = (world.id(1), world.now);
        world.gateways[0].mailbox(now).knows_mail_of(member, now)
    };
    for down in [None, Some(0), Some(1)] {
        let mut world = World::without_mailboxes(5, 2);
        world.turn_on(0, &RELAYS[..1]);
        world.turn_on(1, &RELAYS[1..2]);
        world.meet(0, 1);
        world.stop(0);
        world.stop(1);
        if let Some(relay) = down {
            world.relay(relay).mood = Mood::Down;
        }

        world.write(0, "hello");
        world.start(0);
        assert!(!knows_mail(&mut world), "nothing is read yet");
        world.settle(0);
        assert_eq!(knows_mail(&mut world), down.is_none(), "{down:?}");
    }
}

#[test]
fn a_relay_that_drops_one_slot_for_another_does_not_count() {
    let mut world = World::new(5, 2);
    world.relay(0).mood = Mood::Cramped;
    world.write(0, &"x".repeat(5_000));
    for _ in 0..20 {
        world.settle(0);
        let mail = world.status(0, 1);
        assert_eq!((mail.relays_with_mail, mail.failures.len()), (1, 1));
        world.now += 600;
    }
}

#[test]
fn a_running_reader_finds_mail_that_an_answer_has_left_out() {
    let mut world = World::new(5, 2);
    let note = world.write(0, "hello");
    world.settle(0);
    let hidden =
        Vec::from_iter(world.relays.values_mut().map(|relay| std::mem::take(&mut relay.events)));
    world.stop(0);
    world.settle(1);
    for (relay, events) in world.relays.values_mut().zip(hidden) {
        relay.events.extend(events);
    }
    world.settle(1);
    assert!(!world.gateways[1].has(&note.id));
    world.now += 360;
    world.settle(1);
    assert!(world.gateways[1].has(&note.id));
}

#[test]
fn missing_forged_and_cut_pieces_are_gaps_that_the_writer_repairs() {
    let spoil: [fn(&Event) -> Option<String>; 3] = [
        |_| None,
        |event| Some(event.json().replace(&event.content, &event.content[..400])),
        |event| Some(event.json().replace(&event.content, &"A".repeat(60_000))),
    ];
    for spoil in spoil {
        let mut world = World::new(6, 2);
        let note = world.write(0, &"x".repeat(5_000));
        world.settle(0);
        for relay in world.relays.values_mut() {
            let piece = relay.events.extract_if(.., |(_, slot), _| slot == "s02").next();
            if let Some(json) = piece.and_then(|(_, event)| spoil(&event)) {
                relay.put(Event::parse(&json).unwrap());
            }
        }
        world.settle(1);
        assert_eq!(world.status(1, 0).missing_pieces, 1);
        assert!(!world.gateways[1].has(&note.id));
        // The writer still runs, and hears of the gap.
        world.settle(0);
        world.settle(1);
        assert!(world.gateways[1].has(&note.id));
    }
}

#[test]
fn a_running_writer_notices_a_purge_within_an_hour() {
    let mut world = World::new(7, 2);
    world.write(0, &"x".repeat(5_000));
    world.settle(0);
    world.relay(0).events.clear();
    world.now += 3_600;
    world.settle(0);
    assert_eq!(world.parcel(0, 1, RELAYS[0]).unwrap().events.len(), 1);
}

#[test]
fn mail_is_renewed_before_it_expires() {
    let mut world = World::new(8, 2);
    let note = world.write(0, &"x".repeat(5_000));
    for _ in 0..3 {
        world.visit(0);
        world.now += 20 * DAY_S;
    }
    world.visit(1);
    assert!(world.gateways[1].has(&note.id));
}

#[test]
fn an_expired_note_is_withdrawn() {
    let mut world = World::new(9, 2);
    let tags: &[&[&str]] = &[&["expiration", &(world.now + 60).to_string()]];
    let note = world.publish(0, Author::new(1).sign(world.now, 1, tags, "soon gone"));
    world.settle(0);
    world.now += 60;
    world.gateways[0].remove(note.id);
    world.settle(0);
    assert!(world.parcel(0, 1, RELAYS[0]).unwrap().events.is_empty());
}

#[test]
fn a_replayed_letter_is_not_collected_again() {
    let mut world = World::new(10, 2);
    let note = world.write(0, "withdrawn by the operator");
    world.visit(0);
    let recorded = world.relay(0).events.clone();
    world.gateways[0].remove(note.id);
    visits(&mut world, &[0, 1]);
    world.relay(0).events = recorded;
    world.relay(1).events.clear();
    world.visit(1);
    assert!(!world.gateways[1].has(&note.id));
}

#[test]
fn a_full_disk_gives_no_receipt() {
    let mut world = World::new(11, 2);
    let note = world.write(0, "hello");
    world.gateways[1].is_disk_full = true;
    visits(&mut world, &[0, 1]);
    world.settle(0);
    assert_eq!(world.status(0, 1).state, MailState::AtRelays);
    world.gateways[1].is_disk_full = false;
    world.visit(1);
    assert!(world.gateways[1].has(&note.id));
}

#[test]
fn a_refused_event_is_mailed_once_and_again_when_the_refusal_ends() {
    let mut world = World::new(12, 2);
    world.gateways[1].refused_prefix = Some("spam");
    let note = world.write(0, "spam");
    visits(&mut world, &[0, 1, 0]);
    assert!(world.parcel(0, 1, RELAYS[0]).unwrap().events.is_empty());
    world.gateways[1].refused_prefix = None;
    world.start(1);
    world.gateways[1].mailbox(world.now).fetch_again();
    visits(&mut world, &[1, 0, 1]);
    assert!(world.gateways[1].has(&note.id));
}

#[test]
fn a_reader_gets_its_own_and_collected_notes_back_after_going_back_in_time() {
    for go_back in [World::restore, World::roll_back] {
        let mut world = World::new(13, 2);
        (0..200).for_each(|_| drop(world.write(0, "history")));
        world.now += 60;
        visits(&mut world, &[0, 1, 0]);
        world.back_up(1);
        let notes = [world.write(0, "collected"), world.write(1, "own")];
        visits(&mut world, &[0, 1, 0, 1]);
        world.write(0, "for the lost state");
        world.visit(0);
        go_back(&mut world, 1);
        visits(&mut world, &[1, 0]);
        assert_eq!(world.parcel(0, 1, RELAYS[0]).unwrap().events.len(), 2);
        world.visit(1);
        assert!(notes.iter().all(|note| world.gateways[1].has(&note.id)));
    }
}

#[test]
fn a_restored_writer_rescues_the_only_copy_from_its_box() {
    let mut world = World::new(14, 2);
    world.back_up(0);
    let note = world.write(0, &"x".repeat(5_000));
    world.visit(0);
    world.restore(0);
    world.gateways[0].is_disk_full = true;
    world.visit(0);
    assert_eq!(world.parcel(0, 1, RELAYS[0]).unwrap().events.len(), 1);
    world.gateways[0].is_disk_full = false;
    world.visit(0);
    assert!(world.gateways[0].has(&note.id));
    world.confirm(0);
    visits(&mut world, &[0, 1]);
    assert!(world.gateways[1].has(&note.id));
}

#[test]
fn clocks_may_be_two_hours_off_and_be_corrected() {
    let mut world = World::new(15, 2);
    for skew_s in [7_200, 0, -7_200, 7_200] {
        world.gateways[0].skew_s = skew_s;
        let notes = [world.write(0, "there"), world.write(1, "back")];
        visits(&mut world, &[0, 1, 0]);
        assert!(world.gateways[1].has(&notes[0].id) && world.gateways[0].has(&notes[1].id));
        assert!(world.gateways[1].contacts.iter().all(|contact| contact.at <= world.now));
    }
}

#[test]
fn members_that_run_at_once_come_to_rest() {
    let mut world = World::new(16, 3);
    world.gateways[1].refused_prefix = Some("spam");
    world.write(0, "spam");
    world.write(1, "hello");
    let run_an_hour = |world: &mut World| {
        for at in (0..3).cycle().take(180) {
            world.settle(at);
            world.now += 20;
        }
        world.writes()
    };
    assert_eq!(run_an_hour(&mut world), run_an_hour(&mut world));
}

#[test]
fn neighbors_write_no_mail() {
    let mut world = World::new(17, 2);
    world.connect(0, 1);
    world.write(0, "hello");
    assert_eq!(world.status(0, 1).state, MailState::WaitingHere);
    world.settle(0);
    assert_eq!(world.status(0, 1).state, MailState::Collected);
    visits(&mut world, &[0, 1]);
    assert_eq!(world.writes(), 0);
}

#[test]
fn a_neighbor_that_refuses_an_event_gets_it_by_mail_once() {
    let mut world = World::new(18, 2);
    world.gateways[1].refused_prefix = Some("spam");
    world.connect(0, 1);
    world.write(0, "spam");
    world.settle(0);
    assert_eq!((world.writes(), world.status(0, 1).state), (0, MailState::WaitingHere));
    world.now += 60;
    for at in [0, 1, 0] {
        world.settle(at);
    }
    assert_eq!(world.status(0, 1).state, MailState::Collected);
    assert!(world.parcel(0, 1, RELAYS[0]).is_none());
}

#[test]
fn a_relay_that_stores_nothing_gets_one_piece_at_each_retry() {
    let mut world = World::new(19, 2);
    world.relay(0).mood = Mood::Lying;
    world.write(0, &"x".repeat(100_000));
    world.settle(0);
    let before = world.relay(0).received.len();
    world.now += 10;
    world.settle(0);
    assert_eq!(world.relay(0).received.len(), before + 1);
}

#[test]
fn a_silent_relay_holds_up_the_other_for_four_seconds() {
    let mut world = World::new(20, 2);
    world.write(0, "hello");
    world.start(0);
    let _unanswered = world.next_request(0, RELAYS[1]).unwrap();
    world.work_at(0, RELAYS[0]);
    world.now += 4;
    world.work_at(0, RELAYS[0]);
    assert_eq!(world.status(0, 1).state, MailState::AtRelays);
}

#[test]
fn a_further_note_does_not_rely_on_purged_pieces() {
    let mut world = World::new(21, 2);
    world.write(0, &"x".repeat(5_000));
    world.settle(0);
    world.relay(0).events.clear();
    world.write(0, "hello");
    world.settle(0);
    assert_eq!(world.parcel(0, 1, RELAYS[0]).unwrap().events.len(), 2);
}

#[test]
fn deletions_and_the_newest_notes_pass_a_full_box() {
    let mut world = World::new(22, 2);
    let regretted = world.write(0, "regretted");
    visits(&mut world, &[0, 1, 0]);
    let large = [(); 3].map(|()| world.write(0, &"x".repeat(523_500)));
    world.delete(0, regretted.id);
    let notes = [(); 100].map(|()| world.write(0, "hello"));
    visits(&mut world, &[0, 1]);
    let reader = &world.gateways[1];
    assert!(!reader.has(&regretted.id) && reader.has(&notes[99].id));
    assert!(!reader.has(&large[2].id) && !reader.has(&notes[0].id));
    visits(&mut world, &[0, 1]);
    assert!(large.iter().chain(&notes).all(|note| world.gateways[1].has(&note.id)));
}
