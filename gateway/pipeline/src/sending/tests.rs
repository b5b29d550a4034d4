//! The rules of `docs/reference/bridging.md`, "Sending", as tables.

use std::sync::Arc;

use nostr_gateway_protocol::{Filter, TopicName, VerifiedEvent, test_events::Author};

use super::{Exclusion::*, *};
use crate::{Audience, EphemeralEvent, LogEntry, Origin, Previous, PrivateTopics, Reach};

const NOW: u64 = 9_000;
const CLIENT: &str = "client";
const MEMBER: &str = "topic/town";
const SENT: Result<bool, Exclusion> = Ok(true);
/// It goes into a problem.
const STOPPED: Result<bool, Exclusion> = Ok(false);

fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn of_kinds(kinds: &[u16]) -> SendSettings {
    SendSettings {
        filter: Filter { kinds: Some(kinds.to_vec()), ..Filter::default() },
        ..SendSettings::default()
    }
}

fn of_topics(names: &[&str]) -> SendSettings {
    SendSettings { topics: names.iter().copied().map(topic).collect(), ..SendSettings::default() }
}

/// Changes a stream at a log position, whose time is a hundred times that. Without settings, it only receives.
fn change(stream: &mut SendingStream, seq: u64, urls: &[&str], settings: Option<SendSettings>) {
    let urls = urls.iter().copied().map(Arc::from).collect();
    let sends = settings.is_some();
    stream.configure(urls, settings.unwrap_or_default(), sends, Moment { seq, time: 100 * seq });
}

/// A stream that begins at position 10, and changes at every further 10.
fn stream<const N: usize>(changes: [Option<SendSettings>; N]) -> SendingStream {
    let mut stream = SendingStream { name: "s".into(), ..SendingStream::default() };
    for (seq, settings) in (10..).step_by(10).zip(changes) {
        change(&mut stream, seq, &["wss://a"], settings);
    }
    stream
}

fn entry(origin: &str, kind: u16, seq: u64, created_at: u64) -> LogEntry {
    let event = Arc::new(Author::new(1).sign(created_at, kind, &[&["k", "1"]], ""));
    LogEntry {
        seq,
        event,
        topic: Some(topic("town")),
        reach: Reach::first(Audience::Public),
        origin: origin.into(),
    }
}

fn last_relay(stream: &SendingStream) -> PublishSelection {
    let private = PrivateTopics::new([(topic("family"), Vec::new())]);
    stream.selections(&private, &LiveProgress::default()).pop().unwrap()
}

fn result(stream: &SendingStream, entry: &LogEntry) -> Result<bool, Exclusion> {
    last_relay(stream).choose(entry, NOW).map(|chosen| chosen.objection.is_none())
}

