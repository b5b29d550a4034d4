//! Subscriptions of a connection: REQ, stored events, EOSE, then live events.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use futures_util::FutureExt;
use nostr_gateway_pipeline::{
    ClientQuery, Origin, QueryClient, QueryVerb, ScanItem, Scope, Seq, StoreError,
    traits::neighbor_queries::missed_references,
};
use nostr_gateway_protocol::{
    Event, Filter, Prefix, Reason,
    client_message::{self, Completeness, MessageError, Verb},
    kinds::Class,
};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{LogPage, PAGE, Scanning, Session, SessionEnd, Subscription};
use crate::subscriptions::{Delivery, FeedBatch, Interest, Lagged};

/// Finds gift wraps in canonical JSON without parsing every event.
const GIFT_WRAP_FIELD: &str = r#""kind":1059,"#;
/// Events that have waited longer for a slow client are looked up, because they may be gone.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

impl Session {
    /// Applies the access rules and the read hooks, which may narrow the filters. Returns why the query is refused.
    pub(super) async fn check_query(
        &mut self,
        verb: QueryVerb,
        filters: &mut Vec<Filter>,
    ) -> Option<Reason> {
        let (refusal, policy) = (self.refusal_to_read(filters), &self.relay.query_policy);
        let Origin::Client { address, .. } = self.origin else { return refusal };
        if refusal.is_some() || !policy.checks_queries() {
            return refusal;
        }
        let topic = match &self.scope {
            Scope::Topic(topic) => Some(topic.clone()),
            Scope::All => None,
        };
        let viewer = self.viewer.load_full();
        let checking = policy.check_query(ClientQuery {
            verb,
            filters: std::mem::take(filters),
            topic,
            address,
            viewer,
        });
        checking.await.map(|narrowed| *filters = narrowed).err()
    }

    pub(super) async fn open_subscription(
        &mut self,
        id: Arc<str>,
        mut filters: Vec<Filter>,
    ) -> Result<(), SessionEnd> {
        // NIP-01: a REQ with the id of an open subscription replaces it.
        self.close_subscription(&id);
        if let Some(reason) = self.check_query(QueryVerb::Req, &mut filters).await {
            return self.answer(Some(reason.prefix), client_message::closed(&id, &reason)).await;
        }
        if self.open.len() >= self.relay.config.max_subscriptions {
            let max = self.relay.config.max_subscriptions;
            let text =
                format!("more than {max} subscriptions (relay.max_subscriptions); close one first");
            let reason = Reason::new(Prefix::RateLimited, text);
            return self.send(client_message::closed(&id, &reason)).await;
        }
        let open = self.open.values().flat_map(|open| &open.interest.filters);
        let (max, setting) = self.max_filter_values();
        let values: usize = open.chain(&filters).map(Filter::values).sum();
        if values > max {
            let text = format!(
                "more than {max} ids, authors, kinds and tag values in all subscriptions ({setting})"
            );
            let reason = Reason::new(Prefix::RateLimited, text);
            return self.send(client_message::closed(&id, &reason)).await;
        }
        let permits = match self.rates.as_ref().map(|rates| rates.subscribe(filters.len())) {
            Some(Err(limited)) => {
                let reason = self.refuse_or_close(limited)?;
                return self.send(client_message::closed(&id, &reason)).await;
            }
            Some(Ok(permits)) => Some(permits),
            None => None,
        };
        let config = &self.relay.config;
        for filter in &mut filters {
            // A client that names ids expects all of them, as after a reconciliation.
            let named = filter.ids.as_ref().map_or(0, Vec::len) as u64;
            let limit = filter.limit.unwrap_or(config.default_limit.max(named));
            filter.limit = Some(limit.min(config.max_limit));
        }
        if filters.iter().any(|filter| self.needs_auth_for(filter)) {
            self.challenge().await?;
        }
        // Before the room's state is read, so that no change of it is missed.
        let ephemerals_after = Some(self.feed.ephemeral_position());
        for event in self.relay.rooms.take_state(&self.scope, &mut filters) {
            self.out.event(&id, event.json()).await?;
        }
        self.generation += 1;
        let interest = Interest {
            filters,
            scope: self.scope.clone(),
            viewer: self.viewer.clone(),
            owners: self.relay.owners.clone(),
        };
        let (interest, generation) = (Arc::new(interest), self.generation);
        let subscription =
            Subscription { interest, generation, ephemerals_after, _permits: permits };
        self.open.insert(id.clone(), subscription);
        self.gauges.subscriptions(1);
        self.pending_scans.push_back(id);
        Ok(())
    }

