//! Tests that filters and retention spare the reports and lists that shipped plugins use, and that a missing list
//! is a problem.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient,
    events::{self, event, note, now},
    poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

const FOLLOW_LIST: u16 = 3;
const MUTE_LIST: u16 = 10_000;
const DAY_S: u64 = 86_400;

fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

async fn connect(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.topic_url("town")).await
}

async fn publish(gateway: &Gateway, events: impl IntoIterator<Item = &Event>) {
    let mut client = connect(gateway).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

fn builder() -> GatewayBuilder {
    // Generous, because the machine may be busy and time limits are not tested here.
    GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).set("plugins", "budget_ms", "5000")
}

async fn choose(gateway: &Gateway, flag: &str, moderator: &Keys) {
    gateway.command(&["topic", "moderators", "town", flag, &hex(moderator)]).await.assert_success();
}

fn report(author: &Keys, comment: &str, target: &Event) -> Event {
    let (id, key) = (target.id.to_hex(), target.pubkey.to_hex());
    event(author, 1_984, comment, &[&["e", &id, "spam"], &["p", &key]], now())
}

fn list(author: &Keys, kind: u16, entry: &Keys, age_days: u64) -> Event {
    event(author, kind, "", &[&["p", &hex(entry)]], now() - age_days * DAY_S)
}

