//! Answers members that need not be neighbors. They share one quota, because endpoint ids cost nothing.

use std::{sync::Arc, time::Duration};

use iroh::{
    EndpointId,
    endpoint::{Connection, RecvStream, SendStream},
};
use nostr_gateway_pipeline::topics::joined::MAX_TOPICS;
use nostr_gateway_protocol::TopicName;
use tokio::{
    io::BufReader,
    time::{sleep, timeout},
};

use super::{
    CONNECT_TIMEOUT, SESSION_TIMEOUT,
    wire::{self, Neighbors},
};
use crate::{
    fetch::{
        reputation::TransferDirection,
        wire::{QUERY, WireError, read_topic, read_type},
    },
    net::{
        connection_limits::{CLOSE_TOO_MANY, ConnectionLimiter},
        stack::StackHandle,
    },
    query::{Responder, requester::failure, wire::Query},
    swarm::wire::encode_addresses,
};

const MAX_CONNECTIONS: usize = 16;
const MAX_PER_PEER: usize = 2;
/// Includes the wait for the query, while the requester stores the previous events.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

pub struct MemberServer {
    /// Separate from the responder for neighbors, so that other members cannot use up the neighbors' share of the
    /// store's time.
    responder: Responder,
    stack: Arc<StackHandle>,
    permits: ConnectionLimiter,
}

impl MemberServer {
    pub fn new(responder: Responder, stack: Arc<StackHandle>) -> Arc<Self> {
        Arc::new(Self {
            responder,
            stack,
            permits: ConnectionLimiter::new(MAX_CONNECTIONS, MAX_PER_PEER),
        })
    }

    pub async fn accept(&self, connection: Connection) {
        let peer = connection.remote_id();
        let trust = &self.responder.trust;
        let permit = self.permits.take(peer);
        if permit.is_none() || trust.is_banned(&peer) {
            return connection.close(CLOSE_TOO_MANY, b"busy");
        }
        if let Ok(Err(error)) = timeout(SESSION_TIMEOUT, self.serve(&connection)).await
            && error.is_violation()
        {
            trust.report_violation(peer, "request");
        }
        connection.close(0_u32.into(), b"done");
    }

    /// Names this gateway's neighbors, and then answers queries for followed authors until the peer disconnects.
    async fn serve(&self, connection: &Connection) -> Result<(), WireError> {
        let shared = timeout(CONNECT_TIMEOUT, self.open(connection)).await.map_err(failure)??;
        if shared.is_empty() {
            // Closing at once would discard the answer.
            return timeout(CONNECT_TIMEOUT, connection.closed()).await.map(drop).map_err(failure);
        }
        // Quotas are kept by endpoint id. No peer has our own, so it stands for all members together.
        let account = self.stack.endpoint().id();
        let mut feed = None;
        loop {
            let answer = async {
                let (mut send, receive) = connection.accept_bi().await.map_err(failure)?;
                let mut request = BufReader::new(receive);
                if read_type(&mut request).await? != QUERY {
                    return Err(WireError::Malformed("not a query"));
                }
                read_topic(&mut request).await?;
                let query = Query::read(&mut request).await?;
                if !matches!(query, Query::Follow(_) | Query::Events { .. }) {
                    return Err(failure("only neighbors may send this query"));
                }
                self.responder.respond(account, query, &shared, Some(&mut feed), &mut send).await?;
                send.finish().map_err(failure)
            };
            timeout(QUERY_TIMEOUT, answer).await.map_err(failure)??;
        }
    }

    /// Answers the first stream. Returns the joined public topics that it names.
    async fn open(&self, connection: &Connection) -> Result<Vec<TopicName>, WireError> {
        let (mut send, mut receive) = connection.accept_bi().await.map_err(failure)?;
        self.responder.metrics.count_peer_request("session");
        self.name_neighbors(connection.remote_id(), &mut send, &mut receive).await
    }

    /// Answers a request for the neighbors in some topics. Returns the joined public ones among these.
    pub async fn name_neighbors(
        &self,
        peer: EndpointId,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<Vec<TopicName>, WireError> {
        let topics: Vec<TopicName> = wire::read(receive).await?;
        if topics.len() > MAX_TOPICS || !topics.is_sorted_by(|a, b| a < b) {
            return Err(WireError::Malformed("a list of topics"));
        }
        let trust = &self.responder.trust;
        sleep(trust.throttle_delay(peer, TransferDirection::Out)).await;
        let lists: Vec<_> = topics.iter().map(|topic| self.neighbors(topic, peer)).collect();
        let bytes = wire::write(send, &lists).await?;
        trust.record_bytes(peer, TransferDirection::Out, bytes);
        let joined = topics.into_iter().zip(lists).filter(|(_, neighbors)| neighbors.is_some());
        Ok(joined.map(|(topic, _)| topic).collect())
    }

    /// Lists the neighbors in a public topic, and records the requester as its member.
    fn neighbors(&self, topic: &TopicName, requester: EndpointId) -> Neighbors {
        let state = self.responder.registry.get(topic)?.state;
        if state.private_topic().is_some() {
            return None;
        }
        state.saw_member(requester);
        let encode = |id: EndpointId| {
            let address = wire::filter(&self.stack, &requester, self.stack.gossip.address_of(id));
            (*id.as_bytes(), encode_addresses(&address).as_bytes().to_vec())
        };
        Some(state.neighbors().into_iter().filter(|id| *id != requester).map(encode).collect())
    }
}
