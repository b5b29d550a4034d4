//! Follows each neighbor in a topic of replicas: obeys its decisions, and takes over how it has placed events.

use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

use iroh::{EndpointId, endpoint::RecvStream};
use nostr_gateway_pipeline::{
    PeerId,
    replicas::{DecisionPage, OperatorDecision},
    rights::moderation::RuleList,
};
use nostr_gateway_sys::tasks::{self, OwnedTask};
use tokio::time::{Instant, sleep, timeout};

use super::{
    ReplicaServices, Replicas,
    progress::{Lag, Link},
    wire::{self, Follow, Update},
};
use crate::{
    fetch::wire::WireError,
    net::connection_tracker::ConnectionTracker,
    peer_id,
    private::{self, HandshakeError, PrivateTopic},
    sync::{SyncContext, SyncError, TopicSyncState},
};

/// The neighbors are read at least this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A neighbor that is no replica of this release may restart as one, and stay a neighbor.
const REFUSED_RETRY_DELAY: Duration = Duration::from_secs(20);
/// Between two attempts to fetch the events that could not be stored.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest time between two comparisons of all placements.
const WHOLE_COMPARISON_INTERVAL: Duration = Duration::from_secs(600);

/// Runs a follower for each neighbor, until this is dropped. Ends at once unless the topic is one of replicas.
pub async fn follow_neighbors(
    context: Arc<SyncContext>,
    topic_sync: Arc<TopicSyncState>,
    connections: ConnectionTracker,
) {
    let (Some(services), Some(replicas), Some(topic)) =
        (&context.start.replicas, &topic_sync.replicas, topic_sync.state.private_topic())
    else {
        return;
    };

    // A database that cannot be read is a problem of its own.
    let mut is_new = services.rules.is_new().await.unwrap_or(false);
    replicas.0.send_modify(|progress| progress.is_new = is_new);

    let mut followers: HashMap<EndpointId, OwnedTask<()>> = HashMap::new();
    let mut neighbor_count = topic_sync.state.count();
    let mut next_recovery = Instant::now();
    loop {
        let neighbors = topic_sync.state.neighbors();
        let others = topic.publishes_in().map(|_| topic.others().len());
        followers.retain(|peer, _| neighbors.contains(peer));
        replicas.0.send_modify(|progress| progress.update(&neighbors, others, Instant::now()));
        if is_new && !replicas.0.borrow().is_starting {
            is_new = services.rules.record_caught_up().await.is_err();
        }

        // On a nearly full disk, a neighbor's events are not even looked at, so any may be missing.
        let name = topic_sync.state.name();
        let budgets = context.start.ingest.budgets();
        let has_room = budgets.has_disk_for_peers(false);
        for peer in &neighbors {
            if budgets.take_unstored(name, crate::peer_id(peer)) || !has_room {
                replicas.record_loss(*peer, false);
            }
        }

        // Only a reconciliation ends a loss, and the usual schedule may have none for long.
        if has_room && Instant::now() >= next_recovery {
            for peer in replicas.with_losses() {
                context.hinted(peer, name);
                next_recovery = Instant::now() + RECOVERY_INTERVAL;
            }
        }

        for peer in neighbors {
            followers.entry(peer).or_insert_with(|| {
                let follower = Follower {
                    context: context.clone(),
                    topic_sync: topic_sync.clone(),
                    topic: topic.clone(),
                    replicas: replicas.clone(),
                    services: services.clone(),
                    connections: connections.clone(),
                    peer,
                };
                tasks::spawn_owned("replica", follower.run())
            });
        }
        let _ = timeout(CHECK_INTERVAL, neighbor_count.changed()).await;
    }
}

struct Follower {
    context: Arc<SyncContext>,
    topic_sync: Arc<TopicSyncState>,
    topic: Arc<PrivateTopic>,
    replicas: Arc<Replicas>,
    services: ReplicaServices,
    connections: ConnectionTracker,
    peer: EndpointId,
}

impl Follower {
    async fn run(self) {
        tokio::join!(self.keep_following(), self.compare_placements());
    }

    async fn keep_following(&self) {
        loop {
            let ended = match self.open().await {
                Ok(Some((first, receive))) => self.follow(first, receive).await,
                Ok(None) => {
                    self.set_link(Link::Refused);
                    sleep(REFUSED_RETRY_DELAY).await;
                    continue;
                }
                Err(error) => Err(error),
            };

            let Err(error) = ended;
            tracing::debug!(peer = %self.peer.fmt_short(), %error, "not following a replica");
            self.replicas.change(self.peer, |neighbor| neighbor.lag = None);
            self.set_link(Link::Pending);
            sleep(RETRY_DELAY).await;
        }
    }

