//! The operations of `Membership` on private topics: create, join, invite, rotate, leave, and export or import
//! the admin key.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use nostr_gateway_pipeline::{SavedPrivateTopic, topics::joined::MAX_TOPICS};
use nostr_gateway_protocol::{
    TopicName, hex,
    private::{
        MemberId, Topic,
        admin_key::AdminKey,
        epochs::{Command, Epochs, Input, Output, Refusal},
        invite::{Invite, Peer, is_meant_as_invite},
        mailbox::{Mailbox, SavedMailbox},
        roster::Uses,
    },
    topic_link::TopicLink,
};
use nostr_gateway_sys::clock::unix_now;
use zeroize::Zeroizing;

use super::{
    Confirmation, MemberList, member,
    persistence::{self, Details, TopicPersistence},
    removals::ChangeSource,
    state::{PrivateStatus, PrivateTopic, with_moment},
};
use crate::{
    discovery::configured_peers,
    topics::membership::{Joining, Membership, TopicError},
};

/// The default grace period of a rotation, in seconds.
const GRACE: u64 = 600;
/// The default of `sync.max_roster_age_s` up to version 0.2.0.
const EARLIER_ROSTER_AGE_S: u64 = 3 * 86_400;

/// Peers that an invite lists in addition to this gateway, and addresses of each.
const INVITE_PEERS: usize = 3;
const ADDRESSES: usize = 4;

impl Membership {
    /// Creates a private topic, with this gateway as its admin and only member.
    ///
    /// # Errors
    /// If the name is in use, or the topic cannot be stored.
    pub async fn create_private(self: &Arc<Self>, name: TopicName) -> Result<(), TopicError> {
        let own = self.clone();
        self.run_to_completion(async move {
            own.check_joinable(&name, None).await?;
            let (epochs, _) = with_moment(|moment| Epochs::create(own.me(), name.clone(), moment));
            let keep = own.new_persistence(&epochs, Vec::new());
            let private_topic = own.new_private_topic(epochs, keep);
            private_topic.save().await?;
            tracing::info!(topic = %name, "created a private topic");
            own.enter_private(private_topic).await;
            Ok(())
        })
        .await
    }

    /// Joins the private topic of an invite: searches for members, and is admitted by one of them. It replaces an
    /// invite that has not admitted this gateway. Returns the name here.
    ///
    /// # Errors
    /// If the name is in use, the topic cannot be stored, or an earlier admin key of the topic might be
    /// overwritten.
    pub async fn join_by_invite(
        self: &Arc<Self>,
        invite: Box<Invite>,
        name: Option<TopicName>,
    ) -> Result<(TopicName, Joining), TopicError> {
        let own = self.clone();
        self.run_to_completion(async move {
            let name = own.local_name(&invite.topic, name).await?;
            let is_recovery = invite.key.verifying_key().to_bytes() == invite.topic.admin;
            if let Ok(private_topic) = own.private_topic(&name)
                && *private_topic.topic() == invite.topic
            {
                if private_topic.publishes_in().is_some() {
                    return Ok((name, Joining::Already));
                }
                own.leave_private(&private_topic, is_recovery).await?;
            }
            own.check_joinable(&name, Some(&invite.topic)).await?;
            let mut epochs = if is_recovery {
                Epochs::recover(own.me(), &invite)
            } else {
                Epochs::accept(own.me(), &invite).0
            };
            let mut earlier = Details::default();
            let mut proofs = SavedMailbox::default();
            for saved in own.store.private().await? {
                epochs.remember_state(&saved.state);
                if Epochs::topic_of(&saved.state).as_ref() == Ok(&invite.topic) {
                    proofs.keep_proofs_of(&Details::of(&saved).mailbox);
                }
                if saved.name == name {
                    earlier = Details::of(&saved);
                }
            }
            let peers = invite.peers.iter().flat_map(Peer::entries).collect();
            let mut keep = own.new_persistence(&epochs, peers);
            keep.name = name.clone();
            keep.details().is_catching_up = is_recovery;
            keep.details().writers = earlier.writers;
            keep.details().mailbox = proofs;
            if !is_recovery && keep.may_overwrite_admin_key().await? {
                own.remember(&epochs, &keep).await?;
                return Err(TopicError::AdminKeyOfBefore(name));
            }
            let private_topic = own.new_private_topic(epochs, keep);
            private_topic.save().await?;
            tracing::info!(topic = %name, "joining a private topic by an invite");
            own.enter_private(private_topic).await;
            Ok((name, Joining::Joined))
        })
        .await
    }

