//! Tests the HTTP requests and downloads of plugins, against servers on loopback.

use std::fs;

use nostr_gateway_tests::{Gateway, RawClient, WebServer, events, poll_until};
use nostr_sdk::Keys;
use serde_json::json;

use crate::{
    common::plugin_programs::note,
    plugin_jobs::{
        SOON, ask, builder, connect, hold, in_job, install, is_stored, wait_until_stored,
    },
    private_people::run,
};

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_limited_by_host_and_size() {
    let (server, other) = (WebServer::start().await, WebServer::start().await);
    let gateway =
        install(builder(), &["one"], &[&format!("http:{}", server.address)]).start().await;
    let mut client = connect(&gateway).await;
    let (page, foreign) = (server.set("/", "200 OK", "hello"), other.set("/", "200 OK", ""));
    ask(&mut client, &format!("now fetch {page}")).await;
    assert!(server.requests().is_empty(), "`evaluate` cannot send requests");
    assert_eq!(in_job(&mut client, &format!("post {page}")).await, "200 hello");
    let sent = server.requests().concat();
    assert!(
        sent.starts_with("post / ") && sent.contains("x-token: secret") && sent.ends_with("ping"),
        "{sent}"
    );

    // The rest runs while this job hangs.
    client.publish_accepted(&note(&format!("queue fetch {}", server.url("/silent")))).await;
    for (url, expected) in [
        (server.set("/moved", "302 Found\r\nLocation: /", ""), "200 hello"),
        (server.set("/away", &format!("302 Found\r\nLocation: {foreign}"), ""), "Denied"),
        (foreign, "Denied"),
        (server.set("/huge", "200 OK", &"x".repeat(2 << 20)), "Failed"),
        (server.url("/endless"), "Failed"),
    ] {
        let result = in_job(&mut client, &format!("fetch {url}")).await;
        assert!(result.contains(expected), "{url}: {result}");
    }
    assert!(other.requests().is_empty());
}

