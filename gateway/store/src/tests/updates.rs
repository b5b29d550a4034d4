//! Tests the updates that are listed for neighbors, and the copies that their updates concern.

use nostr_gateway_pipeline::{
    LocalReason,
    traits::{
        neighbor_queries::QueryStore,
        store::updates::{Update, UpdateFeed, UpdateScope},
    },
};

use super::*;

fn article(name: usize, at: u64) -> VerifiedEvent {
    Author::new(1).verified(at, 30_023, &[&["d", &name.to_string()]], "")
}

fn updates_of(events: &[VerifiedEvent]) -> Vec<Update> {
    events.iter().flat_map(|event| Update::all_of(event)).collect()
}

/// For a neighbor that reconciles `town` from the time 10 on.
fn new_feed() -> UpdateFeed {
    let topics = vec![topic("town"), topic("cats")];
    let scope = UpdateScope { topics, shared: vec![topic("town")], since: 10 };
    UpdateFeed { scope, ..UpdateFeed::default() }
}

async fn list(store: &Arc<Store>, feed: &mut UpdateFeed) -> Vec<Update> {
    let newest = store.recent_log.newest();
    store.head().wait_for(|head| *head >= newest).await.unwrap();
    let (queries, mut all) = (NeighborQueries::new(store.clone()), Vec::new());
    for _ in 0..10 {
        let (next, page) = queries.next_updates(feed.clone()).await.unwrap();
        *feed = next;
        all.extend(page);
        if !feed.has_more {
            return all;
        }
    }
    panic!("the pages do not end");
}

#[tokio::test]
async fn pages_list_each_update_once_unless_reconciliation_brings_it() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut live) = (open(&dir).await, new_feed());
    assert!(list(&store, &mut live).await.is_empty());
    // Pages end within one second: the first at the limit of rows, the next at that of updates.
    let all = Vec::from_iter((0..1_600).map(|name| article(name, 10)));
    write_all(&store, all[..900].to_vec(), &["town"]).await;
    write_all(&store, all[900..].to_vec(), &["cats"]).await;
    for feed in [&mut live, &mut new_feed()] {
        assert_eq!(list(&store, feed).await, updates_of(&all[900..]));
        assert!(list(&store, feed).await.is_empty());
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn private_and_local_events_are_neither_listed_nor_copies() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_private(&dir, PrivateTopics::new([(topic("cats"), [])])).await;
    let (queries, mut live) = (NeighborQueries::new(store.clone()), new_feed());
    assert!(list(&store, &mut live).await.is_empty());
    let [stored, newer] = [1, 2].map(|at| [0, 1, 2, 3, 4].map(|name| article(name, at)));
    let reasons = [LocalReason::Fetched, LocalReason::Localhost, LocalReason::Waiting];
    for (event, reason) in stored[1..].iter().zip(reasons) {
        let placement = Placement::new(Audience::Local(reason), Vec::new());
        store.write(Write::direct(event.clone(), placement, client(), Box::new(drop))).unwrap();
    }
    write_as(&store, &stored[4], &["cats"], true).await;
    write(&store, &stored[0], &["town"]).await;
    for feed in [&mut live, &mut new_feed()] {
        assert_eq!(list(&store, feed).await, updates_of(&stored[..1]));
    }
    let subjects = updates_of(&stored).into_iter().map(|update| update.subject).collect();
    let sources = queries.sources(subjects, live.scope.topics).await.unwrap();
    assert_eq!(Vec::from_iter(sources.iter().map(|source| source.id)), [stored[0].id]);
    // Of the local events, only the fetched one is a copy.
    assert_eq!(queries.with_copies(updates_of(&newer)).await.unwrap(), updates_of(&newer[..2]));
    assert_eq!(queries.copies_after(0).await.unwrap().1.len(), 2);
    store.close().await;
}
