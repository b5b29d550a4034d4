//! The state of one private topic: its members and the secrets of its epochs.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock, Weak},
};

use arc_swap::ArcSwap;
use nostr_gateway_pipeline::PrivateTopics;
use nostr_gateway_protocol::{
    TopicName, hex,
    private::{
        MemberId, Topic,
        admin_key::AdminKey,
        admission::Admission,
        derive::{self, EpochKeys, TopicKey},
        epochs::{EpochId, Epochs, Input, Output, StepContext},
        message::Position,
        proof::{Binding, Role, Tag},
        roster::Uses,
    },
};
use nostr_gateway_sys::{clock::unix_now, tasks::Tasks};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify, oneshot, watch};

use super::{
    TopicMailbox, error::PrivateTopicError, persistence::TopicPersistence, refusals::Refusals,
    removals::ChangeSource,
};
use crate::discovery::dht_record::RecordKeys;

/// One private topic: its secrets, and its members as far as this gateway knows them.
pub struct PrivateTopic {
    pub(super) me: MemberId,
    pub(super) topic: Topic,
    pub(super) key: TopicKey,
    /// Replaced as a whole by each step, so that readers never wait.
    pub(super) epochs: ArcSwap<Epochs>,
    /// Locked while the state changes. True after the topic was left.
    turn: Mutex<bool>,
    pub(super) keep: TopicPersistence,
    /// `sync.max_roster_age_s`.
    pub(super) max_roster_age_s: u64,
    /// The last renewal of the roster in this run, in Unix seconds; 0 if there was none.
    pub(super) renewed_at: parking_lot::Mutex<u64>,
    tasks: Tasks,
    /// The members that have given their proof in this run.
    pub(super) met: parking_lot::Mutex<BTreeSet<MemberId>>,
    /// As the topic's task has last seen them.
    pub(super) neighbors: parking_lot::Mutex<Vec<MemberId>>,
    /// The members whose version does not report its contacts.
    pub(super) without_contact_reports: parking_lot::Mutex<BTreeSet<MemberId>>,
    pub(super) refusals: parking_lot::Mutex<Refusals>,
    /// Set once the topic's tasks run.
    pub(super) mailbox: OnceLock<Weak<TopicMailbox>>,
    /// Tells the pipeline of a pause.
    pub(super) topics: PrivateTopics,
    /// An endpoint that knows the topic and is not a member. After a restore, it may have a newer roster.
    pub(super) caller: watch::Sender<Option<MemberId>>,
    /// The details should be saved soon.
    pub(super) unsaved: Notify,
    /// Events have moved to the review queue. Neighbors may have copies that free them.
    pub(super) withdrawn: Notify,
    /// The swarms to be in may have changed.
    pub changed: Notify,
    /// Repeat the handshakes with the neighbors, to pass on a change.
    pub tell_neighbors: Notify,
    /// Start handshakes with all members, because this gateway made a change.
    pub tell_members: Notify,
    /// Start handshakes with the members that count as absent, and with those that may know of them.
    pub(super) call_absent: Notify,
}

/// A private topic, for `topic show`. Contains no secrets.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PrivateStatus {
    /// The admin's public key, hexadecimal.
    pub admin: String,
    /// Whether this gateway has the admin's key.
    pub is_admin: bool,
    /// Whether a member has admitted this gateway.
    pub is_admitted: bool,
    pub epoch: Option<u64>,
    /// When the epoch began, in Unix seconds.
    pub since: Option<u64>,
    /// The epochs whose secrets this gateway has, oldest first.
    pub reads: Vec<u64>,
    pub members: Vec<Member>,
    /// Invites that can still admit a gateway.
    pub invites: usize,
    /// When the roster expires, in Unix seconds.
    pub valid_until: Option<u64>,
    /// Whether events are exchanged: the roster is valid, or members have confirmed it.
    pub is_confirmed: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Member {
    /// Endpoint id, hexadecimal.
    pub id: String,
    /// On the roster since, in Unix seconds; `None` if admitted after the roster was issued.
    pub since: Option<u64>,
}