/// Returns what the fixture learns, and whether it gets a private event and a local one.
async fn learned(gateway: &Gateway, owner: &Keys) -> (Vec<String>, Vec<bool>) {
    let mut client =
        RawClient::try_connect_with(&gateway.topic_url("town"), &[("User-Agent", "app")])
            .await
            .unwrap();
    let (mut answers, mut gets) = (Vec::new(), Vec::new());
    let author = format!("author {}", owner.public_key().to_hex());
    for probe in ["get earlier", "context", "client", "owners", &author] {
        answers.push(ask(&mut client, &format!("now {probe}")).await);
    }
    let cached = events::event(&Keys::generate(), 1, "now get x", &[], events::now() - 9_999);
    for (url, event) in [(gateway.topic_url("den"), note("now get x")), (gateway.url(), cached)] {
        gets.push(!RawClient::connect(&url).await.publish(&event).await.0);
    }
    (answers, gets)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_with_http_learns_nothing_private_unless_granted() {
    let (server, owner) = (WebServer::start().await, Keys::generate());
    let mut gateway = install(builder(), &["one"], &["lookup"]).start().await;
    run(&gateway, "topic create den --private").await;
    gateway.add_owner(&owner).await;
    for topic in ["den", "town"] {
        RawClient::connect(&gateway.topic_url(topic))
            .await
            .publish_accepted(&events::note(&owner, topic))
            .await;
    }
    ask(&mut connect(&gateway).await, "now set earlier secret").await;
    let everything = learned(&gateway, &owner).await;
    assert_eq!(everything.0[..4], ["secret", "Some(\"127.0.0.1\") []", "None Some(\"app\")", "1"]);
    assert!(everything.0[4].ends_with("Ok(2) Ok(2) true"), "{everything:?}");
    assert_eq!(everything.1, [true, true]);

    gateway.interrupt().await;
    let mut gateway =
        gateway.restart_with(|builder| install(builder, &["one"], &["lookup", "http"])).await;
    let (answers, gets) = learned(&gateway, &owner).await;
    assert_eq!(answers, ["none", "None []", "None None", "0", "Ok(1) Ok(1) Ok(1) false"]);
    assert_eq!(gets, [false, false]);
    let page = server.set("/", "200 OK", "");
    for url in [page.replace("127.0.0.1", "localhost"), page] {
        let result = in_job(&mut connect(&gateway).await, &format!("fetch {url}")).await;
        assert!(result.contains("Denied") && server.requests().is_empty(), "{url}: {result}");
    }
    // Denied requests use up the rate, too.
    let (mut client, mut sent) = (connect(&gateway).await, 1);
    while !in_job(&mut client, &format!("fetch {}", server.url(&format!("/{sent}"))))
        .await
        .contains("RateLimited")
    {
        sent += 1;
        assert!(sent < 500, "the rate is not limited");
    }
    assert!(sent >= 20, "{sent}");

    gateway.interrupt().await;
    let gateway = gateway
        .restart_with(|builder| install(builder, &["one"], &["lookup", "http", "private-data"]))
        .await;
    assert_eq!(learned(&gateway, &owner).await, everything);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_blocklist_keeps_its_last_good_list_across_a_restart() {
    let (server, spammer) = (WebServer::start().await, Keys::generate());
    let mut lines = Vec::from_iter((0..10_000_u64).map(|n| format!("{:064x}", n.reverse_bits())));
    lines.extend([spammer.public_key().to_hex(), "casino".to_owned()]);
    let config = format!("lists = ['{}']", server.set("/list", "200 OK", &lines.join("\r\n")));
    let mut gateway =
        builder().install_shipped_plugin("blocklist", &config, &["downloads"]).start().await;
    gateway.log_line(SOON, |line| line.contains("uses a new copy")).await;
    connect(&gateway).await.publish_rejected(&note("casino"), "blocked").await;

    server.set("/list", "200 OK", "<html>\nsorry\n</html>");
    for _ in 0..2 {
        gateway.interrupt().await;
        gateway = gateway.restart().await;
        gateway.log_line(SOON, |line| line.contains("the file is a web page")).await;
        let mut client = connect(&gateway).await;
        client.publish_rejected(&events::note(&spammer, "hello"), "blocked").await;
        client.publish_accepted(&note("sorry")).await;
    }
    assert!(!run(&gateway, "status").await.contains("never been downloaded"));

    run(&gateway, "plugin add blocklist --shadow").await;
    run(&gateway, "plugin disable blocklist").await;
    connect(&gateway).await.publish_accepted(&note("casino")).await;
    let shadow = gateway.command(&["plugin", "show", "blocklist-shadow", "--json"]).await.json();
    assert_eq!(shadow["calls"]["reject"], 1, "it has the live version's list: {shadow}");

    let broken = server.set("/new", "500 Internal Server Error", "");
    run(&gateway, &format!("plugin config blocklist-shadow lists={broken}")).await;
    poll_until("the status names the missing file", SOON, async || {
        run(&gateway, "status").await.contains("a file has never been downloaded").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nip05_admits_only_the_owner_of_a_name() {
    let (proxy, alice, impostor) = (WebServer::start().await, Keys::generate(), Keys::generate());
    let names = json!({"names": {"alice": alice.public_key().to_hex()}});
    proxy.set("/.well-known/nostr.json?name=alice", "200 OK", &names.to_string());
    let builder = builder().install_shipped_plugin("nip05", "", &["kv", "lookup", "http"]);
    let ca_file = builder.data_dir().join("ca.pem");
    fs::write(&ca_file, &proxy.certificate).unwrap();
    let gateway = builder
        .set("upstream_tls", "ca_file", &format!("'{}'", ca_file.display()))
        .set("upstream_proxy", "url", &format!("'{}'", proxy.url("")))
        .env("no_proxy", "localhost")
        .start()
        .await;
    let mut client = connect(&gateway).await;
    let [real, fake] = [&alice, &impostor]
        .map(|keys| events::event(keys, 0, r#"{"nip05":"alice@example.com"}"#, &[], events::now()));
    let early = events::note(&alice, "before the profile");
    for event in [&early, &fake, &real] {
        hold(&mut client, event).await;
    }
    wait_until_stored(&mut client, &real).await;
    wait_until_stored(&mut client, &early).await;
    client.publish_accepted(&events::note(&alice, "without waiting")).await;
    poll_until("the refusal", SOON, async || {
        client
            .publish(&events::note(&impostor, "hello"))
            .await
            .1
            .contains("verified name")
            .then_some(())
    })
    .await;
    assert!(!is_stored(&mut client, &fake).await);

    proxy.set("/.well-known/nostr.json?name=bob", "200 OK", &" ".repeat(2 << 20));
    let content = r#"{"nip05":"bob@example.com"}"#;
    let bob = events::event(&Keys::generate(), 0, content, &[], events::now());
    poll_until("a large file is named as the cause", SOON, async || {
        client.publish(&bob).await.1.contains("more than 1 MiB").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deferred_event_is_checked_before_it_is_shared() {
    let gateway =
        install(builder().set("topics", "default", "['town']"), &["one"], &["http"]).start().await;
    let first = note("now get x");
    RawClient::connect(&gateway.url()).await.publish_accepted(&first).await;
    poll_until("it stays local", SOON, async || {
        let place = gateway.command(&["where", &first.id.to_hex(), "--json"]).await.json();
        (place["local"]["reason"] == "filtered").then_some(())
    })
    .await;
    assert!(!is_stored(&mut connect(&gateway).await, &first).await);
}
