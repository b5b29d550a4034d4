//! Runs the mailbox of a private topic. `protocol/private/mailbox/` makes the decisions.
//!
//! - [`TopicMailbox`] holds the state machine. Each use first tells it the topic's present state.
//! - `actor.rs` does its tasks: it applies rosters, submits events, and loads those for letters.
//! - `relay_task.rs` does its requests, with one task for each relay.
//! - `neighbors.rs` exchanges reports with connected members, which get no mail.
//! - `operations.rs` has the operator's commands, `status.rs` what they show, and `problem.rs` what is wrong.

mod actor;
mod neighbors;
mod operations;
mod problem;
mod relay_task;
mod status;

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use ed25519_dalek::SigningKey;
use nostr_gateway_pipeline::{
    EventReader, PeerId, Seq, StoreError, traits::mail_relays::MailRelays,
};
use nostr_gateway_protocol::private::{
    MemberId,
    epochs::StepContext,
    mailbox::{MAX_LOGGED_EVENTS, Mailbox, SavedMailbox, Sending, Situation, TopicLog},
};
use nostr_gateway_sys::{
    clock::unix_now,
    tasks::{self, Tasks},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub use operations::MailboxError;
pub use status::{MailReach, MailboxStatus};

use super::{Pause, PrivateTopic, introduction::People, state::with_moment};
use crate::{net::stack::StackHandle, sync::SyncContext, topics::state::TopicState};
use neighbors::Neighbors;

/// In a busy topic, reading its log may take one part in so many of the time.
const LOG_TIME_DIVISOR: u32 = 20;

/// What the mailboxes of all topics use.
pub struct MailServices {
    sync: Arc<SyncContext>,
    stack: Arc<StackHandle>,
    /// Set later in the start of the gateway.
    relays: OnceLock<Arc<dyn MailRelays>>,
}

impl MailServices {
    pub fn new(sync: Arc<SyncContext>, stack: Arc<StackHandle>) -> Self {
        Self { sync, stack, relays: OnceLock::new() }
    }

    fn banned(&self, saved: &SavedMailbox) -> BTreeSet<MemberId> {
        let blocked = &self.stack.connection_tracker().blocked;
        saved.card_holders().filter(|member| blocked.is_banned(PeerId(member.0))).collect()
    }
}

/// The mailbox of one private topic. It exists also while it is off, to pass on the cards of others.
pub struct TopicMailbox {
    topic: Arc<PrivateTopic>,
    state: Arc<TopicState>,
    services: Arc<MailServices>,
    machine: Mutex<Mailbox>,
    neighbors: Mutex<Neighbors>,
    /// Locked while the log is read.
    log: Arc<tokio::sync::Mutex<LoadedLog>>,
    /// The actor may have work.
    wake: Notify,
    /// The actor has made a round, so the relay tasks may have work.
    rounds: watch::Sender<()>,
    tasks: Tasks,
}

struct LoadedLog {
    /// See [`EventReader::version`].
    version: u64,
    /// The head of the event log before the read, until a member has collected all of it.
    unconfirmed: Option<Seq>,
    /// When it may be read again without a need.
    next_at: Instant,
}

impl TopicMailbox {
    pub(crate) fn new(
        state: &Arc<TopicState>,
        topic: &Arc<PrivateTopic>,
        endpoint_key: SigningKey,
        services: &Arc<MailServices>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let saved = topic.keep.details().mailbox.clone();
        let situation = situation(topic, BTreeSet::new(), services.banned(&saved));
        let mailbox = Arc::new(Self {
            topic: topic.clone(),
            state: state.clone(),
            services: services.clone(),
            machine: Mutex::new(Mailbox::new(endpoint_key, saved, situation, unix_now())),
            neighbors: Mutex::default(),
            log: Arc::new(
                LoadedLog { version: 0, unconfirmed: None, next_at: Instant::now() }.into(),
            ),
            wake: Notify::new(),
            rounds: watch::Sender::new(()),
            tasks: tasks.clone(),
        });
        topic.mailbox.get_or_init(|| Arc::downgrade(&mailbox));
        mailbox
    }

    fn reader(&self) -> &dyn EventReader {
        &*self.services.sync.start.reader
    }

    /// Uses the state machine. What it has changed is saved soon.
    fn with<T>(&self, work: impl FnOnce(&mut Mailbox, &mut StepContext<'_>) -> T) -> T {
        let mut machine = self.machine.lock();
        let result = with_moment(|context| {
            let banned = self.services.banned(machine.saved());
            machine.update(situation(&self.topic, self.connected(), banned), context.now);
            work(&mut machine, context)
        });
        if self.topic.keep.details().mailbox != *machine.saved() {
            let standing = || (self.topic.pause(), self.topic.removal_notice());
            let before = standing();
            self.topic.keep.details().mailbox = machine.saved().clone();
            self.topic.unsaved.notify_one();
            if standing() != before {
                self.topic.report_progress();
                self.topic.changed.notify_one();
            }
        }
        result
    }

    /// Like [`Self::with`], for a change that the actor must follow.
    fn change<T>(&self, work: impl FnOnce(&mut Mailbox, u64) -> T) -> T {
        let result = self.with(|machine, context| work(machine, context.now));
        self.wake.notify_one();
        result
    }

    pub(super) fn fetch_again(&self) {
        self.change(|machine, _| machine.fetch_again());
    }

    pub(super) fn keep_members(&self, members: BTreeSet<MemberId>) {
        self.change(|machine, _| {
            members.into_iter().for_each(|member| machine.keep_member(member))
        });
    }

    /// Tells the state machine what this gateway would say in an introduction now, and returns that.
    fn set_people(&self, machine: &mut Mailbox) -> People {
        let people = self.topic.people();
        machine.set_people(&serde_json::to_vec(&people).expect("its keys are text"));
        people
    }

    /// Exchanges introductions with the state machine. It must not save that it has one before that is recorded.
    fn exchange_people(&self) {
        self.with(|machine, _| {
            for (member, json) in machine.take_people() {
                match serde_json::from_slice(&json) {
                    Ok(people) => self.topic.take_people(member, people),
                    Err(error) => tracing::debug!(?member, %error, "ignored a mailed introduction"),
                }
            }
            self.set_people(machine);
        });
    }

    /// Whether this gateway is an admin that renews the roster in a moment. Members that only get mail need that.
    fn awaits_renewal(&self) -> bool {
        self.topic.renew_at().is_some_and(|at| at <= unix_now())
            && matches!(self.topic.pause(), None | Some(Pause::Expired))
            && self.with(|machine, _| machine.has_pairs())
    }

    /// Reads the topic's events, if they have changed.
    async fn load_log(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut loaded = self.log.clone().lock_owned().await;
        let version = self.reader().version(self.topic.name());
        let is_due = self.with(|machine, _| {
            machine.lacks_log() || machine.has_pairs() && version != loaded.version
        });
        if !is_due {
            return Ok(());
        }
        let started_at = Instant::now();
        let head = *self.reader().head().borrow();
        self.withdraw_removed().await?;
        let events = self.reader().topic_log(self.topic.name().clone(), MAX_LOGGED_EVENTS).await?;
        let own = self.clone();
        // The lock moves along, so that a caller that is cancelled cannot let a newer log overtake this one.
        let take = move || {
            let log = TopicLog::new(events);
            own.change(|machine, _| machine.set_log(log));
            loaded.version = version;
            loaded.unconfirmed = Some(head);
            loaded.next_at = started_at + started_at.elapsed() * LOG_TIME_DIVISOR;
        };
        // It fails only while the runtime stops.
        drop(tasks::blocking(take).await);
        Ok(())
    }

    /// Like [`Self::load_log`], unless that has taken much of the time lately.
    async fn load_log_if_cheap(self: &Arc<Self>) -> Result<(), StoreError> {
        let next_at = self.log.lock().await.next_at;
        if Instant::now() < next_at { Ok(()) } else { self.load_log().await }
    }

    /// Withdraws the letters with events that are no longer in the topic.
    async fn withdraw_removed(&self) -> Result<(), StoreError> {
        let mailed = self.with(|machine, _| machine.mailed_events());
        if mailed.is_empty() {
            return Ok(());
        }
        let removed = self.reader().missing(self.topic.name().clone(), mailed).await?;
        if !removed.is_empty() {
            self.change(|machine, _| machine.on_removed(&removed));
        }
        Ok(())
    }
}

fn situation(
    topic: &PrivateTopic,
    connected: BTreeSet<MemberId>,
    banned: BTreeSet<MemberId>,
) -> Situation {
    // The roster is read first. If it changes meanwhile, the pause is that of the newer one.
    let epochs = topic.epochs.load_full();
    let sending = match topic.pause() {
        None => Sending::Events,
        Some(Pause::Unconfirmed) => Sending::OnlyIds,
        Some(_) => Sending::Paused,
    };
    Situation { epochs, sending, connected, banned }
}

impl PrivateTopic {
    /// `None` before the topic's tasks run, and after they have stopped.
    pub fn mailbox(&self) -> Option<Arc<TopicMailbox>> {
        self.mailbox.get()?.upgrade()
    }
}
