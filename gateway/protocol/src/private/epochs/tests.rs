//! Tests of single rules. The simulator tests all of them together.

use super::{admin::AdminActionKind, members::Source, *};
use crate::private::{
    MAX_INVITES, MAX_MEMBERS,
    message::Message,
    roster::{Body, Header, MAX_GRACE, UnverifiedRoster, Uses},
};

const NOW: u64 = 1_800_000_000;

/// A member with its own clock and randomness.
struct Member {
    epochs: Epochs,
    now: u64,
    counter: u64,
}

fn id(number: u8) -> MemberId {
    MemberId([number; 32])
}

fn bytes(seed: u8, counter: &mut u64) -> [u8; 32] {
    *counter += 1;
    let mut bytes = [seed; 32];
    bytes[..8].copy_from_slice(&counter.to_be_bytes());
    bytes
}

impl Member {
    fn create(number: u8) -> Self {
        let mut counter = 0;
        let mut random = || bytes(number, &mut counter);
        let name = TopicName::new("reading circle").unwrap();
        let mut moment = StepContext { now: NOW, random: &mut random };
        let (epochs, _) = Epochs::create(id(number), name, &mut moment);
        Self { epochs, now: NOW, counter }
    }

    fn accept(number: u8, invite: &Invite) -> Self {
        Self { epochs: Epochs::accept(id(number), invite).0, now: NOW, counter: 0 }
    }

    fn step(&mut self, input: Input) -> Vec<Output> {
        let (seed, counter) = (self.epochs.me.0[0], &mut self.counter);
        let mut random = || bytes(seed, counter);
        self.epochs.step(input, &mut StepContext { now: self.now, random: &mut random })
    }

    fn invite(&mut self, uses: Uses) -> Invite {
        let outputs = self.step(Input::Command(Command::Invite { uses, peers: vec![] }));
        let invited = outputs.into_iter().find_map(|output| match output {
            Output::Invited(invite) => Some(*invite),
            _ => None,
        });
        invited.unwrap()
    }

    fn rotate(&mut self, exclude: &[u8], grace: u32) -> Vec<Output> {
        let exclude = exclude.iter().map(|number| id(*number)).collect();
        self.step(Input::Command(Command::Rotate { exclude, grace }))
    }

    fn head(&self) -> (RosterPosition, RosterHash) {
        self.epochs.chain.as_ref().unwrap().position()
    }

    fn epoch(&self) -> u64 {
        self.head().0.epoch
    }

    /// Returns what this member would hand over to a peer at that position.
    fn handover(&mut self, peer: u8, position: Position) -> Option<Handover> {
        let outputs = self.step(Input::Met { peer: id(peer), position });
        outputs.into_iter().find_map(|output| match output {
            Output::HandOver { handover, .. } => Some(*handover),
            _ => None,
        })
    }
}

/// Simulates a handshake. Returns whether the responder answered.
fn meet(initiator: &mut Member, responder: &mut Member) -> bool {
    if !responder.epochs.welcomes(initiator.epochs.me, initiator.epochs.admission()) {
        return false;
    }
    let pass = |from: &mut Member, to: &mut Member| {
        let position = to.epochs.position();
        let (from_id, to_id) = (from.epochs.me, to.epochs.me);
        for output in from.step(Input::Met { peer: to_id, position }) {
            match output {
                Output::HandOver { handover, .. } => {
                    to.step(Input::Received { peer: from_id, handover });
                }
                Output::SendAdmissions { admissions, .. } => {
                    to.step(Input::Admissions { peer: from_id, admissions });
                }
                _ => {}
            }
        }
    };
    pass(initiator, responder);
    pass(responder, initiator);
    true
}

