//! The actor of a mailbox: does the tasks of the state machine, and starts those for relays and neighbors.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream};
use nostr_gateway_pipeline::{
    Candidate, Origin, Outcome, PeerId, StoreError, Target, event::refusals::Cause,
};
use nostr_gateway_protocol::{
    Event,
    private::{
        MemberId,
        mailbox::{Delivery, Draft, Task},
    },
};
use nostr_gateway_sys::{
    clock::unix_now,
    tasks::{self, OwnedTask},
};
use tokio::time::sleep;

use super::{TopicMailbox, relay_task::RelayTask};
use crate::private::{PrivateTopicError, endpoint};

/// While the mailbox is on, the actor looks this often for new events and for what has become due.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// After the store or the secrets have failed.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Events of one letter that are in the pipeline at once.
const MAX_IN_PIPELINE: usize = 64;

impl TopicMailbox {
    /// Runs until the topic is left or the gateway stops.
    pub(crate) async fn run(self: Arc<Self>) {
        self.tasks.token().run_until_cancelled(self.serve()).await;
    }

    async fn serve(self: &Arc<Self>) {
        let mut relay_tasks = BTreeMap::new();
        let mut network_changes = self.services.stack.network_changes();
        let retries = self.services.sync.start.ingest.retries();
        let (mut releases, mut lifted) = (retries.released(), retries.refetch.lifted());
        let mut must_read_journal = true;
        loop {
            // The store logs why it fails, and the next round tries again.
            must_read_journal = must_read_journal && self.read_journal().await.is_err();

            let is_on = self.with(|machine, _| machine.may_use_relays());
            if is_on && let Err(error) = self.do_tasks().await {
                tracing::warn!(%error, "the mailbox cannot use the store; retrying");
                sleep(RETRY_DELAY).await;
            }
            self.follow_relays(&mut relay_tasks);
            self.report_to_neighbors();
            self.rounds.send_replace(());
            tokio::select! {
                () = self.wake.notified() => {}
                () = sleep(ROUND_INTERVAL), if is_on => {}
                Ok(()) = network_changes.changed() => self.change(|machine, _| machine.check_again()),
                released = releases.recv() => {
                    let name = self.topic.name().as_str();
                    must_read_journal |= released.ok().is_none_or(|all| all.topics.contains_key(name));
                }
                Ok(()) = lifted.changed() => must_read_journal = true,
            }
        }
    }

    /// Asks the members for what was refused or removed here, if a rule was lifted since.
    async fn read_journal(&self) -> Result<(), PrivateTopicError> {
        let last_entry = self.topic.keep.store().last_refetch(self.topic.name().clone()).await?;
        self.with(|machine, _| machine.follow_journal(last_entry));
        Ok(())
    }

    /// Keeps one task for each relay that is in use.
    fn follow_relays(self: &Arc<Self>, running: &mut BTreeMap<String, OwnedTask<()>>) {
        let Some(relays) = self.services.relays.get() else { return };
        let urls = self.with(|machine, _| machine.relays_in_use());
        running.retain(|url, _| urls.contains(url));
        for url in urls {
            running.entry(url).or_insert_with_key(|url| {
                let task = RelayTask::new(self.clone(), relays.clone(), url.clone());
                tasks::spawn_owned("mail relay", task.run())
            });
        }
    }

    async fn do_tasks(self: &Arc<Self>) -> Result<(), PrivateTopicError> {
        self.load_log_if_cheap().await?;
        self.exchange_people();
        while let Some(task) = self.with(|machine, context| machine.next_task(context.now)) {
            // A letter's introduction counts before its events: it says who writes, and who reads.
            self.exchange_people();
            match task {
                Task::Apply(letter, input) => {
                    // A refusal needs no answer: the member hears of this gateway's roster with the next letter.
                    self.topic.step(*input).await?;
                    self.with(|machine, _| machine.on_applied(letter));
                }
                Task::Record(contact) => self.topic.record_contact(contact),
                Task::Submit(delivery) => self.collect(delivery).await?,
                Task::Load(draft) => self.load(*draft).await?,
            }
        }
        self.exchange_people();
        self.confirm_collected().await;
        Ok(())
    }

