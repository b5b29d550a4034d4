//! Tests that a condition that is not understood never widens a selection.

use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay, events, poll_until, scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::{TIMEOUT, Table, builder, contents, publish, run, stdout, write_events};

/// Searches with a part that the relay ignores.
const PARTLY_IGNORED: [&str; 4] = ["", " ", "bitcoin:bc1qexample", "apple language:en"];

fn notes() -> [Event; 3] {
    let keys = Keys::generate();
    ["apple pie", "pay bitcoin:bc1qexample", "pear"].map(|text| events::note(&keys, text))
}

async fn with_notes() -> Gateway {
    let gateway = builder().start().await;
    write_events(&gateway, "notes.jsonl", &notes());
    stdout(&gateway, "import notes.jsonl --topic town").await;

    poll_until("the notes are indexed", TIMEOUT, async || {
        (contents(&gateway, r#"scan {"search":"apple"}"#).await == ["apple pie"]).then_some(())
    })
    .await;
    gateway
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_export_and_sync_refuse_searches_and_milliseconds() {
    let (mut gateway, relay) = (with_notes().await, ScriptedRelay::start(Script::default()).await);
    let sync = format!("sync {} --direction up --filter", relay.url());
    let mut filters = Vec::from(PARTLY_IGNORED.map(|search| json!({ "search": search })));
    filters.push(json!({ "kinds": [1], "search": "apple" }));
    filters.push(json!({ "until": (events::now() - 3_600) * 1_000 }));

    let mut table = Table::default();
    for state in ["running", "stopped"] {
        for command in ["export --filter", &sync, "delete --yes"] {
            for filter in &filters {
                let line = format!("{command} '{filter}'");
                table.exits(&format!("{state}: {line}"), &run(&gateway, &line).await, 2, &[]);
            }
        }
        table.equal(&format!("{state}: stored"), contents(&gateway, "export").await.len(), 3);
        table.equal(&format!("{state}: sent"), relay.ids().len(), 0);

        if gateway.is_running() {
            gateway.interrupt().await;
        }
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_export_and_sync_accept_seconds() {
    let (gateway, relay) = (with_notes().await, ScriptedRelay::start(Script::default()).await);
    let old = [events::event(&Keys::generate(), 1, "old", &[], events::now() - 7_200)];
    publish(&gateway, "town", &old).await;
    let filter = json!({ "until": events::now() - 3_600 });

    assert_eq!(contents(&gateway, &format!("export --filter {filter}")).await, ["old"]);

    stdout(&gateway, &format!("sync {} --direction up --filter {filter}", relay.url())).await;
    assert_eq!(relay.ids(), events::ids(&old));

    stdout(&gateway, &format!("delete --yes {filter}")).await;
    assert_eq!(contents(&gateway, "export").await, notes().map(|note| note.content));
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_ignores_no_part_of_a_search() {
    let gateway = with_notes().await;

    // NIP-50 tells relays to ignore extensions in the searches of clients.
    let mut client = RawClient::connect(&gateway.url()).await;
    assert_eq!(client.stored_ids(&[json!({ "search": "apple language:en" })]).await.len(), 1);

    // The matches lie behind more than one page of other events.
    let keys = Keys::generate();
    let address = "bc1qar0srrr7xfkvy5l643lydnw9re59gtzzwf5mdq";
    let older = (0..1_200).map(|n| {
        let text = if n % 590 == 589 { format!("{n} {address}") } else { n.to_string() };
        events::event(&keys, 1, &text, &[], events::now() - 60 - n / 7)
    });
    write_events(&gateway, "older.jsonl", &Vec::from_iter(older));
    stdout(&gateway, "import older.jsonl --topic town").await;

    let mut table = Table::default();
    for (filter, count) in [
        (json!({ "search": "bitcoin:bc1qexample" }), 1),
        (json!({ "search": "apple language:en" }), 0),
        (json!({ "search": address }), 2),
        (json!({ "search": address, "limit": 1 }), 1),
        (json!({ "search": address, "kinds": [7] }), 0),
    ] {
        let line = format!("scan '{filter}'");
        let found = contents(&gateway, &line).await;
        table.equal(&line, found.len(), count);
        table.check(&line, found.iter().all(|text| text.contains("bc1q")), "only matches", &found);
        table.equal(&line, stdout(&gateway, &format!("{line} --count")).await, count.to_string());
    }

    for search in ["", " ", &"apple ".repeat(1_000)] {
        for command in ["scan", "scan --count"] {
            let line = format!("{command} '{}'", json!({ "search": search }));
            table.exits(&line, &run(&gateway, &line).await, 2, &[]);
        }
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sending_stream_with_a_search_is_a_configuration_error() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let show = async |direction: &str, filter: &str| {
        let stream = format!(
            "[[upstream]]\nname = 'news'\nurls = ['{}']\ntopics = ['town']\n\
             direction = '{direction}'\nfilter = {filter}",
            relay.url()
        );
        builder().table(&stream).command(&["config", "show"]).await
    };
    show("down", "{ search = 'apple' }").await.assert_success();
    show("both", "{ kinds = [1] }").await.assert_success();

    let mut table = Table::default();
    for direction in ["up", "both"] {
        for search in PARTLY_IGNORED.into_iter().chain(["apple"]) {
            let result = show(direction, &format!("{{ search = '{search}' }}")).await;
            table.exits(&format!("{direction} {search:?}"), &result, 2, &["search"]);
        }
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_route_with_a_search_selects_only_events_with_its_words() {
    let rows: [(&str, &str, &[&str]); 4] = [
        ("word", "apple", &["apple pie"]),
        ("words", "pie apple", &["apple pie"]),
        ("all-words", "apple pear", &[]),
        ("colon", "bitcoin:bc1qexample", &["pay bitcoin:bc1qexample"]),
    ];
    let mut builder = builder().topics(&rows.map(|(topic, ..)| topic)).share_all();
    for (topic, search, _) in rows {
        builder = builder
            .table(&format!("[[route]]\nfilter = {{ search = '{search}' }}\ntopics = ['{topic}']"));
    }
    let gateway = builder.start().await;

    let mut client = RawClient::connect(&gateway.url()).await;
    for note in notes() {
        client.publish_accepted(&note).await;
    }

    let mut table = Table::default();
    for (topic, search, expected) in rows {
        let export = format!("export --topic {topic}");
        if expected.is_empty() {
            table.exits(search, &run(&gateway, &export).await, 1, &["no stored event"]);
            continue;
        }
        let routed = contents(&gateway, &export).await;
        table.check(search, routed == expected, &format!("{expected:?}"), &routed);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_stream_refuses_a_condition_without_a_value() {
    let gateway = builder().start().await;
    let relay = ScriptedRelay::start(Script::default()).await;

    let mut table = Table::default();
    for direction in ["down", "up"] {
        let filter = json!({ "since": null });
        let line =
            format!("upstream add {} --direction {direction} --filter {filter}", relay.url());
        table.exits(&line, &run(&gateway, &line).await, 2, &["since is null"]);
    }
    table.finish();
}
