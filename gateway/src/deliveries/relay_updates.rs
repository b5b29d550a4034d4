//! Sends owners' later changes to the relays that the outbox delivers to.
//!
//! - An owner's deletion or new version is queued for the relays that got the earlier event.
//! - After a new relay list, undelivered events and the current lists are queued for its relays.
//!
//! Both come from the event log, so it does not matter whether a client, a peer or a relay has brought them.

use std::sync::Arc;

use nostr_gateway_pipeline::LogTail;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Deliveries, dispatcher::STORE_RETRY_DELAY};
use crate::{
    clock::unix_now,
    pipeline::{Audience, LogEntry, Origin, Previous, Seq, StoreError, WayOut},
    protocol::{Event, kinds, lists},
    upstream::follow::lists::RELAY_LIST,
};

/// Up to this many log entries are read again after a restart. The table `deliveries` prevents a second delivery.
const MAX_UNSAVED: Seq = 1_000;

impl Deliveries {
    pub(super) async fn update_loop(self: Arc<Self>, token: CancellationToken) {
        let rounds = async {
            // The store logs why it fails.
            while self.follow_log().await.is_err() {
                sleep(STORE_RETRY_DELAY).await;
            }
        };
        token.run_until_cancelled(rounds).await;
    }

    async fn follow_log(&self) -> Result<(), StoreError> {
        let store = &self.setup.store;
        let mut log = LogTail::new(&**store);
        let mut saved = 0;
        log.cursor = store.outbox_cursor().await?;
        loop {
            for entry in log.read().await {
                self.queue_update(&entry).await?;
                self.queue_stranded(&entry.event).await?;
            }
            if log.cursor >= saved + MAX_UNSAVED {
                store.save_outbox_cursor(log.cursor).await?;
                saved = log.cursor;
            }
        }
    }

    /// Handles a new relay list. Owners replace a relay that does not take their events, and expect them at the new one.
    async fn queue_stranded(&self, list: &Event) -> Result<(), StoreError> {
        let store = &self.setup.store;
        if list.kind != RELAY_LIST || !store.owners().contains(&list.pubkey) {
            return Ok(());
        }
        let relays = self.relays_of(list.pubkey, "write").await?;
        let mut ids = store.stranded_events(list.pubkey, &relays).await?;

        // Clients look for these at the new relays. One of them may have a version that was wiped.
        for (_, kind) in lists::NAMES.into_iter().filter(|(_, kind)| *kind != RELAY_LIST) {
            if let Some(current) = store.published_version(list.pubkey, kind, "").await?
                && store.has_relay_copies(current.id).await?
            {
                ids.push(current.id);
            }
        }

        let mut deliveries = Vec::new();
        for id in ids {
            deliveries.extend(relays.iter().map(|url| (id, url.clone())));
        }
        self.queue_for(deliveries, &[]).await
    }

    /// Handles an owner's deletion or new version, when it becomes public.
    async fn queue_update(&self, entry: &LogEntry) -> Result<(), StoreError> {
        let store = &self.setup.store;
        let LogEntry { event, reach, origin, .. } = entry;
        let is_version = event.identifier().is_some();
        let applies = (is_version || matches!(event.kind, kinds::DELETION | kinds::VANISH))
            && !matches!(reach.previous, Previous::Same | Previous::Hidden { .. })
            && store.owners().contains(&event.pubkey)
            && reach.audience == Audience::Public
            && WayOut::Relay.bars(event, unix_now()).is_none();
        if !applies {
            return Ok(());
        }
        let mut urls = store.relays_outdated_by(event.clone()).await?;
        // A later deletion may name this version by its id, before any relay has got it. This record leads from that id
        // to the address, and so to the relays of all versions.
        if is_version && let Some(url) = urls.first() {
            store.save_relay_copies(vec![(event.clone(), url.clone())]).await?;
        }
        if let Origin::Upstream { url: source, .. } = Origin::of_log_name(origin) {
            urls.retain(|url| url.trim_end_matches('/') != source.trim_end_matches('/'));
        }
        let deliveries = urls.into_iter().map(|url| (event.id, url)).collect();
        self.queue_for(deliveries, &[]).await
    }
}
