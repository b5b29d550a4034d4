//! Tests of what one replica's decisions do at another.

use nostr_gateway_pipeline::{
    LocalReason,
    budget::{Account, Pool},
    replicas::{
        DecisionList::{BannedKeys, Deleted, Private, Withdrawn},
        DecisionLog, ListChange, ReplicaReader,
    },
};

use super::*;
use crate::replicas::decisions;

async fn open_replica(dir: &tempfile::TempDir) -> Arc<Store> {
    let private = PrivateTopics::default().with_replicas([topic("replicas")]);
    let store = open_with_private(dir, private).await;
    store.set_replica_topics(vec![topic("replicas")]).await.unwrap();
    store
}

async fn obey(store: &Arc<Store>, other: &Store) {
    let (store, page) = (store.clone(), other.decisions_after(0).await.unwrap());
    tasks::blocking(move || store.obey_about_events(page.decisions)).await.unwrap().unwrap();
}

/// Writes an event that counts for a budget. The tombstones of such events are removed with their request.
async fn write_for(store: &Arc<Store>, event: &VerifiedEvent, audience: Audience) {
    let (done, outcome) = oneshot::channel();
    let done = Box::new(move |result: Result<WriteOutcome, StoreError>| drop(done.send(result)));
    let placement = Placement::new(audience, Vec::new());
    let write = Write {
        account: Some(Account { pool: Pool::Remote, topic: None, peer: None, key: 0 }),
        vanish: event.kind == kinds::VANISH,
        ..Write::direct(event.clone(), placement, client(), done)
    };

    let store = store.clone();
    tasks::blocking(move || store.write(write)).await.unwrap().unwrap();
    outcome.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_deleted_event_that_is_published_again_is_fetched_again() {
    let author = Author::new(1);
    let note = author.verified(10, 1, &[], "note");
    for request in [
        author.verified(20, kinds::DELETION, &[&["e", &note.id.to_string()]], ""),
        author.verified(20, kinds::VANISH, &[&["relay", "ALL_RELAYS"]], ""),
    ] {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (first, second) = (open_replica(&dirs[0]).await, open_replica(&dirs[1]).await);
        for store in [&first, &second] {
            write_for(store, &note, Audience::Public).await;
            write_for(store, &request, Audience::Public).await;

            // A third replica has offered the note once more.
            write(store, &note, &["replicas"]).await;

            let (store, removal) = (store.clone(), Removal::Event(request.id));
            tasks::blocking(move || store.remove(removal)).await.unwrap().unwrap();
        }

        let refused =
            async || second.discarded_ids(topic("replicas"), vec![note.id]).await.unwrap();
        assert_eq!(refused().await.len(), 1);

        assert!(matches!(write(&first, &note, &[]).await, WriteOutcome::New(_)));
        obey(&second, &first).await;
        assert_eq!(refused().await, [], "kind {}", request.kind);
    }
}

#[tokio::test]
async fn each_group_of_decisions_keeps_its_newest() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_replica(&dir).await;
    let lists = [BannedKeys, Private, Deleted, Private, Withdrawn, BannedKeys];
    let changes = lists.iter().enumerate().map(|(number, &list)| ListChange {
        list,
        item: number.to_string(),
        text: Some(String::new()),
    });
    DecisionLog::record(&*store, changes.collect()).await.unwrap();

    let writes = store.writes.clone();
    store.query(move |connection| decisions::trim(connection, &writes, 1)).await.unwrap();

    let kept = store.decisions_after(0).await.unwrap().decisions;
    assert_eq!(Vec::from_iter(kept.iter().map(|one| &one.item)), ["0", "3", "4", "5"]);
}

#[tokio::test]
async fn a_local_copy_counts_as_private_once_another_replica_has_told_so() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (member, outsider) = (open_replica(&dirs[0]).await, open_replica(&dirs[1]).await);

    for reason in [LocalReason::NewAuthor, LocalReason::Waiting, LocalReason::Old] {
        let note = Author::new(1).verified(10, 1, &[], &format!("{reason:?}"));
        write_for(&outsider, &note, Audience::Local(reason)).await;
        write_as(&member, &note, &["family"], true).await;

        let present = async || related(&outsider, &note).await.present.unwrap().audience;
        assert_eq!(present().await, Audience::Local(reason));
        obey(&outsider, &member).await;
        assert_eq!(present().await, Audience::Private, "{reason:?}");
    }
}

#[tokio::test]
async fn an_operators_deletion_ends_at_other_replicas_when_the_event_is_published_again() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (first, second) = (open_replica(&dirs[0]).await, open_replica(&dirs[1]).await);
    let [note, other] = [10, 11].map(|at| Author::new(1).verified(at, 1, &[], ""));
    for store in [&first, &second] {
        write_for(store, &note, Audience::Public).await;
        write_for(store, &other, Audience::Public).await;
    }

    let ids = vec![note.id, other.id];
    let refused = async || second.discarded_ids(topic("replicas"), ids.clone()).await.unwrap();
    let presence = async |event: &VerifiedEvent| {
        let (store, event) = (second.clone(), event.clone());
        tasks::blocking(move || store.presence(&event, &[])).await.unwrap().unwrap()
    };

    let (store, removal) = (first.clone(), Removal::Events(ids.clone()));
    tasks::blocking(move || store.remove(removal)).await.unwrap().unwrap();
    obey(&second, &first).await;
    assert_eq!(refused().await, [(10, note.id), (11, other.id)]);
    assert_eq!(presence(&note).await, Presence::Tombstoned(Tombstone::Removed));

    assert!(matches!(write(&first, &note, &[]).await, WriteOutcome::New(_)));
    obey(&second, &first).await;
    assert_eq!(refused().await, [(11, other.id)]);
    assert_eq!(presence(&note).await, Presence::Unknown);
    assert_eq!(presence(&other).await, Presence::Tombstoned(Tombstone::Removed));
}
