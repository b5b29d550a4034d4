//! Compares the table `totals` with the stored events, and tests the cleanup after removals.

use super::*;
use crate::maintenance::MIN_REMOVED;

/// Differences between `totals` and counted rows, as text.
const DIFFERENCES: &str = "WITH counted (topic, kind, events, bytes) AS (\
     SELECT 0, kind, count(*), sum(octet_length(json)) FROM events GROUP BY kind \
     UNION ALL SELECT memberships.topic, kind, count(*), sum(octet_length(json)) \
     FROM memberships JOIN events ON events.row = memberships.event GROUP BY 1, 2 \
     UNION ALL SELECT topic, -1, count(*), 0 FROM gone GROUP BY topic) \
     SELECT 'counted ' || topic || ' ' || kind || ' ' || events || ' ' || bytes \
     FROM (SELECT * FROM counted EXCEPT SELECT * FROM totals) \
     UNION ALL SELECT 'written ' || topic || ' ' || kind || ' ' || events || ' ' || bytes \
     FROM (SELECT * FROM totals WHERE events > 0 EXCEPT SELECT * FROM counted)";

fn differences(dir: &tempfile::TempDir) -> Vec<String> {
    let database = database::open::reader(&dir.path().join("gateway.db")).unwrap();
    let mut statement = database.prepare(DIFFERENCES).unwrap();
    statement.query_map([], |row| row.get(0)).unwrap().collect::<Result<_, _>>().unwrap()
}

fn rows(dir: &tempfile::TempDir, table: &str) -> i64 {
    let database = database::open::reader(&dir.path().join("gateway.db")).unwrap();
    database.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).unwrap()
}

#[tokio::test]
async fn totals_match_the_counted_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let (one, two) = (Author::new(1), Author::new(2));
    let note = one.verified(10, 1, &[], "a note");
    let profile = |at| one.verified(at, 0, &[], &"long ".repeat(at as usize));
    for (event, topics) in [
        (&note, &["a", "b"][..]),
        (&note, &["c"]),
        (&profile(3), &["a"]),
        (&profile(2), &["a"]),
        (&profile(9), &["b"]),
        (&two.verified(11, 1, &[], "é"), &[]),
        (&two.verified(12, 7, &[], "+"), &["a"]),
    ] {
        write(&store, event, topics).await;
        assert_eq!(differences(&dir), [""; 0]);
    }
    assert_eq!(store.count_events().await.unwrap(), 4);
    let deletion = one.verified(20, kinds::DELETION, &[&["e", &note.id.to_string()]], "");
    write(&store, &deletion, &["a"]).await;
    write(&store, &two.verified(30, kinds::VANISH, &[&["relay", "ALL_RELAYS"]], ""), &[]).await;
    assert_eq!(differences(&dir), [""; 0]);
    // The profile and both requests.
    assert_eq!(store.count_events().await.unwrap(), 3);
    store.close().await;
    let store = open(&dir).await;
    assert_eq!(store.stored_at_start(), 3);
    store.close().await;
}

/// Every gift wrap has its own author (NIP-59), so authors without events must not accumulate.
#[tokio::test]
async fn authors_without_events_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let rule = RetentionConfig { kinds: vec![1], max_events: 10, ..RetentionConfig::default() };
    store.start_maintenance(&[rule]).unwrap();
    let event = |n: u64| {
        // The signature is not checked here.
        let json = serde_json::json!({
            "id": format!("{n:064x}"), "pubkey": format!("{:064x}", n + 1), "created_at": n,
            "kind": 1, "tags": [], "content": "", "sig": "0".repeat(128),
        });
        VerifiedEvent::from_store(&json.to_string()).unwrap()
    };
    let many = 300;
    let writing = store.clone();
    let written = tasks::blocking(move || {
        let (done, outcomes) = crossbeam_channel::bounded(usize::try_from(many).unwrap());
        for n in 1..=many {
            let done = done.clone();
            let write = Write {
                copy: None,
                event: event(n),
                placement: Placement::new(Audience::Public, Vec::new()),
                in_flight: 1_000,
                is_known: true,
                is_expired: false,
                is_approved: false,
                shares_files: false,
                hides: Vec::new(),
                passed: Vec::new(),
                deferred: None,
                account: None,
                vanish: false,
                origin: Origin::Import,
                done: Box::new(move |result| drop(done.send(result))),
            };
            writing.write(write).unwrap();
        }
        drop(done);
        outcomes.iter().filter(Result::is_ok).count() as u64
    });
    assert_eq!(written.await.unwrap(), many);
    // Simulate a large number of removals.
    store.memory.count_removed(usize::try_from(MIN_REMOVED).unwrap());
    let started = std::time::Instant::now();
    while rows(&dir, "authors") > 100 || store.memory.removed() > 100 {
        assert!(started.elapsed().as_secs() < 120, "{} authors remain", rows(&dir, "authors"));
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert_eq!(differences(&dir), [""; 0]);
    // An author who returns gets a new id and is found by it.
    let again = Author::new(7).verified(many + 1, 1, &[], "");
    write(&store, &again, &[]).await;
    let filter = format!(r#"{{"authors":["{}"]}}"#, again.pubkey);
    assert_eq!(query(&store, &[&filter], Scope::All).await.0, [(*again).clone()]);
    store.close().await;
}
