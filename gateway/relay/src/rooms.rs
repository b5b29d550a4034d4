//! The state of rooms (NIP-29): three events for each private topic, which are signed here and never stored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{PrivateTopics, Scope};
use nostr_gateway_protocol::{
    Event, Filter, PublicKey, TopicName,
    room::{self, RoomKeys},
};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::subscriptions::Subscriptions;

/// Each list needs a second of its own. More frequent ones would be dated ahead of those after a restart.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

pub struct Rooms {
    keys: RoomKeys,
    private: PrivateTopics,
    subscriptions: Arc<Subscriptions>,
    /// Only of the rooms that a client has asked for.
    states: Mutex<BTreeMap<TopicName, State>>,
}

struct State {
    people: BTreeSet<PublicKey>,
    members: Arc<Event>,
    admins: Arc<Event>,
    metadata: Arc<Event>,
}

impl Rooms {
    pub fn new(keys: RoomKeys, private: PrivateTopics, subscriptions: Arc<Subscriptions>) -> Self {
        Self { keys, private, subscriptions, states: Mutex::default() }
    }

    /// The key that signs the state at the URL of a topic, or would if that were a private one.
    pub(crate) fn pubkey(&self, topic: &TopicName) -> PublicKey {
        self.keys.of(topic).pubkey()
    }

    /// The state events that the filters ask for. They count towards each filter's limit, which is lowered for the
    /// stored events. The caller has checked that its client may read in this scope.
    pub(crate) fn take_state(&self, scope: &Scope, filters: &mut [Filter]) -> Vec<Arc<Event>> {
        let mut events = match scope {
            Scope::Topic(topic) if filters.iter().any(room::asks_for_state) => self.refresh(topic),
            _ => return Vec::new(),
        };
        events.retain(|event| {
            let mut is_wanted = false;
            for filter in &mut *filters {
                if filter.limit != Some(0) && room::asks_for_state(filter) && filter.matches(event)
                {
                    filter.limit = filter.limit.map(|limit| limit - 1);
                    is_wanted = true;
                }
            }
            is_wanted
        });
        events
    }

    /// Keeps open subscriptions up to date, until the token is cancelled.
    pub async fn run(self: Arc<Self>, token: CancellationToken) {
        let mut changes = self.private.rights().changes();
        loop {
            let topics = Vec::from_iter(self.states.lock().keys().cloned());
            for topic in topics {
                self.refresh(&topic);
            }
            token.run_until_cancelled(tokio::time::sleep(UPDATE_INTERVAL)).await;
            tokio::select! {
                () = token.cancelled() => return,
                Ok(()) = changes.changed() => {}
            }
        }
    }

    /// Returns the current state, newest first. If the members have changed, it signs and delivers their list.
    fn refresh(&self, topic: &TopicName) -> Vec<Arc<Event>> {
        let mut states = self.states.lock();
        let Some(room) = self.private.room(topic) else { return Vec::new() };
        let people = self.private.rights().snapshot().people(topic, &room.people);
        let state = states.entry(topic.clone()).or_insert_with(|| {
            let key = self.keys.of(topic);
            State {
                people: people.clone(),
                members: key.members(room.id, &people, unix_now()).into(),
                admins: key.admins(room.id, room.joined_at).into(),
                metadata: key.metadata(room.id, topic, room.joined_at).into(),
            }
        });
        if state.people != people {
            // Clients ignore a version that is not newer.
            let created_at = unix_now().max(state.members.created_at + 1);
            state.members = self.keys.of(topic).members(room.id, &people, created_at).into();
            state.people = people;
            self.subscriptions.deliver_room_state(topic, state.members.clone());
        }
        vec![state.members.clone(), state.admins.clone(), state.metadata.clone()]
    }
}
