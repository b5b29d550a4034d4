//! The plugins' key-value data and store queries.

use std::time::{Duration, Instant};

use nostr_gateway_pipeline::{
    AuthorStats, KvChange, KvPair, KvStore, Lookup, LookupBudget, LookupError,
};
use nostr_gateway_protocol::PublicKey;

use super::*;

fn pair(key: &str, value: &[u8], expires_at: Option<u64>) -> KvPair {
    KvPair { key: key.to_owned(), value: value.to_vec(), expires_at }
}

fn set(plugin: &str, pair: KvPair) -> KvChange {
    KvChange::Set { plugin: plugin.into(), pair }
}

async fn load(store: &Arc<Store>, plugin: &'static str) -> Vec<KvPair> {
    let store = store.clone();
    let mut pairs = tasks::blocking(move || store.load(plugin)).await.unwrap().unwrap();
    pairs.sort_by(|a, b| a.key.cmp(&b.key));
    pairs
}

async fn save(store: &Arc<Store>, changes: Vec<KvChange>) {
    let store = store.clone();
    tasks::blocking(move || store.save(changes)).await.unwrap().unwrap();
}

#[tokio::test]
async fn plugin_data_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let (a, b) = (pair("a", b"\0\xff", None), pair("b", b"", Some(5)));
    let other = pair("a", b"other", Some(u64::MAX >> 1));
    let changes = vec![
        set("one", pair("a", b"before", Some(3))),
        set("one", a.clone()),
        set("one", b.clone()),
        set("one", pair("c", b"", None)),
        KvChange::Removed { plugin: "one".into(), key: "c".to_owned() },
        KvChange::Removed { plugin: "one".into(), key: "never there".to_owned() },
        set("two", other.clone()),
    ];
    save(&store, changes).await;
    assert_eq!(load(&store, "one").await, [a.clone(), b.clone()]);
    store.close().await;
    let store = open(&dir).await;
    assert_eq!(load(&store, "one").await, [a, b]);
    assert_eq!(load(&store, "two").await, [other]);
    assert!(load(&store, "three").await.is_empty());
    store.close().await;
    let closed = store.clone();
    let failed = tasks::blocking(move || closed.save(vec![])).await.unwrap();
    assert!(failed.is_err(), "the writer is closed");
}

/// Runs a query on a separate thread with a budget of rows, and returns the result and the rows used.
async fn look<T: Send + 'static>(
    store: &Arc<Store>,
    rows: u64,
    query: impl FnOnce(&Store, &mut LookupBudget) -> Result<T, LookupError> + Send + 'static,
) -> (Result<T, LookupError>, u64) {
    let store = store.clone();
    let ask = move || {
        let mut cost = LookupBudget::new(rows, Instant::now() + Duration::from_secs(60));
        let answer = query(&store, &mut cost);
        (answer, cost.read())
    };
    tasks::blocking(ask).await.unwrap()
}

