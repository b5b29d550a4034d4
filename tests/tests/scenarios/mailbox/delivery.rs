//! Members that are never online together.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, scripted::ScriptedRelay};
use nostr_sdk::{Keys, ToBech32};
use serde_json::json;

use super::{filled_slots, friends, mail_until, start_relay};
use crate::{
    private_people::{members_until, run},
    private_topics::{becomes, builder, epoch, held, notes, publish, reaches_epoch, show},
};

#[tokio::test(flavor = "multi_thread")]
async fn notes_versions_and_deletions_arrive_and_the_status_follows_them() {
    let mut relays = [start_relay().await, start_relay().await];
    let (mut ada, [mut bob]) = friends(["Bob"], &relays.each_ref().map(ScriptedRelay::url)).await;
    let author = Keys::generate();
    let article =
        |text, age| events::event(&author, 30_023, text, &[&["d", "a"]], events::now() - age);
    publish(&ada, &[article("first", 60)]).await;
    mail_until(&ada, 1, "collected").await;
    bob.interrupt().await;

    let [kept, regretted] =
        ["x".repeat(40_000), "oops".to_owned()].map(|text| events::note(&author, &text));
    publish(&ada, &[kept.clone(), regretted.clone()]).await;
    mail_until(&ada, 1, "at_relays").await;
    let said = run(&ada, "topic members den").await;
    assert!(
        said.contains("mail for Bob: at 2 of 2 relays") && said.contains("safe to stop"),
        "{said}"
    );
    relays[1].stop();
    let said = run(&ada, "topic mailbox den").await;
    assert!(said.contains("at 1 of 2 relays") && said.contains(&relays[1].url()), "{said}");

    // The stop sends these.
    let request = events::event(&author, 5, "", &[&["e", &regretted.id.to_hex()]], events::now());
    let second = article("second", 0);
    publish(&ada, &[request.clone(), second.clone()]).await;
    ada.interrupt().await;
    let mut bob = bob.restart().await;
    becomes(&bob, &[kept.clone(), request, second]).await;
    let refused = run(&bob, &format!("refused --id {} --json", regretted.id.to_hex())).await;
    assert!(!refused.contains(&regretted.id.to_hex()), "it was sent: {refused}");
    bob.interrupt().await;

    let ada = ada.restart().await;
    mail_until(&ada, 1, "collected").await;
    let said = run(&ada, &format!("where {}", kept.id.to_hex())).await;
    assert!(said.contains("mail for Bob: collected"), "{said}");
    run(&ada, "topic mailbox den").await;
    assert_eq!(filled_slots(&relays[0].url()).await.len(), 2, "only the two heads are left");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_note_from_next_year_does_not_block_the_box() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    bob.interrupt().await;
    ada.interrupt().await;
    let mut ada =
        ada.restart_with(|builder| builder.set("limits", "max_future_s", "31536000")).await;
    let misdated = events::event(&Keys::generate(), 1, "", &[], events::now() + 300 * 86_400);
    let ordinary = notes(1, "note");
    publish(&ada, &[misdated, ordinary[0].clone()]).await;
    mail_until(&ada, 1, "at_relays").await;
    ada.interrupt().await;

    let mut bob = bob.restart().await;
    becomes(&bob, &ordinary).await;
    bob.interrupt().await;
    mail_until(&ada.restart().await, 1, "collected").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_brings_back_an_author_that_is_unbanned_while_the_gateway_is_stopped() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let all = notes(1, "note");
    publish(&ada, &all).await;
    mail_until(&ada, 1, "collected").await;
    ada.interrupt().await;
    bob.interrupt().await;
    for command in ["ban", "unban"] {
        run(&bob, &format!("{command} {}", all[0].pubkey.to_bech32().unwrap())).await;
    }
    let mut bob = bob.restart().await;
    run(&bob, "topic mailbox den").await;
    bob.interrupt().await;
    let mut ada = ada.restart().await;
    run(&ada, "topic mailbox den").await;
    ada.interrupt().await;
    becomes(&bob.restart().await, &all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_brings_back_what_a_lifted_limit_had_removed() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let author = Keys::generate();
    let all = [30, 20, 10].map(|age| events::event(&author, 1, "", &[], events::now() - age));
    publish(&ada, &all).await;
    mail_until(&ada, 1, "collected").await;
    ada.interrupt().await;
    bob.interrupt().await;
    let mut bob = bob.restart_with(|builder| builder.table("[[retention]]\nmax_events = 1")).await;
    becomes(&bob, &all[2..]).await;
    bob.interrupt().await;

    let mut bob = bob.restart_with(GatewayBuilder::no_tables).await;
    run(&bob, "topic mailbox den").await;
    bob.interrupt().await;
    let mut ada = ada.restart().await;
    run(&ada, "topic mailbox den").await;
    ada.interrupt().await;
    becomes(&bob.restart().await, &all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_names_a_topic_whose_mail_cannot_leave() {
    let mut relay = start_relay().await;
    let (ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    bob.interrupt().await;
    relay.stop();
    publish(&ada, &notes(1, "note")).await;
    let waiting = run(&ada, "waiting").await;
    assert!(waiting.starts_with("private topic den: "), "{waiting}");
}

#[tokio::test(flavor = "multi_thread")]
async fn turning_the_mailbox_off_warns_of_an_uncollected_removal() {
    let relay = start_relay().await;
    let (ada, [mut bob, mut cy]) = friends(["Bob", "Cy"], &[relay.url()]).await;
    bob.interrupt().await;
    cy.interrupt().await;
    run(&ada, "topic remove den Cy").await;
    let said = run(&ada, "topic mailbox den --off").await;
    assert!(said.contains("Bob may not know of a removal"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_arrives_before_the_next_note_leaves() {
    let relay = start_relay().await;
    let (mut ada, [mut bob, mut cy]) = friends(["Bob", "Cy"], &[relay.url()]).await;
    bob.interrupt().await;
    cy.interrupt().await;
    let said = run(&ada, "topic remove den Cy").await;
    assert!(
        said.contains("Bob has not collected the removal, which is at 1 of 1 relays"),
        "{said}"
    );
    ada.interrupt().await;

    let intruding = notes(1, "after the removal");
    let mut cy = cy.restart().await;
    publish(&cy, &intruding).await;
    mail_until(&cy, 2, "at_relays").await;
    cy.interrupt().await;

    let secret = notes(1, "secret");
    let mut bob = bob.restart().await;
    publish(&bob, &secret).await;
    reaches_epoch(&bob, 2).await;
    bob.interrupt().await;

    let cy = cy.restart().await;
    run(&cy, "topic mailbox den").await;
    assert_eq!((held(&cy).await, epoch(&cy).await), (events::ids(&intruding), 1));
    let ada = ada.restart().await;
    becomes(&ada, &secret).await;
    members_until(&ada, "all have heard of it", |list| list["removals"] == json!([])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_or_a_repair_loses_nothing_and_mail_confirms_no_new_machine() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let file = bob.config_file().with_file_name("backup").display().to_string();
    run(&bob, &format!("backup {file}")).await;
    let all = notes(4, "note");
    publish(&ada, &all[..1]).await;
    publish(&bob, &all[1..2]).await;
    becomes(&ada, &all[..2]).await;
    mail_until(&ada, 1, "collected").await;
    ada.interrupt().await;
    publish(&bob, &all[2..3]).await;
    bob.interrupt().await;

    run(&bob, &format!("restore {file} --force")).await;
    let mut bob = bob.restart().await;
    becomes(&bob, &all[2..3]).await;
    bob.interrupt().await;
    let mut ada = ada.restart().await;
    becomes(&ada, &all[..3]).await;
    ada.interrupt().await;
    let mut bob = bob.restart().await;
    becomes(&bob, &all[..3]).await;
    bob.interrupt().await;

    let database = bob.data_dir().join("gateway.db");
    let receipts = || {
        let sql = "SELECT count(*) FROM private_topics, json_each(details, '$.mailbox.progress')";
        let connection = rusqlite::Connection::open(&database).unwrap();
        connection.query_row(sql, (), |row| row.get::<_, i64>(0)).unwrap()
    };
    assert_eq!(receipts(), 1);
    run(&bob, "repair").await;
    assert_eq!(receipts(), 0);

    let new = builder("new", None);
    new.command(&["restore", &file]).await;
    std::fs::copy(bob.data_dir().join("secrets.key"), new.data_dir().join("secrets.key")).unwrap();
    let mut new = new.start().await;
    publish(&new, &all[3..]).await;
    new.interrupt().await;
    let mut ada = ada.restart().await;
    run(&ada, "topic mailbox den").await;
    assert_eq!(held(&ada).await, events::ids(&all[..3]));
    ada.interrupt().await;
    let new = new.restart().await;
    becomes(&new, &all).await;
    assert!(new.topic_status("den").await["paused"].is_string());
    let waiting = run(&new, "waiting").await;
    assert!(waiting.starts_with("private topic den: "), "{waiting}");
    let from_ada = run(&new, &format!("where {}", all[0].id)).await;
    assert!(!from_ada.contains("only on this gateway"), "{from_ada}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_banned_member_gets_no_mail_and_its_own_waits_for_the_unban() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    bob.interrupt().await;
    run(&ada, &format!("ban --peer {}", bob.endpoint)).await;
    let all = notes(2, "note");
    publish(&ada, &all[..1]).await;
    let said = run(&ada, "topic mailbox den").await;
    assert!(said.contains("mail for Bob: none, because this peer is banned"), "{said}");

    let mut bob = bob.restart().await;
    publish(&bob, &all[1..]).await;
    mail_until(&bob, 1, "at_relays").await;
    run(&ada, "topic mailbox den").await;
    assert_eq!(held(&ada).await, events::ids(&all[..1]));
    assert_eq!(held(&bob).await, events::ids(&all[1..]));
    bob.interrupt().await;

    run(&ada, &format!("unban --peer {}", bob.endpoint)).await;
    becomes(&ada, &all).await;
    ada.interrupt().await;
    becomes(&bob.restart().await, &all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shortest_visit_of_the_admin_mails_a_renewed_roster() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let valid_until =
        async |gateway: &Gateway| show(gateway).await["private"]["valid_until"].as_u64().unwrap();
    let before = valid_until(&bob).await;
    bob.interrupt().await;
    ada.interrupt().await;

    // The roster is renewed after a quarter of this time.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut ada = ada.restart_with(|ada| ada.set("sync", "max_roster_age_s", "8")).await;
    ada.interrupt().await;
    let bob = bob.restart().await;
    run(&bob, "topic mailbox den").await;
    assert!(valid_until(&bob).await > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_neighbor_that_falls_asleep_gets_mail() {
    let relay = start_relay().await;
    let (ada, [bob]) = friends(["Bob"], &[relay.url()]).await;
    bob.signal("STOP");
    publish(&ada, &notes(1, "hello")).await;
    mail_until(&ada, 1, "at_relays").await;
    assert_eq!(ada.topic_status("den").await["neighbors"].as_array().unwrap().len(), 1);
    bob.signal("CONT");
    mail_until(&ada, 1, "collected").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_holds_mail_as_a_relay_and_keeps_it_out_of_its_topics() {
    let host = builder("host", None).set("topics", "default", "['town']").share_all().start().await;
    run(&host, "topic create den --private").await;
    let urls = [host.url(), host.topic_url("town"), host.topic_url("den")];
    let (mut ada, [mut bob]) = friends(["Bob"], &urls[..1]).await;
    bob.interrupt().await;
    let written = notes(1, "hello");
    publish(&ada, &written).await;
    ada.interrupt().await;
    becomes(&bob.restart().await, &written).await;

    for url in &urls[1..] {
        let slot =
            events::event(&Keys::generate(), super::MAIL, "x", &[&["d", "s00"]], events::now());
        RawClient::connect(url).await.publish(&slot).await;
        assert_eq!(filled_slots(url).await.len(), 0, "{url}");
    }
}
