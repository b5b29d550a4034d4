//! A member with a store and a mailbox, which does what the gateway does around the state machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ed25519_dalek::SigningKey;

use super::super::{
    Contact, LoggedEvent, Mailbox, Request, SavedMailbox, Sending, Situation, Task, TopicLog,
};
use crate::{
    Event, EventId, kinds,
    private::{
        MemberId,
        epochs::{Epochs, Input, Output, StepContext},
    },
};

/// All that outlasts a stop, and that a backup has.
#[derive(Clone)]
pub struct Disk {
    pub epochs: Arc<Epochs>,
    pub events: BTreeMap<EventId, (u64, Arc<Event>)>,
    pub deleted: BTreeSet<EventId>,
    pub head: u64,
    pub mailbox: SavedMailbox,
    /// The last introduction of each member. It is saved together with the mailbox.
    pub people: BTreeMap<MemberId, String>,
}

pub struct Gateway {
    pub key: SigningKey,
    pub disk: Disk,
    pub backup: Option<Disk>,
    /// `None` while it is offline.
    pub mailbox: Option<Mailbox>,
    pub connected: BTreeSet<MemberId>,
    pub banned: BTreeSet<MemberId>,
    /// A request that has waited for its turn while other things happened, and its relay.
    pub in_flight: Option<(&'static str, Request)>,
    /// How far its clock is ahead, in seconds.
    pub skew_s: i64,
    /// It stores nothing for now.
    pub is_disk_full: bool,
    /// Its roster has expired, and is not confirmed.
    pub is_expired: bool,
    pub is_turning_off: bool,
    /// The relays that have changed their events by themselves since its start.
    pub deceived_by: BTreeSet<&'static str>,
    /// Its rules refuse the events whose text begins with this.
    pub refused_prefix: Option<&'static str>,
    /// The events that it has ever stored or refused, also in lost states.
    pub processed: BTreeSet<EventId>,
    pub contacts: Vec<Contact>,
    /// What its introduction says outside a pause.
    pub guests: String,
    /// The head of the log that the mailbox has.
    logged_head: Option<u64>,
}

impl Gateway {
    pub fn new(key: SigningKey, epochs: Epochs) -> Self {
        let disk = Disk {
            epochs: Arc::new(epochs),
            events: BTreeMap::new(),
            deleted: BTreeSet::new(),
            head: 0,
            mailbox: SavedMailbox::default(),
            people: BTreeMap::new(),
        };
        Self {
            key,
            disk,
            backup: None,
            mailbox: None,
            connected: BTreeSet::new(),
            banned: BTreeSet::new(),
            in_flight: None,
            skew_s: 0,
            is_disk_full: false,
            is_expired: false,
            is_turning_off: false,
            deceived_by: BTreeSet::new(),
            refused_prefix: None,
            processed: BTreeSet::new(),
            contacts: Vec::new(),
            guests: "no guests".to_owned(),
            logged_head: None,
        }
    }

    pub fn id(&self) -> MemberId {
        MemberId(self.key.verifying_key().to_bytes())
    }

    pub fn has(&self, id: &EventId) -> bool {
        self.disk.events.contains_key(id)
    }

    pub fn refuses(&self, event: &Event) -> bool {
        self.refused_prefix.is_some_and(|prefix| event.content.starts_with(prefix))
    }

    /// Returns whether the event is settled.
    pub fn submit(&mut self, event: &Arc<Event>) -> bool {
        if self.is_disk_full {
            return false;
        }
        self.processed.insert(event.id);
        if self.has(&event.id) || self.disk.deleted.contains(&event.id) || self.refuses(event) {
            return true;
        }
        if event.kind == kinds::DELETION {
            for target in event.tag_values("e").filter_map(EventId::parse) {
                self.remove(target);
            }
        }
        self.disk.head += 1;
        self.disk.events.insert(event.id, (self.disk.head, event.clone()));
        true
    }

    /// Takes an event out of the store, without an entry in the log.
    pub fn remove(&mut self, id: EventId) {
        self.disk.events.remove(&id);
        self.disk.deleted.insert(id);
    }

