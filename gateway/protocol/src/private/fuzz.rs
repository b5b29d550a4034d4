//! What must hold for any input to the parsers of private topics, and to a member that handles it.

use std::sync::LazyLock;

use bech32::{Bech32m, Hrp};
use ed25519_dalek::SigningKey;

use super::{
    MemberId, Topic,
    admin_key::AdminKey,
    derive::commitment,
    epochs::{Command, Epochs, Input, Output, StepContext},
    invite::{Invite, Joinable},
    message::{Handover, Message},
    roster::{Roster, UnverifiedRoster, Uses},
};
use crate::TopicName;

const NOW: u64 = 1_800_000_000;
const ADMIN: MemberId = MemberId([1; 32]);
const MEMBER: MemberId = MemberId([2; 32]);

/// Tests invites and admin keys: the input as text, and as content with a valid checksum.
pub fn invite(input: &[u8]) {
    if let Ok(text) = str::from_utf8(input) {
        if let Ok(Joinable::Invite(invite)) = Joinable::parse(text) {
            assert_eq!(Invite::parse(&invite.encode()), Ok(*invite));
        }
        if let Ok(key) = AdminKey::parse(text) {
            assert_eq!(AdminKey::parse(&key.encode()), Ok(key));
        }
    }
    let printed = |kind| bech32::encode::<Bech32m>(Hrp::parse_unchecked(kind), input);
    if let Ok(text) = printed("ngw")
        && let Ok(invite) = Invite::parse(&text)
    {
        assert_eq!(*invite.encode(), text, "there is one way to write an invite");
    }
    if let Ok(text) = printed("ngwadmin")
        && let Ok(key) = AdminKey::parse(&text)
    {
        assert_eq!(*key.encode(), text, "there is one way to write an admin key");
    }
}

/// Tests messages of another member, each preceded by its length, as on a stream.
pub fn member(mut input: &[u8]) {
    static MEMBERS: LazyLock<(Epochs, Epochs)> = LazyLock::new(members);
    let (admin, member) = &*MEMBERS;
    let mut member = member.clone();
    while let Some((length, rest)) = input.split_first_chunk() {
        let Some((bytes, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
        else {
            return;
        };
        input = rest;
        let Ok(message) = Message::decode(bytes) else { return };
        assert_eq!(*message.encode(), bytes, "there is one way to write a message");
        match message {
            Message::Welcome { position, .. } | Message::Status(position) => {
                step(&mut member, Input::Met { peer: ADMIN, position });
            }
            Message::Admissions(admissions) => {
                step(&mut member, Input::Admissions { peer: ADMIN, admissions });
            }
            Message::Handover(handover) => {
                let signed = signed(&handover, &member, admin.admin_key().unwrap());
                step(&mut member, Input::Received { peer: ADMIN, handover });
                step(&mut member, Input::Received { peer: ADMIN, handover: Box::new(signed) });
            }
            Message::Hello { .. } | Message::Proof(_) => {}
        }
    }
}

/// Tests the part of a member's state that is in the database, which may be damaged.
pub fn saved_topic(input: &[u8]) {
    static SECRET: LazyLock<Vec<u8>> = LazyLock::new(|| members().1.secret_state().to_vec());
    if let Ok(restored) = Epochs::restore(MEMBER, input, &SECRET, NOW) {
        let (open, secret) = (restored.open_state(), restored.secret_state());
        assert_eq!(Epochs::restore(MEMBER, &open, &secret, NOW).unwrap().open_state(), open);
    }
}

/// Returns the topic's admin, and a member that joined by an invite.
fn members() -> (Epochs, Epochs) {
    let name = TopicName::new("reading circle").unwrap();
    let (mut admin, _) = moment(0, |moment| Epochs::create(ADMIN, name, moment));
    let invite = Command::Invite { uses: Uses::Many, peers: Vec::new() };
    let outputs = step(&mut admin, Input::Command(invite));
    let invite = outputs.into_iter().find_map(|output| match output {
        Output::Invited(invite) => Some(invite),
        _ => None,
    });
    let (mut member, _) = Epochs::accept(MEMBER, &invite.unwrap());
    let met = Input::Met { peer: MEMBER, position: member.position() };
    for output in step(&mut admin, met) {
        if let Output::HandOver { handover, .. } = output {
            step(&mut member, Input::Received { peer: ADMIN, handover });
        }
    }
    assert!(member.is_member(ADMIN) && admin.is_member(MEMBER));
    (admin, member)
}

/// Different seeds give different random numbers.
fn moment<T>(mut seed: u8, act: impl FnOnce(&mut StepContext<'_>) -> T) -> T {
    let mut random = || {
        seed = seed.wrapping_add(1);
        [seed; 32]
    };
    act(&mut StepContext { now: NOW, random: &mut random })
}

/// Makes a step. Afterwards the member can be restored from its saved state, and its messages can be decoded.
fn step(member: &mut Epochs, input: Input) -> Vec<Output> {
    let outputs = moment(100, |moment| member.step(input, moment));
    for output in &outputs {
        let message = match output {
            Output::HandOver { handover, .. } => Message::Handover(handover.clone()),
            Output::SendAdmissions { admissions, .. } => Message::Admissions(admissions.clone()),
            _ => continue,
        };
        assert_eq!(Message::decode(&message.encode()), Ok(message));
    }
    let me = if member.is_admin() { ADMIN } else { MEMBER };
    let (open, secret) = (member.open_state(), member.secret_state());
    let restored = Epochs::restore(me, &open, &secret, NOW).unwrap();
    assert_eq!((restored.open_state(), restored.position()), (open, member.position()));
    outputs
}

/// Returns the same hand-over, but linked to the member's newest roster and signed by the admin. It passes
/// the checks of hashes and signatures, so that the code behind them is tested as well.
fn signed(handover: &Handover, member: &Epochs, admin: &SigningKey) -> Handover {
    let topic: &Topic = member.topic();
    let mut handover = handover.clone();
    let mut previous = member.position().hash;
    for header in &mut handover.headers {
        header.previous = previous;
        previous = header.hash(topic);
    }
    let UnverifiedRoster { mut header, body, .. } = handover.roster;
    header.previous = previous;
    header.commitment = commitment(topic, header.place.epoch, &handover.secret);
    handover.roster = Roster::sign(topic, header, body, admin).unverified();
    handover
}