/// Returns admin 1 and members 2, 3, … on its roster, and an invite that is still open.
fn private_topic(size: u8) -> (Vec<Member>, Invite) {
    let mut admin = Member::create(1);
    let invite = admin.invite(Uses::Many);
    let mut all: Vec<_> = (2..=size)
        .map(|number| {
            let mut member = Member::accept(number, &invite);
            assert!(meet(&mut member, &mut admin));
            member
        })
        .collect();
    admin.rotate(&[], 0);
    all.iter_mut().for_each(|member| assert!(meet(member, &mut admin)));
    all.insert(0, admin);
    assert!(all.iter().all(|member| member.head() == all[0].head() && member.epoch() == 2));
    assert_eq!(all[0].epochs.roster().unwrap().body().members.len(), usize::from(size));
    (all, invite)
}

fn refusal(outputs: &[Output]) -> Option<Refusal> {
    outputs.iter().find_map(|output| match output {
        Output::Refused(refusal) => Some(*refusal),
        _ => None,
    })
}

#[test]
fn a_returning_member_uses_up_an_invite_for_one_gateway() {
    // Member 4 is on the roster. Member 5 is only admitted, because the admin is away.
    for returning in [4, 5] {
        let (mut all, for_many) = private_topic(4);
        let [admin, first, second, _] = &mut all[..] else { unreachable!() };
        let invites = [(); 2].map(|()| admin.invite(Uses::Once));
        assert!(meet(first, admin) && meet(second, admin));
        assert!(meet(&mut Member::accept(5, &for_many), first));

        for invite in &invites {
            assert!(meet(&mut Member::accept(returning, invite), first));
        }
        assert!(meet(second, first) && meet(admin, second));
        admin.now += 100;
        admin.rotate(&[], 0);

        let roster = admin.epochs.roster().unwrap().body();
        assert_eq!(
            (roster.invites.len(), roster.members.len(), roster.members[&id(4)]),
            (1, 5, NOW)
        );
        for member in [admin, first, second] {
            assert_eq!(member.epochs.usable_invites(), 1);
            for invite in &invites {
                assert!(!meet(&mut Member::accept(9, invite), member));

                let mut repeating = Member::accept(returning, invite);
                assert!(meet(&mut repeating, member));
                assert_eq!(repeating.head(), member.head());
            }
        }
    }
}

#[test]
fn a_holder_that_was_admitted_beside_a_returning_member_is_listed() {
    for holder in 10..18 {
        let (mut all, _) = private_topic(3);
        let [admin, member, _] = &mut all[..] else { unreachable!() };
        let invite = admin.invite(Uses::Once);
        assert!(meet(member, admin));

        assert!(meet(&mut Member::accept(3, &invite), admin));
        assert!(meet(&mut Member::accept(holder, &invite), member));
        assert!(meet(member, admin));
        for one in [admin, member] {
            assert_eq!(one.epochs.members(), [1, 2, 3, holder].map(id).into());
        }
    }
}

#[test]
fn any_member_admits_the_holder_of_an_invite() {
    let (mut all, invite) = private_topic(3);
    let mut newcomer = Member::accept(9, &invite);
    assert_eq!(newcomer.epochs.publishes_in(), None, "it is not admitted yet");
    assert!(!newcomer.epochs.welcomes(id(2), None), "it knows of no member");
    assert!(meet(&mut newcomer, &mut all[2]));
    assert_eq!(newcomer.head(), all[0].head());
    assert!(all[2].epochs.is_member(id(9)) && newcomer.epochs.is_member(id(9)));
    // The other members accept its admission, and pass it on.
    assert!(meet(&mut newcomer, &mut all[1]));
    let [admin, second, ..] = &mut all[..] else { panic!() };
    assert!(!admin.epochs.is_member(id(9)));
    assert!(meet(second, admin));
    assert!(admin.epochs.is_member(id(9)));
    // The admin adds it to the next roster.
    admin.rotate(&[], 0);
    assert!(admin.epochs.roster().unwrap().body().members.contains_key(&id(9)));
}

