//! Streams updates to a neighbor, within its quotas for queries.

use std::{collections::HashMap, time::Duration};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::traits::{
    neighbor_queries::MAX_LISTED,
    store::updates::{UpdateFeed, UpdateScope},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{LOG_INTERVAL, MAX_PEERS, wire::encode_page};
use crate::{
    fetch::{reputation::TransferDirection, request::STALL_TIMEOUT, wire::WireError},
    query::{Responder, public_topics, requester::failure},
};

/// Time between two checks for joined and left topics.
const SCOPE_INTERVAL: Duration = Duration::from_secs(15);

/// It outlives the connections, so that a peer can resume.
pub type Feeds = HashMap<EndpointId, SavedFeed>;

pub struct SavedFeed {
    acknowledged: UpdateFeed,
    /// Ends the peer's stream when a new one replaces this entry.
    _stream: DropGuard,
}

struct Request {
    /// The peer continues after the last page that it has acknowledged.
    resumes: bool,
    /// See [`UpdateScope::since`].
    since: u64,
}

impl Request {
    async fn read(receive: &mut RecvStream) -> Result<Self, WireError> {
        let resumes = receive.read_u8().await? != 0;
        let since = receive.read_u64().await?;
        Ok(Self { resumes, since })
    }
}

impl Responder {
    /// Runs until the peer stops the stream, or is no longer a neighbor.
    pub async fn send_updates(
        &self,
        peer: EndpointId,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let request = timeout(STALL_TIMEOUT, Request::read(receive)).await.map_err(failure)??;
        if public_topics(&self.registry, Some(&peer)).is_empty() {
            return Ok(());
        }
        let replaced = CancellationToken::new();
        let feed = self.open_feed(peer, &request, replaced.clone().drop_guard());
        let stopped = send.stopped();
        tokio::select! {
            biased;
            () = replaced.cancelled() => Ok(()),
            _ = stopped => Ok(()),
            result = self.send_pages(peer, feed, request.since, send, receive) => result,
        }
    }

    fn open_feed(&self, peer: EndpointId, request: &Request, stream: DropGuard) -> UpdateFeed {
        let mut feeds = self.update_feeds.lock();
        let feed = match feeds.remove(&peer) {
            Some(saved) if request.resumes => saved.acknowledged,
            _ => UpdateFeed::default(),
        };
        if feeds.len() >= MAX_PEERS {
            let is_neighbor =
                |other: &EndpointId| !public_topics(&self.registry, Some(other)).is_empty();
            feeds.retain(|other, _| is_neighbor(other));
        }
        feeds.insert(peer, SavedFeed { acknowledged: feed.clone(), _stream: stream });
        feed
    }

    async fn send_pages(
        &self,
        peer: EndpointId,
        mut feed: UpdateFeed,
        since: u64,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let mut head = self.batches.clone();
        let scope = || UpdateScope {
            topics: public_topics(&self.registry, None),
            shared: public_topics(&self.registry, Some(&peer)),
            since,
        };
        loop {
            sleep(self.delay(peer)).await;
            let present = scope();
            if present.shared.is_empty() {
                return Ok(());
            }
            feed.set_scope(present);
            head.mark_unchanged();
            let (advanced, updates) = self.read(peer, || self.store.next_updates(feed)).await?;
            feed = advanced;
            for page in updates.chunks(MAX_LISTED).map(encode_page) {
                self.trust.record_bytes(peer, TransferDirection::Out, page.len());
                AsyncWriteExt::write_all(send, &page).await?;
                let _acknowledgment = receive.read_u8().await?;
            }
            if let Some(saved) = self.update_feeds.lock().get_mut(&peer) {
                saved.acknowledged = feed.clone();
            }
            if feed.has_more {
                continue;
            }
            sleep(LOG_INTERVAL).await;
            loop {
                let has_new_events = timeout(SCOPE_INTERVAL, head.changed()).await.is_ok();
                if has_new_events || scope() != feed.scope {
                    break;
                }
            }
        }
    }
}
