//! The mailbox of one private topic at one member, as a state machine. `docs/spec/mailbox.md` specifies it.
//!
//! A note reaches a member that is offline like this:
//!
//! 1. The caller passes the topic's events to [`Mailbox::set_log`]. Those that the member's last [`Report`] does not
//!    cover are its backlog (`topic_log.rs`).
//! 2. [`Mailbox::next_task`] asks for them with [`Task::Load`], and [`Mailbox::on_loaded`] makes a letter of them
//!    (`compose.rs`).
//! 3. [`Mailbox::next_request`] has each of the member's relays read, written and read back, until the box there
//!    equals the letter (`relay_box.rs`). `boxes.rs` says what each box should hold.
//! 4. At the member, the same calls read the letter (`incoming.rs`). Its tasks apply the rosters, and then submit the
//!    events.
//! 5. The member's next letter has the receipt, and the backlog is empty.
//!
//! What always holds:
//!
//! - No confirmation overrides a signed proof of a newer epoch. A box counts as empty only after a complete answer.
//! - What a relay has returned stays readable, wherever the writer is stopped, and through a pause or a farewell. That
//!   ends when the event is collected, deleted or expired, when its reader is removed, banned or gone, or when one of
//!   the two turns its mailbox off. The exceptions are a lost exclusion, and a full box (`topic_log.rs`).
//! - A further event or a deletion costs a few writes, however full the box is (`layout.rs`).
//! - Two members that know each other's cards find each other at any relay that both name.
//! - No relay is contacted before the operator has turned the mailbox on.
//! - Mail says what a direct connection says: names, readers, a farewell, and that the reader was removed.
//!
//! The caller calls [`Mailbox::update`] before anything else, and saves [`Mailbox::saved`] when it has changed.

mod backoff;
mod boxes;
mod card;
mod compose;
mod consent;
mod direct;
mod encoding;
#[cfg(any(test, feature = "test-utils"))]
#[allow(clippy::unwrap_used, reason = "test code fails loudly")]
pub mod fuzz;
mod head;
mod incoming;
mod inventory;
mod keys;
mod layout;
mod marks;
mod notice;
mod outgoing;
mod parcel;
mod people;
mod plan;
mod probe;
mod reading;
mod relay_box;
mod requests;
mod saved;
#[cfg(test)]
mod simulator;
mod status;
mod target;
mod tasks;
#[cfg(test)]
mod tests;
mod topic_log;
#[cfg(test)]
mod vectors;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use ed25519_dalek::SigningKey;

pub use backoff::RelayError;
pub use card::Card;
pub use compose::Draft;
pub use consent::ConsentError;
pub use direct::Introduction;
pub use head::Report;
pub use notice::RemovalNotice;
pub use probe::Probe;
pub use requests::{Action, Request};
pub use saved::SavedMailbox;
pub use status::{IncomingMail, MailState, MemberMail, RelayFailure};
pub use tasks::{Contact, Delivery, LetterId, Task};
pub use topic_log::{LoggedEvent, TopicLog};

use super::{MemberId, epochs::Epochs};
use crate::EventId;
use keys::Identity;
use people::People;
use plan::{OwnRelay, Pair};
use relay_box::RelayBox;
use saved::BoxAddress;
use target::Target;
use topic_log::Backlog;

/// The most members with a mailbox in one topic. Each writes to all others.
pub const MAX_MAILBOXES: usize = 8;
/// The most relays of one member.
pub const MAX_RELAYS: usize = 4;
pub const MAX_URL_BYTES: usize = 200;
/// Mail covers so many of a topic's newest events.
pub const MAX_LOGGED_EVENTS: usize = 100_000;

const DAY_S: u64 = 86_400;

/// What the topic may send, by the rules for direct streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sending {
    Events,
    /// It is unconfirmed, and may only say which events it has.
    OnlyIds,
    Paused,
}

/// What the mailbox must know of its topic.
pub struct Situation {
    pub epochs: Arc<Epochs>,
    pub sending: Sending,
    /// The neighbors that answer introductions.
    pub connected: BTreeSet<MemberId>,
    /// Those of [`SavedMailbox::card_holders`] that the operator has banned. No mail passes to or from them.
    pub banned: BTreeSet<MemberId>,
}

pub struct Mailbox {
    me: MemberId,
    identity: Identity,
    saved: SavedMailbox,
    situation: Situation,
    /// `None` until the caller has read it.
    log: Option<TopicLog>,
    pairs: BTreeMap<MemberId, Pair>,
    /// The relays at which mail for this member waits.
    own_relays: BTreeMap<String, OwnRelay>,
    /// The boxes that this member writes, and those that it blanks.
    boxes: BTreeMap<BoxAddress, RelayBox>,
    /// For the members that have such a box, but get no letters.
    notices: BTreeMap<MemberId, Target>,
    /// This gateway's introduction, and those of others that the caller has not taken yet.
    people: Option<People>,
    received_people: BTreeMap<MemberId, Arc<[u8]>>,
    /// When the first letters of this run could have been made.
    first_read_at: Option<u64>,
    /// The mailbox is off, but still writes its last letters.
    is_closing: bool,
    /// The gateway is about to stop, so nothing waits for a direct delivery.
    is_stopping: bool,
    /// The operator has named relays in this run.
    has_turned_on: bool,
    /// The own card was signed in this run.
    has_signed_card: bool,
    /// It was signed to replace a newer one. Two gateways with one identity would never stop doing that.
    has_replaced_card: bool,
}

