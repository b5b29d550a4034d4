//! Tests the plugin with the SDK's mock of the gateway.

use std::cell::Cell;

use nostr_gateway_plugin::testing::{self, Gateway, Running, author};

use super::*;

const MODERATOR: u8 = 1;
/// Moderates `dogs` only.
const OTHER: u8 = 2;

struct Town {
    gateway: Gateway,
    count: Cell<u64>,
}

impl Town {
    fn new() -> Self {
        let topics = BTreeMap::from([("cats", [author(MODERATOR)]), ("dogs", [author(OTHER)])]);
        let gateway = Gateway::of("plugin.toml").with_config("topics", topics);
        Self { gateway, count: Cell::new(0) }
    }

    fn start(&self) -> Running<Moderators> {
        self.gateway.start().unwrap()
    }

    /// Each event has a new id, and is newer than the previous one.
    fn event(&self, by: u8, kind: u16, content: &str, tags: &[&[&str]]) -> Event {
        let n = self.count.replace(self.count.get() + 1);
        let tag = |tag: &&[&str]| tag.iter().map(|&value| value.to_owned()).collect();
        let (id, tags) = (format!("{n:064x}"), tags.iter().map(tag).collect());
        Event { id, pubkey: author(by), created_at: n, kind, tags, ..testing::note(content) }
    }

    fn hidden(&self, event: &Event) -> Vec<String> {
        let text =
            |hidden: testing::Hidden| format!("{}: {}", hidden.topic.unwrap(), hidden.reason);
        self.gateway.hidden(&event.id).into_iter().map(text).collect()
    }
}

#[test]
fn a_report_hides_its_target_in_either_order_until_it_is_deleted() {
    let town = Town::new();
    let (mut one, mut two) = (town.start(), town.start());
    assert_eq!(town.gateway.named_authors(), [author(MODERATOR), author(OTHER)]);
    let [early, late, good] = [(); 3].map(|()| town.event(9, 1, "", &[]));
    let report = |by, note: &Event| {
        town.event(by, REPORT, "ads", &[&["e", &note.id, "spam"], &["p", &note.pubkey]])
    };
    one.publish(&early, &["cats", "dogs"]);
    let reports = [report(MODERATOR, &early), report(MODERATOR, &late)];
    for report in reports.iter().chain(&[report(OTHER, &good), report(8, &good)]) {
        one.publish(report, &["global"]);
    }
    for note in [&late, &good] {
        assert_eq!(two.publish(note, &["cats"]), Verdict::Accept);
    }
    for note in [&early, &late] {
        assert_eq!(town.hidden(note), ["cats: reported as spam: ads"]);
    }
    assert_eq!(town.gateway.hidden(&late.id)[0].by, Some(author(MODERATOR)));
    assert!(town.hidden(&good).is_empty());

    two.publish(&town.event(MODERATOR, 5, "", &[&["e", &reports[0].id]]), &[]);
    assert_eq!((town.hidden(&early).len(), town.hidden(&late).len()), (0, 1));
    two.publish(&town.event(MODERATOR, REPORT, "", &[&["p", &author(9)]]), &[]);
    assert_eq!(town.hidden(&good), ["cats: author reported"]);
}

#[test]
fn a_report_that_is_not_stored_hides_nothing() {
    let town = Town::new();
    let (mut plugin, note) = (town.start(), town.event(9, 1, "", &[]));
    plugin.evaluate(&town.event(MODERATOR, REPORT, "", &[&["e", &note.id]]));
    plugin.publish(&note, &["cats"]);
    assert!(town.hidden(&note).is_empty());
}

