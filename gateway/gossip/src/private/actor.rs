//! The actor of one private topic. It joins the swarms of the topic's epochs, does handshakes with members,
//! and passes on changes.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use iroh::EndpointId;
use nostr_gateway_pipeline::LogTail;
use nostr_gateway_protocol::private::epochs::{Command, Input};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    endpoint,
    epoch_sender::{self, PublishTarget},
    epoch_swarm::{EpochSwarm, SwarmContext},
    error::PrivateTopicError,
    handshake,
    handshake_queue::HandshakeQueue,
    introduction, member,
    pending_introductions::PendingIntroductions,
    room::WriterRecorder,
    state::PrivateTopic,
    stream::{HandshakeError, broken},
};
use crate::{
    broadcast::sender::TopicSender,
    discovery::{
        join_attempts::JoinAttempts,
        method::{DiscoveryMethod, FoundBy},
        rounds,
    },
    fetch::ConnectionPool,
    topics::state::{Activity, ActivityGuard},
};

/// With fewer neighbors than this in the newest swarm, the actor looks for members.
const LOW_NEIGHBORS: usize = 4;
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
/// The topic is shown as rotating for at most this long.
const MAX_ROTATING_TIME: Duration = Duration::from_secs(15);
/// The delay after the end of an epoch could not be saved.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// After a start or a change of the network, an admin first tries to get a newer roster from members, instead
/// of renewing an outdated one.
const RENEW_DELAY: Duration = Duration::from_secs(5);
/// The shortest time between two handshakes with endpoints that have called and are no members.
const CALL_BACK_INTERVAL: Duration = Duration::from_secs(1);
/// How often it is saved when members were seen.
const SAVE_INTERVAL: Duration = Duration::from_secs(3_600);

/// Runs one private topic.
pub struct PrivateTopicActor {
    pub private_topic: Arc<PrivateTopic>,
    pub parts: SwarmContext,
    pub connections: Arc<ConnectionPool>,
    pub outbound: TopicSender,
    /// Endpoints that may be members.
    pub found: mpsc::Receiver<Vec<EndpointId>>,
    /// The peers of the invite by which we joined.
    pub first: Vec<EndpointId>,
}

struct Swarms {
    epoch_swarms: Vec<EpochSwarm>,
    /// How many swarms were joined so far.
    entered: u64,
    places: watch::Sender<Option<PublishTarget>>,
    /// Whether the roster has expired, and whether the epoch is confirmed, as last checked.
    validity: (bool, bool),
}