#[test]
fn a_rotation_is_saved_first_and_passed_on_last() {
    let (mut all, _) = private_topic(2);
    let old = all[0].epochs.publishes_in().unwrap();
    let outputs = all[0].rotate(&[], 60);
    let new = all[0].epochs.publishes_in().unwrap();
    assert_eq!(outputs, [Output::Persist, Output::Join(new), Output::Publish(new), Output::Spread]);
    assert_eq!((old.number, new.number), (2, 3));
    assert_eq!(all[0].epochs.reads(), [old, new]);
    assert_eq!(all[0].epochs.next_tick(), Some(NOW + 60));

    all[0].now += 59;
    assert_eq!(all[0].step(Input::Tick), []);
    all[0].now += 1;
    assert_eq!(all[0].step(Input::Tick), [Output::Persist, Output::Leave(old)]);
    assert!(all[0].epochs.keys(old).is_none() && all[0].epochs.keys(new).is_some());
    assert_eq!(all[0].epochs.next_tick(), None);
}

#[test]
fn the_old_epoch_is_read_during_the_grace_period() {
    let (mut all, _) = private_topic(2);
    all[0].rotate(&[], 60);
    let behind = all[1].epochs.publishes_in().unwrap();
    assert!(all[0].epochs.reads().contains(&behind));
    let [admin, member] = &mut all[..] else { panic!() };
    meet(member, admin);
    assert_eq!(member.epochs.publishes_in(), admin.epochs.publishes_in());
    assert_eq!(member.epochs.reads().len(), 2, "it still reads the old epoch");
    assert_eq!(
        member.epochs.keys(behind).unwrap().gossip_topic,
        admin.epochs.keys(behind).unwrap().gossip_topic
    );
}

#[test]
fn no_earlier_secret_outlasts_the_grace_period_of_an_exclusion() {
    let (mut all, _) = private_topic(4);
    let [admin, present, away, _] = &mut all[..] else { panic!() };
    admin.rotate(&[], MAX_GRACE);
    meet(present, admin);
    admin.rotate(&[4], 60);
    meet(present, admin);
    // The member that was away learns of the exclusion together with this rotation.
    admin.rotate(&[], MAX_GRACE);
    meet(away, admin);
    for (member, expected) in [(admin, &[4, 5][..]), (present, &[4]), (away, &[5])] {
        assert_eq!(member.epochs.next_tick(), Some(NOW + 60));
        member.now += 60;
        member.step(Input::Tick);
        let read: Vec<_> = member.epochs.reads().iter().map(|epoch| epoch.number).collect();
        assert_eq!(read, expected);
    }
}

#[test]
fn a_member_that_was_away_catches_up_from_a_newcomer() {
    let (mut all, _) = private_topic(3);
    for _ in 0..40 {
        all[0].rotate(&[], 0);
    }
    let invite = all[0].invite(Uses::Once);
    let mut newcomer = Member::accept(9, &invite);
    assert!(meet(&mut newcomer, &mut all[0]));
    for _ in 0..40 {
        all[0].rotate(&[], 0);
        assert!(meet(&mut newcomer, &mut all[0]));
    }
    assert!(meet(&mut all[2], &mut newcomer), "it is on the roster that the newcomer has");
    assert_eq!(all[2].head(), all[0].head());
    assert_eq!(all[2].epoch(), 82);
}

#[test]
fn an_excluded_member_stays_out() {
    let (mut all, invite) = private_topic(4);
    let another = all[0].invite(Uses::Once);
    for at in [1, 2, 3] {
        let [admin, rest @ ..] = &mut all[..] else { panic!() };
        meet(&mut rest[at - 1], admin);
    }
    all[0].rotate(&[4], 0);
    let [admin, second, _, out] = &mut all[..] else { panic!() };
    meet(second, admin);
    let old = out.head();
    for member in [&mut *admin, &mut *second] {
        // With its own id, with a new id, and with every invite.
        assert!(!meet(out, member));
        let mut fresh = Member { epochs: out.epochs.clone(), now: NOW, counter: 0 };
        fresh.epochs.me = id(77);
        assert!(!meet(&mut fresh, member));
        for invite in [&invite, &another] {
            assert!(!meet(&mut Member::accept(78, invite), member));
        }
        // It gets nothing either when an honest member contacts it.
        let outputs = member.step(Input::Met { peer: id(4), position: out.epochs.position() });
        assert_eq!(refusal(&outputs), Some(Refusal::NotMember(id(4))));
        assert!(!outputs.iter().any(|output| matches!(output, Output::HandOver { .. })));
        let position = Member::accept(78, &invite).epochs.position();
        assert_eq!(member.handover(78, position), None);
    }
    assert_eq!(out.head(), old);
    // A new invite works again.
    let invite = admin.invite(Uses::Once);
    assert!(meet(&mut Member::accept(78, &invite), admin));
}