impl Mailbox {
    /// `endpoint` is the key of this gateway's endpoint. `now` is in Unix seconds, as everywhere here.
    pub fn new(endpoint: SigningKey, saved: SavedMailbox, situation: Situation, now: u64) -> Self {
        let identity = Identity::new(situation.epochs.topic().clone(), endpoint);
        let mut mailbox = Self {
            me: identity.member(),
            identity,
            saved,
            situation,
            log: None,
            pairs: BTreeMap::new(),
            own_relays: BTreeMap::new(),
            boxes: BTreeMap::new(),
            notices: BTreeMap::new(),
            people: None,
            received_people: BTreeMap::new(),
            first_read_at: None,
            is_closing: false,
            is_stopping: false,
            has_turned_on: false,
            has_signed_card: false,
            has_replaced_card: false,
        };
        mailbox.plan(now);
        mailbox
    }

    pub fn saved(&self) -> &SavedMailbox {
        &self.saved
    }

    /// Follows the topic and the time. Letters that may no longer be sent are withdrawn.
    pub fn update(&mut self, situation: Situation, now: u64) {
        let before = std::mem::replace(&mut self.situation, situation);
        let epochs = self.situation.epochs.clone();
        if epochs.publishes_in() != before.epochs.publishes_in() {
            self.rewrite_all();
        }
        let has_other_members =
            !Arc::ptr_eq(&epochs, &before.epochs) || self.situation.banned != before.banned;
        if has_other_members || self.end_former_relays(now) {
            self.plan(now);
        }
        let sending = self.sending();
        for (member, pair) in &mut self.pairs {
            pair.outgoing.update(sending, self.situation.connected.contains(member), now);
        }
    }

    /// Whether any member gets mail, so that [`Self::set_log`] is needed.
    pub fn has_pairs(&self) -> bool {
        self.active_pairs().next().is_some()
    }

    /// Whether [`Self::set_log`] is needed although no event has changed.
    pub fn lacks_log(&self) -> bool {
        self.has_pairs() && self.log.is_none()
    }

    /// Takes the topic's newest [`MAX_LOGGED_EVENTS`] events, after each change.
    pub fn set_log(&mut self, log: TopicLog) {
        self.log = Some(log);
        for member in Vec::from_iter(self.pairs.keys().copied()) {
            self.update_backlog(member);
        }
    }

    /// The events in the present letters. The caller checks before each write that they are still stored.
    pub fn mailed_events(&self) -> Vec<EventId> {
        let letters = self.pairs.values().filter_map(|pair| pair.outgoing.letter());
        let contents = letters.filter_map(|letter| letter.target.contents.as_deref());
        let ids = BTreeSet::from_iter(contents.flat_map(|contents| &contents.events));
        ids.into_iter().copied().collect()
    }

    /// Withdraws the letters with any of these events.
    pub fn on_removed(&mut self, ids: &[EventId]) {
        for pair in self.pairs.values_mut() {
            let letter = pair.outgoing.letter();
            if letter.is_some_and(|letter| ids.iter().any(|id| letter.target.has_event(id))) {
                pair.outgoing.withdraw();
            }
        }
    }

    /// Calls [`Self::fetch_again`] if the gateway's journal of what to fetch again has another last entry for this topic.
    pub fn follow_journal(&mut self, last_entry: u64) {
        if std::mem::replace(&mut self.saved.last_refetch, last_entry) != last_entry {
            self.fetch_again();
        }
    }

    /// Asks all members for the events that were refused or taken out of the topic.
    pub fn fetch_again(&mut self) {
        for progress in self.saved.progress.values_mut() {
            progress.receipt = None;
            progress.complete_at = None;
            progress.marks.outdate();
        }
        self.rewrite_all();
    }

    /// Forgets the proofs of a newer epoch, so that a removed member may get mail again. It stays only for programs
    /// written against 0.4.0: [`Epochs::confirm_beyond`] is the safe way on.
    pub fn confirm_roster(&mut self) {
        self.saved.newer_header = None;
        self.saved.newer_epoch = 0;
    }

    /// Lets the next letters skip the rate limit.
    pub fn hurry(&mut self) {
        for pair in self.pairs.values_mut() {
            pair.outgoing.hurry();
        }
    }

    /// Mails what is left, also to neighbors, because the gateway is about to stop.
    pub fn prepare_stop(&mut self) {
        self.is_stopping = true;
        self.hurry();
    }

    /// Undoes [`Self::prepare_stop`].
    pub fn cancel_stop(&mut self) {
        self.is_stopping = false;
    }

    fn rewrite_all(&mut self) {
        for pair in self.pairs.values_mut() {
            pair.outgoing.rewrite();
        }
    }

    fn update_backlog(&mut self, member: MemberId) {
        if let Some(log) = &self.log
            && let Some(pair) = self.pairs.get_mut(&member).filter(|pair| pair.is_active())
            && let Some(progress) = self.saved.progress.get(&member)
        {
            let sent = std::mem::take(&mut pair.outgoing.backlog.sent);
            pair.outgoing.backlog = Backlog { sent, ..log.backlog(progress) };
            self.update_sent(member);
        }
    }

    /// What letters may say now.
    fn sending(&self) -> Sending {
        if self.is_closing { Sending::Paused } else { self.topic_sending() }
    }

    /// What the topic may send. A proof that mail has just brought counts before the caller has seen it.
    fn topic_sending(&self) -> Sending {
        let is_outdated = self.saved.proves_newer_roster(&self.situation.epochs);
        if is_outdated { Sending::Paused } else { self.situation.sending }
    }
}

/// Whether so many seconds have passed since a time. They have if the clock was set back by as much.
fn has_passed(seconds: u64, since: u64, now: u64) -> bool {
    now.abs_diff(since) >= seconds
}
