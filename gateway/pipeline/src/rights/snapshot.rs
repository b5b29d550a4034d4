//! All rights at one moment, and the questions that other parts may ask about them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use nostr_gateway_protocol::{Network, PublicKey, TopicName, room::RoomId};

use super::{
    AccessConfig, AccessRule, Action, Ban, Holder, Right, RightState, SavedRights, Source,
};

#[derive(Clone, Default)]
pub struct Snapshot {
    /// Without `pubkeys`, which are among the configured rights.
    access: AccessConfig,
    pub(super) configured: Arc<BTreeSet<Right>>,
    pub(super) saved: Arc<SavedRights>,
    /// Counts the changes of bans.
    pub(super) ban_changes: u64,
    pub(super) topics: BTreeMap<TopicName, TopicFacts>,
}

/// What rights depend on of a private topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TopicFacts {
    pub is_for_replicas: bool,
    pub room: Option<RoomId>,
}

impl Snapshot {
    pub(super) fn new(mut access: AccessConfig, others: impl IntoIterator<Item = Right>) -> Self {
        let listed = std::mem::take(&mut access.pubkeys).into_iter().map(Right::Listed);
        Self { access, configured: Arc::new(listed.chain(others).collect()), ..Self::default() }
    }

    pub const fn access(&self) -> &AccessConfig {
        &self.access
    }

    /// `None` if there is no such right.
    pub fn source(&self, right: &Right) -> Option<Source> {
        if self.configured.contains(right) {
            Some(Source::Config)
        } else {
            self.is_granted(right).then_some(Source::Command)
        }
    }

    /// Whether a command has granted it, even if the configuration has it too.
    pub fn is_granted(&self, right: &Right) -> bool {
        self.saved.granted.contains_key(right)
    }

    /// `None` if there is no such right.
    pub fn state(&self, right: &Right) -> Option<RightState> {
        self.source(right)?;
        Some(if self.saved.bans_holder_of(right) {
            RightState::Banned
        } else if self.saved.is_unconfirmed(right) {
            RightState::Unconfirmed
        } else {
            RightState::Active
        })
    }

    pub fn is_active(&self, right: &Right) -> bool {
        self.state(right) == Some(RightState::Active)
    }

    /// Every right with its state, each once.
    pub fn all(&self) -> impl Iterator<Item = (&Right, RightState)> {
        let granted = self.saved.granted.keys().filter(|right| !self.configured.contains(right));
        self.with_states(self.configured.iter().chain(granted))
    }

    /// The rights that are limited to one topic. They sort after the listed keys, of which there may be many.
    pub fn in_topics(&self) -> impl Iterator<Item = (&Right, RightState)> {
        let after_listed = || Right::Listed(PublicKey([u8::MAX; 32]))..;
        let granted = self.saved.granted.range(after_listed()).map(|(right, _)| right);
        let rights = self.configured.range(after_listed()).chain(granted);
        self.with_states(rights.filter(|right| right.topic().is_some()))
    }