impl PrivateTopic {
    /// `tasks` complete each change, even if its caller is cancelled.
    pub fn new(
        me: MemberId,
        epochs: Epochs,
        keep: TopicPersistence,
        max_roster_age_s: u64,
        tasks: Tasks,
        topics: PrivateTopics,
    ) -> Arc<Self> {
        let (topic, key) = (epochs.topic().clone(), epochs.topic_key().clone());
        Arc::new(Self {
            me,
            topic,
            key,
            epochs: ArcSwap::from_pointee(epochs),
            turn: Mutex::new(false),
            keep,
            max_roster_age_s,
            renewed_at: parking_lot::Mutex::new(0),
            tasks,
            changed: Notify::new(),
            met: Default::default(),
            neighbors: Default::default(),
            without_contact_reports: Default::default(),
            refusals: Default::default(),
            mailbox: OnceLock::new(),
            topics,
            caller: Default::default(),
            unsaved: Notify::new(),
            withdrawn: Notify::new(),
            tell_neighbors: Notify::new(),
            tell_members: Notify::new(),
            call_absent: Notify::new(),
        })
    }

    pub fn me(&self) -> MemberId {
        self.me
    }

    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// The name on this gateway.
    pub fn name(&self) -> &TopicName {
        &self.keep.name
    }

    pub fn keep(&self) -> &TopicPersistence {
        &self.keep
    }

    /// Returns this gateway's tag for a connection.
    pub fn tag(&self, binding: &Binding, role: Role) -> Tag {
        binding.tag(&self.topic, &self.key, role)
    }

    /// Whether the tag belongs to this topic. Takes constant time.
    pub fn is_named_by(&self, binding: &Binding, role: Role, tag: &Tag) -> bool {
        binding.find(tag, role, [(&self.topic, &self.key)]).is_some()
    }

    pub fn position(&self) -> Position {
        self.epochs.load().position()
    }

    pub fn admission(&self) -> Option<Admission> {
        self.epochs.load().admission().copied()
    }

    pub fn welcomes(&self, peer: MemberId, admission: Option<&Admission>) -> bool {
        self.epochs.load().welcomes(peer, admission)
    }

    pub fn is_member(&self, peer: MemberId) -> bool {
        self.epochs.load().is_member(peer)
    }

    pub fn is_behind(&self, position: &Position) -> bool {
        self.epochs.load().is_behind(position)
    }

    /// Returns all other members, or none before this gateway was admitted.
    pub fn others(&self) -> BTreeSet<MemberId> {
        let mut members = self.epochs.load().members();
        members.remove(&self.me);
        members
    }

    /// Returns the keys of an epoch that this gateway reads.
    pub fn keys(&self, epoch: EpochId) -> Option<EpochKeys> {
        self.epochs.load().keys(epoch)
    }

    /// Returns the epochs to read, oldest first, and the one to publish in.
    pub fn swarms(&self) -> (Vec<EpochId>, Option<EpochId>) {
        let epochs = self.epochs.load();
        (epochs.reads(), epochs.publishes_in())
    }

    pub fn publishes_in(&self) -> Option<EpochId> {
        self.epochs.load().publishes_in()
    }

    /// The public keys of the open invites, those for many gateways first.
    pub fn open_invites(&self) -> Vec<[u8; 32]> {
        let epochs = self.epochs.load();
        let mut invites: Vec<_> = epochs.roster().iter().flat_map(|r| &r.body().invites).collect();
        invites.sort_by_key(|(_, uses)| **uses == Uses::Once);
        invites.into_iter().map(|(key, _)| *key).collect()
    }

    pub fn invite_keys(&self, invite: &[u8; 32]) -> RecordKeys {
        RecordKeys::invite(&derive::invite_discovery(&self.topic, &self.key, invite))
    }

    pub fn next_tick(&self) -> Option<u64> {
        self.epochs.load().next_tick()
    }

    /// Saves the current state.
    ///
    /// # Errors
    /// If the state cannot be saved, or the topic was left.
    pub async fn save(&self) -> Result<(), PrivateTopicError> {
        let left = self.turn.lock().await;
        if *left {
            return Err(PrivateTopicError::Left);
        }
        let epochs = self.epochs.load_full();
        self.keep.save(&epochs, &epochs).await
    }

    /// Like [`Self::save`], but without the secrets, which have not changed.
    pub async fn save_details(&self) -> Result<(), PrivateTopicError> {
        let left = self.turn.lock().await;
        if *left { Ok(()) } else { self.keep.save_open(&self.epochs.load_full()).await }
    }

    /// Records on disk that the topic was left. From then on nothing about it is saved. The caller deletes
    /// its secrets next.
    ///
    /// # Errors
    /// If this would delete the admin's key without `forget_admin_key`, or the disk fails. Then nothing has
    /// changed.
    pub async fn leave(&self, forget_admin_key: bool) -> Result<(), PrivateTopicError> {
        let mut left = self.turn.lock().await;
        let epochs = self.epochs.load_full();
        if epochs.is_admin() && !forget_admin_key {
            return Err(PrivateTopicError::AdminKeyHere);
        }
        // Leaving revokes the guests, so they are no writers after a rejoin.
        let guests = self.topics.rights().snapshot().guests(self.name());
        self.change_writers(|writers| writers.retain(|key| !guests.contains(key)));
        self.keep.leave(epochs.open_state()).await?;
        *left = true;
        Ok(())
    }