async fn count(client: &mut RawClient, events: impl IntoIterator<Item = &Event>) -> u64 {
    client.count(&[json!({"ids": events::ids(events)})]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn blocklist_accepts_the_report_of_a_moderator_with_any_comment() {
    let [moderator, blocked_moderator, curator, allowed, stranger] =
        [(); 5].map(|()| Keys::generate());
    let config = format!(
        "authors = [{:?}]\nwords = ['casino']\npatterns = ['lo+ttery']\nmute_lists = [{:?}]",
        hex(&blocked_moderator),
        hex(&curator)
    );
    let mut gateway =
        builder().install_shipped_plugin("blocklist", &config, &["lookup"]).start().await;
    choose(&gateway, "--add", &moderator).await;
    choose(&gateway, "--add", &blocked_moderator).await;
    gateway.command(&["allow", &hex(&allowed)]).await.assert_success();

    // The restart applies the mute list without waiting for a refresh.
    publish(&gateway, [&event(&curator, MUTE_LIST, "", &[&["word", "pills"]], now())]).await;
    assert!(gateway.interrupt().await.success());
    let gateway = gateway.restart().await;
    let mut client = connect(&gateway).await;

    let comments = ["casino spam", "loottery spam", "pills spam"];
    let target = note(&stranger, "harmless");
    client.publish_rejected(&report(&blocked_moderator, "advertising", &target), "blocked").await;
    for comment in comments {
        client.publish_rejected(&note(&moderator, comment), "blocked").await;
        for author in [&stranger, &allowed] {
            client.publish_rejected(&report(author, comment, &target), "blocked").await;
        }
    }

    for comment in ["advertising"].into_iter().chain(comments) {
        let spam = note(&Keys::generate(), "c4sino");
        client.publish_accepted(&spam).await;
        let (is_accepted, message) = client.publish(&report(&moderator, comment, &spam)).await;
        assert!(is_accepted, "{comment}: {message}");
        poll_until("the reported note is hidden", SOON, async || {
            (count(&mut client, [&spam]).await == 0).then_some(())
        })
        .await;
    }

    choose(&gateway, "--remove", &moderator).await;
    poll_until("the former moderator's report is refused", SOON, async || {
        let report = report(&moderator, "casino spam", &note(&Keys::generate(), "c4sino"));
        (!client.publish(&report).await.0).then_some(())
    })
    .await;
}

/// Lists that are older than a day.
struct Lists {
    /// Those that a plugin uses, each with a description. They are the oldest, so a rule reaches them first.
    used: Vec<(&'static str, Event)>,
    unused: Vec<Event>,
}

/// Starts a gateway with the three plugins that use lists. The returned lists are not published yet.
async fn start_with_plugins(builder: GatewayBuilder) -> (Gateway, Lists) {
    let [curator, moderator, root, friend, owner, owners_friend, distant, muted] =
        [(); 8].map(|()| Keys::generate());
    let trust = format!("roots = [{:?}]\nexempt_kinds = [3, 10000]\nrefresh_s = 10", hex(&root));
    let gateway = builder
        .set("relay", "owners", &format!("[{:?}]", hex(&owner)))
        .install_shipped_plugin(
            "blocklist",
            &format!("mute_lists = [{:?}]", hex(&curator)),
            &["lookup"],
        )
        .install_shipped_plugin("web-of-trust", &trust, &["lookup"])
        .start()
        .await;
    choose(&gateway, "--add", &moderator).await;

    let used = vec![
        ("the moderator's mutes", list(&moderator, MUTE_LIST, &muted, 3)),
        ("the owner's follows", list(&owner, FOLLOW_LIST, &owners_friend, 3)),
        ("the blocklist's mutes", list(&curator, MUTE_LIST, &muted, 3)),
        ("the root's follows", list(&root, FOLLOW_LIST, &friend, 3)),
        ("the follows of the root's friend", list(&friend, FOLLOW_LIST, &distant, 3)),
        ("the follows of the owner's friend", list(&owners_friend, FOLLOW_LIST, &distant, 3)),
    ];
    let unused = [
        (&distant, MUTE_LIST),
        (&root, MUTE_LIST),
        (&distant, FOLLOW_LIST),
        (&curator, FOLLOW_LIST),
    ];
    let unused = unused.map(|(author, kind)| list(author, kind, &Keys::generate(), 2)).to_vec();
    (gateway, Lists { used, unused })
}

/// Checks that a new rule, which covers these kinds, removes only the unused lists.
async fn assert_removes_only_unused(rule: &str, kinds: &[u16]) {
    let (mut gateway, Lists { used, mut unused }) = start_with_plugins(builder()).await;
    unused.retain(|list| kinds.contains(&list.kind.as_u16()));
    // It fills a limit of one event.
    let newest = list(&Keys::generate(), MUTE_LIST, &Keys::generate(), 0);
    publish(&gateway, used.iter().map(|(_, list)| list).chain(&unused).chain([&newest])).await;

    assert!(gateway.interrupt().await.success());
    let gateway =
        gateway.restart_with(|builder| builder.table(&format!("[[retention]]\n{rule}"))).await;
    let mut client = connect(&gateway).await;
    poll_until("the unused lists are removed", SOON, async || {
        (count(&mut client, &unused).await == 0).then_some(())
    })
    .await;

    let stored = client.stored_ids(&[json!({})]).await;
    let removed = used.iter().filter(|(_, list)| !stored.contains(&list.id.to_hex()));
    let removed = Vec::from_iter(removed.map(|(what, _)| what));
    assert!(removed.is_empty(), "removed: {removed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_without_kinds_removes_only_unused_lists() {
    assert_removes_only_unused("max_age_s = 86400", &[MUTE_LIST]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_with_kinds_removes_only_unused_lists() {
    assert_removes_only_unused("kinds = [3, 10000]\nmax_age_s = 86400", &[FOLLOW_LIST, MUTE_LIST])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_by_number_in_a_topic_removes_only_unused_lists() {
    let rule = "topic = 'town'\nkinds = [3, 10000]\nmax_events = 1";
    assert_removes_only_unused(rule, &[FOLLOW_LIST, MUTE_LIST]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_refuses_only_unused_lists_as_too_old() {
    let builder = builder()
        .table("[[retention]]\nmax_age_s = 86400")
        .table("[[retention]]\nkinds = [3, 10000]\nmax_age_s = 86400");
    let (gateway, Lists { used, unused }) = start_with_plugins(builder).await;
    let mut client = connect(&gateway).await;

    // New follows count within half a minute.
    for (what, list) in &used {
        poll_until(&format!("{what} are accepted"), SOON, async || {
            client.publish(list).await.0.then_some(())
        })
        .await;
        assert_eq!(count(&mut client, [list]).await, 1, "{what}");
    }

    for list in &unused {
        client.publish_rejected(list, "restricted").await;
    }
}

/// Waits until exactly these plugins, in alphabetical order, are listed for a missing list.
async fn wait_for_missing_lists(gateway: &Gateway, plugins: &[&str]) {
    poll_until(&format!("plugin_list_missing is listed for {plugins:?}"), SOON, async || {
        let status = gateway.status().await;
        let problems = status["problems"].as_array().unwrap().iter();
        let missing = problems.filter(|problem| problem["code"] == "plugin_list_missing");
        let mut subjects =
            Vec::from_iter(missing.map(|problem| problem["subject"].as_str().unwrap()));
        subjects.sort_unstable();
        (subjects == plugins).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_list_is_a_problem_until_it_arrives() {
    let [first, second, root, other] = [(); 4].map(|()| Keys::generate());
    let mutes = format!("mute_lists = {:?}\nmute_lists_refresh_s = 1", [hex(&first), hex(&second)]);
    let trust = format!("roots = [{:?}]\nexempt_kinds = [3, 10000]\nrefresh_s = 10", hex(&root));
    let gateway = builder()
        .install_shipped_plugin("blocklist", &mutes, &["lookup"])
        .install_shipped_plugin("web-of-trust", &trust, &["lookup"])
        .start()
        .await;
    wait_for_missing_lists(&gateway, &["blocklist", "web-of-trust"]).await;

    // The second mute list is still missing. The root's friend needs no list.
    let lists = [(&first, MUTE_LIST), (&second, FOLLOW_LIST), (&root, FOLLOW_LIST)];
    publish(&gateway, &lists.map(|(author, kind)| list(author, kind, &other, 0))).await;
    wait_for_missing_lists(&gateway, &["blocklist"]).await;

    // An empty list is not missing.
    publish(&gateway, [&event(&second, MUTE_LIST, "", &[], now())]).await;
    wait_for_missing_lists(&gateway, &[]).await;
}
