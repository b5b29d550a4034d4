//! The actor of one private topic. It joins the swarms of the topic's epochs (`swarms.rs`), does handshakes with
//! members (`member_search.rs`), and ends epochs and saves the state in time (`deadlines.rs`).

mod deadlines;
mod member_search;
mod swarms;

use std::sync::Arc;

use futures_util::StreamExt;
use iroh::EndpointId;
use nostr_gateway_pipeline::LogTail;
use tokio::{sync::mpsc, time::sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    endpoint, epoch_swarm::SwarmContext, member, room::WriterRecorder, state::PrivateTopic,
};
use crate::{broadcast::sender::TopicSender, fetch::ConnectionPool};
use deadlines::Deadlines;
use member_search::MemberSearch;
use swarms::Swarms;

/// With fewer neighbors than this in the newest swarm, the actor looks for members.
const LOW_NEIGHBORS: usize = 4;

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

impl PrivateTopicActor {
    /// Runs until the topic is left or the gateway stops.
    pub async fn run(mut self, token: CancellationToken) {
        let topic = &self.private_topic;
        let parts = &self.parts;

        let mut swarms = Swarms::start(topic, parts, self.outbound, token.clone());
        let mut log = LogTail::new(&*parts.reader);
        let mut deadlines = Deadlines::start(topic).await;
        swarms.follow_epochs().await;

        let mut restarts = parts.state.search.restarts();
        let mut callers = topic.caller.subscribe();
        let mut access_changes = topic.topics.rights().changes();
        let mut neighbor_count = parts.state.count();
        let mut writers = WriterRecorder::new(topic);
        let mut search = MemberSearch::new(topic, parts, &self.connections, &self.first);

        loop {
            // What the last event has changed is reported and saved before the next one.
            topic.refusals.lock().set_has_neighbors(*neighbor_count.borrow_and_update() > 0);
            *topic.neighbors.lock() = parts.state.neighbors().iter().map(member).collect();
            topic.report_progress();
            if swarms.has_validity_changed() {
                swarms.follow_epochs().await;
                deadlines.save_soon();
            }
            deadlines.save_if_due().await;

            search.start_handshakes();
            swarms.end_rotation(search.is_settled());

            tokio::select! {
                () = token.cancelled() => break,

                // The epochs, the network or the rights have changed.
                () = topic.changed.notified() => {
                    swarms.follow_change().await;
                    search.restart();
                }
                () = parts.state.search.restarted(restarts) => {
                    restarts = parts.state.search.restarts();
                    search.restart();
                    deadlines.delay_renewal();
                }
                Ok(()) = access_changes.changed() => {
                    let head = *parts.reader.head().borrow();
                    writers.remove_former_guests(head);
                    search.update_introductions();
                }
                Ok(()) = neighbor_count.changed() => swarms.announce_if_needed(),
                () = topic.withdrawn.notified() => swarms.reconcile_again(),
                entries = log.read() => writers.record(&entries),

                // A handshake is wanted, or has ended.
                () = topic.tell_neighbors.notified() => search.tell_neighbors(),
                () = topic.tell_members.notified() => search.tell_members(),
                () = topic.call_absent.notified() => search.call_absent(),
                Ok(()) = callers.changed() => search.call_back(callers.borrow().and_then(endpoint)),
                Some(peers) = self.found.recv() => search.try_peers(peers),
                Some((peer, result)) = search.in_flight.next(), if !search.in_flight.is_empty() => {
                    search.finish_handshake(peer, result, &mut swarms);
                }
                () = search.by_invite.finished(&parts.state) => {}
                () = search.by_roster.finished(&parts.state) => {}

                // Something is due.
                () = sleep_until(search.next_round_at) => {
                    swarms.announce_if_needed();
                    search.round(&swarms.newest_neighbors());
                }
                () = sleep_until(deadlines.next_tick()) => deadlines.tick().await,
                () = topic.unsaved.notified() => deadlines.save_soon(),
                () = sleep_until(deadlines.save_at), if !deadlines.is_saved => {}
            }
        }

        deadlines.save_at_end().await;
        swarms.leave().await;
    }
}