    /// Returns the admin's key, if this gateway has it.
    pub fn admin_key(&self) -> Option<AdminKey> {
        let key = self.epochs.load().admin_key()?.clone();
        Some(AdminKey { name: self.topic.name.clone(), key })
    }

    /// Makes a step, saves what it changed, and returns the outputs that the caller must handle: hand-overs,
    /// admissions, invites and refusals. The topic's own task handles the swarms and further handshakes.
    ///
    /// # Errors
    /// If the state cannot be saved. Then nothing has changed, except that news of a removal pauses the topic.
    pub async fn step(self: &Arc<Self>, input: Input) -> Result<Vec<Output>, PrivateTopicError> {
        let source = match input {
            Input::Command(_) => ChangeSource::Command,
            _ => ChangeSource::Report,
        };
        self.change(source, |epochs, moment| epochs.step(input, moment)).await
    }

    /// Like [`Self::step`]. All members hear of a change by command, and only the neighbors of any other.
    pub(super) async fn change(
        self: &Arc<Self>,
        source: ChangeSource,
        step: impl Step,
    ) -> Result<Vec<Output>, PrivateTopicError> {
        self.change_despite_proof(None, source, step).await
    }

    /// Like [`Self::change`]. A command may sign a roster only if no later epoch than `lost_epoch` is proven.
    pub(super) async fn change_despite_proof(
        self: &Arc<Self>,
        lost_epoch: Option<u64>,
        source: ChangeSource,
        step: impl Step,
    ) -> Result<Vec<Output>, PrivateTopicError> {
        // A separate task completes the step even if the caller is cancelled. Otherwise the state on disk,
        // the state in memory and the swarms could differ, or a caller that is not polled could hold the
        // lock.
        let (done, stepped) = oneshot::channel();
        let own = self.clone();
        self.tasks.spawn("step of a private topic", async move {
            let outputs = own.step_now(step, source, lost_epoch).await;
            let _ = done.send(outputs.map(|outputs| own.wake(outputs, source)));
        });
        stepped.await.unwrap_or(Err(PrivateTopicError::Stopping))
    }

    /// Notifies the topic's own task of the outputs that it handles. Returns the others.
    fn wake(&self, mut outputs: Vec<Output>, source: ChangeSource) -> Vec<Output> {
        let (mut registry, mut spread) = (false, false);
        outputs.retain(|output| {
            match output {
                Output::Join(_) | Output::Publish(_) | Output::Leave(_) => registry = true,
                Output::Spread => spread = true,
                Output::Persist => {}
                _ => return true,
            }
            false
        });
        if registry {
            self.changed.notify_one();
        }
        if spread {
            match source {
                ChangeSource::Command => self.tell_members.notify_one(),
                ChangeSource::Report => self.tell_neighbors.notify_one(),
            }
        }
        outputs
    }

    async fn step_now(
        &self,
        step: impl Step,
        source: ChangeSource,
        lost_epoch: Option<u64>,
    ) -> Result<Vec<Output>, PrivateTopicError> {
        let left = self.turn.lock().await;
        if *left {
            // The topic's secrets are deleted and must not be saved again.
            return Err(PrivateTopicError::Left);
        }
        let before = self.epochs.load_full();
        let mut next = Epochs::clone(&before);
        let mut outputs = with_moment(|moment| step(&mut next, moment));

        // The new roster could outrank the proven one, and bring a removed member back.
        let has_signed =
            source == ChangeSource::Command && next.position().hash != before.position().hash;
        let is_discarded = |proven: u64| lost_epoch.is_some_and(|lost| proven <= lost);
        if has_signed && self.proven_epoch(&before).is_some_and(|proven| !is_discarded(proven)) {
            return Err(PrivateTopicError::Outdated);
        }

        if outputs.contains(&Output::Persist) {
            let is_named = self.name_members(&next, next.admitted(), Default::default());
            self.save_with_removals(&next, &before, source).await?;
            let has_admitted = next.admitted().any(|new| before.admitted().all(|old| old != new));
            let has_changed = has_admitted
                || next.is_unconfirmed() != before.is_unconfirmed()
                || next.is_outdated() != before.is_outdated()
                || next.disputed() != before.disputed();
            outputs.extend((has_admitted || is_named).then_some(Output::Spread));
            self.epochs.store(Arc::new(next));
            self.report_progress();
            self.report_room();
            if has_changed {
                self.changed.notify_one();
            }
        }
        Ok(outputs)
    }

