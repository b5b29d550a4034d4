//! Tests what senders save.

use nostr_gateway_pipeline::{
    EventWriter, Origin, Removal, StreamRelay,
    sending::{
        Answers, DropCause, DropState, DroppedEvent, Moment, SendSettings, SendStore, SendingStream,
    },
};
use nostr_gateway_protocol::{EventId, Filter, test_events::Author};
use nostr_gateway_sys::tasks;

use super::{open, topic, write, write_from};
use crate::sending::owed::oldest_unconfirmed;

fn relay(stream: &str) -> StreamRelay {
    StreamRelay { stream: stream.into(), url: "wss://a".into() }
}

#[tokio::test]
async fn saving_a_stream_does_not_move_the_cursor_of_its_sender() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let filter = Filter::parse(r##"{"kinds":[1],"#t":["cats"],"since":5}"##).unwrap();
    let settings = SendSettings { filter, history_s: u64::MAX, ..SendSettings::default() };
    let mut stream = SendingStream { name: "s".into(), ..SendingStream::default() };
    stream.configure(vec!["wss://a".into()], settings, true, Moment { seq: 3, time: 1_000 });
    store.save_streams(vec![stream.clone()]).await.unwrap();

    let mut ahead = stream.clone();
    let cursor = ahead.cursors.get_mut("wss://a").unwrap();
    cursor.seq = 6;
    store.save_answers(relay("s"), Some(*cursor), Answers::default()).await.unwrap();
    store.save_streams(vec![stream]).await.unwrap();
    assert_eq!(store.sending_streams().await.unwrap(), [ahead]);
}

#[tokio::test]
async fn dropped_events_stay_until_the_relay_has_them_or_they_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;

    // The others stand for events that a restore has not brought back.
    let note = |n| Author::new(1).verified(n, 1, &[], "");
    for n in 49..53 {
        write(&store, &note(n), &[]).await;
    }
    let id = |n: u64| match n {
        49..53 => note(n).id,
        _ => EventId(n.to_be_bytes().repeat(4).try_into().unwrap()),
    };
    let event = |n| DroppedEvent {
        url: "wss://a".into(),
        id: id(n),
        at: n,
        reason: "x".repeat(300),
        cause: DropCause::Failed,
    };
    let answers = Answers { dropped: (0..10_050).map(event).collect(), accepted: Vec::new() };
    store.save_answers(relay("s"), None, answers).await.unwrap();

    let listed = store.dropped("s".into()).await.unwrap();
    assert!(listed.iter().map(|event| event.at).eq((9_950..10_050).rev()));
    assert_eq!(listed[0].reason.len(), 200);

    let answers = Answers { dropped: Vec::new(), accepted: vec![id(50)] };
    store.save_answers(relay("sync"), None, answers).await.unwrap();
    let [summary] = &store.drop_summaries().await.unwrap()[..] else { panic!() };
    assert_eq!((summary.events, summary.oldest.at), (3, 49));

    let remover = store.clone();
    let removal = Removal::Events(vec![id(49)]);
    tasks::blocking(move || remover.remove(removal)).await.unwrap().unwrap();
    assert_eq!(store.dropped_event(relay("s"), id(49)).await.unwrap(), None);
    assert_eq!(store.dropped_ids(relay("s"), DropState::Open).await.unwrap(), [id(51), id(52)]);

    store.resolve_dropped("s".into(), DropCause::Failed, DropState::Retry).await.unwrap();
    assert!(store.drop_summaries().await.unwrap().is_empty());
    assert_eq!(store.dropped_ids(relay("s"), DropState::Retry).await.unwrap().len(), 10_048);
}

#[tokio::test]
async fn a_reconciliation_of_recent_events_confirms_no_older_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    for created_at in [2_000, 1_000, 2_001] {
        write(&store, &Author::new(1).verified(created_at, 1, &[], ""), &["a", "b"]).await;
    }

    for name in ["a", "b"] {
        for (seq, since, owed) in [(0, 0, 3), (6, 1_500, 2), (6, 0, 0)] {
            store.confirm_topic(topic(name), seq, since);
            store.change(|_| Ok(0)).await.unwrap();
            assert_eq!(store.unconfirmed_in_topic(topic(name), 9).await.unwrap().len(), owed);
        }
    }
}

#[tokio::test]
async fn the_oldest_owed_event_is_found_in_each_of_its_topics() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    for name in ["a", "b"] {
        for created_at in [500, 2_000, 1_000] {
            write(&store, &Author::new(1).verified(created_at, 1, &[], ""), &[name]).await;
        }
    }

    let database = crate::database::open::reader(&dir.path().join("gateway.db")).unwrap();
    for (name, confirmed, before, oldest) in [
        ("a", 0, 3_000, Some(500)),
        ("a", 1, 3_000, Some(1_000)),
        ("a", 1, 1_000, None),
        ("a", 3, 3_000, None),
        ("b", 4, 3_000, Some(1_000)),
        ("b", 6, 3_000, None),
    ] {
        store.confirm_topic(topic(name), confirmed, 0);
        store.change(|_| Ok(0)).await.unwrap();
        assert_eq!(oldest_unconfirmed(&database, &topic(name), before).unwrap(), oldest);
    }
}

#[tokio::test]
async fn a_stream_with_context_owes_answers_to_what_it_selects_or_has_received() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let filter = Filter::parse(r##"{"#t":["cats"]}"##).unwrap();
    let settings = SendSettings { filter, context: true, ..SendSettings::default() };
    let mut stream = SendingStream { name: "s".into(), ..SendingStream::default() };
    stream.configure(vec!["wss://a".into()], settings, true, Moment::default());
    store.save_streams(vec![stream]).await.unwrap();

    let author = Author::new(1);
    let note = |word: &str| author.verified(10, 1, &[&["t", word]], "");
    write(&store, &note("cats"), &[]).await;
    write(&store, &note("dogs"), &[]).await;
    let origin = Origin::Upstream { stream: "s".into(), url: "wss://a".into() };
    write_from(&store, &note("received"), &[], false, origin).await;

    for (name, target, owed) in [
        ("e", note("cats").id.to_string(), 1),
        ("e", note("received").id.to_string(), 1),
        ("e", note("dogs").id.to_string(), 0),
        ("e", note("unknown").id.to_string(), 0),
        // Only the sender looks up addresses.
        ("a", format!("30023:{}:article", author.pubkey()), 1),
    ] {
        let reaction = Author::new(2).verified(20, 7, &[&[name, &target]], "+");
        write(&store, &reaction, &[]).await;
        assert_eq!(store.count_owed(vec![reaction.id]).await.unwrap(), owed, "{name} {target}");
    }
    store.close().await;
}

/// What a stream fetches again without this plugin must then be kept back by its time.
#[tokio::test]
async fn a_plugin_is_marked_when_a_change_of_rules_drops_one_of_its_rejections() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(&dir).await;
    let rejections = "INSERT INTO kept_back (number, item, place, plugin) \
        VALUES (1, randomblob(32), '', 'early'), (100001, randomblob(32), '', 'late')";
    store.change(move |connection| connection.execute(rejections, [])).await.unwrap();

    let scopes = ["early", "late"].map(|plugin| (plugin.to_owned(), String::new()));
    let blocking = store.clone();
    tasks::blocking(move || blocking.set_rules_fingerprint(7, scopes.into()))
        .await
        .unwrap()
        .unwrap();

    let sql = "SELECT name FROM state WHERE name GLOB 'forgotten/*'";
    let marked: Vec<String> = store.select(sql, (), |row| row.get(0)).await.unwrap();
    assert_eq!(marked, ["forgotten/early"]);
}