#[test]
fn hand_overs_are_verified() {
    let (mut all, _) = private_topic(3);
    let old = all[1].epochs.position();
    let past = all[0].handover(3, Member::accept(3, &private_topic(2).1).epochs.position());
    all[0].rotate(&[], 60);
    let good = all[0].handover(2, old).unwrap();
    let mut give = |handover: Handover| {
        let outputs = all[1].step(Input::Received { peer: id(3), handover: Box::new(handover) });
        refusal(&outputs)
    };
    let forged = Some(Refusal::Forged(id(3)));
    let secret = EpochSecret::new([1; 32]);
    assert_eq!(give(Handover { secret, ..good.clone() }), forged, "another secret");
    let mut bad = good.clone();
    bad.roster.body.members.insert(id(66), NOW);
    assert_eq!(give(bad), forged, "a member added");
    let mut bad = good.clone();
    bad.roster.signature[0] ^= 1;
    assert_eq!(give(bad), forged);
    let mut bad = good.clone();
    bad.roster.header.exclusion = true;
    assert_eq!(give(bad), forged);
    let mut bad = good.clone();
    bad.headers.push(bad.roster.header);
    assert_eq!(give(bad), Some(Refusal::Unlinked(id(3))));
    assert_eq!(give(past.unwrap()), Some(Refusal::NotNewer(id(3))), "replayed");
    assert_eq!(give(good.clone()), None);
    assert_eq!(give(good), Some(Refusal::NotNewer(id(3))), "again");
}

#[test]
fn a_roster_without_a_link_to_known_ones_is_refused() {
    let (mut all, _) = private_topic(2);
    // Signed with the admin's key, but on a separate chain.
    let admin = all[0].epochs.admin.clone().unwrap();
    let secret = EpochSecret::new([5; 32]);
    let topic = all[0].epochs.topic.clone();
    let header = Header {
        place: RosterPosition { epoch: 9, revision: 0 },
        previous: RosterHash([9; 32]),
        commitment: commitment(&topic, 9, &secret),
        body: [0; 32],
        grace: 0,
        issued_at: NOW,
        exclusion: false,
    };
    let body = Body { members: [(id(1), NOW), (id(2), NOW)].into(), ..Body::default() };
    let roster = Roster::sign(&topic, header, body, &admin).unverified();
    let handover = Handover { headers: vec![], roster, secret: secret.clone(), admissions: vec![] };
    let received = Input::Received { peer: id(1), handover: Box::new(handover) };
    let outputs = all[1].step(received.clone());
    assert_eq!(refusal(&outputs), Some(Refusal::Unlinked(id(1))));
    // The holder of an invite to epoch 2 does not accept a chain that begins later, either.
    let (mut others, invite) = private_topic(2);
    others[0].rotate(&[], 0);
    let mut newcomer = Member::accept(2, &invite);
    assert_eq!(newcomer.epochs.topic, topic, "the same admin");
    assert_eq!(refusal(&newcomer.step(received)), Some(Refusal::Unlinked(id(1))));
}

#[test]
fn a_member_rejects_a_roster_that_excludes_it() {
    let (mut all, _) = private_topic(3);
    let position = all[1].epochs.position();
    all[0].rotate(&[3], 0);
    let handover = all[0].handover(2, position).unwrap();
    let outputs = all[2].step(Input::Received { peer: id(2), handover: Box::new(handover) });
    assert_eq!(refusal(&outputs), Some(Refusal::NotForUs(id(2))));
}

