//! Tests that each way of fetching counts toward `sync.max_bytes_per_minute`.

use nostr_gateway_pipeline::{
    QueryClient,
    traits::{
        neighbor_queries::{Askable, AuthorFeed, Listed, Queried},
        store::updates::{Header, Subject, Update, UpdateFeed},
    },
};
use nostr_gateway_protocol::{PublicKey, references::Reference};
use tokio_util::sync::CancellationToken;

use super::{
    fetch::{Announcement, AnnouncementFetcher, reputation::TransferDirection},
    sync::FetchTotals,
    *,
};

/// More than a listing takes, and so little that one event exceeds it for many minutes.
const BYTES_PER_MINUTE: u64 = 300;
const CONTENT_BYTES: usize = 6_000;

/// Supports only lookups by id.
impl QueryStore for MemoryLog {
    fn next_page(
        &self,
        feed: AuthorFeed,
        _: Vec<TopicName>,
    ) -> Queried<'_, (AuthorFeed, Vec<Listed>)> {
        async { Ok((feed, Vec::new())) }.boxed()
    }

    fn find(&self, wanted: Vec<Reference>, _: Vec<TopicName>) -> Queried<'_, Vec<Listed>> {
        let entries = self.entries();
        let found = entries.iter().filter(|e| wanted.contains(&Reference::Id(e.event.id)));
        let listed = Vec::from_iter(found.map(|e| Listed { id: e.event.id, topics: Vec::new() }));
        async { Ok(listed) }.boxed()
    }

    fn events(&self, ids: Vec<EventId>, _: Vec<TopicName>) -> Queried<'_, Vec<Event>> {
        let entries = self.entries();
        let found = entries.iter().filter(|e| ids.contains(&e.event.id));
        let events = Vec::from_iter(found.map(|e| Event::clone(&e.event)));
        async { Ok(events) }.boxed()
    }

    fn lacking(&self, listed: Vec<Listed>, _: bool) -> Queried<'_, Vec<Listed>> {
        async { Ok(listed) }.boxed()
    }

    fn askable(&self, references: Vec<Reference>, _: bool, _: usize) -> Queried<'_, Askable> {
        async { Ok(Askable { references, examined: 0 }) }.boxed()
    }

    fn strangers_since(&self, _: &TopicName) -> u64 {
        0
    }

    fn next_updates(&self, feed: UpdateFeed) -> Queried<'_, (UpdateFeed, Vec<Update>)> {
        async { Ok((feed, Vec::new())) }.boxed()
    }

    fn sources(&self, _: Vec<Subject>, _: Vec<TopicName>) -> Queried<'_, Vec<Listed>> {
        unreachable!("there are no updates")
    }

    fn with_copies(&self, _: Vec<Update>) -> Queried<'_, Vec<Update>> {
        unreachable!("there are no updates")
    }

    fn copies_after(&self, _: Seq) -> Queried<'_, (Seq, Vec<Header>)> {
        unreachable!("there are no updates")
    }

    fn public_authors(&self, _: Vec<PublicKey>) -> Queried<'_, Vec<PublicKey>> {
        async { Ok(Vec::new()) }.boxed()
    }
}

/// Two neighbors. `remote` has an event in a second topic, which `local` fetches only when a test makes it.
struct Pair {
    local: Gateway,
    remote: Gateway,
    topic: Arc<TopicState>,
    id: EventId,
}

impl Pair {
    async fn start() -> Self {
        let remote = Gateway::start(alone(), &[name("shared"), name("second")]).await;
        let note = event(1, &"x".repeat(CONTENT_BYTES));
        remote.log.commit(&note, vec![name("second")], Origin::Import);
        let discovery = DiscoveryConfig { peers: vec![remote.address()], ..alone() };
        let config = SyncConfig { max_bytes_per_minute: BYTES_PER_MINUTE, ..SyncConfig::default() };
        let local = Gateway::start_with(discovery, &[name("shared")], config).await;
        local.waits_for_neighbors().await;
        assert!(looks(1_500, || !remote.gossip.peers().is_empty()).await);
        // Joined only for the pipeline.
        local.joined.insert(name("second"));
        let topic = Arc::new(TopicState::new(name("second"), local.metrics.clone()));
        let pair = Self { local, remote, topic, id: note.id };
        assert!(!pair.is_over_quota());
        pair
    }

    fn launcher(&self) -> &TopicLauncher {
        &self.local.gossip.membership.launcher
    }

    fn is_over_quota(&self) -> bool {
        let peer = self.remote.gossip.id;
        !self.launcher().trust.throttle_delay(peer, TransferDirection::In).is_zero()
    }

    /// Announces the event, and waits until it is stored.
    async fn announce(&self) {
        let (launcher, ids) = (self.launcher(), [self.id]);
        let fetcher = AnnouncementFetcher {
            state: self.topic.clone(),
            reader: launcher.reader.clone(),
            ingest: launcher.ingest.clone(),
            connections: launcher.connections.clone(),
            trust: launcher.trust.clone(),
            rebroadcaster: Rebroadcaster::off(self.topic.clone()),
            max_event_bytes: launcher.max_event_bytes,
            metrics: launcher.metrics.clone(),
        };
        let (announced, queue) = mpsc::channel(1);
        let announcement = Announcement { peer: self.remote.gossip.id, ids: ids.to_vec() };
        announced.send(announcement).await.unwrap();
        tokio::select! {
            () = fetcher.run(queue, CancellationToken::new()) => panic!("the queue is open"),
            () = self.local.log.waits_for(&ids, self.topic.name()) => {}
        }
    }

    async fn stop(self) {
        self.local.stop().await;
        self.remote.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn announced_events_are_charged_to_the_peer() {
    let pair = Pair::start().await;
    pair.announce().await;
    assert!(pair.is_over_quota());
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn announced_events_over_the_quota_neither_wait_nor_add_debt() {
    let pair = Pair::start().await;
    let peer = pair.remote.gossip.id;
    assert!(pair.launcher().trust.record_bytes(peer, TransferDirection::In, CONTENT_BYTES));
    let delay = || pair.launcher().trust.throttle_delay(peer, TransferDirection::In);
    let before = delay();
    pair.announce().await;
    assert!(delay() <= before);
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reconciled_events_are_charged_to_the_peer_and_wait_for_the_quota() {
    let pair = Pair::start().await;
    let (context, peer) = (pair.launcher().sync_context.clone(), pair.remote.gossip.id);
    let (topic_sync, _calls) =
        context.open(pair.topic.clone(), Rebroadcaster::off(pair.topic.clone()));
    let ignore = |_: &FetchTotals| {};
    let take = |id| context.fetch(&topic_sync, peer, TopicPart::Rest, vec![id], &ignore);
    assert_eq!(take(pair.id).await.unwrap().gained, 1);
    assert!(pair.is_over_quota());
    assert!(timeout(Duration::from_millis(300), take(EventId([1; 32]))).await.is_err());
    pair.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queried_events_are_charged_to_the_peer() {
    let pair = Pair::start().await;
    let lookup = pair.local.gossip.lookup().unwrap();
    assert!(looks(1_500, || lookup.has_neighbors()).await);
    lookup.look_up(QueryClient::Connection(1), vec![Reference::Id(pair.id)]);
    assert!(looks(1_500, || pair.is_over_quota()).await);
    pair.stop().await;
}