    /// Records that a member has all events of the topic, as a reconciliation does. Members may meet only by mail.
    async fn confirm_collected(&self) {
        let mut loaded = self.log.lock().await;
        let is_collected = |_: &mut _| self.with(|machine, _| machine.is_collected_by_any());
        if let Some(seq) = loaded.unconfirmed.take_if(is_collected) {
            self.services.sync.start.ingest.record_confirmed(self.topic.name(), seq, 0);
        }
    }

    async fn load(&self, draft: Draft) -> Result<(), StoreError> {
        let name = self.topic.name();
        let mut events = self.reader().fetch(name.clone(), draft.ids().to_vec()).await?;
        let way_out = self.topic.topics.way_out(name);
        let now = unix_now();
        events.retain(|event| way_out.bars(event, now).is_none());

        // A letter has no field for the audience.
        if let Some(replicas) = self.services.sync.replica_services(name) {
            let mut copies = replicas.reader.copies(name.clone(), draft.ids().to_vec()).await?;
            copies.retain(|(event, copy)| copy.is_only_for_replicas(event));
            events.retain(|event| copies.iter().all(|(withheld, _)| withheld.id != event.id));
        }
        self.with(|machine, context| machine.on_loaded(draft, events, context));
        Ok(())
    }

    async fn collect(self: &Arc<Self>, delivery: Delivery) -> Result<(), StoreError> {
        let Delivery { letter, events } = delivery;
        let submit = |event| self.submit(letter.member, event).boxed();
        let submissions = Vec::from_iter(events.iter().cloned().map(submit));
        let results: Vec<Submitted> =
            stream::iter(submissions).buffered(MAX_IN_PIPELINE).collect().await;
        // First, so that the receipt and the inventory change together.
        self.load_log().await?;
        let is_settled = events.iter().zip(&results).all(|(event, result)| {
            *result != Submitted::Later || letter.is_misdated(event, unix_now())
        });
        let is_complete =
            self.with(|machine, context| machine.on_submitted(letter, is_settled, context.now));

        let Some(peer) = endpoint(letter.member) else { return Ok(()) };
        if is_complete {
            self.topic.record_reconciled(&peer);
        }
        let gained = Vec::from_iter(results.iter().filter_map(Submitted::gained_at));
        if let Some(oldest) = gained.iter().min() {
            tracing::info!(peer = %peer.fmt_short(), gained = gained.len(), "collected mail");
            self.services.sync.found(peer, self.topic.name(), *oldest);
        }
        Ok(())
    }

    async fn submit(&self, member: MemberId, event: Arc<Event>) -> Submitted {
        // A handshake may have brought its removal since the letter was opened.
        if !self.topic.is_member(member) {
            return Submitted::Later;
        }
        let ingest = self.services.sync.start.ingest.clone();
        let topic = self.topic.name().clone();
        let candidate = Candidate {
            event: Event::clone(&event),
            origin: Origin::Sync { topic: topic.clone(), peer: PeerId(member.0) },
            target: Target::Topics(vec![topic.clone()]),
        };
        match ingest.submit(candidate).await {
            Outcome::Stored(_) | Outcome::AddedToTopic(_) => Submitted::Gained(event.created_at),
            // It may be accepted when its time has come.
            Outcome::Refused(Cause::Limit, _) if event.created_at > unix_now() => Submitted::Later,
            outcome if !outcome.is_settled() => Submitted::Later,
            outcome @ Outcome::Refused(..) => {
                let record = move || ingest.record_refusal(event.json(), Some(topic), &outcome);
                // It fails for a forged event, which needs no record.
                drop(tasks::blocking(record).await);
                Submitted::Settled
            }
            _ => Submitted::Settled,
        }
    }
}

/// What has become of one event of a letter.
#[derive(PartialEq, Eq)]
enum Submitted {
    /// It is new in the topic, and has this `created_at`.
    Gained(u64),
    /// It was there already, or is refused for good.
    Settled,
    Later,
}

impl Submitted {
    const fn gained_at(&self) -> Option<u64> {
        match self {
            Self::Gained(created_at) => Some(*created_at),
            Self::Settled | Self::Later => None,
        }
    }
}
