//! Tests which tombstones outlive the eviction of their requests.

use nostr_gateway_pipeline::Tombstone;

use super::*;

#[tokio::test]
async fn the_newest_ten_thousand_tombstones_of_each_known_author_outlive_eviction() {
    let (mut bench, at) = (Bench::with_budgets(tiny_budgets()).await, unix_now() - HOUR);
    bench.owner_follows(at, &[1, 2]).await;
    let targets = [1, 2, 3].map(|author| note(author, at));
    let accounts = [local(Pool::Known, 1), local(Pool::Known, 2), neighbor("town", 1)];
    for ((author, target), account) in (1..).zip(&targets).zip(accounts) {
        let request = event(author, at, kinds::DELETION, json!([["e", target.id.to_string()]]), "");
        bench.deliver(&[request], account).await;
    }
    for (ids, expected) in
        [(1..10_000_u64, [true, true, false]), (10_000..10_001, [false, true, false])]
    {
        let later = at + ids.start.min(60);
        let tags = ids.map(|n| json!(["e", key(n).to_string()])).collect();
        bench.deliver(&[event(1, later, kinds::DELETION, tags, "")], local(Pool::Known, 1)).await;
        bench.round().await;
        assert_eq!((bench.rows("events WHERE kind = 5"), bench.rows("deleted_ids")), (0, 10_001));
        for (target, is_deleted) in targets.iter().zip(expected) {
            assert_eq!(
                bench.presence(target, &[]).await == Presence::Tombstoned(Tombstone::Deleted),
                is_deleted
            );
        }
    }
    bench.store.close().await;
}
