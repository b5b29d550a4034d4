//! Tests when the events that plugins did not accept are wanted again.

use nostr_gateway_pipeline::{
    DiscardReason::{self, Failed, Rejected},
    refetch::retry::{Discard, RetryRequest},
};

use super::*;

const DAY: u64 = 86_400;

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