    pub fn step(&mut self, input: Input, context: &mut StepContext<'_>) -> Vec<Output> {
        self.change_epochs(|epochs| epochs.step(input, context))
    }

    pub fn change_epochs<T>(&mut self, change: impl FnOnce(&mut Epochs) -> T) -> T {
        let mut epochs = Epochs::clone(&self.disk.epochs);
        let result = change(&mut epochs);
        self.disk.epochs = Arc::new(epochs);
        result
    }

    pub fn sending(&self) -> Sending {
        let epochs = &self.disk.epochs;
        let saved = self.mailbox.as_ref().map_or(&self.disk.mailbox, Mailbox::saved);
        if saved.proves_newer_roster(epochs) {
            Sending::Paused
        } else if epochs.is_unconfirmed() {
            Sending::OnlyIds
        } else if self.is_expired || !epochs.disputed().is_empty() {
            Sending::Paused
        } else {
            Sending::Events
        }
    }

    pub fn introduction(&self) -> String {
        if self.sending() == Sending::Events { self.guests.clone() } else { "paused".to_owned() }
    }

    fn situation(&self) -> Situation {
        Situation {
            epochs: self.disk.epochs.clone(),
            sending: self.sending(),
            connected: self.connected.clone(),
            banned: self.banned.clone(),
        }
    }

    pub fn start(&mut self, now: u64) {
        if self.mailbox.is_none() {
            let saved = serde_json::to_string(&self.disk.mailbox).unwrap();
            let saved = serde_json::from_str(&saved).unwrap();
            self.mailbox = Some(Mailbox::new(self.key.clone(), saved, self.situation(), now));
            self.logged_head = None;
            self.deceived_by.clear();
        }
    }

    pub fn save(&mut self) {
        if let Some(mailbox) = &self.mailbox {
            self.disk.mailbox = mailbox.saved().clone();
        }
    }

    /// Returns the mailbox, after it has heard of all changes.
    pub fn mailbox(&mut self, now: u64) -> &mut Mailbox {
        let (situation, introduction) = (self.situation(), self.introduction());
        let mailbox = self.mailbox.as_mut().expect("it is online");
        mailbox.update(situation, now);
        mailbox.set_people(introduction.as_bytes());
        for (member, json) in mailbox.take_people() {
            self.disk.people.insert(member, String::from_utf8(json.to_vec()).unwrap());
            self.disk.mailbox = mailbox.saved().clone();
        }

        if mailbox.lacks_log() || mailbox.has_pairs() && self.logged_head != Some(self.disk.head) {
            self.logged_head = Some(self.disk.head);
            let mut removed = mailbox.mailed_events();
            removed.retain(|id| !self.disk.events.contains_key(id));
            mailbox.on_removed(&removed);
            let logged = self.disk.events.values().map(|(seq, event)| LoggedEvent {
                seq: *seq,
                created_at: event.created_at,
                id: event.id,
                bytes: event.json().len(),
                is_request: event.kind == kinds::DELETION,
            });
            mailbox.set_log(TopicLog::new(logged.collect()));
        }
        mailbox
    }

    /// Does the next task. Returns whether there was one.
    pub fn do_task(&mut self, context: &mut StepContext<'_>) -> bool {
        let now = context.now;
        match self.mailbox(now).next_task(now) {
            None => return false,
            Some(Task::Apply(letter, input)) => {
                self.step(*input, context);
                self.mailbox(now).on_applied(letter);
            }
            Some(Task::Record(contact)) => self.contacts.push(contact),
            Some(Task::Submit(delivery)) => {
                self.save();
                let is_settled = delivery.events.iter().all(|event| self.submit(event));
                self.mailbox(now).on_submitted(delivery.letter, is_settled, now);
            }
            Some(Task::Load(draft)) => {
                let stored = draft.ids().iter().filter_map(|id| self.disk.events.get(id));
                let events = stored.map(|(_, event)| event.clone()).collect();
                self.mailbox(now).on_loaded(*draft, events, context);
            }
        }
        true
    }
}