/// Returns a topic whose admin has a second gateway, at the same roster.
fn two_admins(size: u8) -> Vec<Member> {
    let (mut all, _) = private_topic(size);
    let key = Box::new(all[0].epochs.admin_key().unwrap().clone());
    all[1].step(Input::Command(Command::Administer(key)));
    assert!(all[1].epochs.is_admin());
    all
}

#[test]
fn of_two_concurrent_rotations_the_lower_hash_wins_everywhere() {
    let mut all = two_admins(4);
    all[0].rotate(&[], 60);
    all[1].rotate(&[], 60);
    let heads = [all[0].head(), all[1].head()];
    assert_eq!(heads[0].0, heads[1].0);
    let lower = heads.iter().min_by_key(|(_, hash)| *hash).unwrap();
    let [one, two, three, four] = &mut all[..] else { panic!() };
    meet(three, one);
    meet(four, two);
    let lost = if one.head() == *lower { four.epochs.reads() } else { three.epochs.reads() };
    assert!(meet(three, four));
    assert_eq!((three.head(), four.head()), (*lower, *lower));
    // A member that switched still reads the epoch that lost.
    let switched = if one.head() == *lower { &four.epochs } else { &three.epochs };
    assert_eq!(switched.reads().len(), 3);
    assert!(switched.reads().starts_with(&lost));
    assert!(meet(one, two));
    assert_eq!((one.head(), two.head()), (*lower, *lower));
}

#[test]
fn a_lost_exclusion_is_repeated() {
    let mut all = two_admins(5);
    // Both exclusions must take effect, whichever hash is lower.
    all[0].rotate(&[4], 0);
    all[1].rotate(&[5], 0);
    let [one, two, three, four, five] = &mut all[..] else { panic!() };
    for _ in 0..3 {
        meet(one, two);
        meet(three, one);
    }
    assert_eq!(one.head(), two.head());
    assert_eq!(one.head(), three.head());
    assert_eq!(one.epochs.members(), [id(1), id(2), id(3)].into());
    assert!(!meet(four, three) && !meet(five, three));
}

#[test]
fn a_repeated_exclusion_keeps_its_grace_period() {
    let mut all = two_admins(3);
    let [one, two, _] = &mut all[..] else { panic!() };
    one.rotate(&[3], 0);
    // The later epoch wins.
    two.rotate(&[], MAX_GRACE);
    two.rotate(&[], MAX_GRACE);
    meet(one, two);
    meet(one, two);
    for admin in [one, two] {
        assert_eq!((admin.epoch(), admin.epochs.reads().len()), (5, 1));
    }
}

#[test]
fn members_that_joined_by_an_ended_invite_are_excluded_again() {
    let mut all = two_admins(4);
    let many = all[1].invite(Uses::Many);
    let [one, two, three, _] = &mut all[..] else { panic!() };
    // A member that joined long before is not suspicious, even if the first gateway does not know it.
    let mut early = Member::accept(33, &many);
    meet(one, two);
    meet(three, two);
    assert!(meet(&mut early, two));
    two.rotate(&[], 0);
    assert!(meet(&mut early, two));
    for member in [&mut *one, &mut *two, &mut *three] {
        member.now += 3_600;
    }
    // The first gateway excludes 4. The second does not know this, admits 4 again as 44, and continues for
    // several epochs.
    one.rotate(&[4], 0);
    let mut twin = Member::accept(44, &many);
    assert!(meet(&mut twin, two));
    two.rotate(&[], 0);
    two.rotate(&[], 0);
    assert!(two.epochs.is_member(id(44)));
    for _ in 0..3 {
        meet(one, two);
        meet(three, two);
    }
    assert_eq!((one.head(), three.head()), (two.head(), two.head()));
    assert_eq!(two.epochs.members(), [id(1), id(2), id(3), id(33)].into());
    assert!(!meet(&mut twin, three));
    assert!(meet(&mut early, three));
}