    fn with_states<'s>(
        &'s self,
        rights: impl Iterator<Item = &'s Right>,
    ) -> impl Iterator<Item = (&'s Right, RightState)> {
        rights.filter_map(|right| Some((right, self.state(right)?)))
    }

    /// The rights of one holder that apply now, or after a confirmation.
    pub fn held_by(&self, holder: &Holder) -> Vec<Right> {
        not_banned(self.all()).filter(|right| right.holder() == *holder).cloned().collect()
    }

    /// The keys whose events count as the gateway's own. No state changes that, or limits would remove these events.
    pub fn owners(&self) -> BTreeSet<PublicKey> {
        // They sort first.
        let is_owner = |right: &&Right| matches!(right, Right::Owner(_));
        let granted = self.saved.granted.keys().take_while(is_owner);
        keys(self.configured.iter().take_while(is_owner).chain(granted))
    }

    /// The listed keys that are not banned.
    pub(super) fn listed(&self) -> BTreeSet<PublicKey> {
        keys(not_banned(self.all()).filter(|right| matches!(right, Right::Listed(_))))
    }

    /// The guests of a topic that are not banned.
    pub fn guests(&self, topic: &TopicName) -> BTreeSet<PublicKey> {
        let is_guest = |right: &&Right| matches!(right, Right::Guest(of, _) if of == topic);
        keys(not_banned(self.in_topics()).filter(is_guest))
    }

    /// The readers of a topic that are not banned.
    pub fn readers(&self, topic: &TopicName) -> BTreeSet<PublicKey> {
        let is_reader = |right: &&Right| matches!(right, Right::Reader(of, _) if of == topic);
        keys(not_banned(self.in_topics()).filter(is_reader))
    }

    /// The people of a topic's room: those that its members have reported, and those who use it here.
    pub fn people(&self, topic: &TopicName, reported: &BTreeSet<PublicKey>) -> BTreeSet<PublicKey> {
        let mut people = self.owners();
        people.extend(self.guests(topic));
        people.extend(self.readers(topic));
        people.extend(reported);
        people.retain(|key| !self.is_banned(Ban::Key(*key)));
        people
    }

    /// Whether a client may get access to the topic by authenticating, so that its URL must answer everyone.
    pub fn has_readers(&self, topic: &TopicName) -> bool {
        self.topics.get(topic).is_some_and(|facts| facts.is_for_replicas)
            || self.in_topics().any(|(right, _)| right.opens(topic) && right.key().is_some())
    }

    /// Whether the key is a guest or reader of any topic, in any state.
    pub fn is_named_in_topic(&self, key: &PublicKey) -> bool {
        self.in_topics().any(|(right, _)| right.key() == Some(*key))
    }

    /// The topics that this web site may use; without one, those that any may use.
    pub fn topics_of_site(&self, site: Option<&str>) -> BTreeSet<TopicName> {
        let topics = self.in_topics().filter_map(|held| match held {
            (Right::Site(topic, allowed), RightState::Active) => {
                site.is_none_or(|site| site == allowed).then(|| topic.clone())
            }
            _ => None,
        });
        topics.collect()
    }

    pub fn has_admins(&self) -> bool {
        self.configured.iter().any(|right| matches!(right, Right::Admin(_)))
    }

    /// Whether the access rules let a client do it after authenticating with this key.
    pub fn permits(&self, key: &PublicKey, action: Action) -> bool {
        match self.access.rule(action) {
            AccessRule::Unstated | AccessRule::Open => true,
            AccessRule::Authenticated => !self.is_banned(Ban::Key(*key)),
            AccessRule::List => self.is_active(&Right::Listed(*key)),
        }
    }

    pub fn is_banned(&self, ban: Ban) -> bool {
        self.saved.bans.contains_key(&ban)
    }

    /// Whether the address is in a banned network.
    pub fn blocks(&self, address: IpAddr) -> bool {
        let has_networks = matches!(self.saved.bans.keys().next_back(), Some(Ban::Address(_)));
        has_networks && Network::around(address).any(|net| self.is_banned(Ban::Address(net)))
    }

    pub(crate) const fn ban_changes(&self) -> u64 {
        self.ban_changes
    }

    /// The banned keys, with the operator's reasons.
    pub fn banned_keys(&self) -> impl Iterator<Item = (&PublicKey, &Arc<str>)> {
        self.saved.bans.iter().filter_map(|(ban, reason)| match ban {
            Ban::Key(key) => Some((key, reason)),
            Ban::Address(_) => None,
        })
    }

    /// The banned addresses and networks, with the operator's reasons.
    pub fn banned_addresses(&self) -> impl Iterator<Item = (&Network, &Arc<str>)> {
        self.saved.bans.iter().filter_map(|(ban, reason)| match ban {
            Ban::Address(network) => Some((network, reason)),
            Ban::Key(_) => None,
        })
    }

    /// The keys that `allow` has listed, with the operator's reasons.
    pub fn allowed_keys(&self) -> impl Iterator<Item = (&PublicKey, &Arc<str>)> {
        self.saved.granted.iter().filter_map(|(right, reason)| match right {
            Right::Listed(key) => Some((key, reason)),
            _ => None,
        })
    }
}

fn not_banned<'s>(
    rights: impl Iterator<Item = (&'s Right, RightState)>,
) -> impl Iterator<Item = &'s Right> {
    rights.filter(|(_, state)| *state != RightState::Banned).map(|(right, _)| right)
}

fn keys<'s>(rights: impl Iterator<Item = &'s Right>) -> BTreeSet<PublicKey> {
    rights.filter_map(Right::key).collect()
}