impl PrivateTopicActor {
    /// Runs until the topic is left or the gateway stops.
    pub async fn run(mut self, token: CancellationToken) {
        let (places, heard) = watch::channel(None);
        let mut swarms =
            Swarms { epoch_swarms: Vec::new(), entered: 0, places, validity: (false, true) };
        let private_topic = self.private_topic.clone();
        let newest = Box::new(move || private_topic.publishes_in());
        let speaking = epoch_sender::run(self.outbound, heard, newest, token.clone());
        let span = tracing::Span::current();
        self.parts.tasks.spawn("sender", speaking.instrument(span));
        let (private_topic, parts) = (&self.private_topic, &self.parts);
        let mut log = LogTail::new(&*parts.reader);
        let connections = &self.connections;
        let mut inbound = HandshakeQueue::new(parts.id);
        let mut meetings = FuturesUnordered::new();
        let mut rotating: Option<(ActivityGuard, Instant)> = None;
        let limit = Duration::from_millis(parts.config.timeout_ms);
        let mut inviting = JoinAttempts::new(DiscoveryMethod::Invite, limit);
        let mut asking = JoinAttempts::new(DiscoveryMethod::Members, limit);
        let mut rounds_done = 0;
        let mut next_round_at = Instant::now();
        // Handle the epochs that ended while the gateway was not running.
        let mut no_tick_before = tick(private_topic, false).await;
        let (mut no_renewal_before, mut save_at) = (Instant::now() + RENEW_DELAY, Instant::now());
        let mut is_saved = true;
        follow(private_topic, parts, &mut swarms).await;
        let mut restarts = parts.state.search.restarts();
        let mut callers = private_topic.caller.subscribe();
        let mut call_at = Instant::now();
        let mut access_changes = private_topic.topics.rights().changes();
        let mut writers = WriterRecorder::new(private_topic);
        let mut introductions = PendingIntroductions::default();
        introductions.update(private_topic);
        let mut neighbor_count = parts.state.count();
        loop {
            private_topic
                .refusals
                .lock()
                .set_has_neighbors(*neighbor_count.borrow_and_update() > 0);
            *private_topic.neighbors.lock() = parts.state.neighbors().iter().map(member).collect();
            private_topic.report_progress();
            if swarms.validity != validity(private_topic) {
                follow(private_topic, parts, &mut swarms).await;
                save_at = Instant::now();
            }
            if Instant::now() >= save_at {
                // The state may have a removal that could not be saved.
                is_saved = private_topic.save_details().await.is_ok();
                save_at = Instant::now() + if is_saved { SAVE_INTERVAL } else { SAVE_RETRY_DELAY };
            }
            while meetings.len() < MAX_CONCURRENT_HANDSHAKES
                && let Some(peer) = inbound.next()
            {
                meetings.push(async move {
                    (peer, start_handshakes(private_topic, connections, peer).await)
                });
            }
            // Only the first round shows which members need a handshake.
            let handshakes_done = rounds_done > 0 && meetings.is_empty() && inbound.is_empty();
            if rotating
                .as_ref()
                .is_some_and(|(_, since)| handshakes_done || since.elapsed() > MAX_ROTATING_TIME)
            {
                rotating = None;
            }
            let expires = private_topic.valid_until().filter(|end| unix_now() < *end);
            let renews = private_topic.renew_at().map(|at| until(at).max(no_renewal_before));
            let renews = private_topic.must_list().then(Instant::now).or(renews);
            let ends = [private_topic.next_tick().map(until), expires.map(until), renews];
            let ends = ends.into_iter().flatten().min();
            let ends = ends
                .unwrap_or_else(|| Instant::now() + ENOUGH_NEIGHBORS_INTERVAL)
                .max(no_tick_before);
            tokio::select! {
                () = token.cancelled() => break,
                () = private_topic.changed.notified() => {
                    let before = swarms.places.borrow().is_some();
                    if follow(private_topic, parts, &mut swarms).await && before {
                        let shown = parts.state.busy(Activity::Rotation);
                        rotating = Some((shown, Instant::now()));
                    }
                    rounds_done = 0;
                    next_round_at = Instant::now();
                }
                () = parts.state.search.restarted(restarts) => {
                    restarts = parts.state.search.restarts();
                    (rounds_done, next_round_at) = (0, Instant::now());
                    no_renewal_before = Instant::now() + RENEW_DELAY;
                }
                () = private_topic.tell_neighbors.notified() => inbound.push_update(parts.state.neighbors()),
                () = private_topic.tell_members.notified() => {
                    inbound.push_update(parts.state.neighbors());
                    inbound.push_update(members(private_topic));
                }
                Ok(()) = access_changes.changed() => {
                    let head = *parts.reader.head().borrow();
                    writers.remove_former_guests(head);
                    if introductions.update(private_topic) {
                        private_topic.tell_members.notify_one();
                    }
                }
                Ok(()) = neighbor_count.changed() => announce_if_needed(private_topic, &mut swarms),
                () = private_topic.withdrawn.notified() => reconcile_again(parts),
                () = private_topic.unsaved.notified() => save_at = Instant::now(),
                () = sleep_until(save_at), if !is_saved => {}
                entries = log.read() => writers.record(&entries),
                () = private_topic.call_absent.notified() => {
                    // Like an introduction, this handshake makes no neighbor of them.
                    let absent = private_topic.absent_members();
                    introductions.start(&absent);
                    if !absent.is_empty() {
                        inbound.push(parts.state.neighbors().into_iter().chain(absent));
                    }
                }
                Ok(()) = callers.changed() => if Instant::now() >= call_at {
                    call_at = Instant::now() + CALL_BACK_INTERVAL;
                    inbound.push(callers.borrow().and_then(endpoint));
                },
                Some(peers) = self.found.recv() => inbound.push(peers),
                Some((peer, met)) = meetings.next(), if !meetings.is_empty() => {
                    inbound.finish(peer);
                    let was_for_introduction = introductions.finish(peer, met.is_ok());
                    let is_expected = private_topic.is_member(member(&peer)) || self.first.contains(&peer);
                    if is_expected && matches!(met, Err(HandshakeError::NotAccepted)) {
                        private_topic.refusals.lock().record_refusal(member(&peer));
                    }
                    match met {
                        Ok(()) if was_for_introduction && newest_neighbors(&swarms).len() >= LOW_NEIGHBORS => {}
                        Ok(()) => {
                            if let Some(epoch_swarm) = swarms.epoch_swarms.last_mut() {
                                let by = parts.state.found_by(&peer);
                                epoch_swarm.state.found(peer, by.unwrap_or(FoundBy::Member));
                                epoch_swarm.join(peer);
                            }
                        }
                        Err(error) => tracing::debug!(
                            peer = %peer.fmt_short(), %error, "no handshake with a possible member"
                        ),
                    }
                }
                () = inviting.finished(&parts.state) => {}
                () = asking.finished(&parts.state) => {}
                () = sleep_until(ends) => {
                    no_tick_before = tick(private_topic, Instant::now() >= no_renewal_before).await;
                }
                () = sleep_until(next_round_at) => {
                    announce_if_needed(private_topic, &mut swarms);
                    let neighbors = newest_neighbors(&swarms);
                    let pause = match neighbors.len() {
                        _ if rounds_done < INITIAL_ROUNDS => INITIAL_ROUND_DELAY * (rounds_done + 1),
                        0 => rounds::backed_off_delay(0, parts.state.search.unchanged_for()).max(ALONE_INTERVAL),
                        few if few < LOW_NEIGHBORS => FEW_NEIGHBORS_INTERVAL,
                        _ => ENOUGH_NEIGHBORS_INTERVAL,
                    };
                    rounds_done += 1;
                    next_round_at = Instant::now() + pause.mul_f64(0.8 + 0.4 * rand::random::<f64>());
                    if let Some(epoch) = private_topic.publishes_in().filter(|_| private_topic.is_admin()) {
                        let behind = private_topic.members_before(epoch.number).into_iter();
                        inbound.push(sample_peers(behind.filter_map(endpoint).collect()));
                    }
                    let uninformed = sample_peers(introductions.uninformed(members(private_topic)));
                    introductions.start(&uninformed);
                    inbound.push(uninformed);
                    if neighbors.len() < LOW_NEIGHBORS {
                        let members = members(private_topic);
                        let is_new = |peer: &EndpointId| !neighbors.contains(peer);
                        let named = self.first.iter().filter(|peer| !members.contains(peer));
                        let named = sample_peers(named.copied().filter(is_new).collect());
                        let chosen = members.iter().copied().filter(is_new).collect();
                        let chosen = sample_peers(chosen);
                        // Until a member admits us, only the peers of the invite are known.
                        if !self.first.is_empty() && (members.is_empty() || !named.is_empty()) {
                            named.iter().for_each(|peer| parts.state.found(*peer, FoundBy::Invite));
                            inviting.record_join(&parts.state, "", &named);
                        }
                        if self.first.is_empty() || !members.is_empty() {
                            asking.record_join(&parts.state, "", &chosen);
                        }
                        inbound.push(named.into_iter().chain(chosen));
                    }
                }
            }
        }
        if !is_saved && let Err(error) = private_topic.save_details().await {
            tracing::warn!(%error, "cannot save the state of a private topic");
        }
        for epoch_swarm in swarms.epoch_swarms {
            epoch_swarm.leave().await;
        }
    }
}

