//! Tests when the events that plugins did not accept are wanted again.

use nostr_gateway_pipeline::{
    DiscardReason::{self, Failed, Rejected},
    StreamRelay, UpstreamStore,
    event::origin::relay_name,
    refetch::retry::{Discard, RetryRequest},
    sending,
};

use super::*;

const HOUR: u64 = 3_600;
const DAY: u64 = 86_400;
const MUTE_LIST: u16 = 10_000;
const STREAM: &str = "timeline";
const RELAY: &str = "wss://relay.example";

impl Bench {
    async fn refuse(&self, event: &VerifiedEvent, reason: DiscardReason, plugin: &str) {
        let discard = Discard::new(TopicName::new("town").ok(), reason);
        self.store.record_discarded(event, Discard { plugin: Some(plugin.to_owned()), ..discard });
        self.store.refusals.flush(&self.store.writes).await;
    }

    /// The `created_at` of all events that are released after a retry at this time.
    fn released_at(&mut self, now: u64) -> Vec<i64> {
        let maintenance = self.maintenance.as_mut().unwrap();
        tokio::task::block_in_place(|| maintenance.retry(now)).unwrap();
        let sql = "SELECT created_at FROM gone WHERE wanted AND retry_at IS NULL ORDER BY 1";
        let mut select = maintenance.database.prepare(sql).unwrap();
        select.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }

    async fn make_known(&mut self, author: &PublicKey) {
        let list =
            Author::new(9).verified(1, kinds::FOLLOW_LIST, &[&["p", &author.to_string()]], "");
        self.store.owners().set(BTreeSet::from([list.pubkey]));
        self.write(vec![list]).await;
        tokio::task::block_in_place(|| self.maintenance.as_mut().unwrap().update_classes())
            .unwrap();
    }

    async fn reject_from_stream(&self, event: &Event, plugin: &str) {
        let way = sending::Rejected::from_relay(event, relay_name(STREAM, RELAY), Vec::new());
        self.store.record_rejected(event.id, way, plugin.to_owned());
        self.store.refusals.flush(&self.store.writes).await;
    }

    /// Returns when a stream fetches the only event that this plugin has rejected.
    fn due_at(&self, plugin: &str) -> Option<u64> {
        let sql = "SELECT due_at FROM upstream_retries WHERE plugin = ?1";
        let due_at: Option<i64> = self.sql().query_one(sql, [plugin], |row| row.get(0)).unwrap();
        due_at.map(i64::cast_unsigned)
    }

    /// Lets the plugin `p` use the mute lists of author 2 and of the owner, author 3.
    fn use_mute_lists(&self) {
        self.store.owners().set(BTreeSet::from([Author::new(3).pubkey()]));
        self.store.budgets().authors().set_used_lists(vec![UsedLists {
            plugin: "p".to_owned(),
            kind: MUTE_LIST,
            authors: BTreeSet::from([Author::new(2).pubkey()]),
            includes_owners: true,
            ..UsedLists::default()
        }]);
    }

