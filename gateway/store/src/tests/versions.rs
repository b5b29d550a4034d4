//! Versions of one address with different audiences, and successors of obsolete events.

use nostr_gateway_pipeline::Tombstone;

use super::*;

fn profile(at: u64) -> VerifiedEvent {
    Author::new(1).verified(at, 0, &[], "")
}

fn deletion(event: &Event) -> VerifiedEvent {
    Author::new(1).verified(99, kinds::DELETION, &[&["e", &event.id.to_string()]], "")
}

fn family() -> PrivateTopics {
    PrivateTopics::new([(topic("family"), [])])
}

/// The times of the profiles that a member or an outsider reads.
async fn profiles(store: &Store, is_member: bool) -> Vec<u64> {
    let filter = Filter { kinds: Some(vec![0]), ..Filter::default() };
    let viewer = Arc::new(viewer(&[], is_member, &family()));
    let IdSet::All(ids) = store.ids(filter, Scope::All, viewer, 9).await.unwrap() else { panic!() };
    ids.into_iter().map(|(at, _)| at).collect()
}

#[tokio::test]
async fn a_private_version_and_its_deletion_leave_the_public_one() {
    for order in [[(10, "town"), (20, "family")], [(20, "family"), (10, "town")]] {
        let dir = tempfile::tempdir().unwrap();
        let store = open_with_private(&dir, family()).await;
        for (at, name) in order {
            write_as(&store, &profile(at), &[name], name == "family").await;
        }
        assert_eq!(profiles(&store, true).await, [20]);
        assert_eq!(profiles(&store, false).await, [10]);
        write_as(&store, &deletion(&profile(20)), &["family"], true).await;
        assert_eq!(
            write_as(&store, &profile(15), &["family"], true).await,
            WriteOutcome::Tombstoned(Tombstone::Deleted)
        );
        assert_eq!(profiles(&store, true).await, [10]);
        write(&store, &profile(12), &["town"]).await;
        assert_eq!(profiles(&store, false).await, [12]);
        store.close().await;
    }
}

#[tokio::test]
async fn members_do_not_get_the_public_version_back_when_the_private_one_expires() {
    for is_public_first in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let store = open_with_private(&dir, family()).await;
        if is_public_first {
            write(&store, &profile(10), &["town"]).await;
        }
        let expired = Author::new(1).verified(20, 0, &[&["expiration", "30"]], "");
        let WriteOutcome::New(row) = write_as(&store, &expired, &["family"], true).await else {
            panic!()
        };
        assert!(profiles(&store, true).await.is_empty());

        let writes = store.writes.clone();
        let evict = move |done| crate::write::queue::WriteCommand::Evict(vec![row as i64], done);
        tasks::blocking(move || writes.send_and_wait(evict)).await.unwrap().unwrap();
        write(&store, &profile(10), &["town"]).await;
        assert!(profiles(&store, true).await.is_empty());
        assert_eq!(profiles(&store, false).await, [10]);
        store.close().await;
    }
}

#[tokio::test]
async fn a_version_that_was_replaced_in_private_is_fetched_again_once_it_is_public() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_private(&dir, family()).await;
    let reconciled = async || {
        let always = Span { from: 0, until: u64::MAX };
        let found = store.topic_ids(topic("family"), TopicPart::Profiles, always, 9).await.unwrap();
        Vec::from_iter(found.ids.into_iter().map(|(at, _)| at))
    };
    write_as(&store, &profile(20), &["family"], true).await;
    assert_eq!(write_as(&store, &profile(10), &["family"], true).await, WriteOutcome::Superseded);
    assert_eq!(reconciled().await, [10, 20]);
    write(&store, &profile(10), &["town"]).await;
    assert_eq!(reconciled().await, [20]);
    store.close().await;
}

#[tokio::test]
async fn a_successor_is_found_only_for_topics_that_lack_it_and_may_have_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_with_private(&dir, family()).await;
    let note = Author::new(1).verified(10, 1, &[], "");
    write(&store, &deletion(&note), &["town"]).await;
    write_as(&store, &profile(20), &["family"], true).await;
    let reader = store.clone();
    let found = tasks::blocking(move || {
        [(&note, "cats"), (&note, "town"), (&profile(10), "town")].map(|(event, name)| {
            reader.successor(event, &topic(name)).unwrap().map(|event| event.kind)
        })
    });
    assert_eq!(found.await.unwrap(), [Some(kinds::DELETION), None, None]);
    store.close().await;
}

#[tokio::test]
async fn a_private_request_enters_another_private_topic_only_if_that_knows_all_its_targets() {
    let dir = tempfile::tempdir().unwrap();
    let private = PrivateTopics::new([(topic("family"), []), (topic("friends"), [])]);
    let store = open_with_private(&dir, private).await;
    let author = Author::new(1);
    let note = |text: &str| author.verified(10, 1, &[], text);
    let successor = async |event: &VerifiedEvent, name: &str| {
        let (store, event, name) = (store.clone(), event.clone(), topic(name));
        let found = tasks::blocking(move || store.successor(&event, &name)).await.unwrap().unwrap();
        found.map(|event| event.id)
    };

    write(&store, &note("public"), &["town"]).await;
    write_as(&store, &note("shared"), &["family", "friends"], true).await;
    write_as(&store, &note("secret"), &["friends"], true).await;

    for (name, value, may_enter) in [
        ("e", note("public").id.to_string(), true),
        ("e", note("shared").id.to_string(), true),
        ("e", note("secret").id.to_string(), false),
        ("e", note("unknown").id.to_string(), false),
        ("a", format!("30023:{}:secret", author.pubkey()), false),
        ("k", "4".to_owned(), false),
    ] {
        let obsolete = note(&value);
        let tags: &[&[&str]] = &[&["e", &obsolete.id.to_string()], &[name, &value]];
        let request = author.verified(20, kinds::DELETION, tags, "");
        write_as(&store, &request, &["friends"], true).await;

        let expected = may_enter.then_some(request.id);
        assert_eq!(successor(&obsolete, "family").await, expected, "{name} {value}");
        assert_eq!(successor(&obsolete, "town").await, None, "{name} {value}");
    }
    store.close().await;
}
