//! Tests the checks themselves: they must detect each kind of damage.

use std::{fs, time::Duration};

use nostr_gateway_tests::RawClient;
use rusqlite::Connection;
use tokio::time::timeout;

use crate::{
    GATEWAY,
    clients::Author,
    ledger::{Accepted, Fate, Ids, Ledger, MAX_REACTIONS},
    tables::{self, Found, PROMISES},
};

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_detected() {
    let builder = crate::gateway(GATEWAY, "damaged").topics(&["town", "village"]);
    let mut gateway = builder.clone().start().await;
    let (ledger, accepted) = (Ledger::default(), Accepted::default());
    let mut author = Author::new(crate::random("damage_is_detected"));
    // An event in two topics has a row in `joins`. Its author deletes nothing.
    let note = Author::new(crate::random("an event in two topics")).note(&ledger);
    for topic in ["town", "village"] {
        RawClient::connect(&gateway.topic_url(topic)).await.publish_accepted(&note).await;
    }
    let url = gateway.topic_url("town");
    let _ = timeout(Duration::from_secs(1), author.publish(&url, &ledger, &accepted)).await;
    gateway.sigkill().await;

    let data_dir = builder.data_dir();
    tables::assert_sound("without damage", &data_dir, &ledger, &accepted.ids());

    for promise in &PROMISES {
        let copy = tables::copy(&data_dir);
        let database = copy.path().join("gateway.db");
        let changed = Connection::open(&database).unwrap().execute(promise.damage, []).unwrap();
        assert!(changed > 0, "{}: there is nothing to damage", promise.broken);
        let problems = tables::read(&database).problems;
        assert!(problems.iter().any(|p| p.starts_with(promise.broken)), "{}", promise.broken);
    }

    // Without its write-ahead log, the database is consistent but lacks the latest commits.
    let copy = tables::copy(&data_dir);
    fs::remove_file(copy.path().join("gateway.db-wal")).unwrap();
    assert!(!tables::problems(copy.path(), &ledger, &accepted.ids()).is_empty());

    let copy = tables::copy(&data_dir);
    let database = copy.path().join("gateway.db");
    // Merge the log into the database file, then damage the middle of it.
    Connection::open(&database)
        .unwrap()
        .query_row("PRAGMA journal_mode = DELETE", [], |_| Ok(()))
        .unwrap();
    let mut bytes = fs::read(&database).unwrap();
    let middle = bytes.len() / 2 / 4_096 * 4_096;
    bytes[middle..middle + 4_096].fill(0xA5);
    fs::write(&database, bytes).unwrap();
    assert!(!tables::read(&database).problems.is_empty());
}

#[test]
fn retention_explains_only_the_reactions_that_it_may_remove() {
    let newest = MAX_REACTIONS as u64;
    let ids = |dates: &[u64]| Ids::from_iter(dates.iter().map(u64::to_string));

    // The reactions that are missing, and those that are recorded as evicted.
    for (ledger, missing, evicted, is_loss) in [
        (Ledger::default(), vec![0], vec![0], false),
        (Ledger::default(), vec![newest], vec![newest], true),
        (Ledger::default(), vec![0, 1], vec![0, 1], true),
        (Ledger::with_neighbor(), vec![0], vec![0], false),
        (Ledger::with_neighbor(), vec![0], vec![], true),
        (Ledger::with_neighbor(), vec![newest], vec![newest], false),
        (Ledger::with_neighbor(), vec![newest], vec![], true),
        (Ledger::with_neighbor(), vec![0, newest], vec![0, newest], true),
    ] {
        // One more than the limit, each with its date as its id.
        (0..=newest).for_each(|date| ledger.sent(date.to_string(), date, Fate::Reaction));
        let accepted = Ids::from_iter((0..=newest).map(|date| date.to_string()));
        let held = &accepted - &ids(&missing);
        let found = Found { held, evicted: ids(&evicted), problems: Vec::new() };

        let problems = ledger.problems(&found, &accepted, newest);
        assert_eq!(!problems.is_empty(), is_loss, "{missing:?}, {evicted:?}: {problems:?}");
    }
}
