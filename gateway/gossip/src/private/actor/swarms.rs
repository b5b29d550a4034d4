//! Keeps a private topic in the swarms of its epochs, and tells the sender in which one to publish.

use std::{mem, sync::Arc, time::Duration};

use iroh::EndpointId;
use nostr_gateway_protocol::private::epochs::EpochId;
use nostr_gateway_sys::clock::unix_now;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::LOW_NEIGHBORS;
use crate::{
    broadcast::sender::TopicSender,
    discovery::method::FoundBy,
    private::{
        Pause,
        epoch_sender::{self, PublishTarget},
        epoch_swarm::{EpochSwarm, SwarmContext},
        state::PrivateTopic,
    },
    topics::state::{Activity, ActivityGuard},
};

/// The topic is shown as rotating for at most this long.
const MAX_ROTATING_TIME: Duration = Duration::from_secs(15);

pub(super) struct Swarms<'a> {
    topic: &'a PrivateTopic,
    parts: &'a SwarmContext,
    /// In the order of their epochs, the newest last.
    joined: Vec<EpochSwarm>,
    /// How many swarms were joined so far.
    join_count: u64,
    publish_target: watch::Sender<Option<PublishTarget>>,
    /// As last checked.
    validity: Validity,
    /// Shows the topic as rotating, since this time.
    rotating: Option<(ActivityGuard, Instant)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Validity {
    has_roster_expired: bool,
    is_epoch_confirmed: bool,
}

impl Validity {
    fn of(topic: &PrivateTopic) -> Self {
        Self {
            has_roster_expired: topic.valid_until().is_some_and(|end| end <= unix_now()),
            is_epoch_confirmed: topic.is_confirmed(),
        }
    }
}

impl<'a> Swarms<'a> {
    /// Starts the sender, which waits until [`Self::follow_epochs`] gives it a swarm.
    pub fn start(
        topic: &'a Arc<PrivateTopic>,
        parts: &'a SwarmContext,
        outbound: TopicSender,
        token: CancellationToken,
    ) -> Self {
        let (publish_target, targets) = watch::channel(None);
        let shared = topic.clone();
        let newest = Box::new(move || shared.publishes_in());
        let sending = epoch_sender::run(outbound, targets, newest, token);
        parts.tasks.spawn("sender", sending.instrument(tracing::Span::current()));

        Self {
            topic,
            parts,
            joined: Vec::new(),
            join_count: 0,
            publish_target,
            validity: Validity { has_roster_expired: false, is_epoch_confirmed: true },
            rotating: None,
        }
    }

    pub fn has_validity_changed(&self) -> bool {
        self.validity != Validity::of(self.topic)
    }

    /// Follows the epochs, and shows a rotation if one swarm has replaced another.
    pub async fn follow_change(&mut self) {
        let was_publishing = self.publish_target.borrow().is_some();
        if self.follow_epochs().await && was_publishing {
            self.rotating = Some((self.parts.state.busy(Activity::Rotation), Instant::now()));
        }
    }

    /// Stops showing a rotation when the members know of it, or it takes too long.
    pub fn end_rotation(&mut self, are_handshakes_done: bool) {
        if let Some((_, since)) = &self.rotating
            && (are_handshakes_done || since.elapsed() > MAX_ROTATING_TIME)
        {
            tracing::debug!(are_handshakes_done, "rotation ended");
            self.rotating = None;
        }
    }

    /// Joins and leaves swarms to match the epochs. Returns whether the swarm to publish in has changed.
    pub async fn follow_epochs(&mut self) -> bool {
        let (reads, publishes) = self.topic.swarms();
        self.join_missing(&reads);
        self.update_validity();

        // Nothing is sent in an epoch that may be outdated.
        let publishes = if self.validity.is_epoch_confirmed { publishes } else { None };
        let has_changed = self.publish_in(publishes);

        // Last, so that the sender always has a swarm.
        let ended = self.joined.extract_if(.., |swarm| !reads.contains(&swarm.epoch));
        for swarm in ended.collect::<Vec<_>>() {
            tracing::info!(epoch = swarm.epoch.number, "left the swarm of an epoch");
            swarm.leave().await;
        }
        has_changed
    }

    fn join_missing(&mut self, epochs: &[EpochId]) {
        for epoch in epochs {
            if !self.joined.iter().any(|swarm| swarm.epoch == *epoch)
                && let Some(keys) = self.topic.keys(*epoch)
            {
                tracing::debug!(epoch = epoch.number, "joining the swarm of an epoch");
                let swarm =
                    self.parts.join_epoch(self.topic.topic(), *epoch, &keys, self.join_count);
                self.joined.push(swarm);
                self.join_count += 1;
            }
        }

        let position = |swarm: &EpochSwarm| epochs.iter().position(|epoch| *epoch == swarm.epoch);
        self.joined.sort_by_key(|swarm| position(swarm).unwrap_or(0));
    }

    fn update_validity(&mut self) {
        let now = Validity::of(self.topic);
        let before = mem::replace(&mut self.validity, now);
        if now == before {
            return;
        }

        if !now.is_epoch_confirmed {
            tracing::warn!("{}", self.topic.pause().map_or("", Pause::text));
        } else if self.topic.is_admin() {
            // It is about to renew the roster.
        } else if now.has_roster_expired {
            tracing::warn!("the roster has expired; the admin's gateway should renew it");
        } else {
            tracing::info!("the roster was renewed");
        }

        // Nothing was sent during the pause.
        if now.is_epoch_confirmed && !before.is_epoch_confirmed {
            self.reconcile_again();
        }
    }

    /// Returns whether the sender's target has changed.
    fn publish_in(&self, epoch: Option<EpochId>) -> bool {
        let swarm = self.joined.iter().find(|swarm| Some(swarm.epoch) == epoch);
        let target = swarm.map(EpochSwarm::place);
        let is_same = match (&*self.publish_target.borrow(), &target) {
            (Some(old), Some(new)) => Arc::ptr_eq(&old.state, &new.state),
            (None, None) => true,
            _ => false,
        };
        if is_same {
            return false;
        }

        self.publish_target.send_replace(target);
        if let Some(epoch) = epoch {
            tracing::info!(epoch = epoch.number, "publishing in a new epoch");
        }
        true
    }

    /// Makes this gateway known in the newest swarm, if it has few neighbors there and could have more.
    pub fn announce_if_needed(&mut self) {
        let wanted = self.topic.others().len().min(LOW_NEIGHBORS);
        if let Some(newest) = self.joined.last_mut()
            && newest.state.neighbors().len() < wanted
        {
            newest.announce_once();
        }
    }

    /// Asks a member to be a neighbor in the newest swarm.
    pub fn join(&mut self, peer: EndpointId) {
        if let Some(newest) = self.joined.last_mut() {
            let found_by = self.parts.state.found_by(&peer);
            newest.state.found(peer, found_by.unwrap_or(FoundBy::Member));
            newest.join(peer);
        }
    }

    pub fn newest_neighbors(&self) -> Vec<EndpointId> {
        self.joined.last().map(|swarm| swarm.state.neighbors()).unwrap_or_default()
    }

    /// Reconciles with the neighbors, as if they were new.
    pub fn reconcile_again(&self) {
        let state = &self.parts.state;
        state.arrived(state.neighbors());
        state.lagged();
    }

    pub async fn leave(self) {
        for swarm in self.joined {
            swarm.leave().await;
        }
    }
}