    /// Refuses the event once for each pause, which may be up to a quarter longer.
    async fn assert_pauses(&mut self, event: &VerifiedEvent, pauses: &[u64]) {
        for pause in pauses {
            let before = unix_now();
            self.refuse(event, Rejected, "p").await;
            assert!(self.released_at(before + pause - 1).is_empty(), "{pause}");
            assert_eq!(self.released_at(unix_now() + pause + pause / 4).len(), 1, "{pause}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pauses_grow_and_start_again_when_the_author_becomes_known() {
    let mut bench = Bench::with(&[]).await;
    let [note, other] = [1, 2].map(|n: u8| Author::new(n).verified(n.into(), 1, &[], ""));
    let start = unix_now();
    bench.assert_pauses(&note, &[60, 600, 7_200, DAY, 7 * DAY, 7 * DAY]).await;
    bench.refuse(&note, Rejected, "p").await;
    bench.make_known(&note.pubkey).await;
    assert_eq!(bench.released_at(start), [1]);
    bench.assert_pauses(&note, &[5, 10, 15, 15, 60]).await;
    bench.refuse(&note, Rejected, "p").await;
    bench.refuse(&other, Rejected, "p").await;
    let maintenance = bench.maintenance.as_ref().unwrap();
    tokio::task::block_in_place(|| maintenance.retry_authors([other.pubkey].iter())).unwrap();
    assert_eq!(bench.released_at(start), [2], "other authors keep their pauses");
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_and_known_authors_each_have_five_megabytes_in_six_hours() {
    let (mut bench, text) = (Bench::with(&[]).await, "x".repeat(1_700_000));
    bench.make_known(&Author::new(4).pubkey()).await;
    for (author, at) in [(1, 1), (2, 2), (3, 3), (4, 11), (4, 12), (4, 13)] {
        bench.refuse(&Author::new(author).verified(at, 1, &[], &text), Rejected, "p").await;
    }
    let midnight = (unix_now() + DAY).next_multiple_of(DAY);
    assert_eq!(bench.released_at(midnight), [1, 2, 11, 12]);
    let request = RetryRequest { plugin: "p".to_owned(), filter: Some(Filter::default()) };
    bench.store.memory.retries.request(request);
    assert_eq!(bench.released_at(midnight + DAY / 4 - 1), [1, 2, 11, 12]);
    assert_eq!(bench.released_at(midnight + DAY / 4), [1, 2, 3, 11, 12, 13]);
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_releases_only_its_own_refusals_that_it_asks_for() {
    let (mut bench, now) = (Bench::with(&[]).await, unix_now());
    let refusals = [(1, Failed, "p"), (1, Rejected, "p"), (2, Rejected, "p"), (1, Failed, "q")];
    for (at, (author, reason, plugin)) in (1..).zip(refusals) {
        bench.refuse(&Author::new(author).verified(at, 1, &[], ""), reason, plugin).await;
    }
    let of_author = Filter::parse(&format!(r#"{{"authors":["{}"]}}"#, Author::new(1).pubkey()));
    for (filter, expected) in [(None, vec![1]), (Some(of_author.unwrap()), vec![1, 2])] {
        bench.store.memory.retries.request(RetryRequest { plugin: "p".to_owned(), filter });
        assert_eq!(bench.released_at(now), expected);
    }
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_selects_refusals_by_id_and_by_inclusive_times() {
    let mut bench = Bench::with(&[]).await;
    let now = unix_now();
    let notes = [1, 2, 3, 4, 5].map(|at| Author::new(1).verified(at, 1, &[], ""));
    for note in &notes {
        bench.refuse(note, Rejected, "p").await;
    }
    let by_id = format!(r#"{{"ids":["{}"]}}"#, notes[4].id);
    for (filter, released) in [(r#"{"since":2,"until":3}"#, vec![2, 3]), (&by_id, vec![2, 3, 5])] {
        let filter = Some(Filter::parse(filter).unwrap());
        let request = RetryRequest { plugin: "p".to_owned(), filter };
        bench.store.memory.retries.request(request);
        assert_eq!(bench.released_at(now), released);
    }
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_used_list_makes_a_streams_rejected_events_due_in_two_minutes() {
    for (author, kind, is_used) in [
        (2, MUTE_LIST, true),
        (3, MUTE_LIST, true),
        (4, MUTE_LIST, false),
        (2, kinds::FOLLOW_LIST, false),
    ] {
        let bench = Bench::with(&[]).await;
        bench.use_mute_lists();
        for (at, plugin) in [(1, "p"), (2, "q")] {
            bench.reject_from_stream(&Author::new(1).verified(at, 1, &[], ""), plugin).await;
        }

        let before = unix_now();
        bench.write(vec![Author::new(author).verified(1, kind, &[], "")]).await;
        let is_in_time = bench.due_at("p").map(|at| (before..=unix_now()).contains(&(at - 120)));
        assert_eq!(is_in_time, is_used.then_some(true), "author {author}, kind {kind}");
        assert_eq!(bench.due_at("q"), None, "another plugin has rejected it");
        bench.store.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejections_displace_only_older_rejections() {
    let bench = Bench::with(&[]).await;
    let rows = "INSERT INTO upstream_retries VALUES (1, 'a', x'01', 'job', x'', 0, 0, 5), \
                (-1, 'a', x'02', 'oldest', x'', 0, 0, NULL), (-100000, 'a', x'03', 'recent', x'', 0, 0, NULL)";
    bench.store.change(move |connection| connection.execute(rows, [])).await.unwrap();

    bench.reject_from_stream(&Author::new(1).verified(1, 1, &[], ""), "new").await;
    let sql = "SELECT group_concat(plugin, ' ' ORDER BY number) FROM upstream_retries";
    let left: String = bench.sql().query_one(sql, [], |row| row.get(0)).unwrap();
    assert_eq!(left, "new recent job");
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backoff_after_a_new_list_doubles_from_an_hour_to_a_week() {
    let bench = Bench::with(&[]).await;
    bench.use_mute_lists();
    let note = Author::new(1).verified(1, 1, &[], "");
    bench.reject_from_stream(&note, "p").await;

    for (version, hours) in (1..).zip([0, 1, 2, 4, 8, 16, 32, 64, 128, 168, 168, 168, 168]) {
        let before = unix_now();
        bench.write(vec![Author::new(2).verified(version, MUTE_LIST, &[], "")]).await;
        let due_at = bench.due_at("p").unwrap();
        assert!((before..=unix_now()).contains(&(due_at - 120 - hours * HOUR)), "{hours} hours");

        // The stream fetches it, and the plugin rejects it again.
        bench.reject_from_stream(&note, "p").await;
        let relay = StreamRelay { stream: STREAM.into(), url: RELAY.into() };
        bench.store.upstream_tables().end_retries(relay, vec![note.id], due_at + 1).await.unwrap();
        assert_eq!(bench.due_at("p"), None, "it waits for the next list");
    }
    bench.store.close().await;
}
