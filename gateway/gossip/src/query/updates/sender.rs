//! Streams updates to a neighbor, within its quotas for queries.

use std::{collections::HashMap, time::Duration};

use iroh::{
    EndpointId,
    endpoint::{RecvStream, SendStream},
};
use nostr_gateway_pipeline::{
    neighbor_queries::MAX_LISTED,
    updates::{UpdateFeed, UpdateScope},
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

/// How far each peer has acknowledged, and the guard of its stream: a new one ends the previous one.
pub type Feeds = HashMap<EndpointId, (UpdateFeed, DropGuard)>;

impl Responder {
    /// Runs until the peer stops the stream, or is no longer a neighbor.
    pub async fn send_updates(
        &self,
        peer: EndpointId,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let request =
            async { Ok::<_, WireError>((receive.read_u8().await?, receive.read_u64().await?)) };
        let (resumes, since) = timeout(STALL_TIMEOUT, request).await.map_err(failure)??;
        if public_topics(&self.registry, Some(&peer)).is_empty() {
            return Ok(());
        }
        let replaced = CancellationToken::new();
        let feed = {
            let mut feeds = self.update_feeds.lock();
            let saved = feeds.remove(&peer).filter(|_| resumes != 0);
            let feed = saved.map(|(feed, _)| feed).unwrap_or_default();
            if feeds.len() >= MAX_PEERS {
                feeds.retain(|other, _| !public_topics(&self.registry, Some(other)).is_empty());
            }
            feeds.insert(peer, (feed.clone(), replaced.clone().drop_guard()));
            feed
        };
        let stopped = send.stopped();
        tokio::select! {
            biased;
            () = replaced.cancelled() => Ok(()),
            _ = stopped => Ok(()),
            result = self.send_pages(peer, feed, since, send, receive) => result,
        }
    }

    async fn send_pages(
        &self,
        peer: EndpointId,
        mut feed: UpdateFeed,
        since: u64,
        send: &mut SendStream,
        receive: &mut RecvStream,
    ) -> Result<(), WireError> {
        let mut head = self.store.log_head();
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
            let updates;
            (feed, updates) = self.read(peer, || self.store.next_updates(feed)).await?;
            for page in updates.chunks(MAX_LISTED).map(encode_page) {
                self.trust.record_bytes(peer, TransferDirection::Out, page.len());
                AsyncWriteExt::write_all(send, &page).await?;
                receive.read_u8().await?;
            }
            self.update_feeds.lock().entry(peer).and_modify(|saved| saved.0 = feed.clone());
            if !feed.has_more {
                sleep(LOG_INTERVAL).await;
                while timeout(SCOPE_INTERVAL, head.changed()).await.is_err()
                    && scope() == feed.scope
                {}
            }
        }
    }
}
