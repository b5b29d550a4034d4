//! Tests private topics between gateways: creation, invites, rotations, and the exclusion of non-members.

use std::time::{Duration, Instant};

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, Testnet, events, poll_until};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};

use crate::{DHT_TESTNET, GATEWAY};

const SOON: Duration = Duration::from_secs(60);

/// A gateway without configured peers. With a DHT it can look up the addresses of known endpoint ids.
pub fn builder(name: &str, dht: Option<&Testnet>) -> GatewayBuilder {
    let builder =
        GatewayBuilder::new(GATEWAY, name).topics(&["town"]).set("sync", "interval_s", "5");
    match dht {
        Some(dht) => builder.dht(dht),
        None => builder,
    }
}

pub async fn publish(gateway: &Gateway, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.topic_url("den")).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

/// The ids of the topic's events, sorted.
pub async fn held(gateway: &Gateway) -> Vec<String> {
    let mut client = RawClient::connect(&gateway.topic_url("den")).await;
    let mut ids = client.stored_ids(&[json!({"limit": 5000})]).await;
    ids.sort();
    ids
}

/// Waits until the topic has exactly these events. Name all that it will have in the end, such as their authors' profiles.
pub async fn becomes(gateway: &Gateway, expected: &[Event]) {
    let expected = events::ids(expected);
    let mut last = Vec::new();
    poll_until(&format!("the private topic has exactly {expected:?}"), SOON, async || {
        let found = held(gateway).await;

        // After a timeout, the test's output shows what was there instead.
        if found != last {
            eprintln!("the private topic has {found:?}");
            last = found;
        }
        (last == expected).then_some(())
    })
    .await;
}

pub fn notes(count: usize, what: &str) -> Vec<Event> {
    let keys = Keys::generate();
    (0..count).map(|n| events::note(&keys, &format!("{what} {n}"))).collect()
}

pub async fn invite(gateway: &Gateway, once: bool) -> String {
    let mut command = vec!["topic", "invite", "den"];
    command.extend(once.then_some("--once"));
    let made = gateway.command(&command).await;
    made.assert_success();
    assert!(made.stderr.contains("Keep this invite secret"), "{:?}", made.stderr);
    made.stdout.trim().to_owned()
}

pub async fn show(gateway: &Gateway) -> Value {
    gateway.command(&["topic", "show", "den", "--json"]).await.json()
}

/// The epoch in which the gateway publishes; 0 until a member has admitted it.
pub async fn epoch(gateway: &Gateway) -> u64 {
    show(gateway).await["private"]["epoch"].as_u64().unwrap_or(0)
}

pub async fn reaches_epoch(gateway: &Gateway, wanted: u64) {
    poll_until("the epoch is reached", SOON, async || {
        (epoch(gateway).await == wanted).then_some(())
    })
    .await;
}

/// Starts a gateway that joins by an invite.
pub async fn joined(name: &str, dht: Option<&Testnet>, invite: &str) -> Gateway {
    let gateway = builder(name, dht).start().await;
    gateway.command(&["topic", "join", invite]).await.assert_success();
    poll_until("a member lets it in", SOON, async || (epoch(&gateway).await > 0).then_some(()))
        .await;
    gateway
}

