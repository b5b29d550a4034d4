//! Tests what an operator does with a filter over time: choices, shadow mode, the log, updates and rollbacks.

use std::fs;

use nostr_gateway_tests::{GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    GATEWAY,
    common::plugin_programs::{SOON, answer, note, write},
    page_forms::Browser,
    private_people::run,
};

#[tokio::test(flavor = "multi_thread")]
async fn choices_survive_an_update_and_its_rollback() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    run(&gateway, "plugin add rate-limit --grant kv").await;
    let file = gateway.data_dir().join("plugins/rate-limit/plugin.toml");
    let manifest = fs::read_to_string(&file).unwrap();
    fs::write(&file, manifest.replacen("\nversion =", "\nversion = '0.0.1' #", 1)).unwrap();
    run(&gateway, "plugin set rate-limit topics=cats,7 on_failure=pass time_ms=77").await;
    gateway
        .command(&["plugin", "set", "rate-limit", "time_ms=0"])
        .await
        .assert_fails(2, &["nothing was changed"]);
    for (command, is_outdated) in [("update", false), ("rollback rate-limit", true)] {
        run(&gateway, &format!("plugin {command}")).await;
        assert_eq!(run(&gateway, "status").await.contains("outdated"), is_outdated);
        let shown = gateway.command(&["plugin", "show", "rate-limit", "--json"]).await.json();
        let chosen =
            json!([shown["applies_to"]["topics"], shown["on_failure"], shown["limits"]["time_ms"]]);
        assert_eq!(chosen, json!([["cats", "7"], "pass", 77]));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn a_program_keeps_its_files_and_its_log_can_be_replayed() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let (source, installed) =
        (gateway.data_dir().join("source"), gateway.data_dir().join("plugins/policy"));
    let add = async |order: u8, flag: &str| {
        write(&source, "policy", "policy.py", &format!("order = {order}"));
        for name in ["edited.txt", "untouched.txt"] {
            fs::write(source.join(name), order.to_string()).unwrap();
        }
        run(&gateway, &format!("plugin add {} --grant program {flag}", source.display())).await
    };
    add(1, "--shadow").await;
    let mut client = RawClient::connect(&gateway.url()).await;
    for _ in 0..100 {
        assert!(answer(&mut client, "reject:no").await.0);
    }
    client
        .publish_accepted(&events::event(
            &Keys::generate(),
            4,
            "reject:no",
            &[&["p", &note("").pubkey.to_hex()]],
            events::now(),
        ))
        .await;
    assert_eq!(run(&gateway, "plugin log policy").await.matches("would reject").count(), 101);
    let page = Browser::sign_in(&gateway)
        .await
        .run(json!({ "command": "plugin_log", "id": "policy" }))
        .await;
    assert_eq!(page["entries"].as_array().unwrap().len(), 100, "all but the direct message");

    run(&gateway, "plugin set policy shadow=false").await;
    add(2, "--shadow").await;
    for (content, is_accepted) in
        [("reject:no", false), ("exit", false), ("exit", false), ("exit", false), ("good", true)]
    {
        assert_eq!(answer(&mut client, content).await.0, is_accepted, "{content}");
    }
    assert!(run(&gateway, "plugin log policy-shadow").await.contains("would reject"));
    fs::write(
        source.join("events.jsonl"),
        run(&gateway, "plugin log policy --failed --events").await,
    )
    .unwrap();
    let test = ["plugin", "test", source.to_str().unwrap(), "--grant", "program"];
    gateway.command(&test[..3]).await.assert_fails(1, &["--grant program"]);
    assert!(gateway.command(&test).await.stdout.contains("3 calls failed"));

    let names = ["edited.txt", "state.db", "untouched.txt"].map(|name| installed.join(name));
    names[..2].iter().for_each(|file| fs::write(file, "own").unwrap());
    let contents = || names.clone().map(|file| fs::read_to_string(file).unwrap());
    assert!(add(2, "--replace").await.contains("removed policy-shadow"));
    assert_eq!(contents(), ["own", "own", "2"]);
    assert_eq!(gateway.command(&["plugin", "show", "policy", "--json"]).await.json()["order"], 2);
    run(&gateway, "plugin rollback policy").await;
    assert_eq!(contents(), ["own", "own", "1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_setting_comes_with_its_version_and_goes_with_the_rollback() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let source = gateway.data_dir().join("source");
    fs::create_dir(&source).unwrap();
    fs::write(source.join("a.wasm"), include_bytes!("../../../plugins/rate-limit/rate-limit.wasm"))
        .unwrap();
    let manifest = "id = 'policy'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'a.wasm'\n\
                    capabilities = ['log', 'config', 'kv']";
    let new = "exempt_kinds = [2]\nexempt_authors = []";
    for (config, add) in [("exempt_kinds = [1]", "add"), (new, "add --replace")] {
        fs::write(source.join("plugin.toml"), format!("{manifest}\n[config]\n{config}")).unwrap();
        run(&gateway, &format!("plugin {add} {} --grant kv", source.display())).await;
    }
    let settings = async || {
        gateway.command(&["plugin", "config", "policy", "--json"]).await.json()["values"].take()
    };
    assert_eq!(settings().await, json!({"exempt_kinds": [1], "exempt_authors": []}));
    run(&gateway, "plugin rollback policy").await;
    assert_eq!(settings().await, json!({"exempt_kinds": [1]}));
    run(&gateway, "plugin rollback policy").await;
    assert_eq!(settings().await, json!({"exempt_kinds": [1], "exempt_authors": []}));
}

#[tokio::test(flavor = "multi_thread")]
async fn reposts_are_hidden_and_shown_with_their_original() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let (mut client, original) = (RawClient::connect(&gateway.url()).await, note("rude"));
    let id = original.id.to_hex();
    let repost = || events::event(&Keys::generate(), 6, "", &[&["e", &id]], events::now());
    client.publish_accepted(&original).await;
    client.publish_accepted(&repost()).await;
    run(&gateway, &format!("hide {id}")).await;
    client.publish_accepted(&repost()).await;
    assert_eq!(client.stored_ids(&[json!({})]).await.len(), 0);
    run(&gateway, &format!("unhide {id}")).await;
    assert_eq!(client.stored_ids(&[json!({})]).await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn spam_hides_a_wave_except_for_its_first_note_and_followed_authors() {
    let (gateway, owner) =
        (GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await, Keys::generate());
    gateway.add_owner(&owner).await;
    run(&gateway, "plugin add spam --grant kv,lookup,hiding").await;
    let wave = Vec::from_iter((0..8).map(|n| note(&format!("Claim your free tokens today, only the first hundred people win https://ads.example x{n}"))));
    let mut page =
        RawClient::connect_from_page(&gateway.topic_url("town"), "https://client.example").await;
    for copy in &wave {
        page.publish_accepted(copy).await;
    }
    let mut shows = async |count: usize| {
        poll_until("only these are shown", SOON, async || {
            let mut shown = page.stored_ids(&[json!({ "kinds": [1] })]).await;
            shown.sort();
            (shown == events::ids(&wave[..count])).then_some(())
        })
        .await;
    };
    shows(1).await;
    let follows = events::event(&owner, 3, "", &[&["p", &wave[1].pubkey.to_hex()]], events::now());
    RawClient::connect(&gateway.url()).await.publish_accepted(&follows).await;
    shows(2).await;
}
