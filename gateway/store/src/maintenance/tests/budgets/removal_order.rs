//! Tests the order in which limits of number and size remove events.

use nostr_gateway_pipeline::event::hiding::Hide;

use super::*;
use crate::tests::write_from;

/// An admitted author. Others have the number of their class.
const ADMITTED: u64 = 9;

impl Bench {
    async fn add(&self, event: &VerifiedEvent, class: Class) {
        let events = std::slice::from_ref(event);
        match class {
            Class::Stranger => self.deliver(events, neighbor("town", 1)).await,
            Class::Known => self.deliver(events, local(Pool::Known, 0)).await,
            Class::Streamed => {
                let origin = Origin::Upstream { stream: "s".into(), url: "wss://r.example".into() };
                write_from(&self.store, event, &["town"], false, origin).await;
            }
            Class::Kept => self.deliver(events, None).await,
        }
    }

    fn hide(&self, event: &Event) {
        let hide = Hide { topic: None, plugin: None, reason: "spam".to_owned(), by: None };
        assert!(self.store.hide_event(event.id, hide).unwrap());
    }

    fn admit(&self) {
        self.store.budgets().authors().set_listed(BTreeSet::from([key(ADMITTED)]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_removed_by_class_then_hidden_ones_then_the_oldest() {
    for seed in 0..8 {
        let mut random = StdRng::seed_from_u64(seed);
        let max_events = random.random_range(2..38);
        let mut bench = Bench::with(&[RetentionConfig { max_events, ..Default::default() }]).await;
        bench.admit();
        let (mut events, mut ranks) = (Vec::new(), Vec::new());
        for position in 0..40 {
            let way = stored_class::CLASSES[random.random_range(0..4)];
            let (is_admitted, is_hidden) = (random.random_bool(0.2), random.random_bool(0.3));
            let author = if is_admitted { ADMITTED } else { 1 + way as u64 };
            let event = note(author, unix_now() - 100 * HOUR + position as u64 * HOUR);
            bench.add(&event, way).await;
            if is_hidden {
                bench.hide(&event);
            }
            ranks.push((if is_admitted { Class::Kept } else { way }, !is_hidden, position));
            events.push(event);
        }
        bench.round().await;
        ranks.sort();
        let first = ranks[..40 - max_events as usize].iter().map(|(_, _, position)| *position);
        assert_eq!(bench.lost(&events), Vec::from_iter(BTreeSet::from_iter(first)), "seed {seed}");
        bench.store.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_without_kinds_spares_the_reports_lists_and_wallets_of_admitted_people() {
    let rule = RetentionConfig { max_age_s: HOUR, ..Default::default() };
    let at = unix_now() - 2 * HOUR;
    let of = |author| {
        [1_984, 10_000, 10_050, 17_375, 7_375, 1].map(|kind| event(author, at, kind, json!([]), ""))
    };
    let events = [of(ADMITTED), of(1)].concat();
    let bench = Bench::with(&[]).await;
    bench.write(events.clone()).await;
    let mut bench = bench.reopened(StorageConfig::default(), &[rule]).await;
    bench.admit();
    bench.round().await;
    assert_eq!(bench.lost(&events), Vec::from_iter(5..12));
    let new_report = |author| event(author, at, 1_984, json!([]), "another");
    assert_eq!(bench.presence(&new_report(ADMITTED), &[]).await, Presence::Unknown);
    assert_eq!(bench.presence(&new_report(1), &[]).await, Presence::PastRetention);
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_limit_cuts_off_streams_but_not_for_hidden_events_or_admitted_authors() {
    let mut bench = Bench::new(size_limit(1 << 20), &[]).await;
    bench.admit();
    let from = unix_now() - 100 * HOUR;
    let own = notes(ADMITTED, 20, from);
    let (shown, hidden) = (notes(1, 20, from + HOUR), notes(2, 900, from + 2 * HOUR));
    for event in own.iter().chain(&shown).chain(&hidden) {
        bench.add(event, Class::Streamed).await;
    }
    hidden.iter().for_each(|event| bench.hide(event));
    let is_cut_off = |bench: &Bench, event: &VerifiedEvent| {
        bench.store.is_past_cutoff_of_streams(event, &[topic("town")])
    };
    bench.round().await;
    assert!(!bench.lost(&hidden).is_empty() && bench.lost(&shown).is_empty());
    assert!(!is_cut_off(&bench, &shown[0]));

    for event in notes(3, 900, from + 3 * HOUR) {
        bench.add(&event, Class::Streamed).await;
    }
    bench.round().await;
    bench.assert_lost(&hidden, 0..900);
    bench.assert_lost(&shown, 0..20);
    bench.assert_lost(&own, 0..0);
    let bench = bench.reopened(size_limit(1 << 20), &[]).await;
    bench.admit();
    assert!(is_cut_off(&bench, &shown[0]) && !is_cut_off(&bench, &own[0]));
    assert_eq!(bench.presence(&note(4, from), &["town"]).await, Presence::Unknown);
    bench.store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_messages_displaces_neither_notes_nor_earlier_messages() {
    let mut bench = Bench::with(&[RetentionConfig { max_events: 40, ..Default::default() }]).await;
    let wraps = |from: u64, count: u64| {
        let wrap = |author| event(author, unix_now(), kinds::GIFT_WRAP, json!([]), "sealed");
        Vec::from_iter((from..from + count).map(wrap))
    };
    let own = notes(ADMITTED, 30, unix_now() - 100 * HOUR);
    let (earlier, flood, later) = (wraps(100, 2), wraps(200, 50), wraps(300, 2));
    bench.deliver(&own, None).await;
    for (hour, messages) in (1..).zip([&earlier, &flood, &later]) {
        bench.deliver(messages, local(Pool::Messages, hour)).await;
    }
    bench.round().await;
    for kept in [&own, &earlier, &later] {
        bench.assert_lost(kept, 0..0);
    }
    bench.assert_lost(&flood, 6..50);
    bench.store.close().await;
}
