//! Tests that members see the guests and readers of each other's gateways.

use nostr_gateway_tests::Gateway;
use nostr_sdk::Keys;
use serde_json::{Value, json};

use super::support::{admin, admit, entry_of, json_of, machine, members, readers_table};
use crate::{
    common::sharing::npub,
    private_people::{members_until, run},
};

async fn sees(observer: &Gateway, host: &Gateway, expected: &Value) {
    let what = format!("a member's readers are {expected}");
    members_until(observer, &what, |list| entry_of(list, host)["readers"] == *expected).await;
}

fn report(guests: &[&Keys], readers: &[&Keys]) -> Value {
    let npubs = |all: &[&Keys]| Vec::from_iter(all.iter().map(|keys| npub(keys)));
    json!({"guests": npubs(guests), "readers": npubs(readers), "unlisted": 0, "is_open": false})
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_and_other_members_see_guests_and_readers_come_and_go() {
    let admin = admin().await;
    let [carol] = members(&admin, ["carol"]).await;
    let [guest, reader, elsewhere] = [(); 3].map(|()| Keys::generate());
    let bob = machine("bob").table(&readers_table(&[&reader])).start().await;
    admit(&admin, &bob, "bob").await;
    run(&bob, "topic create attic --private").await;
    run(&bob, &format!("topic allow attic {}", npub(&elsewhere))).await;
    sees(&admin, &bob, &report(&[], &[&reader])).await;
    sees(&bob, &admin, &report(&[], &[])).await;

    run(&bob, &format!("topic allow den {}", npub(&guest))).await;
    for observer in [&admin, &carol, &bob] {
        sees(observer, &bob, &report(&[&guest], &[&reader])).await;
        let text = run(observer, "topic members den").await;
        assert!(text.contains(&npub(&guest)) && text.contains(&npub(&reader)), "{text}");
    }
    assert_eq!(entry_of(&json_of(&admin, "topic members den").await, &bob)["refuses"], false);

    run(&bob, &format!("topic disallow den {}", npub(&guest))).await;
    for observer in [&admin, &carol] {
        sees(observer, &bob, &report(&[], &[&reader])).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_counts_what_it_leaves_out_and_is_kept_while_its_member_is_away() {
    let mut admin = admin().await;
    let readers = Vec::from_iter((0..103).map(|_| Keys::generate()));
    let table = readers_table(&Vec::from_iter(&readers)) + "\nreplicas = true";
    let mut replica = machine("replica").table(&table).start().await;
    admit(&admin, &replica, "replica").await;
    let is_complete = |report: &Value| {
        report["readers"].as_array().is_some_and(|readers| readers.len() == 100)
            && report["unlisted"] == 3
            && report["is_open"] == true
    };
    members_until(&admin, "the report arrives", |list| {
        is_complete(&entry_of(list, &replica)["readers"])
    })
    .await;

    replica.interrupt().await;
    admin.interrupt().await;
    let list = json_of(&admin.restart().await, "topic members den").await;
    assert!(is_complete(&entry_of(&list, &replica)["readers"]), "{list}");
}