/// Joins and leaves swarms to match the epochs. Returns whether the swarm to publish in has changed.
async fn follow(private_topic: &PrivateTopic, parts: &SwarmContext, swarms: &mut Swarms) -> bool {
    let (reads, publishes) = private_topic.swarms();
    for epoch in &reads {
        if !swarms.epoch_swarms.iter().any(|epoch_swarm| epoch_swarm.epoch == *epoch)
            && let Some(keys) = private_topic.keys(*epoch)
        {
            swarms.epoch_swarms.push(parts.join_epoch(
                private_topic.topic(),
                *epoch,
                &keys,
                swarms.entered,
            ));
            swarms.entered += 1;
        }
    }
    // In the order of the epochs, the newest last.
    let order =
        |epoch_swarm: &EpochSwarm| reads.iter().position(|epoch| *epoch == epoch_swarm.epoch);
    swarms.epoch_swarms.sort_by_key(|epoch_swarm| order(epoch_swarm).unwrap_or(0));
    let before = std::mem::replace(&mut swarms.validity, validity(private_topic));
    match swarms.validity {
        now if now == before => {}
        (_, false) => tracing::warn!("{}", private_topic.pause().map_or("", super::Pause::text)),
        // It is about to renew it.
        _ if private_topic.is_admin() => {}
        (true, true) => {
            tracing::warn!("the roster has expired; the admin's gateway should renew it")
        }
        (false, true) => tracing::info!("the roster was renewed"),
    }
    if !before.1 && swarms.validity.1 {
        reconcile_again(parts);
    }
    let publishes = publishes.filter(|_| swarms.validity.1);
    let place = swarms
        .epoch_swarms
        .iter()
        .find(|epoch_swarm| Some(epoch_swarm.epoch) == publishes)
        .map(EpochSwarm::place);
    let same = |old: &Option<PublishTarget>| match (old, &place) {
        (Some(old), Some(new)) => Arc::ptr_eq(&old.state, &new.state),
        (None, None) => true,
        _ => false,
    };
    let is_new = !same(&swarms.places.borrow());
    if is_new {
        swarms.places.send_replace(place);
        if let Some(epoch) = publishes {
            tracing::info!(epoch = epoch.number, "publishing in a new epoch");
        }
    }
    let ended =
        swarms.epoch_swarms.extract_if(.., |epoch_swarm| !reads.contains(&epoch_swarm.epoch));
    for epoch_swarm in ended.collect::<Vec<_>>() {
        tracing::info!(epoch = epoch_swarm.epoch.number, "left the swarm of an epoch");
        epoch_swarm.leave().await;
    }
    is_new
}