#[test]
fn a_lost_exclusion_ends_open_invites_again() {
    let mut all = two_admins(3);
    let [one, two, three] = &mut all[..] else { panic!() };
    let many = one.invite(Uses::Many);
    meet(two, one);
    // Only the first gateway knows 9. It admitted and then excluded it.
    let mut out = Member::accept(9, &many);
    assert!(meet(&mut out, one));
    one.rotate(&[], 0);
    one.rotate(&[9], 0);
    // Meanwhile the second gateway continues, with the invite still open.
    (0..4).for_each(|_| drop(two.rotate(&[], 0)));
    meet(three, two);
    for _ in 0..3 {
        meet(one, two);
        meet(three, one);
    }
    assert_eq!((one.head(), three.head()), (two.head(), two.head()));
    for member in [one, two, three] {
        assert!(member.epochs.roster().unwrap().body().invites.is_empty());
        assert!(!meet(&mut out, member));
    }
}

#[test]
fn a_lost_invite_is_repeated_unless_a_member_was_excluded() {
    for (exclude, expected) in [(&[][..], true), (&[4][..], false)] {
        let mut all = two_admins(4);
        let invite = all[1].invite(Uses::Once);
        all[0].rotate(exclude, 0);
        let [one, two, ..] = &mut all[..] else { panic!() };
        meet(one, two);
        meet(one, two);
        assert_eq!(one.head(), two.head());
        assert_eq!(meet(&mut Member::accept(9, &invite), one), expected);
    }
}

#[test]
fn an_invite_for_one_admits_one() {
    let (mut all, _) = private_topic(3);
    let invite = all[0].invite(Uses::Once);
    let [admin, second, third] = &mut all[..] else { panic!() };
    meet(second, admin);
    meet(third, admin);
    let (mut early, mut late) = (Member::accept(8, &invite), Member::accept(9, &invite));
    assert!(meet(&mut early, second));
    assert!(!meet(&mut late, second), "the invite is used up");
    // This is not known on the other side of a partition.
    assert!(meet(&mut late, third));
    assert!(meet(second, third));
    let rank = |member: &Member| member.epochs.admission.unwrap().rank(&member.epochs.topic);
    let winner = if rank(&early) < rank(&late) { id(8) } else { id(9) };
    for member in [&*second, &*third] {
        let members = member.epochs.members();
        assert_eq!(members.iter().filter(|one| **one >= id(8)).collect::<Vec<_>>(), [&winner]);
    }
    // The next roster has the winner, but no longer the invite.
    meet(second, admin);
    admin.rotate(&[], 0);
    let body = admin.epochs.roster().unwrap().body();
    assert!(body.members.contains_key(&winner) && body.members.len() == 4);
    let key = invite.key.verifying_key().to_bytes();
    assert!(!body.invites.contains_key(&key) && body.invites.len() == 1);
    let loser = if winner == id(8) { &mut late } else { &mut early };
    assert!(!meet(loser, admin));
}

#[test]
fn admissions_are_accepted_only_from_members() {
    let (mut all, invite) = private_topic(2);
    let admission = *Member::accept(9, &invite).epochs.admission().unwrap();
    let outputs = all[0].step(Input::Admissions { peer: id(66), admissions: vec![admission] });
    assert_eq!(outputs, [Output::Refused(Refusal::NotMember(id(66)))]);
    let mut forged = admission;
    forged.member = id(10);
    assert_eq!(all[0].step(Input::Admissions { peer: id(2), admissions: vec![forged] }), []);
    let outputs = all[0].step(Input::Admissions { peer: id(2), admissions: vec![admission] });
    assert_eq!(outputs, [Output::Persist]);
    assert_eq!(all[0].step(Input::Admissions { peer: id(2), admissions: vec![admission] }), []);
    // An admission does not count for another endpoint, either.
    assert!(!all[1].epochs.welcomes(id(66), Some(&admission)));
    let mut position = Member::accept(9, &invite).epochs.position();
    position.admission = Some(admission);
    assert_eq!(all[1].handover(66, position), None);
}

