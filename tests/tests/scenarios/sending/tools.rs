//! Tests what `sync` leaves out, what an export with its import keeps back, and the preview of an edit.

use std::fs;

use nostr_gateway_tests::{Gateway, ScriptedRelay, events};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use super::support::{
    DAY_S, arrives, assert_says, bridge, builder, note, publish, relay, release, run,
    wait_until_visible,
};

async fn sync_up(gateway: &Gateway, relay: &ScriptedRelay) -> Value {
    gateway.command_after_edit(&["sync", &relay.url(), "--direction", "up", "--json"]).await.json()
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_counts_what_it_leaves_out_by_cause() {
    let (relay, mut gateway) = (relay().await, builder("A").start().await);

    // With a private topic, these would be private for two seconds.
    for _ in 0..3 {
        let copy = events::event(&Keys::generate(), 1, "local", &[], events::now() - DAY_S);
        publish(&gateway.url(), &copy).await;
    }
    run(&gateway, "topic create den --private").await;
    let [public, hidden] = ["public", "hidden"].map(note);
    for event in [&public, &hidden] {
        publish(&gateway.topic_url("town"), event).await;
    }
    run(&gateway, &format!("hide {}", hidden.id)).await;
    for _ in 0..2 {
        publish(&gateway.topic_url("den"), &note("private")).await;
    }

    let running = sync_up(&gateway, &relay).await;
    gateway.interrupt().await;
    let stopped = sync_up(&gateway, &relay).await;
    assert_eq!(relay.ids(), events::ids([&public]));
    for reply in [running, stopped] {
        let counts = ["hidden", "private", "local"].map(|cause| &reply["left_out"][cause]);
        assert_eq!(json!(counts), json!([1, 2, 3]), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_prints_the_command_that_sends_the_owners_history() {
    let (old, new, owner) = (relay().await, relay().await, Keys::generate());
    let own = [1, 2, 3].map(|days| events::event(&owner, 1, "", &[], events::now() - days * DAY_S));
    let key = owner.public_key().to_hex();
    let mention = events::event(&Keys::generate(), 1, "", &[&["p", &key]], events::now() - DAY_S);
    own.iter().chain([&mention]).for_each(|event| old.store(event));
    let gateway = builder("A").start().await;
    run(&gateway, &format!("owner bring {key} {}", old.url())).await;

    let output = run(&gateway, &format!("sync {} --direction up", new.url())).await;
    assert!(new.ids().is_empty());
    assert_says(&output, "nostr-gateway sync ");
    let (_, printed) = output.split_once("nostr-gateway sync ").unwrap();
    let arguments = printed.split(['`', '\n']).next().unwrap().replace('\'', "");
    run(&gateway, &format!("sync {arguments}")).await;
    assert_eq!(new.ids(), events::ids(&own));
}

/// Imports another gateway's export. Returns its visible and its hidden note, and the output.
/// With `is_of_owner`, the hidden note's author has become an owner of both gateways.
async fn import_with_hidden_note(gateway: &Gateway, is_of_owner: bool) -> ([Event; 2], String) {
    let (source, notes) = (builder("source").start().await, ["visible", "hidden"].map(note));
    for event in &notes {
        publish(&source.topic_url("town"), event).await;
    }
    run(&source, &format!("hide {}", notes[1].id)).await;
    if is_of_owner {
        for gateway in [&source, gateway] {
            run(gateway, &format!("owner add {}", notes[1].pubkey)).await;
        }
    }

    let export = source.command(&["export"]).await.stdout;
    fs::write(gateway.config_file().with_file_name("events.jsonl"), export).unwrap();
    (notes, run(gateway, "import events.jsonl").await)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_keeps_hidden_events_back_until_they_are_released() {
    for (is_stopped, is_of_owner) in [(false, false), (true, false), (false, true)] {
        let (relay, marker) = (relay().await, note("marker"));
        let mut gateway = builder("A").table(&bridge(&relay.url())).start().await;
        if is_stopped {
            gateway.interrupt().await;
        }
        let ([visible, hidden], output) = import_with_hidden_note(&gateway, is_of_owner).await;
        if is_stopped {
            gateway = gateway.restart().await;
        }

        wait_until_visible(&gateway.topic_url("town"), &hidden, is_of_owner).await;
        arrives(&relay, &visible).await;
        publish(&gateway.topic_url("town"), &marker).await;
        arrives(&relay, &marker).await;
        assert_eq!(relay.ids(), events::ids([&visible, &marker]));

        release(&gateway, &output, "--import").await;
        arrives(&relay, &hidden).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_leaves_out_what_is_kept_back() {
    let (relay, gateway) = (relay().await, builder("A").start().await);
    let (notes, _) = import_with_hidden_note(&gateway, false).await;
    let shown = note("hidden by a plugin that this gateway lacks");
    let mut line = json!(shown);
    line[r#"gateway_kept_back=[{"plugin":"moderators"}]"#] = Value::Null;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, line.to_string()).unwrap();
    run(&gateway, &format!("import {}", file.path().display())).await;

    let reply = sync_up(&gateway, &relay).await;
    assert_eq!(relay.ids(), events::ids(&notes[..1]));
    assert_eq!(["hidden", "kept_back"].map(|cause| &reply["left_out"][cause]), [1, 1], "{reply}");

    run(&gateway, "upstream release --import").await;
    sync_up(&gateway, &relay).await;
    assert_eq!(relay.ids(), events::ids(notes.iter().chain([&shown])));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_of_an_edit_changes_nothing() {
    let (relay, ours) = (relay().await, note("ours"));
    let gateway = builder("A").table(&bridge(&relay.url())).start().await;
    let before = fs::read_to_string(gateway.config_file()).unwrap();
    run(&gateway, "upstream edit bridge --direction down --dry-run").await;

    assert_eq!(fs::read_to_string(gateway.config_file()).unwrap(), before);
    publish(&gateway.topic_url("town"), &ours).await;
    arrives(&relay, &ours).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_and_where_name_what_keeps_a_stream_from_sending() {
    let (old, new, ours) = (relay().await, relay().await, note("ours"));
    let gateway = builder("A").start().await;
    run(&gateway, "topic join garden").await;
    run(&gateway, &format!("upstream add {} --name out --direction up --topic garden", old.url()))
        .await;
    run(&gateway, "upstream pause out").await;
    publish(&gateway.topic_url("garden"), &ours).await;
    let check = async |waiting: &str, located: &str| {
        assert_says(&run(&gateway, "waiting").await, waiting);
        assert_says(&run(&gateway, &format!("where {}", ours.id)).await, located);
    };

    run(&gateway, "upstream edit out --kinds 7").await;
    check("your decision", "no longer selects it").await;

    run(&gateway, "upstream edit out --kinds 1").await;
    run(&gateway, &format!("upstream edit out --direction down --url {}", new.url())).await;
    check("which only receives now", &format!("{}: not sent: it is pending", new.url())).await;

    run(&gateway, "upstream edit out --direction up").await;
    run(&gateway, "upstream resume out").await;
    arrives(&new, &ours).await;
    assert!(old.ids().is_empty());
}
