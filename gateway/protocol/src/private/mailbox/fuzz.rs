//! What must hold for any mail, and for a mailbox that reads it.

use std::{collections::BTreeSet, sync::Arc};

use ed25519_dalek::SigningKey;

use super::{
    Action, LoggedEvent, Mailbox, SavedMailbox, Sending, Situation, Task, TopicLog,
    card::Card,
    encoding::Encoded,
    head::Head,
    keys::{BoxKeys, Identity, MAX_SLOT_BYTES},
    parcel::Parcel,
};
use crate::{
    EventId, TopicName,
    private::{
        MemberId,
        admission::Admission,
        epochs::{Command, Epochs, Input, Output, StepContext},
        roster::Uses,
    },
};

const NOW: u64 = 1_800_000_000;
const RELAY: &str = "wss://relay.example";
/// More tasks and requests for one head are a loop.
const MAX_STEPS: usize = 40;

/// Tests the input as a parcel, and as a head that another member has put into both boxes of the pair.
pub fn mail(input: &[u8]) {
    drop(Parcel::decode(input));
    let Ok(head) = Head::decode(input) else { return };
    assert_eq!(head.encode(), input, "there is one way to write a head");
    assert!(input.len() <= 2 * MAX_SLOT_BYTES);

    let context = &mut StepContext { now: NOW, random: &mut || [7; 32] };
    let (mut mailbox, boxes) = pair(context);
    let events = boxes.map(|keys| keys.seal(0, Some(input), 0, context));
    for _ in 0..MAX_STEPS {
        if !step(&mut mailbox, &events, context) {
            let saved = serde_json::to_string(mailbox.saved()).unwrap();
            assert_eq!(serde_json::from_str::<SavedMailbox>(&saved).unwrap(), *mailbox.saved());
            return;
        }
    }
    panic!("the mailbox comes to no rest");
}

/// Does a task or a request, at a relay that always returns these events. Returns whether there was one.
fn step(mailbox: &mut Mailbox, events: &[crate::Event], context: &mut StepContext<'_>) -> bool {
    match mailbox.next_task(NOW) {
        Some(Task::Apply(letter, _)) => mailbox.on_applied(letter),
        Some(Task::Record(contact)) => assert!(contact.at <= NOW),
        Some(Task::Submit(delivery)) => drop(mailbox.on_submitted(delivery.letter, true, NOW)),
        Some(Task::Load(draft)) => mailbox.on_loaded(*draft, Vec::new(), context),
        None => {
            let Some(request) = mailbox.next_request(RELAY, context) else { return false };
            let mut answer = events.to_vec();
            answer.retain(
                |event| matches!(&request.action, Action::Read(filter) if filter.matches(event)),
            );
            mailbox.on_answer(request, Ok(answer), NOW);
        }
    }
    true
}

/// The mailbox of an admin with one other member, and the keys of their boxes.
fn pair(context: &mut StepContext<'_>) -> (Mailbox, [BoxKeys; 2]) {
    let [admin_key, member_key] = [1, 2].map(|byte| SigningKey::from_bytes(&[byte; 32]));
    let [admin, member] =
        [&admin_key, &member_key].map(|key| MemberId(key.verifying_key().to_bytes()));
    let (mut epochs, _) = Epochs::create(admin, TopicName::new("den").unwrap(), context);
    let invite = Command::Invite { uses: Uses::Once, peers: Vec::new() };
    for output in epochs.step(Input::Command(invite), context) {
        if let Output::Invited(invite) = output {
            let admissions = vec![Admission::sign(&invite.topic, &invite.key, member)];
            epochs.step(Input::Admissions { peer: admin, admissions }, context);
        }
    }
    let other = Identity::new(epochs.topic().clone(), member_key);
    let situation = Situation {
        epochs: Arc::new(epochs),
        sending: Sending::Events,
        connected: BTreeSet::new(),
        banned: BTreeSet::new(),
    };
    let mut mailbox = Mailbox::new(admin_key, SavedMailbox::default(), situation, NOW);
    mailbox.turn_on(&[RELAY.to_owned()], NOW).unwrap();
    mailbox.take_cards(&[Card::sign(&other, 1, vec![RELAY.to_owned()])], NOW);
    assert!(mailbox.has_pairs());
    let id = EventId([3; 32]);
    let event = LoggedEvent { seq: 1, created_at: NOW, id, bytes: 400, is_request: false };
    mailbox.set_log(TopicLog::new(vec![event]));
    let key = mailbox.identity.mail_key();
    let boxes = [other.box_keys(key, member, admin), other.box_keys(key, admin, member)];
    (mailbox, boxes.map(Option::unwrap))
}