    pub(super) fn close_subscription(&mut self, id: &Arc<str>) {
        if self.open.remove(id).is_none() {
            return;
        }
        self.gauges.subscriptions(-1);
        self.feed.close(id);
        self.pending_scans.retain(|pending_id| pending_id != id);
        if self.scanning.as_ref().is_some_and(|scanning| scanning.subscription == *id) {
            self.scanning = None;
        }
    }

    pub(super) fn start_next_scan(&mut self) {
        if self.scanning.is_some() {
            return;
        }
        let Some(id) = self.pending_scans.pop_front() else { return };
        let Some(subscription) = self.open.get(&id) else { return };
        let interest = &subscription.interest;
        let (filters, scope) = (interest.filters.clone(), interest.scope.clone());
        let viewer = self.viewer.load_full();
        let scan = self.relay.reader.scan(filters, scope, viewer.clone());
        self.scanning =
            Some(Scanning { subscription: id, scan, viewer, has_events: false, found: 0 });
    }

    pub(super) async fn scanned(&mut self, item: Option<ScanItem>) -> Result<(), SessionEnd> {
        let Some(scanning) = &mut self.scanning else { return Ok(()) };

        // A site that has lost a private topic keeps its connection to `/`, but must not get the rest of this answer.
        if !scanning.viewer.readable_topics().is_subset(self.viewer.load().readable_topics()) {
            self.pending_scans.push_front(scanning.subscription.clone());
            self.scanning = None;
            return Ok(());
        }

        let has_events = std::mem::replace(&mut scanning.has_events, true);
        if let Some(ScanItem::Events(events)) = &item {
            scanning.found += events.len();
        }
        let (id, found) = (scanning.subscription.clone(), scanning.found);
        match item {
            Some(ScanItem::Events(events)) => {
                let may_read_messages = !self.viewer.load().keys().is_empty();
                self.out.reserve_events(&id, &events);
                for json in events {
                    if may_read_messages
                        && json.contains(GIFT_WRAP_FIELD)
                        && let Ok(wrap) = Event::parse(&json)
                    {
                        self.relay.owners.record_fetched(&wrap);
                    }
                    self.out.event(&id, &json).await?;
                }
                Ok(())
            }
            Some(ScanItem::End { at, mut completeness }) => {
                self.scanning = None;
                let filters = self.open.get(&id).map_or(&[][..], |open| &open.interest.filters);
                let refusal = match self.refusal_if_empty(filters) {
                    _ if has_events => None,
                    None => self.refusal_of_personal(filters).await.flatten(),
                    refusal => refusal,
                };
                if let Some(reason) = refusal {
                    Box::pin(self.challenge()).await?;
                    let subscription = id.to_string();
                    return Box::pin(self.refuse(MessageError::Closed {
                        verb: Verb::Req,
                        subscription,
                        reason,
                    }))
                    .await;
                }
                if self.withholds(filters) {
                    completeness = completeness.max(Completeness::Unknown);
                }
                if !self.takes_eose_hints() {
                    completeness = Completeness::Unknown;
                }
                self.send(client_message::eose(&id, completeness)).await?;
                // Flush before the subscription becomes live, which takes a while for very many filters.
                self.out.flush().await?;
                if let Some(open) = self.open.get(&id) {
                    self.ask_neighbors(&open.interest.filters, found);
                }
                self.go_live(&id, at, Some(Instant::now())).await
            }
            failed @ (Some(ScanItem::Failed(_)) | None) => {
                self.close_subscription(&id);
                let reason = Reason::error(match failed {
                    Some(ScanItem::Failed(error)) => error.to_string(),
                    _ => "the query could not be answered".to_owned(),
                });
                self.send(client_message::closed(&id, &reason)).await
            }
        }
    }

    fn takes_eose_hints(&self) -> bool {
        let viewer = self.viewer.load();
        viewer.headers().is_some_and(|client| self.relay.config.sends_eose_hints_to(client))
    }

    /// Asks the neighbors for single events that a REQ did not find. Only for clients on this machine, and never
    /// at a URL that may be that of a private topic.
    fn ask_neighbors(&self, filters: &[Filter], found: usize) {
        let Some(lookup) = self.relay.lookup.as_ref().filter(|lookup| lookup.has_neighbors())
        else {
            return;
        };
        let is_public = match &self.scope {
            Scope::All => true,
            Scope::Topic(name) => {
                self.relay.topics.contains(name.as_str()) && !self.relay.private.contains(name)
            }
        };
        let client = self.viewer.load().client();
        if let Some(client @ (QueryClient::Connection(_) | QueryClient::WebPage(_))) = client
            && is_public
            && !self.is_unjoined
        {
            let wanted = missed_references(filters, found);
            if !wanted.is_empty() {
                lookup.look_up(client, wanted);
            }
        }
    }