pub async fn home(dht: Option<&Testnet>) -> Gateway {
    let gateway = builder("A", dht).start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    gateway
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_topic_is_joined_by_invite_and_brings_its_history() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let a = home(Some(&dht)).await;
    let mut all = notes(60, "history");
    all.push(events::note(&Keys::generate(), &"z".repeat(30_000)));
    publish(&a, &all).await;
    let text = invite(&a, false).await;
    assert!(text.starts_with("ngw1") && text.len() < 1_024, "{text}");

    let b = builder("B", Some(&dht)).start().await;
    // An invite with one wrong character is an error and creates no topic.
    let at = text.len() / 2;
    let wrong = if &text[at..=at] == "q" { "p" } else { "q" };
    let mistyped = format!("{}{wrong}{}", &text[..at], &text[at + 1..]);
    let refused = b.command(&["topic", "join", &mistyped]).await;
    assert_ne!(refused.code, Some(0), "{refused:?}");
    assert!(refused.stderr.contains("checksum") && !refused.stderr.contains(&text[20..at]));
    assert_eq!(
        b.command(&["topic", "list", "--json"]).await.json()["topics"].as_array().unwrap().len(),
        1
    );

    b.command(&["topic", "join", &text]).await.assert_success();
    // Before the admission, a second invite would replace the first.
    reaches_epoch(&b, 1).await;
    assert!(b.command(&["topic", "join", &text]).await.stdout.contains("already"));
    becomes(&b, &all).await;
    // Live events in both directions.
    b.wait_for_neighbors("den", 1, SOON).await;
    let mut live = RawClient::connect(&a.topic_url("den")).await;
    assert!(live.req("live", &[json!({"limit": 0})]).await.is_empty());
    let from_b = notes(1, "from B");
    publish(&b, &from_b).await;
    assert_eq!(live.live("live").await["id"], from_b[0].id.to_hex());
    all.extend(from_b);
    let from_a = notes(1, "from A");
    publish(&a, &from_a).await;
    all.extend(from_a);
    becomes(&b, &all).await;

    // Under load only ids are gossiped, and the events are fetched.
    let many = notes(300, "many");
    publish(&a, &many).await;
    all.extend(many);
    becomes(&b, &all).await;

    // Tags do not route events into a private topic.
    let tagged = events::event(&Keys::generate(), 1, "x", &[&["t", "den"]], events::now());
    RawClient::connect(&a.url()).await.publish_accepted(&tagged).await;
    assert_eq!(held(&a).await, events::ids(&all));

    // The output contains no secrets.
    let shown = show(&a).await;
    assert_eq!(shown["private"]["members"].as_array().unwrap().len(), 2, "{shown}");
    assert_eq!((&shown["private"]["epoch"], &shown["private"]["invites"]), (&json!(1), &json!(1)));
    assert_eq!(shown["private"]["is_admin"], true);
    let person = a.command(&["topic", "show", "den"]).await;
    assert!(person.stdout.contains(&b.endpoint) && person.stdout.contains("outstanding"));
    for gateway in [&a, &b] {
        assert!(
            !gateway.log().iter().any(|line| line.contains(&text[40..80])),
            "the invite is secret"
        );
    }

    // Both rejoin after a restart, whether they were killed or stopped.
    let (mut a, mut b) = (a, b);
    b.sigkill().await;
    let missed = notes(5, "missed");
    publish(&a, &missed).await;
    all.extend(missed);
    let b = b.restart().await;
    becomes(&b, &all).await;
    assert!(a.interrupt().await.success());
    let a = a.restart().await;
    assert_eq!(held(&a).await, events::ids(&all));
    let back = notes(3, "back");
    publish(&a, &back).await;
    all.extend(back);
    becomes(&b, &all).await;

    // The admin key is deleted only on request, and can be transferred to another gateway.
    let loses = ["admin key", "invite", "export-admin", "--forget-admin-key"];
    a.command(&["topic", "leave", "den"]).await.assert_fails(1, &loses);
    b.command(&["topic", "export-admin", "den"]).await.assert_fails(1, &["admin"]);
    let exported = a.command(&["topic", "export-admin", "den"]).await;
    exported.assert_success();
    assert!(exported.stderr.contains("Keep this key secret"), "{:?}", exported.stderr);
    let key = exported.stdout.trim().to_owned();
    assert!(key.starts_with("ngwadmin1"), "what is printed is the key and nothing else");
    let wrong = if &key[30..31] == "q" { "p" } else { "q" };
    let mistyped = format!("{}{wrong}{}", &key[..30], &key[31..]);
    let refused = b.command(&["topic", "import-admin", &mistyped]).await;
    refused.assert_fails(2, &["mistyped"]);
    b.command(&["topic", "import-admin", &key]).await.assert_success();
    let again = b.command(&["topic", "import-admin", &key]).await;
    assert!(again.stdout.contains("already"), "{:?}", again.code);
    let mut b = b;
    assert!(b.interrupt().await.success());
    let b = b.restart().await;
    a.command(&["topic", "leave", "den", "--forget-admin-key"]).await.assert_success();
    assert!(invite(&b, true).await.starts_with("ngw1"), "B invites now");
    for gateway in [&a, &b] {
        let tells = |line: &String| line.contains(&key[20..50]) || line.contains(&mistyped[20..50]);
        assert!(!gateway.log().iter().any(tells), "the key is secret");
    }

    // Leaving hides the topic's events, and its name stays reserved.
    b.command(&["topic", "leave", "den"]).await.assert_fails(1, &["--forget-admin-key"]);
    b.command(&["topic", "leave", "den", "--forget-admin-key"]).await.assert_success();
    assert!(b.command(&["topic", "join", "den"]).await.stderr.contains("private"));
    assert!(b.command(&["topic", "create", "den", "--private"]).await.stderr.contains("another"));
    let mut page = RawClient::connect_from_page(&b.url(), "https://evil.example").await;
    assert!(page.stored_ids(&[json!({"kinds": [1]})]).await.is_empty());
    let place = b.command(&["where", &all[0].id.to_hex()]).await.stdout;
    assert!(
        place.contains("den: left, so it is not sent") && !place.contains("replicas"),
        "{place}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn any_member_accepts_an_invite_and_a_single_use_invite_works_once() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let mut a = home(Some(&dht)).await;
    let all = notes(5, "history");
    publish(&a, &all).await;
    let b = joined("B", Some(&dht), &invite(&a, false).await).await;
    becomes(&b, &all).await;
    let once = invite(&a, true).await;
    reaches_invites(&b, 2).await;
    // The admin is stopped. The invite also names B, because B is a neighbor.
    assert!(a.interrupt().await.success());
    let c = joined("C", Some(&dht), &once).await;
    becomes(&c, &all).await;
    let mut d = builder("D", Some(&dht)).start().await;
    reaches_invites(&c, 1).await;
    let waiting = d.command(&["topic", "join", &once]).await;
    assert!(waiting.stdout.starts_with("waiting for a member"), "{waiting:?}");
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(epoch(&d).await, 0, "the invite was for one");
    assert!(held(&d).await.is_empty());
    // The admin learns of the new member. Before that, it would accept D as well.
    assert!(d.interrupt().await.success());
    let a = a.restart().await;
    poll_until("the admin knows C", SOON, async || {
        (show(&a).await["private"]["members"].as_array().unwrap().len() == 3).then_some(())
    })
    .await;
    let d = d.restart().await;
    let more = notes(3, "more");
    publish(&c, &more).await;
    becomes(&a, &[all, more].concat()).await;
    assert!(held(&d).await.is_empty());
    // Only the admin can invite and rotate.
    for command in [&["topic", "invite", "den"][..], &["topic", "rotate", "den"]] {
        b.command(command).await.assert_fails(1, &["admin"]);
    }
}

async fn reaches_invites(gateway: &Gateway, count: u64) {
    poll_until("the usable invites are counted", SOON, async || {
        (show(gateway).await["private"]["invites"] == count).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_excludes_a_member_and_loses_no_event() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let a = home(Some(&dht)).await;
    let many = invite(&a, false).await;
    let b = joined("B", Some(&dht), &many).await;
    let c = joined("C", Some(&dht), &many).await;
    let mut d = joined("D", Some(&dht), &many).await;
    let mut all = notes(10, "before");
    publish(&a, &all).await;
    for gateway in [&b, &c, &d] {
        becomes(gateway, &all).await;
    }
    let before = all.clone();
    poll_until("all know all", SOON, async || {
        (show(&a).await["private"]["members"].as_array().unwrap().len() == 4).then_some(())
    })
    .await;
    d.sigkill().await;

    // Invalid member ids cause no rotation.
    let unknown_id = "0".repeat(64);
    for wrong in ["x", &unknown_id] {
        let refused = a.command(&["topic", "rotate", "den", "--exclude", wrong]).await;
        assert_ne!(refused.code, Some(0), "{refused:?}");
    }
    assert_eq!(epoch(&a).await, 1);

    // C is excluded without grace while the others publish.
    let (from_a, from_b) = (notes(150, "A in the middle"), notes(150, "B in the middle"));
    let rotate = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let c = c.endpoint.clone();
        let said = a.command(&["topic", "rotate", "den", "--exclude", &c, "--grace", "0s"]).await;
        let wanted = format!("excluded {c}\nall open invites have ended");
        assert!(said.stdout.contains(&wanted), "{said:?}");
    };
    tokio::join!(publish(&a, &from_a), publish(&b, &from_b), rotate);
    all.extend(from_a);
    all.extend(from_b);
    reaches_epoch(&b, 2).await;
    becomes(&a, &all).await;
    becomes(&b, &all).await;
    // From here on C is excluded, but keeps its earlier events.
    let at_c = held(&c).await;
    assert!(events::ids(&before).iter().all(|id| at_c.contains(id)), "it keeps what it had");
    let after = notes(20, "after");
    publish(&a, &after).await;
    all.extend(after.iter().cloned());
    becomes(&b, &all).await;
    // The old invite is void for new gateways, too.
    let e = builder("E", Some(&dht)).start().await;
    e.command(&["topic", "join", &many]).await.assert_success();

    // D missed the rotation, and the admin is stopped when D returns.
    let mut a = a;
    assert!(a.interrupt().await.success());
    let d = d.restart().await;
    reaches_epoch(&d, 2).await;
    becomes(&d, &all).await;
    let more = notes(3, "from D");
    publish(&d, &more).await;
    all.extend(more);
    becomes(&b, &all).await;

    let out: Vec<String> = events::ids(&after);
    tokio::time::sleep(Duration::from_secs(6)).await;
    assert_eq!(epoch(&c).await, 1, "C is left out");
    // C may admit E to its own epoch, but not to a later one.
    assert!(epoch(&e).await < 2);
    for outside in [&c, &e] {
        assert!(!held(outside).await.iter().any(|id| out.contains(id)), "this is for members");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn both_epochs_are_readable_during_grace() {
    let a = home(None).await;
    let b = joined("B", None, &invite(&a, false).await).await;
    b.wait_for_neighbors("den", 1, SOON).await;
    let mut number = 1;
    // Repeat with more time if the machine was too slow.
    for grace in [8, 25, 60] {
        let (began, time) = (Instant::now(), format!("{grace}s"));
        // The topic is rotating until every member has the new secret.
        b.signal("STOP");
        a.command(&["topic", "rotate", "den", "--grace", &time]).await.assert_success();
        poll_until("it is seen to rotate", SOON, async || {
            (a.topic_status("den").await["state"] == "rotating").then_some(())
        })
        .await;
        assert_eq!(a.metric(r#"nostr_gateway_topic_state{topic="den",state="rotating""#).await, 1);
        b.signal("CONT");
        number += 1;
        reaches_epoch(&b, number).await;
        let reads = show(&b).await["private"]["reads"].take();
        if reads == json!([number - 1, number]) {
            break;
        }
        assert!(grace < 60 && began.elapsed() > Duration::from_secs(grace), "{reads}");
    }
    let all = notes(5, "in the grace");
    publish(&a, &all).await;
    becomes(&b, &all).await;
    poll_until("the old secret is forgotten", SOON, async || {
        let forgotten = json!([number]);
        (show(&a).await["private"]["reads"] == forgotten
            && show(&b).await["private"]["reads"] == forgotten)
            .then_some(())
    })
    .await;
    let more = notes(2, "afterwards");
    publish(&b, &more).await;
    becomes(&a, &[all, more].concat()).await;
    poll_until("it is no longer rotating", SOON, async || {
        (a.topic_status("den").await["state"] == "joined").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_rotates_and_the_members_follow() {
    let a = builder("A", None).rotate_by_age(4).start().await;
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let b = joined("B", None, &invite(&a, false).await).await;
    let mut all = notes(3, "first");
    publish(&a, &all).await;
    poll_until("two rotations", SOON, async || (epoch(&b).await >= 3).then_some(())).await;
    let more = notes(3, "later");
    publish(&b, &more).await;
    all.extend(more);
    becomes(&a, &all).await;
    becomes(&b, &all).await;
    // No member was excluded, so the invite is still valid.
    assert_eq!(show(&a).await["private"]["invites"], 1);
    a.log_line(SOON, |line| line.contains("a plugin rotated a topic's secret")).await;
}

/// Waits for the line of the audit file that names a member.
async fn removal_by_plugin(admin: &Gateway, member: &Gateway) -> Value {
    poll_until("the member is removed", Duration::from_secs(120), async || {
        let audit = std::fs::read_to_string(admin.data_dir().join("audit.jsonl")).unwrap();
        serde_json::from_str(audit.lines().find(|line| line.contains(&member.endpoint))?).ok()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contact_with_another_member_ends_an_absence() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let mut a = builder("A", Some(&dht)).rotate_by_age(3_600).drop_unseen_after(1).start().await;
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let text = invite(&a, false).await;
    let c = joined("C", Some(&dht), &text).await;
    let mut b = joined("B", Some(&dht), &text).await;
    b.wait_for_neighbors("den", 2, SOON).await;

    b.interrupt().await;
    let left_at = events::now();
    poll_until("B is long absent", SOON, async || (events::now() > left_at + 15).then_some(()))
        .await;

    // B returns only while the admin is away.
    a.interrupt().await;
    let mut b = b.restart().await;
    let written = notes(1, "from C");
    publish(&c, &written).await;
    becomes(&b, &written).await;
    b.interrupt().await;

    // C's first author arrives in the same introduction as its contacts.
    let restarted_at = events::now();
    let a = a.restart().await;
    let author = written[0].pubkey.to_bech32().unwrap();
    poll_until("C has introduced itself", SOON, async || {
        a.command(&["topic", "members", "den", "--json"])
            .await
            .stdout
            .contains(&author)
            .then_some(())
    })
    .await;

    a.command(&["plugin", "config", "rotate-by-age", "max_age=1"]).await.assert_success();
    let removal = removal_by_plugin(&a, &b).await;
    let absent_s = removal["details"]["removed"][0]["absent_s"].as_u64().unwrap();
    assert!(absent_s <= removal["at"].as_u64().unwrap() - restarted_at + 1, "{removal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_absence_of_the_admin_is_not_that_of_a_member() {
    let mut a = builder("A", None).rotate_by_age(2).drop_unseen_after(20).start().await;
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let mut b = joined("B", None, &invite(&a, false).await).await;
    let joined_in = epoch(&a).await;
    poll_until("B is on a roster", SOON, async || (epoch(&a).await > joined_in).then_some(()))
        .await;

    a.interrupt().await;
    b.sigkill().await;
    let stopped_at = events::now();
    poll_until("the limit has passed", SOON, async || {
        (events::now() > stopped_at + 21).then_some(())
    })
    .await;

    // The first rotation after the start keeps B. It goes once this gateway has missed it for the whole time.
    let a = a.restart().await;
    let started_at = events::now();
    let removal = removal_by_plugin(&a, &b).await;
    assert!(removal["at"].as_u64().unwrap() >= started_at + 10, "{removal}");
    assert!(removal["details"]["removed"][0]["absent_s"].as_u64().unwrap() > 20, "{removal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_excludes_inactive_members() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let a = builder("A", Some(&dht)).rotate_by_age(10).drop_unseen_after(8).start().await;
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let text = invite(&a, false).await;
    let b = joined("B", Some(&dht), &text).await;
    let mut c = joined("C", Some(&dht), &text).await;
    let before = notes(5, "before");
    publish(&a, &before).await;
    becomes(&b, &before).await;
    becomes(&c, &before).await;
    let members = async || {
        let members = show(&a).await["private"]["members"].take();
        let ids = members.as_array().unwrap().iter();
        ids.map(|member| member["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    poll_until("the admin knows both", SOON, async || {
        let members = members().await;
        (members.contains(&b.endpoint) && members.contains(&c.endpoint)).then_some(())
    })
    .await;
    c.sigkill().await;
    poll_until("C is left out", Duration::from_secs(60), async || {
        (!members().await.contains(&c.endpoint)).then_some(())
    })
    .await;
    let without_c = epoch(&a).await;

    // Both records name the member and the reason.
    let names_c = |line: &str| line.contains(&c.endpoint) && line.contains("drop_unseen_after");
    poll_until("the removal is recorded", SOON, async || {
        let log = a.command(&["plugin", "log", "rotate-by-age"]).await.stdout;
        let audit = std::fs::read_to_string(a.data_dir().join("audit.jsonl")).unwrap();
        (log.lines().any(names_c) && audit.lines().any(names_c)).then_some(())
    })
    .await;

    // B was seen all the time, and still has access.
    poll_until("B follows", SOON, async || (epoch(&b).await >= without_c).then_some(())).await;
    let after = notes(5, "after");
    publish(&a, &after).await;
    let mut all = [before.clone(), after].concat();
    becomes(&b, &all).await;
    let more = notes(2, "from B");
    publish(&b, &more).await;
    all.extend(more);
    becomes(&a, &all).await;

    // C returns with its earlier events and stays in its old epoch.
    let c = c.restart().await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let at_c = epoch(&c).await;
    assert!((1..without_c).contains(&at_c), "C is at {at_c}, the others went on in {without_c}");
    assert_eq!(held(&c).await, events::ids(&before), "what came after is for members");
    assert!(members().await.contains(&b.endpoint) && !members().await.contains(&c.endpoint));
}