#[test]
fn commands_are_refused_with_a_reason() {
    let (mut all, _) = private_topic(3);
    let refused = |member: &mut Member, command| refusal(&member.step(Input::Command(command)));
    let rotate = |exclude: &[u8], grace| Command::Rotate {
        exclude: exclude.iter().map(|number| id(*number)).collect(),
        grace,
    };
    assert_eq!(refused(&mut all[1], rotate(&[], 0)), Some(Refusal::NotAdmin));
    let invite = Command::Invite { uses: Uses::Once, peers: vec![] };
    assert_eq!(refused(&mut all[1], invite.clone()), Some(Refusal::NotAdmin));
    let key = Box::new(SigningKey::from_bytes(&[9; 32]));
    assert_eq!(refused(&mut all[1], Command::Administer(key)), Some(Refusal::OtherAdmin));
    let head = all[0].head();
    assert_eq!(refused(&mut all[0], rotate(&[1], 0)), Some(Refusal::Myself));
    assert_eq!(refused(&mut all[0], rotate(&[66], 0)), Some(Refusal::NoSuchMember(id(66))));
    assert_eq!(refused(&mut all[0], rotate(&[2], MAX_GRACE + 1)), Some(Refusal::Grace));
    assert_eq!(all[0].head(), head, "nothing happened");
    for _ in 1..MAX_INVITES {
        assert_eq!(refused(&mut all[0], invite.clone()), None);
    }
    assert_eq!(refused(&mut all[0], invite), Some(Refusal::Invites));
}

#[test]
fn the_number_of_stored_secrets_is_limited() {
    let (mut all, _) = private_topic(1);
    for _ in 0..20 {
        all[0].now += 1;
        all[0].rotate(&[], MAX_GRACE);
    }
    let reads = all[0].epochs.reads();
    assert_eq!(reads.iter().map(|id| id.number).collect::<Vec<_>>(), (15..=22).collect::<Vec<_>>());
    assert!(all[0].epochs.secret_state().len() <= saved::MAX_SECRET_BYTES);
    const { assert!(saved::MAX_SECRET_BYTES <= 2_000) };
}

#[test]
fn the_number_of_members_is_limited() {
    let (mut all, invite) = private_topic(1);
    let key = invite.key;
    for number in 0..1_100_u32 {
        let mut member = [0xaa; 32];
        member[..4].copy_from_slice(&number.to_be_bytes());
        let admission = Admission::sign(&all[0].epochs.topic, &key, MemberId(member));
        all[0].epochs.admit(admission, Source::Member);
    }
    assert_eq!(all[0].epochs.members().len(), MAX_MEMBERS);
    all[0].rotate(&[], 0);
    assert_eq!(all[0].epochs.roster().unwrap().body().members.len(), MAX_MEMBERS);
}

#[test]
fn the_state_survives_a_restart() {
    let mut all = two_admins(3);
    let invite = all[0].invite(Uses::Many);
    all[0].rotate(&[], 60);
    let mut newcomer = Member::accept(9, &invite);
    assert!(meet(&mut newcomer, &mut all[0]));
    all[0].rotate(&[3], 60);
    all.push(newcomer);
    all.push(Member::accept(10, &invite));
    for member in &all {
        let epochs = &member.epochs;
        let (open, secret) = (epochs.open_state(), epochs.secret_state());
        let restored = Epochs::restore(epochs.me, &open, &secret, NOW).unwrap();
        assert_eq!(restored.open_state(), open);
        assert_eq!(*restored.secret_state(), *secret);
        assert_eq!(restored.resume(), epochs.resume());
        // The open part contains no secrets.
        let mut secrets = vec![epochs.topic_key.expose().to_vec()];
        secrets.extend(epochs.active.iter().map(|active| active.secret.expose().to_vec()));
        secrets.extend(epochs.admin.iter().map(|key| key.as_bytes().to_vec()));
        for secret in &secrets {
            assert!(!open.windows(32).any(|part| part == secret));
            let shown = format!("{epochs:?} {:?}", epochs.active);
            assert!(!shown.contains(&hex::encode(&secret[..8])), "{shown}");
            assert!(!shown.contains(&format!("{:?}", &secret[..8])), "{shown}");
        }
        for length in 0..open.len() {
            assert!(Epochs::restore(epochs.me, &open[..length], &secret, NOW).is_err());
        }
        for length in 0..secret.len() {
            assert!(Epochs::restore(epochs.me, &open, &secret[..length], NOW).is_err());
        }
    }
    // Parts of two topics do not match.
    let other = Member::create(7).epochs;
    let open = all[0].epochs.open_state();
    assert!(Epochs::restore(id(1), &open, &other.secret_state(), NOW).is_err());
}