    /// Makes a subscription live, and sends the events after `after` that others already received. If these
    /// are no longer in memory, queues the subscription to read the log first.
    async fn go_live(
        &mut self,
        id: &Arc<str>,
        after: Seq,
        since: Option<Instant>,
    ) -> Result<(), SessionEnd> {
        let Some(subscription) = self.open.get_mut(id) else { return Ok(()) };
        let Subscription { ref interest, generation, ephemerals_after, .. } = *subscription;
        match self.feed.activate(id, generation, interest, after, ephemerals_after) {
            Some(missed) => {
                subscription.ephemerals_after = None;
                if !missed.is_empty() {
                    let delivery = |event| Delivery { subscription: id.clone(), generation, event };
                    let missed = missed.into_iter().map(delivery).collect();
                    Box::pin(self.deliver(missed, since)).await?;
                }
            }
            None => self.behind.push_back(Lagged { subscription: id.clone(), generation, after }),
        }
        Ok(())
    }

    pub(super) fn start_next_catch_up(&mut self) {
        if self.catching_up.is_some() {
            return;
        }
        let Some(lagged) = self.behind.pop_front() else { return };
        let (reader, after) = (self.relay.reader.clone(), lagged.after);
        let page = async move {
            // An empty page means that the log has nothing more up to this head.
            let head = *reader.head().borrow();
            let entries = reader.log_after(after, PAGE).await?;
            let reached = entries.last().map_or(head, |entry| entry.seq);
            Ok(LogPage { entries, reached })
        }
        .boxed();
        self.catching_up = Some((lagged, page));
    }

    /// Sends a page of the log to the subscription that is catching up.
    pub(super) async fn logged(
        &mut self,
        page: Result<LogPage, StoreError>,
    ) -> Result<(), SessionEnd> {
        let Some((Lagged { subscription: id, generation, .. }, _)) = self.catching_up.take() else {
            return Ok(());
        };
        let Some(open) = self.open.get(&id).filter(|open| open.generation == generation) else {
            return Ok(());
        };
        let interest = open.interest.clone();
        match page {
            Ok(LogPage { entries, reached }) => {
                let now = unix_now();
                for entry in entries.iter().filter(|entry| interest.wants(entry, now)) {
                    self.out.event(&id, entry.event.json()).await?;
                }
                self.go_live(&id, reached, None).await
            }
            Err(error) => {
                tracing::error!(%error, "a subscription cannot read the log");
                self.close_subscription(&id);
                let reason = Reason::error("the subscription failed; subscribe again");
                self.send(client_message::closed(&id, &reason)).await
            }
        }
    }

    /// Sends new deliveries, and restarts subscriptions whose queue was full.
    pub(super) async fn news(&mut self, news: FeedBatch) -> Result<(), SessionEnd> {
        Box::pin(self.deliver(news.deliveries, news.since)).await?;
        for Lagged { subscription, generation, after } in news.lagged {
            // Usually the missed events are still in memory.
            if self.open.get(&subscription).is_some_and(|open| open.generation == generation) {
                self.go_live(&subscription, after, news.since).await?;
            }
        }
        // Everything that is ready has been written, so waiting would gain nothing.
        Ok(self.out.flush().await?)
    }

    /// Sends events that have waited since this time; `None` if it is unknown.
    async fn deliver(
        &mut self,
        mut pending: VecDeque<Delivery>,
        mut since: Option<Instant>,
    ) -> Result<(), SessionEnd> {
        loop {
            if !pending.is_empty() && since.is_none_or(|since| since.elapsed() > RECHECK_AFTER) {
                let ids = pending.iter().map(|delivery| delivery.event.id).collect();
                // If the store fails, they are sent, because the client would not learn of the gap.
                if let Ok(stored) = self.relay.reader.origins(ids).await {
                    let now = unix_now();
                    pending.retain(|Delivery { event, .. }| {
                        // Of the events about a room, a subscription gets only the gateway's own.
                        let is_never_stored = event.class() == Class::Ephemeral
                            || self.viewer.load().room_managed_by(event).is_some();
                        !event.is_expired(now)
                            && (is_never_stored || stored.contains_key(&event.id))
                    });
                }
                since = Some(Instant::now());
            }
            let Some(Delivery { subscription, generation, event }) = pending.pop_front() else {
                return Ok(());
            };
            // Deliveries for a closed or replaced subscription are dropped.
            if self.open.get(&subscription).is_some_and(|open| open.generation == generation) {
                self.out.event(&subscription, event.json()).await?;
            }
        }
    }
}