#[test]
fn a_mute_list_hides_until_it_is_replaced() {
    let town = Town::new();
    let (mut one, mut two) = (town.start(), town.start());
    let root = town.event(8, 1, "", &[]);
    let notes = [
        (town.event(9, 1, "", &[]), Some("muted author")),
        (town.event(8, 1, "", &[&["e", &root.id]]), Some("muted thread")),
        (root.clone(), Some("muted thread")),
        (town.event(8, 1, "", &[&["t", "ads"]]), Some("muted hashtag: ads")),
        (town.event(8, 1, "a CASINO", &[]), Some("muted word: casino")),
        (town.event(8, 1, "a cat", &[]), None),
        (town.event(9, 5, "", &[]), None),
        (town.event(MODERATOR, 1, "no casino, please", &[]), None),
    ];
    for (note, _) in &notes {
        one.publish(note, &["cats"]);
    }
    let spammer = author(9);
    let tags: &[&[&str]] = &[
        &["p", &spammer],
        &["p", "invalid"],
        &["e", &root.id],
        &["t", "Ads"],
        &["word", "Casino"],
        &["word", " "],
        &[],
    ];
    two.publish(&town.event(MODERATOR, MUTE_LIST, "", tags), &[]);
    for (note, reason) in &notes {
        assert_eq!(town.hidden(note), Vec::from_iter(reason.map(|why| format!("cats: {why}"))));
    }
    one.publish(&town.event(MODERATOR, MUTE_LIST, "encrypted", &[]), &[]);
    assert!(notes.iter().all(|(note, _)| town.hidden(note).is_empty()));
}

#[test]
fn choosing_and_dropping_a_moderator_apply_to_stored_events() {
    let town = Town::new();
    let restart = |topic: &str| {
        let topics = BTreeMap::from([(topic, [author(7)])]);
        town.gateway.clone().with_config("topics", topics).start::<Moderators>().unwrap()
    };
    let mut plugin = town.start();
    let (reported, muted) = (town.event(8, 1, "", &[]), town.event(9, 1, "casino", &[]));
    plugin.publish(&reported, &["cats"]);
    plugin.publish(&muted, &["cats"]);
    plugin.publish(&town.event(7, MUTE_LIST, "", &[&["word", "casino"]]), &[]);
    plugin.publish(&town.event(7, REPORT, "", &[&["e", &reported.id]]), &[]);
    // The report that matters is on the second page.
    for n in 0..600 {
        town.gateway.hold(&town.event(7, REPORT, "", &[&["e", &format!("f{n:063x}")]]));
    }
    for (topic, count) in [("cats", 1), ("dogs", 0)] {
        restart(topic);
        assert_eq!((town.hidden(&reported).len(), town.hidden(&muted).len()), (count, count));
    }
}

#[test]
fn a_report_hides_reposts_and_later_versions() {
    let town = Town::new();
    let mut plugin = town.start();
    let article = |name: &str| town.event(9, 30_023, "", &[&["d", name]]);
    let (first, address) = (article("x"), format!("30023:{}:x", author(9)));
    let repost = || town.event(8, 16, "", &[&["e", &first.id]]);
    let report = town.event(MODERATOR, REPORT, "", &[&["e", &first.id], &["a", &address]]);
    let events = [repost(), report, repost(), article("x"), article("y")];
    for event in &events {
        plugin.publish(event, &["cats"]);
    }
    assert_eq!(events.map(|event| town.hidden(&event).len()), [1, 0, 1, 1, 0]);
}

#[test]
fn a_timed_mute_ends_with_the_next_event() {
    let town = Town::new();
    let (mut plugin, end) = (town.start(), (town.gateway.now() + 60).to_string());
    let comment = town.event(9, 1_111, "", &[&["E", &author(7)]]);
    plugin.publish(&comment, &["cats"]);
    plugin.publish(&town.event(MODERATOR, MUTE_LIST, "", &[&["e", &author(7), &end]]), &[]);
    assert_eq!(town.hidden(&comment), ["cats: muted thread"]);
    town.gateway.pass(60);
    plugin.publish(&town.event(8, 1, "", &[]), &[]);
    assert!(town.hidden(&comment).is_empty());
}