    /// Creates an invite, for one gateway or for many. It is a secret.
    ///
    /// # Errors
    /// If this gateway does not have the admin's key, or there are too many invites.
    pub async fn invite(
        &self,
        name: &TopicName,
        once: bool,
        holder: Option<&str>,
    ) -> Result<Zeroizing<String>, TopicError> {
        let private_topic = self.confirmed_topic(name)?;
        let uses = if once { Uses::Once } else { Uses::Many };
        let peers = self.invite_peers(name);
        let outputs = private_topic.step(Input::Command(Command::Invite { uses, peers })).await?;
        for output in outputs {
            match output {
                Output::Invited(invite) => {
                    if let Some(holder) = holder {
                        private_topic.keep.details().invited.insert(
                            hex::encode(invite.key.verifying_key().as_bytes()),
                            holder.to_owned(),
                        );
                        private_topic.save_details().await?;
                    }
                    return Ok(invite.encode());
                }
                Output::Refused(refusal) => return Err(refusal.into()),
                _ => {}
            }
        }
        Err(TopicError::NotAdmitted)
    }

    /// Rotates the topic's secret. Members whose endpoint ids are in `exclude` do not get the new one. The
    /// old one remains readable for `grace_s` seconds.
    ///
    /// # Errors
    /// If this gateway does not have the admin's key, or one of the endpoints is not a member.
    pub async fn rotate(
        &self,
        name: &TopicName,
        exclude: &[String],
        grace_s: Option<u64>,
    ) -> Result<(), TopicError> {
        let (private_topic, exclude) = (self.confirmed_topic(name)?, member_ids(exclude)?);
        let grace = u32::try_from(grace_s.unwrap_or(GRACE)).unwrap_or(u32::MAX);
        let left_out = exclude.len();
        let rotate = Input::Command(Command::Rotate { exclude, grace });
        check(private_topic.step(rotate).await?)?;
        tracing::info!(topic = %name, left_out, grace, "rotated the secret of a private topic");
        Ok(())
    }

    /// Returns the admin's key as text, for another gateway of the admin. It is the topic's most important
    /// secret.
    ///
    /// # Errors
    /// If this gateway does not have the key.
    pub fn export_admin(&self, name: &TopicName) -> Result<Zeroizing<String>, TopicError> {
        let key = self.private_topic(name)?.admin_key().ok_or(Refusal::NotAdmin)?;
        tracing::info!(topic = %name, "exported the admin key of a private topic");
        Ok(key.encode())
    }

    /// Gives this gateway the admin's key of a topic, and joins that if it is no member. Returns its name here.
    ///
    /// # Errors
    /// If no member answers, the name is in use, or the key cannot be stored.
    pub async fn import_admin(
        self: &Arc<Self>,
        key: AdminKey,
        link: Option<TopicLink>,
        name: Option<TopicName>,
    ) -> Result<(TopicName, Joining), TopicError> {
        let name = self.local_name(&key.topic(), name).await?;
        let private_topic =
            self.private_topic(&name).ok().filter(|own| *own.topic() == key.topic());
        if private_topic.is_none() {
            self.check_joinable(&name, Some(&key.topic())).await?;
        }
        let Some(private_topic) = private_topic.filter(|own| own.publishes_in().is_some()) else {
            return Ok((self.recover(&key, link, Some(name)).await?, Joining::Joined));
        };
        if private_topic.is_admin() {
            return Ok((name, Joining::Already));
        }
        let administer = Command::Administer(Box::new(key.key));
        check(private_topic.step(Input::Command(administer)).await?)?;
        tracing::info!(topic = %name, "imported the admin key of a private topic");
        Ok((name, Joining::Joined))
    }

    /// Ends a pause: see [`Epochs::confirm`].
    ///
    /// # Errors
    /// If the change is refused, or cannot be stored.
    pub async fn confirm(
        &self,
        name: &TopicName,
        decision: Confirmation<String>,
    ) -> Result<(), TopicError> {
        let private_topic = self.private_topic(name)?;
        private_topic.publishes_in().ok_or(TopicError::NotAdmitted)?;
        if decision.discards_newer && !private_topic.is_admin() {
            return Err(Refusal::NotAdmin.into());
        }

        let decision = Confirmation {
            remove: member_ids(&decision.remove)?.into_iter().collect(),
            keep: member_ids(&decision.keep)?.into_iter().collect(),
            is_caught_up: decision.is_caught_up,
            discards_newer: decision.discards_newer,
        };
        check(private_topic.confirm(decision).await?)
    }

