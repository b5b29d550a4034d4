//! Chooses the peers with which a private topic does handshakes: to find neighbors, and to tell members of changes.

use std::{sync::Arc, time::Duration};

use futures_util::{future::BoxFuture, stream::FuturesUnordered};
use iroh::EndpointId;
use tokio::time::Instant;

use super::{LOW_NEIGHBORS, swarms::Swarms};
use crate::{
    discovery::{
        join_attempts::JoinAttempts,
        method::{DiscoveryMethod, FoundBy},
        rounds,
    },
    fetch::ConnectionPool,
    private::{
        endpoint,
        epoch_swarm::SwarmContext,
        handshake,
        handshake_queue::HandshakeQueue,
        introduction, member,
        pending_introductions::PendingIntroductions,
        state::PrivateTopic,
        stream::{HandshakeError, broken},
    },
};

/// Delays between search rounds: at first, alone, with few neighbors, with enough.
const INITIAL_ROUND_DELAY: Duration = Duration::from_millis(250);
const ALONE_INTERVAL: Duration = Duration::from_secs(2);
const FEW_NEIGHBORS_INTERVAL: Duration = Duration::from_secs(10);
const ENOUGH_NEIGHBORS_INTERVAL: Duration = Duration::from_secs(60);
/// The first rounds come in quick succession.
const INITIAL_ROUNDS: u32 = 8;
/// Members tried in one round.
const MEMBERS_PER_ROUND: usize = 6;
/// Concurrent handshakes. A member that is offline occupies one until dialing times out.
const MAX_CONCURRENT_HANDSHAKES: usize = 16;
/// The shortest time between two handshakes with endpoints that have called and are no members.
const CALL_BACK_INTERVAL: Duration = Duration::from_secs(1);

type HandshakeResult = Result<(), HandshakeError>;

pub(super) struct MemberSearch<'a> {
    topic: &'a Arc<PrivateTopic>,
    parts: &'a SwarmContext,
    connections: &'a ConnectionPool,
    /// The peers of the invite by which we joined.
    invite_peers: &'a [EndpointId],
    queue: HandshakeQueue,
    pub in_flight: FuturesUnordered<BoxFuture<'a, (EndpointId, HandshakeResult)>>,
    introductions: PendingIntroductions,
    /// What the status shows of the two discovery methods.
    pub by_invite: JoinAttempts,
    pub by_roster: JoinAttempts,
    rounds_done: u32,
    pub next_round_at: Instant,
    no_call_back_before: Instant,
}

impl<'a> MemberSearch<'a> {
    pub fn new(
        topic: &'a Arc<PrivateTopic>,
        parts: &'a SwarmContext,
        connections: &'a ConnectionPool,
        invite_peers: &'a [EndpointId],
    ) -> Self {
        let mut introductions = PendingIntroductions::default();
        introductions.update(topic);

        let timeout = Duration::from_millis(parts.config.timeout_ms);
        Self {
            topic,
            parts,
            connections,
            invite_peers,
            queue: HandshakeQueue::new(parts.id),
            in_flight: FuturesUnordered::new(),
            introductions,
            by_invite: JoinAttempts::new(DiscoveryMethod::Invite, timeout),
            by_roster: JoinAttempts::new(DiscoveryMethod::Members, timeout),
            rounds_done: 0,
            next_round_at: Instant::now(),
            no_call_back_before: Instant::now(),
        }
    }

    /// Begins again with the quick rounds.
    pub fn restart(&mut self) {
        tracing::debug!("searching for members again");
        self.rounds_done = 0;
        self.next_round_at = Instant::now();
    }

    /// Whether no handshake is left. Only the first round shows which members need one.
    pub fn is_settled(&self) -> bool {
        self.rounds_done > 0 && self.in_flight.is_empty() && self.queue.is_empty()
    }

    pub fn try_peers(&mut self, peers: Vec<EndpointId>) {
        self.queue.push(peers);
    }

    pub fn tell_neighbors(&mut self) {
        self.queue.push_update(self.parts.state.neighbors());
    }

    pub fn tell_members(&mut self) {
        self.tell_neighbors();
        self.queue.push_update(members(self.topic));
    }

    pub fn update_introductions(&mut self) {
        if self.introductions.update(self.topic) {
            self.topic.tell_members.notify_one();
        }
    }

    /// Tries the members that are absent. Like an introduction, this handshake makes no neighbor of them.
    pub fn call_absent(&mut self) {
        let absent = self.topic.absent_members();
        self.introductions.start(&absent);
        if !absent.is_empty() {
            self.queue.push(self.parts.state.neighbors().into_iter().chain(absent));
        }
    }

    pub fn call_back(&mut self, caller: Option<EndpointId>) {
        if Instant::now() >= self.no_call_back_before {
            self.no_call_back_before = Instant::now() + CALL_BACK_INTERVAL;
            self.queue.push(caller);
        }
    }