/// Origin, kind, log position, `created_at`, and the result.
type Row = (&'static str, u16, u64, u64, Result<bool, Exclusion>);

#[track_caller]
fn check(stream: &SendingStream, rows: &[Row]) {
    for row @ (origin, kind, seq, created_at, expected) in rows {
        assert_eq!(result(stream, &entry(origin, *kind, *seq, *created_at)), *expected, "{row:?}");
    }
}

#[test]
fn fetched_events_go_by_their_date_and_others_by_their_arrival() {
    let all = || Some(SendSettings::default());
    check(
        &stream([all(), None, all()]),
        &[
            (CLIENT, 1, 10, 999, Err(BeforeStart)),
            (CLIENT, 1, 10, 1_000, Err(BeforeStart)),
            (MEMBER, 1, 10, 1_500, Err(BeforeStart)),
            (CLIENT, 1, 11, 5, SENT),
            ("import", 1, 11, 5, SENT),
            (MEMBER, 1, 11, 999, Err(BeforeStart)),
            ("upstream/s/wss://b", 1, 11, 999, Err(BeforeStart)),
            (MEMBER, 0, 11, 5, SENT),
            (MEMBER, 5, 11, 5, SENT),
            (MEMBER, 1, 25, 1_500, SENT),
            (MEMBER, 1, 80, 1_999, SENT),
            (MEMBER, 1, 80, 2_000, Err(OnlyReceivedThen)),
            (MEMBER, 1, 25, 3_500, Err(OnlyReceivedThen)),
            (CLIENT, 1, 25, 1_500, Err(OnlyReceivedThen)),
            (CLIENT, 5, 25, 2_500, SENT),
            (MEMBER, 1, 80, 3_000, SENT),
        ],
    );
    check(
        &stream([all(), None]),
        &[(CLIENT, 1, 20, 1_500, SENT), (CLIENT, 1, 21, 2_100, Err(OnlyReceives))],
    );
}

#[test]
fn history_covers_the_past_but_no_time_of_only_receiving() {
    let with = |history_s| Some(SendSettings { history_s, ..SendSettings::default() });
    let mut bridge = stream([with(500), None, with(u64::MAX)]);
    check(
        &bridge,
        &[
            (CLIENT, 1, 5, 500, SENT),
            (MEMBER, 1, 80, 500, SENT),
            (MEMBER, 1, 80, 499, Err(BeforeStart)),
        ],
    );

    change(&mut bridge, 40, &["wss://a", "wss://b"], with(u64::MAX));
    check(&bridge, &[(CLIENT, 1, 5, 1, SENT), (CLIENT, 1, 25, 2_500, Err(OnlyReceivedThen))]);
    check(
        &stream([with(500), with(100)]),
        &[(CLIENT, 1, 5, 899, STOPPED), (CLIENT, 1, 5, 900, SENT)],
    );
}

#[test]
fn a_changed_filter_sends_nothing_older_and_stops_what_it_excludes() {
    check(
        &stream([Some(of_kinds(&[1, 6])), Some(of_kinds(&[1, 7]))]),
        &[
            (CLIENT, 1, 15, 1_500, SENT),
            (CLIENT, 6, 15, 1_500, STOPPED),
            (MEMBER, 6, 25, 1_500, Err(Unmatched)),
            (CLIENT, 7, 15, 1_500, Err(BeforeChange)),
            (MEMBER, 7, 25, 1_500, Err(BeforeChange)),
            (CLIENT, 7, 25, 2_500, SENT),
        ],
    );
}

#[test]
fn an_undone_change_does_not_select_what_arrived_in_between() {
    let undone_filter = [of_kinds(&[1]), of_kinds(&[7]), of_kinds(&[1])];
    let undone_topics = [of_topics(&["town"]), of_topics(&["cats"]), of_topics(&["town"])];
    for changes in [undone_filter, undone_topics] {
        check(
            &stream(changes.map(Some)),
            &[
                (MEMBER, 1, 15, 1_500, SENT),
                (MEMBER, 1, 25, 1_500, Err(ArrivedDuringChange)),
                (MEMBER, 1, 35, 1_500, SENT),
            ],
        );
    }
}

#[test]
fn a_replaced_address_goes_on_and_an_added_relay_begins_anew() {
    let mut bridge = stream([Some(SendSettings::default())]);
    bridge.cursors.get_mut("wss://a").unwrap().seq = 14;
    change(&mut bridge, 20, &["wss://b", "wss://c"], Some(SendSettings::default()));
    assert_eq!(["wss://b", "wss://c"].map(|url| bridge.cursors[url].seq), [14, 20]);

    // With history, the new address gets that by the new filter.
    change(
        &mut bridge,
        30,
        &["wss://d"],
        Some(SendSettings { history_s: u64::MAX, ..of_kinds(&[7]) }),
    );
    check(
        &bridge,
        &[
            (CLIENT, 7, 5, 500, SENT),
            (CLIENT, 1, 12, 1_200, Err(Unmatched)),
            (CLIENT, 1, 15, 1_500, STOPPED),
        ],
    );
}

#[test]
fn an_earlier_address_is_owed_what_the_replaced_one_was() {
    let all = || Some(SendSettings::default());

    // How far `a` and `b` have come, and where `b` goes on.
    for (of_a, of_b, expected) in [(14, 25, 14), (24, 28, 24), (28, 24, 24)] {
        let mut bridge = stream([all()]);
        change(&mut bridge, 20, &["wss://a", "wss://b"], all());
        change(&mut bridge, 30, &["wss://a"], all());
        bridge.cursors.get_mut("wss://a").unwrap().seq = of_a;
        bridge.cursors.get_mut("wss://b").unwrap().seq = of_b;

        change(&mut bridge, 40, &["wss://b"], all());
        assert_eq!(last_relay(&bridge).position(), expected);
        check(
            &bridge,
            &[
                (CLIENT, 1, expected + 1, 1_500, SENT),
                (MEMBER, 1, 50, 1_500, SENT),
                (MEMBER, 1, 50, 999, Err(BeforeStart)),
            ],
        );
    }
}

#[test]
fn an_address_that_is_changed_and_changed_back_gets_nothing_twice() {
    for history_s in [0, 500, u64::MAX] {
        let settings = || Some(SendSettings { history_s, ..SendSettings::default() });
        let mut bridge = stream([settings()]);
        bridge.cursors.get_mut("wss://a").unwrap().seq = 14;
        let before = bridge.cursors["wss://a"];

        change(&mut bridge, 20, &["wss://b"], settings());
        change(&mut bridge, 30, &["wss://a"], settings());
        assert_eq!(last_relay(&bridge).cursor, before);
    }
}

#[test]
fn the_name_of_a_stream_that_an_earlier_release_has_removed_is_free() {
    let mut old = SendingStream::default();
    old.cursors.insert("wss://old".into(), PublishCursor::default());
    old.record.is_removed = true;
    change(&mut old, 30, &["wss://a"], Some(SendSettings::default()));
    check(
        &old,
        &[(CLIENT, 1, 20, 2_000, Err(BeforeStart)), (MEMBER, 1, 40, 2_000, Err(BeforeStart))],
    );
}

#[test]
fn a_stream_of_an_earlier_release_keeps_its_rule_for_fetched_events() {
    let mut old = SendingStream::default();
    let start = Moment { seq: 10, time: 1_000 };
    old.cursors.insert(
        "wss://a".into(),
        PublishCursor { seq: 20, start, since: 1_000, saved_at: 2_000, ..PublishCursor::default() },
    );
    change(&mut old, 30, &["wss://a"], None);
    change(&mut old, 40, &["wss://a"], Some(SendSettings::default()));
    check(
        &old,
        &[
            (MEMBER, 1, 50, 5, SENT),
            (MEMBER, 1, 50, 2_500, Err(OnlyReceivedThen)),
            (CLIENT, 1, 21, 2_100, Err(OnlyReceivedThen)),
        ],
    );
}

#[test]
fn what_was_written_in_a_time_of_doubt_is_stopped() {
    let doubt_until = Some(Moment { seq: 20, time: 3_000 });
    check(
        &SendingStream { doubt_until, ..stream([Some(SendSettings::default())]) },
        &[
            (CLIENT, 1, 20, 1_500, STOPPED),
            (MEMBER, 1, 20, 1_500, STOPPED),
            (MEMBER, 1, 21, 2_999, STOPPED),
            (MEMBER, 5, 21, 2_999, SENT),
            (CLIENT, 1, 21, 2_999, SENT),
            (MEMBER, 1, 21, 3_000, SENT),
        ],
    );
}

#[test]
fn an_event_is_sent_when_it_becomes_public_enters_a_topic_or_is_shown_again() {
    let shown =
        |first, names: &[&str]| Previous::Hidden { first, shown_in: of_topics(names).topics };
    for (topics, entered, previous, expected) in [
        (&[][..], None, Previous::None, SENT),
        (&[], Some("cats"), Previous::Same, Err(OtherTopic)),
        (&[], None, Previous::Private(vec![topic("family")]), SENT),
        (&["cats"], Some("cats"), Previous::Same, SENT),
        (&["cats"], Some("dogs"), Previous::None, Err(OtherTopic)),
        (&["cats"], None, Previous::None, Err(OtherTopic)),
        (&["family"], Some("family"), Previous::None, Err(OtherTopic)),
        (&[], None, shown(15, &[]), SENT),
        (&["cats"], None, shown(15, &["dogs", "cats"]), SENT),
        (&["cats"], None, shown(15, &["dogs"]), Err(OtherTopic)),
        (&["cats"], None, shown(5, &["cats"]), Err(BeforeStart)),
    ] {
        let reach = Reach::after(previous, Audience::Public);
        let entry = LogEntry { topic: entered.map(topic), reach, ..entry(CLIENT, 1, 20, 5) };
        assert_eq!(
            result(&stream([Some(of_topics(topics))]), &entry),
            expected,
            "{topics:?} {entry:?}"
        );
    }
}

#[test]
fn an_event_is_kept_back_only_where_it_was_hidden() {
    let kept = || Err(Exclusion::KeptBack(KeptBackCause::Restore));
    for (topics, place, expected) in [
        (&["town"][..], None, kept()),
        (&["town"], Some("town"), kept()),
        (&["town"], Some("cats"), SENT),
        (&[], Some("town"), kept()),
    ] {
        let mut entry = entry(CLIENT, 1, 20, 2_000);
        entry.reach.kept_back.push(super::KeptBack {
            topic: place.map(topic),
            except_urls: Vec::new(),
            cause: KeptBackCause::Restore,
        });
        assert_eq!(
            result(&stream([Some(of_topics(topics))]), &entry),
            expected,
            "{topics:?} {place:?}"
        );
    }
}

#[test]
fn events_are_not_sent_back_to_their_source() {
    let all = stream([Some(SendSettings::default())]);
    check(
        &all,
        &["upstream/s/wss://a", "upstream/t/wss://a", "upstream/s"]
            .map(|own| (own, 1, 20, 2_000, Err(FromRelay))),
    );
    check(&all, &[("upstream/s/wss://b", 1, 20, 2_000, SENT)]);

    let ephemeral = |url: &str| EphemeralEvent {
        event: VerifiedEvent::verify(Author::new(1).sign(NOW, 20_001, &[], "")).unwrap(),
        topics: Vec::new().into(),
        reach: Reach::first(Audience::Public),
        origin: Origin::Upstream { stream: "s".into(), url: url.into() },
    };
    assert!(!last_relay(&all).wants_ephemeral(&ephemeral("wss://a"), NOW));
    assert!(last_relay(&all).wants_ephemeral(&ephemeral("wss://b"), NOW));
}

#[test]
fn private_confidential_and_expired_events_are_not_sent() {
    let all = stream([Some(SendSettings::default())]);
    let note = || entry(CLIENT, 1, 20, 2_000);
    let of = |kind, tags: &[&[&str]]| {
        result(
            &all,
            &LogEntry { event: Arc::new(Author::new(1).sign(2_000, kind, tags, "")), ..note() },
        )
    };

    let private = LogEntry { reach: Reach::first(Audience::Private), ..note() };
    assert_eq!(result(&all, &private), Err(Barred("it is private")));
    for kind in [4, 13, 1_059, 21_059, 24_133, 22_242, 27_235] {
        assert!(matches!(of(kind, &[]), Err(Barred(_))), "{kind}");
    }
    for (kind, tag) in
        [(1, &["-"][..]), (1, &["expiration", "2001"]), (62, &["relay", "wss://relay.example.org"])]
    {
        assert!(matches!(of(kind, &[tag]), Err(Barred(_))), "{tag:?}");
    }
    assert_eq!(of(62, &[&["relay", "ALL_RELAYS"]]), SENT);
}