#[test]
fn a_crash_between_the_two_parts_leaves_the_old_state() {
    let (mut all, _) = private_topic(2);
    let open = all[0].epochs.open_state();
    let old = all[0].epochs.publishes_in();
    all[0].rotate(&[], 60);
    let restored = Epochs::restore(id(1), &open, &all[0].epochs.secret_state(), NOW).unwrap();
    assert_eq!(restored.publishes_in(), old);
    assert_eq!(restored.reads(), [old.unwrap()]);
}

/// Without a grace period the new state does not have the old secret.
#[test]
fn a_crash_while_both_parts_are_saved_leaves_one_of_the_two_states() {
    let (mut all, _) = private_topic(2);
    let before = all[0].epochs.clone();
    all[0].rotate(&[], 0);
    let now = &all[0].epochs;
    let secrets = now.secret_state_over(&before);
    assert!(secrets.len() <= saved::MAX_SECRET_BYTES);
    for state in [&before, now] {
        let restored = Epochs::restore(id(1), &state.open_state(), &secrets, NOW).unwrap();
        assert_eq!(restored.publishes_in(), state.publishes_in());
    }
    assert!(Epochs::restore(id(1), &before.open_state(), &now.secret_state(), NOW).is_err());
    assert_eq!(*now.secret_state_over(now), *now.secret_state());
}

#[test]
fn admin_actions_are_remembered_for_a_limited_time() {
    let (mut all, _) = private_topic(3);
    all[0].rotate(&[3], 0);
    let deeds: Vec<_> =
        all[0].epochs.pending_actions.iter().map(|action| action.what.clone()).collect();
    assert_eq!(
        deeds,
        [AdminActionKind::LeftOut([id(3)].into())],
        "the exclusion ended the invites"
    );
    all[0].now += 31 * 24 * 3_600;
    assert_eq!(all[0].step(Input::Tick), [Output::Persist]);
    assert_eq!(all[0].epochs.pending_actions, []);
}

/// Everything that a peer sends is decoded first. This test covers both steps.
#[test]
fn a_hand_over_can_be_encoded_and_decoded() {
    let (mut all, invite) = private_topic(3);
    let position = Member::accept(2, &invite).epochs.position();
    let handover = all[0].handover(2, position).unwrap();
    let message = Message::Handover(Box::new(handover));
    assert_eq!(Message::decode(&message.encode()).unwrap(), message);
    let Message::Handover(handover) = message else { panic!() };
    let UnverifiedRoster { header, .. } = handover.roster;
    assert_eq!(header.place.epoch, 2);
}

#[test]
fn a_clock_that_was_set_back_hides_no_member_from_before_an_exclusion() {
    let (mut members, _) = private_topic(3);
    let admin = &mut members[0];
    admin.now = NOW - 3_600;
    admin.rotate(&[3], 0);

    admin.now = NOW + 60;
    let mut newcomer = Member::accept(4, &admin.invite(Uses::Once));
    assert!(meet(&mut newcomer, admin));
    admin.step(Input::Command(Command::Renew));

    let exclusion = admin.epochs.exclusions()[&id(3)];
    assert!(admin.epochs.was_listed_at(id(2), &exclusion));
    assert_eq!(admin.epochs.member_since(id(4)), Some(NOW + 60));
    assert!(!admin.epochs.was_listed_at(id(4), &exclusion));
}