    pub fn is_admin(&self) -> bool {
        self.epochs.load().is_admin()
    }

    /// Records that these members were seen now. Ignores other endpoints.
    pub fn mark_seen(&self, peers: impl IntoIterator<Item = MemberId>) {
        self.mark_seen_at(peers, unix_now());
    }

    pub(super) fn mark_seen_at(&self, peers: impl IntoIterator<Item = MemberId>, at: u64) {
        let was_confirmed = self.is_confirmed();
        let epochs = self.epochs.load();
        let mut seen = self.keep.seen();
        seen.retain(|member, _| epochs.is_member(*member));
        let members = Vec::from_iter(peers.into_iter().filter(|peer| epochs.is_member(*peer)));
        seen.extend(members.iter().map(|member| (*member, at)));
        drop(seen);

        members.into_iter().for_each(|member| self.end_absence(member));
        if !was_confirmed && self.is_confirmed() {
            self.changed.notify_one();
        }
    }

    pub fn status(&self) -> PrivateStatus {
        let epochs = self.epochs.load();
        let roster = epochs.roster();

        let members = epochs
            .members()
            .into_iter()
            .map(|id| Member { id: id.to_string(), since: epochs.member_since(id) });
        PrivateStatus {
            admin: hex::encode(&self.topic.admin),
            is_admin: epochs.is_admin(),
            is_admitted: roster.is_some(),
            epoch: roster.map(|roster| roster.place().epoch),
            since: epochs.epoch_since(),
            reads: epochs.reads().iter().map(|epoch| epoch.number).collect(),
            members: members.collect(),
            invites: epochs.usable_invites(),
            valid_until: self.valid_until(),
            is_confirmed: self.is_confirmed(),
        }
    }
}

pub(super) trait Step:
    FnOnce(&mut Epochs, &mut StepContext<'_>) -> Vec<Output> + Send + 'static
{
}

impl<F: FnOnce(&mut Epochs, &mut StepContext<'_>) -> Vec<Output> + Send + 'static> Step for F {}

/// Calls a step with the current time and a random number generator.
pub fn with_moment<T>(step: impl FnOnce(&mut StepContext<'_>) -> T) -> T {
    // It generates keys, so the operating system seeds it.
    let mut random = rand::random::<[u8; 32]>;
    step(&mut StepContext { now: unix_now(), random: &mut random })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use nostr_gateway_pipeline::MemorySecrets;
    use nostr_gateway_protocol::private::epochs::Command;

    use super::*;
    use crate::tests::MemoryTopics;

    fn den() -> Arc<PrivateTopic> {
        let (me, name) = (MemberId([7; 32]), TopicName::new("den").unwrap());
        let (epochs, _) = with_moment(|moment| Epochs::create(me, name, moment));
        let (secrets, store) = (Arc::<MemorySecrets>::default(), Arc::<MemoryTopics>::default());
        let keep = TopicPersistence::new(secrets, store, epochs.topic().clone(), 7, Vec::new());
        PrivateTopic::new(me, epochs, keep, 0, Tasks::new(), PrivateTopics::default())
    }

    fn rotate() -> Input {
        Input::Command(Command::Rotate { exclude: BTreeSet::new(), grace: 0 })
    }

    #[tokio::test]
    async fn a_step_notifies_the_topic_even_if_its_caller_is_cancelled() {
        let private_topic = den();
        // The caller is dropped before anything has happened.
        assert!(private_topic.step(rotate()).now_or_never().is_none());
        let woken = async {
            tokio::join!(private_topic.changed.notified(), private_topic.tell_members.notified())
        };
        tokio::time::timeout(Duration::from_secs(30), woken).await.expect("it is woken");
        assert_eq!(private_topic.publishes_in().unwrap().number, 2);
    }

    #[tokio::test]
    async fn a_topic_is_not_saved_after_it_was_left() {
        let private_topic = den();
        private_topic.save().await.unwrap();
        assert!(matches!(private_topic.leave(false).await, Err(PrivateTopicError::AdminKeyHere)));
        private_topic.leave(true).await.unwrap();
        assert!(matches!(private_topic.save().await, Err(PrivateTopicError::Left)));
        let error = private_topic.step(rotate()).await.unwrap_err();
        assert!(matches!(error, PrivateTopicError::Left), "{error}");
    }
}