/// Makes this gateway known in the newest swarm, if it has few neighbors there and could have more.
fn announce_if_needed(private_topic: &PrivateTopic, swarms: &mut Swarms) {
    let wanted = private_topic.others().len().min(LOW_NEIGHBORS);
    if let Some(newest) = swarms.epoch_swarms.last_mut()
        && newest.state.neighbors().len() < wanted
    {
        newest.announce_once();
    }
}

/// Reconciles with the neighbors, as if they were new.
fn reconcile_again(parts: &SwarmContext) {
    parts.state.arrived(parts.state.neighbors());
    parts.state.lagged();
}

fn validity(private_topic: &PrivateTopic) -> (bool, bool) {
    let has_expired = private_topic.valid_until().is_some_and(|end| end <= unix_now());
    (has_expired, private_topic.is_confirmed())
}

/// Handles epochs that have ended, and renews the roster. Returns the earliest time for the next call.
async fn tick(private_topic: &Arc<PrivateTopic>, may_renew: bool) -> Instant {
    let is_due = private_topic.must_list()
        || may_renew && private_topic.renew_at().is_some_and(|at| at <= unix_now());
    let input = if is_due { Input::Command(Command::Renew) } else { Input::Tick };
    match private_topic.step(input).await {
        Ok(refusals) if !refusals.is_empty() => {}
        Ok(_) => {
            if is_due {
                private_topic.record_renewal();
            }
            return Instant::now();
        }
        // The task is about to be cancelled.
        Err(PrivateTopicError::Left) => {}
        Err(error) => tracing::warn!(%error, "cannot save the state of a private topic"),
    }
    Instant::now() + SAVE_RETRY_DELAY
}

async fn start_handshakes(
    private_topic: &Arc<PrivateTopic>,
    connections: &ConnectionPool,
    peer: EndpointId,
) -> Result<(), HandshakeError> {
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

fn newest_neighbors(swarms: &Swarms) -> Vec<EndpointId> {
    swarms.epoch_swarms.last().map(|epoch_swarm| epoch_swarm.state.neighbors()).unwrap_or_default()
}

/// Selects a few peers at random, so that none is preferred because of its id.
fn sample_peers(peers: Vec<EndpointId>) -> Vec<EndpointId> {
    let mut keyed: Vec<_> = peers.into_iter().map(|peer| (rand::random::<u64>(), peer)).collect();
    keyed.sort_unstable_by_key(|(key, _)| *key);
    keyed.into_iter().map(|(_, peer)| peer).take(MEMBERS_PER_ROUND).collect()
}

/// Returns when a time in Unix seconds has passed, within limits.
fn until(unix: u64) -> Instant {
    let left = unix.saturating_sub(unix_now()).min(3_600);
    Instant::now() + Duration::from_secs(left).max(Duration::from_millis(200))
}