    /// # Errors
    /// If this is no private topic of this gateway.
    pub fn members(
        &self,
        name: &TopicName,
        peer_names: &BTreeMap<String, String>,
    ) -> Result<MemberList, TopicError> {
        let neighbors =
            self.registry.get(name).map(|topic| topic.state.neighbors()).unwrap_or_default();
        Ok(self
            .private_topic(name)?
            .member_list(&Vec::from_iter(neighbors.iter().map(member)), peer_names))
    }

    fn confirmed_topic(&self, name: &TopicName) -> Result<Arc<PrivateTopic>, TopicError> {
        Some(self.private_topic(name)?)
            .filter(|topic| !topic.epochs.load().is_unconfirmed())
            .ok_or(TopicError::Unconfirmed)
    }

    /// A topic keeps its first name here, under which its events are stored.
    async fn local_name(
        &self,
        topic: &Topic,
        wanted: Option<TopicName>,
    ) -> Result<TopicName, TopicError> {
        let saved = self
            .store
            .private()
            .await?
            .into_iter()
            .find(|saved| Epochs::topic_of(&saved.state).as_ref() == Ok(topic));
        match (saved, wanted) {
            (Some(saved), Some(wanted)) if saved.name != wanted => {
                Err(TopicError::OtherName(saved.name))
            }
            (saved, wanted) => {
                Ok(saved.map(|saved| saved.name).or(wanted).unwrap_or_else(|| topic.name.clone()))
            }
        }
    }

    /// Returns the members and epochs of a private topic, or `None` for a public one.
    pub fn private_status(&self, name: &TopicName) -> Option<PrivateStatus> {
        let private_topic = self.private_topic(name).ok()?;
        Some(private_topic.status())
    }

    /// Returns a private topic that this gateway is in.
    pub(crate) fn private_topic(&self, name: &TopicName) -> Result<Arc<PrivateTopic>, TopicError> {
        let swarm = self.registry.get(name).ok_or_else(|| TopicError::NotJoined(name.clone()))?;
        swarm.state.private_topic().cloned().ok_or_else(|| TopicError::NotPrivate(name.clone()))
    }

    /// Leaves a private topic. The caller holds the lock.
    pub(crate) async fn leave_private(
        &self,
        private_topic: &Arc<PrivateTopic>,
        forget_admin_key: bool,
    ) -> Result<(), TopicError> {
        let name = private_topic.name();
        private_topic.leave(forget_admin_key).await?;
        // The topic is left even if its secret cannot be deleted. Delete the secret first, because the
        // topic's tasks may take a while to stop.
        let forgotten = private_topic.keep().forget_secrets().await;
        if let Some(mailbox) = private_topic.mailbox() {
            mailbox.close(Mailbox::leave).await;
        }
        self.private_registry.remove(name);
        self.private.set_joined(name, false);
        if let Some(swarm) = self.registry.get(name) {
            self.end(&swarm).await;
        }
        forgotten.map_err(TopicError::SecretStays)
    }

    /// Leaves a private topic that could not be rejoined after a restart. Returns whether there was one. The
    /// caller holds the lock.
    pub(crate) async fn leave_absent_private(
        &self,
        name: &TopicName,
        forget_admin_key: bool,
    ) -> Result<bool, TopicError> {
        let kept = self.store.private().await?.into_iter().find(|kept| kept.name == *name);
        let Some(kept) = kept else { return Ok(false) };
        Ok(persistence::leave_absent(kept, &*self.secrets, &*self.store, forget_admin_key).await?)
    }

    /// Records a topic of which only the secret is left, so that `topic leave` finds it.
    async fn remember(&self, epochs: &Epochs, keep: &TopicPersistence) -> Result<(), TopicError> {
        let name = &keep.name;
        if !self.store.private().await?.iter().any(|kept| kept.name == *name) {
            keep.leave(epochs.open_state()).await?;
            self.private.insert(name);
        }
        Ok(())
    }

    pub(super) fn me(&self) -> MemberId {
        self.private_registry.me()
    }