#[tokio::test]
async fn author_queries_respect_their_budget() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let [alice, bob, carol] = [1, 2, 3].map(Author::new);
    let key = |author: &Author| author.pubkey();
    let (follows_bob, follows_carol) = (key(&bob).to_string(), key(&carol).to_string());
    for at in 1..=20 {
        write(&store, &alice.verified(at, 1, &[], ""), &[]).await;
        write(&store, &bob.verified(at, 7, &[], ""), &[]).await;
    }
    write(&store, &alice.verified(5, 3, &[&["p", &follows_carol]], ""), &[]).await;
    let list: &[&[&str]] = &[
        &["p", &follows_bob],
        &["p", "nobody"],
        &["p"],
        &["e", &follows_carol],
        &["p", &follows_bob, "wss://example.com"],
        &["p", &follows_carol],
    ];
    write(&store, &alice.verified(6, 3, list, ""), &[]).await;
    write(&store, &bob.verified(1, 0, &[], ""), &[]).await;

    let (a, b, c) = (key(&alice), key(&bob), key(&carol));
    let held = async |author, max| {
        look(&store, 100, move |s, cost| s.author(&author, max, cost)).await.0.unwrap()
    };
    let of = |events, profile, follows| AuthorStats { events, profile, follows };
    assert_eq!(held(a, 1_000).await, of(21, false, true));
    assert_eq!(held(b, 1_000).await, of(21, true, false));
    assert_eq!(held(b, 10).await, of(10, true, false));
    assert_eq!(held(c, 1_000).await, of(0, false, false));

    let count = async |authors: Vec<PublicKey>, kinds: Vec<u16>, since, max| {
        let query = move |s: &Store, cost: &mut LookupBudget| {
            s.count_matching(&authors, &kinds, since, max, cost)
        };
        look(&store, 200, query).await.0.unwrap()
    };
    assert_eq!(count(vec![], vec![], 0, 100).await, 42);
    assert_eq!(count(vec![], vec![], 20, 100).await, 2);
    assert_eq!(count(vec![], vec![1, 7, 7], 11, 100).await, 20);
    assert_eq!(count(vec![a, b, a, c], vec![], 0, 100).await, 42);
    assert_eq!(count(vec![a], vec![], 19, 100).await, 2);
    assert_eq!(count(vec![a, b], vec![1, 3], 6, 100).await, 16);
    assert_eq!(count(vec![a, b], vec![1, 7], 0, 25).await, 25);
    assert_eq!(count(vec![a, b], vec![1, 7], 0, 0).await, 0);
    assert_eq!(count(vec![c], vec![1], 0, 9).await, 0);

    let follows = look(&store, 100, move |s, cost| s.follows(&a, 10, cost)).await.0.unwrap();
    assert_eq!(follows, [b, c], "the newest list, each once");
    let follows = look(&store, 100, move |s, cost| s.follows(&a, 1, cost)).await.0.unwrap();
    assert_eq!(follows, [b]);
    for (who, whom, expected) in
        [(a, b, true), (a, c, true), (a, a, false), (b, a, false), (c, a, false)]
    {
        let is =
            look(&store, 100, move |s, cost| s.is_followed(&who, &whom, cost)).await.0.unwrap();
        assert_eq!(is, expected);
    }

    let tags = |author, kind, max| {
        look(&store, 100, move |s, cost| s.newest_tags(&author, kind, max, cost))
    };
    assert_eq!(tags(a, 3, 100).await.0.unwrap(), list, "the unchanged tags of the newest event");
    assert_eq!(tags(a, 3, 2).await.0.unwrap(), list[..2]);
    assert!(tags(b, 3, 100).await.0.unwrap().is_empty());
    assert!(tags(c, 10_000, 100).await.0.unwrap().is_empty());

    // Queries that exceed the budget fail, and read no more than it allows.
    for rows in [0, 1, 5, 20] {
        let (answer, read) = look(&store, rows, move |s, cost| s.author(&a, 1_000, cost)).await;
        assert!(matches!(answer, Err(LookupError::Cost)) && read == rows, "{answer:?} {read}");
        let (answer, _) =
            look(&store, rows, |s, cost| s.count_matching(&[], &[], 0, 1_000, cost)).await;
        assert!(matches!(answer, Err(LookupError::Cost)), "{answer:?}");
    }
    store.close().await;
}

#[tokio::test]
async fn the_largest_follow_list_fits_into_one_query() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let alice = Author::new(1);
    let (a, b) = (alice.pubkey(), Author::new(2).pubkey());
    let (followed, content) = (b.to_string(), "x".repeat(1_572_000));
    write(&store, &alice.verified(1, 3, &[&["p", &followed]], &content), &[]).await;
    let (answer, _) = look(&store, 2_000, move |s, cost| s.follows(&a, 10, cost)).await;
    assert_eq!(answer.unwrap(), [b]);
    let (answer, _) = look(&store, 1_000, move |s, cost| s.follows(&a, 10, cost)).await;
    assert!(matches!(answer, Err(LookupError::Cost)), "its text is charged: {answer:?}");
    let filter = nostr_gateway_protocol::Filter { authors: Some(vec![a]), ..Default::default() };
    let role = nostr_gateway_pipeline::Role::Operator;
    let (found, _) =
        look(&store, 2_000, move |s, cost| s.find_events(&filter, None, role, 1, cost)).await;
    assert_eq!(found.unwrap().len(), 1);
    store.close().await;
}