    /// Opens the stream, and reads the first update. `None` if the neighbor refuses it.
    async fn open(&self) -> Result<Option<(Update, RecvStream)>, SyncError> {
        let broken = |error: HandshakeError| SyncError::Broken(error.to_string());
        let connection = self.context.reach(self.peer).await?;

        // After a handshake, a refusal cannot mean that the neighbor does not know this member yet.
        let (mut send, _) = private::initiate(&self.topic, &connection).await.map_err(broken)?;
        let _ = send.finish();

        let after = self.services.reader.decision_cursor(peer_id(&self.peer)).await?;
        let opened = private::open_for_replica(&self.topic, &connection).await;
        let (mut send, mut receive) = opened.map_err(broken)?;

        // If the stream is refused, the read tells.
        let _ = wire::write(&mut send, &Follow { after }).await;
        let _ = send.finish();
        match wire::read(&mut receive).await {
            Ok(first) => Ok(Some((first, receive))),
            Err(WireError::Io(error)) if private::is_refusal(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    async fn follow(
        &self,
        first: Update,
        mut receive: RecvStream,
    ) -> Result<Infallible, SyncError> {
        // A member that may have been removed must not delete anything. The stream begins again after the pause.
        let obeys = self.topic.is_confirmed();
        let mut update = first;
        loop {
            let Update { page, placements, lag, settings } = update;
            self.replicas.change(self.peer, |neighbor| {
                (neighbor.is_replica, neighbor.lag, neighbor.settings) =
                    (true, lag, Some(settings));
            });
            if self.topic.is_confirmed() != obeys
                || !self.topic.is_member(private::member(&self.peer))
            {
                return Err(SyncError::NotNow);
            }

            // While either side is paused, decisions are missing, and so nothing else is compared.
            if obeys && lag.is_some() {
                let is_current = !page.has_more;
                self.obey(page).await?;
                if is_current {
                    self.set_link(Link::Current);
                }

                // If this fails, the comparison after the next reconciliation finds them.
                let _ = self.context.take_placements(&self.topic_sync, self.peer, placements).await;
            } else {
                self.set_link(Link::Pending);
            }
            update = wire::read(&mut receive).await?;
        }
    }

    async fn obey(&self, mut page: DecisionPage) -> Result<(), SyncError> {
        if page.decisions.is_empty() {
            return Ok(());
        }

        // A gateway cannot ban itself.
        let me = peer_id(&self.context.start.me);
        page.decisions.retain(|decision| banned_peer(decision) != Some(me));
        let banned = Vec::from_iter(page.decisions.iter().filter_map(banned_peer));

        let _missing = self.replicas.fetching(self.peer, page.decisions.len());
        self.services.rules.obey(peer_id(&self.peer), page).await?;

        let moderation = self.context.start.ingest.moderation();
        for peer in banned.iter().filter(|peer| moderation.bans_peer(peer)) {
            if let Ok(id) = EndpointId::from_bytes(&peer.0) {
                self.connections.disconnect(&id);
            }
        }
        Ok(())
    }

    /// Whatever has ended a stream may have lost events, too. So each new one is followed by a whole reconciliation.
    fn set_link(&self, link: Link) {
        let mut has_changed = false;
        self.replicas.change(self.peer, |neighbor| {
            has_changed = neighbor.link != link;
            if has_changed {
                (neighbor.link, neighbor.is_caught_up, neighbor.reconciled) = (link, false, None);
            }
            if link == Link::Refused {
                (neighbor.is_replica, neighbor.lag, neighbor.settings) =
                    (false, Some(Lag::None), None);
            }
        });

        if has_changed && link != Link::Pending {
            tracing::debug!(peer = %self.peer.fmt_short(), ?link, "following a neighbor");
            self.context.hinted(self.peer, self.topic_sync.topic());
        }
    }

    /// Compares the placements after each reconciliation, because that finds only the events that one side lacks.
    async fn compare_placements(&self) {
        let mut progress = self.replicas.0.subscribe();
        let mut next_whole = Instant::now();
        loop {
            let mut due = None;
            self.replicas.0.send_if_modified(|progress| {
                if let Some(neighbor) = progress.neighbors.get_mut(&self.peer) {
                    let state = (neighbor.link, neighbor.is_caught_up);
                    due = neighbor.reconciled.take().map(|is_whole| (is_whole, state));
                }
                false
            });
            let Some((was_whole, (link, is_caught_up))) = due else {
                if progress.changed().await.is_err() {
                    return;
                }
                continue;
            };

            let is_whole = was_whole && (!is_caught_up || Instant::now() >= next_whole);
            if link == Link::Current
                && let Err(error) =
                    self.context.compare_placements(&self.topic_sync, self.peer, is_whole).await
            {
                tracing::debug!(peer = %self.peer.fmt_short(), %error, "placements not compared");
                sleep(RETRY_DELAY).await;
                self.replicas.record_reconciled(self.peer, was_whole);
                continue;
            }

            if is_whole && link != Link::Pending {
                next_whole = Instant::now() + WHOLE_COMPARISON_INTERVAL;
                self.replicas.change(self.peer, |now| now.is_caught_up |= now.link == link);
            }
        }
    }
}

fn banned_peer(decision: &OperatorDecision) -> Option<PeerId> {
    let is_ban = decision.list == RuleList::BannedPeers.name() && decision.text.is_some();
    PeerId::parse(&decision.item).filter(|_| is_ban)
}