    pub fn start_handshakes(&mut self) {
        let Self { topic, connections, .. } = *self;
        while self.in_flight.len() < MAX_CONCURRENT_HANDSHAKES
            && let Some(peer) = self.queue.next()
        {
            self.in_flight
                .push(Box::pin(async move { (peer, shake_hands(topic, connections, peer).await) }));
        }
    }

    /// Makes a neighbor of a member that has answered, or records its refusal.
    pub fn finish_handshake(
        &mut self,
        peer: EndpointId,
        result: HandshakeResult,
        swarms: &mut Swarms<'_>,
    ) {
        self.queue.finish(peer);
        let was_for_introduction = self.introductions.finish(peer, result.is_ok());

        // Discovery also finds strangers, whose refusal says nothing about our membership.
        let is_expected = self.topic.is_member(member(&peer)) || self.invite_peers.contains(&peer);
        if is_expected && matches!(result, Err(HandshakeError::NotAccepted)) {
            self.topic.refusals.lock().record_refusal(member(&peer));
        }

        match result {
            Ok(()) if was_for_introduction && swarms.newest_neighbors().len() >= LOW_NEIGHBORS => {}
            Ok(()) => swarms.join(peer),
            Err(error) => {
                tracing::debug!(peer = %peer.fmt_short(), %error, "no handshake with a possible member");
            }
        }
    }

    /// Queues some handshakes, and schedules the next round. `neighbors` are those in the newest swarm.
    pub fn round(&mut self, neighbors: &[EndpointId]) {
        let jitter = 0.8 + 0.4 * rand::random::<f64>();
        self.next_round_at = Instant::now() + self.round_delay(neighbors.len()).mul_f64(jitter);
        self.rounds_done += 1;

        // The admin brings the newest epoch to the members that lack it.
        if let Some(epoch) = self.topic.publishes_in()
            && self.topic.is_admin()
        {
            let behind = self.topic.members_before(epoch.number).into_iter();
            self.queue.push(sample_peers(behind.filter_map(endpoint).collect()));
        }

        let uninformed = sample_peers(self.introductions.uninformed(members(self.topic)));
        self.introductions.start(&uninformed);
        self.queue.push(uninformed);

        if neighbors.len() < LOW_NEIGHBORS {
            self.look_for_neighbors(neighbors);
        }
    }

    fn round_delay(&self, neighbors: usize) -> Duration {
        if self.rounds_done < INITIAL_ROUNDS {
            return INITIAL_ROUND_DELAY * (self.rounds_done + 1);
        }
        match neighbors {
            0 => rounds::backed_off_delay(0, self.parts.state.search.unchanged_for())
                .max(ALONE_INTERVAL),
            1..LOW_NEIGHBORS => FEW_NEIGHBORS_INTERVAL,
            _ => ENOUGH_NEIGHBORS_INTERVAL,
        }
    }

    fn look_for_neighbors(&mut self, neighbors: &[EndpointId]) {
        let state = &self.parts.state;
        let members = members(self.topic);
        let is_new = |peer: &EndpointId| !neighbors.contains(peer);

        let unlisted = self.invite_peers.iter().filter(|peer| !members.contains(peer));
        let of_invite = sample_peers(unlisted.copied().filter(is_new).collect());
        let of_roster = sample_peers(members.iter().copied().filter(is_new).collect());

        // Until a member admits us, only the peers of the invite are known.
        let has_invite = !self.invite_peers.is_empty();
        if has_invite && (members.is_empty() || !of_invite.is_empty()) {
            of_invite.iter().for_each(|peer| state.found(*peer, FoundBy::Invite));
            self.by_invite.record_join(state, "", &of_invite);
        }
        if !has_invite || !members.is_empty() {
            self.by_roster.record_join(state, "", &of_roster);
        }
        self.queue.push(of_invite.into_iter().chain(of_roster));
    }
}

async fn shake_hands(
    private_topic: &Arc<PrivateTopic>,
    connections: &ConnectionPool,
    peer: EndpointId,
) -> HandshakeResult {
    let connection = connections.connect(peer).await.map_err(broken)?;
    let (mut send, _receive) = handshake::initiate(private_topic, &connection).await?;
    let _ = send.finish();
    // Earlier releases refuse it.
    let _ = introduction::initiate(private_topic, &connection).await;
    Ok(())
}

fn members(private_topic: &PrivateTopic) -> Vec<EndpointId> {
    private_topic.others().into_iter().filter_map(endpoint).collect()
}

/// Selects a few peers at random, so that none is preferred because of its id.
fn sample_peers(peers: Vec<EndpointId>) -> Vec<EndpointId> {
    let mut keyed: Vec<_> = peers.into_iter().map(|peer| (rand::random::<u64>(), peer)).collect();
    keyed.sort_unstable_by_key(|(key, _)| *key);
    keyed.into_iter().map(|(_, peer)| peer).take(MEMBERS_PER_ROUND).collect()
}
