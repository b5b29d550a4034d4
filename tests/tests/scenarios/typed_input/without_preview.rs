//! Tests mistakes for which no dry run exists: edits of the file, flags of `run`, hashtags and secret keys.

use std::fs;

use nostr_gateway_tests::{RawClient, ScriptedRelay, events, scripted::Script};
use nostr_sdk::Keys;

use super::{TIMEOUT, Table, builder, publish, run, stdout};

#[tokio::test(flavor = "multi_thread")]
async fn a_start_says_what_the_configuration_deletes_and_publishes() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let builder = builder()
        .env("RUST_LOG", "info")
        .set("topics", "default", "['town']")
        .table("[[retention]]\nmax_bytes = '500kB'")
        .argument(&format!("--upstream={}", relay.url()));

    let gateway = builder.spawn();
    for said in [
        "retention[0] deletes events for good: beyond 500.0 kB, in any topic or none, also private",
        "the whole past; they are shared in the public topic town",
    ] {
        gateway.stderr_line(TIMEOUT, |line| line.contains(said)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_says_what_the_configuration_deletes_and_publishes() {
    let gateway = builder().start().await;
    let relay = ScriptedRelay::start(Script::default()).await;
    stdout(
        &gateway,
        &format!("upstream add {}/?token=secret --topic town --history all", relay.url()),
    )
    .await;

    let text = fs::read_to_string(gateway.config_file()).unwrap().replace(r#""down""#, "'both'");
    fs::write(gateway.config_file(), text + "[[retention]]\nmax_age_s = 90\n").unwrap();
    let reloaded = run(&gateway, "config reload").await;

    let sending = format!(
        "sends to {} all events, in the public topic town: new ones, and the whole past",
        relay.url()
    );
    let mut table = Table::default();
    table.exits(
        "reload",
        &reloaded,
        0,
        &[&sending, "deletes events for good", "is only 90 seconds"],
    );
    table.check("reload", !reloaded.stderr.contains("secret"), "no token", &reloaded);
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_hashtag_of_a_private_topic_causes_a_warning_only_for_its_readers() {
    let gateway = builder().set("topics", "default", "['town']").start().await;
    stdout(&gateway, "topic create den --private").await;
    let tagged = || events::event(&Keys::generate(), 1, "hi", &[&["t", "den"]], events::now());

    let warning =
        "warning: this event is public; a hashtag does not send it to the private topic den";
    let mut local = RawClient::connect(&gateway.url()).await;
    assert_eq!(local.publish(&tagged()).await, (true, warning.to_owned()));

    let inside = RawClient::connect(&gateway.topic_url("den")).await;
    let page =
        RawClient::connect_from_page(&gateway.topic_url("town"), "https://other.example").await;
    for mut client in [inside, page] {
        assert_eq!(client.publish(&tagged()).await, (true, String::new()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_key_of_a_known_user_is_not_taken_for_a_public_one() {
    let gateway = builder().start().await;
    let relay = ScriptedRelay::start(Script::default()).await;
    let [owner, author] = [Keys::generate(), Keys::generate()];
    gateway.add_owner(&owner).await;
    publish(&gateway, "town", &[events::note(&author, "hello")]).await;
    let config = fs::read_to_string(gateway.config_file()).unwrap();

    let mut table = Table::default();
    for secret in [owner, author].map(|keys| keys.secret_key().to_secret_hex()) {
        for command in [
            "timeline on KEY --relay URL",
            "upstream add URL --follow KEY",
            "owner bring KEY URL",
            "owner add KEY",
            "phone on KEY",
        ] {
            let line = command.replace("KEY", &secret).replace("URL", &relay.url());
            table.exits(command, &run(&gateway, &line).await, 2, &["a secret key"]);
        }

        let audit = fs::read_to_string(gateway.data_dir().join("audit.jsonl")).unwrap();
        table.check("audit", !audit.contains(&secret), "no secret key", &audit);
    }
    table.equal("the file", fs::read_to_string(gateway.config_file()).unwrap(), config);
    table.finish();
}