    fn new_persistence(&self, epochs: &Epochs, peers: Vec<String>) -> TopicPersistence {
        let topic = epochs.topic().clone();
        TopicPersistence::new(self.secrets.clone(), self.store.clone(), topic, unix_now(), peers)
    }

    pub(super) fn new_private_topic(
        &self,
        epochs: Epochs,
        keep: TopicPersistence,
    ) -> Arc<PrivateTopic> {
        let uses_setting = self.launcher.is_roster_age_set || keep.details().has_long_validity;
        let max_age =
            if uses_setting { self.launcher.max_roster_age_s } else { EARLIER_ROSTER_AGE_S };
        PrivateTopic::new(
            self.me(),
            epochs,
            keep,
            max_age,
            self.launcher.tasks.clone(),
            self.private.clone(),
        )
    }

    /// Checks whether a private topic of this name may be joined.
    async fn check_joinable(
        &self,
        name: &TopicName,
        topic: Option<&Topic>,
    ) -> Result<(), TopicError> {
        if is_meant_as_invite(name.as_str()) {
            return Err(TopicError::Invite);
        }
        if self.launcher.tasks.token().is_cancelled() {
            return Err(TopicError::Stopping);
        }
        if self.registry.get(name).is_some() || self.joined.contains(name.as_str()) {
            return Err(TopicError::NameTaken(name.clone()));
        }
        // The events of one private topic must not reach the members of another.
        let is_other = |kept: &SavedPrivateTopic| {
            let before = Epochs::topic_of(&kept.state);
            // A repair that has lost the state has also taken the events out of the topic.
            kept.name == *name && !kept.state.is_empty() && before.ok().as_ref() != topic
        };
        if self.store.private().await?.iter().any(is_other) {
            return Err(TopicError::NameUsed(name.clone()));
        }
        if self.registry.len() >= MAX_TOPICS {
            return Err(TopicError::TooMany);
        }
        Ok(())
    }

    pub(super) async fn enter_private(&self, private_topic: Arc<PrivateTopic>) {
        let name = private_topic.name().clone();
        self.private.set_joined(&name, true);
        private_topic.report_progress();
        private_topic.report_room();
        // A restore may have brought back events of members that were removed since.
        let epochs = private_topic.epochs.load_full();
        if let Err(error) = private_topic.apply_removals(&epochs, false, ChangeSource::Report).await
        {
            tracing::error!(topic = %name, %error, "cannot withdraw the events of removed members");
        }
        let mut first = Vec::new();
        for entry in private_topic.keep().peers() {
            let Ok(peer) = configured_peers::parse(entry) else { continue };
            if !first.contains(&peer.id) {
                first.push(peer.id);
            }
            if !peer.is_empty() {
                self.known.add_endpoint_info(peer);
            }
        }
        let (swarm, queue) = self.launcher.join_private(&private_topic, first);
        // Do this before anything can be committed for the topic, because the log is read from here on.
        self.queues.open(name, queue, swarm.state.count()).await;
        self.private_registry.insert(&private_topic);
        self.failed.joined(swarm.state.name());
        self.registry.insert(swarm);
    }

    /// Returns the endpoints for an invite: this one, and neighbors with a direct connection.
    fn invite_peers(&self, name: &TopicName) -> Vec<Peer> {
        let addresses = self.stack.endpoint().addr().ip_addrs().copied().take(ADDRESSES).collect();
        let mut peers = vec![Peer { id: self.me(), addresses }];
        let neighbors = self.registry.get(name).map(|swarm| swarm.state.neighbors());
        for id in neighbors.unwrap_or_default().into_iter().take(INVITE_PEERS) {
            let path = self.connection_tracker.path(&id).filter(|path| path.path == "direct");
            let addresses = path.and_then(|path| path.address.parse().ok()).into_iter().collect();
            peers.push(Peer { id: MemberId(*id.as_bytes()), addresses });
        }
        peers
    }
}

fn member_ids(texts: &[String]) -> Result<BTreeSet<MemberId>, TopicError> {
    texts
        .iter()
        .map(|text| {
            Ok(member(&text.trim().parse().map_err(|_| TopicError::Endpoint(text.clone()))?))
        })
        .collect()
}

fn check(outputs: Vec<Output>) -> Result<(), TopicError> {
    outputs.into_iter().try_for_each(|output| match output {
        Output::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    })
}
