//! Tests private topics after long absences: expired rosters, and invites that outlive their epoch.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, Testnet, poll_until};

use crate::{
    DHT_TESTNET,
    private_topics::{
        becomes, builder, held, home, invite, joined, notes, publish, reaches_epoch, show,
    },
    protocol_node::NOTHING,
};

const SOON: Duration = Duration::from_secs(60);

async fn start(name: &str, dht: &Testnet, max_roster_age_s: &str) -> Gateway {
    let builder = builder(name, Some(dht)).set("sync", "interval_s", "1");
    builder.set("sync", "max_roster_age_s", max_roster_age_s).start().await
}

async fn all_are_listed(gateway: &Gateway, count: usize) {
    poll_until("a renewed roster lists all members", SOON, async || {
        let members = show(gateway).await["private"]["members"].clone();
        (0..count).all(|at| members[at]["since"].is_u64()).then_some(())
    })
    .await;
}

async fn confirmed(gateway: &Gateway, wanted: bool) {
    poll_until("the roster has this state", SOON, async || {
        (show(gateway).await["private"]["is_confirmed"] == wanted).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_member_sends_nothing_to_one_that_was_excluded() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let mut admin = start("admin", &dht, "8").await;
    admin.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let text = invite(&admin, false).await;
    // The excluded member chooses its own settings.
    let (mut away, excluded) = (start("away", &dht, "8").await, start("excluded", &dht, "0").await);
    for member in [&away, &excluded] {
        member.command(&["topic", "join", &text]).await.assert_success();
    }
    let mut events = notes(1, "before");
    publish(&excluded, &events).await;
    becomes(&away, &events).await;
    away.wait_for_neighbors("den", 2, SOON).await;
    all_are_listed(&away, 3).await;

    away.interrupt().await;
    let exclude = ["topic", "rotate", "den", "--exclude", &excluded.endpoint, "--grace", "0s"];
    admin.command(&exclude).await.assert_success();
    admin.interrupt().await;
    let away = away.restart().await;
    away.log_line(SOON, |line| line.contains("WARN") && line.contains("sending is paused")).await;
    confirmed(&away, false).await;
    // The old roster still has the invite.
    let alias = start("alias", &dht, "0").await;
    alias.command(&["topic", "join", &text]).await.assert_success();
    away.wait_for_neighbors("den", 2, SOON).await;
    events.extend(notes(1, "secret"));
    publish(&away, &events[1..]).await;
    for gateway in [&away, &excluded] {
        gateway.command(&["topic", "sync", "den"]).await;
    }
    tokio::time::sleep(NOTHING).await;
    assert_eq!(held(&excluded).await.len(), 1);

    let admin = admin.restart().await;
    reaches_epoch(&away, 2).await;
    becomes(&admin, &events).await;
    assert_eq!(held(&excluded).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_go_on_without_the_admin() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let mut admin = start("admin", &dht, "8").await;
    admin.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let text = invite(&admin, false).await;
    let (a, b, c) =
        tokio::join!(start("A", &dht, "8"), start("B", &dht, "8"), start("C", &dht, "8"));
    for member in [&a, &b, &c] {
        member.command(&["topic", "join", &text]).await.assert_success();
    }
    for member in [&a, &b, &c] {
        all_are_listed(member, 4).await;
    }
    admin.interrupt().await;
    for member in [&a, &b, &c] {
        poll_until("the roster has expired", SOON, async || {
            let shown = member.command(&["topic", "show", "den"]).await.stdout;
            shown.contains("expired, but confirmed by members").then_some(())
        })
        .await;
    }
    let events = notes(1, "still here");
    publish(&a, &events).await;
    becomes(&c, &events).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invite_works_after_a_rotation_without_the_gateways_that_it_names() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let mut admin = home(Some(&dht)).await;
    let text = invite(&admin, false).await;
    let mut member = joined("member", Some(&dht), &text).await;
    let events = notes(1, "history");
    publish(&admin, &events).await;
    becomes(&member, &events).await;
    admin.command(&["topic", "rotate", "den", "--grace", "0s"]).await.assert_success();
    reaches_epoch(&member, 2).await;
    admin.interrupt().await;
    member.interrupt().await;
    // As after some hours, the DHT has no record of the first epoch any more.
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let _member = member.restart_with(|builder| builder.dht(&dht)).await;
    becomes(&joined("late", Some(&dht), &text).await, &events).await;
}
