//! Tests the whole plugin with the SDK's mock of the gateway.

use nostr_gateway_plugin::testing::{Gateway, author, zap_receipt};

use super::*;
use crate::rules::tests::event;

#[test]
fn the_web_starts_from_the_owners_and_follows_their_changes() {
    let gateway = Gateway::of("plugin.toml").with_config("unknown", "hold");
    gateway.hold(&event(&author(1), 3, &[&["p", &author(2)]]));
    let mut plugin = gateway.start::<WebOfTrust>().unwrap();
    let (friend, stranger) = (event(&author(2), 1, &[]), event(&author(3), 1, &[]));
    assert_eq!(plugin.evaluate(&stranger), Verdict::Accept);

    let gateway = gateway.with_owner(&author(1)).with_known(&author(4));
    let held = Verdict::Hold("this author is not in the web of trust".to_owned());
    assert_eq!(plugin.evaluate(&stranger), held);
    assert_eq!(plugin.evaluate(&friend), Verdict::Accept);
    // A moderator is a known author.
    assert_eq!(plugin.evaluate(&event(&author(4), 1_984, &[])), Verdict::Accept);
    assert_eq!(plugin.evaluate(&event(&author(4), 1, &[])), held);
    assert_eq!(plugin.evaluate(&event(&author(3), 1_984, &[])), held);
    let _ = gateway.with_owner(&author(3));
    assert_eq!(plugin.evaluate(&stranger), Verdict::Accept);
}

#[test]
fn exempt_kinds_let_no_flood_pass() {
    let (owner, stranger) = (author(1), author(2));
    let gateway = Gateway::of("plugin.toml").with_config("unknown", "hold").with_owner(&owner);
    let gateway = gateway.with_admitted(&author(3), facts::Admission::Listed);
    let mut plugin = gateway.start::<WebOfTrust>().unwrap();
    let mut accepted = |event: &Event, count| {
        let verdicts = Vec::from_iter((0..count).map(|_| plugin.evaluate(event)));
        assert!(!verdicts.iter().any(|verdict| matches!(verdict, Verdict::Hold(_))));
        verdicts.iter().filter(|verdict| **verdict == Verdict::Accept).count()
    };
    for kind in [0, 3, 5, 62, 1_059, 10_002] {
        assert_eq!(accepted(&event(&stranger, kind, &[]), 300), 250, "{kind}");
    }
    assert_eq!(accepted(&event(&owner, 0, &[]), 1), 1);
    for (recipient, expected) in [(owner, 1), (author(3), 1), (author(4), 0)] {
        assert_eq!(accepted(&event(&stranger, 1_059, &[&["p", &recipient]]), 1), expected);
    }
    let note = event(&stranger, 1, &[]);
    let deletion = event(&stranger, 5, &[&["e", &note.id]]);
    assert_eq!(accepted(&deletion, 1), 0);
    gateway.hold(&note);
    assert_eq!(accepted(&deletion, 1), 1);

    gateway.pass(3_600);
    let large = Event { content: "x".repeat(100_000), ..event(&stranger, 0, &[]) };
    assert_eq!(accepted(&large, 10), 2);
}

#[test]
fn a_zap_counts_for_its_sender_and_admitted_keys_pass_on_request() {
    let gateway = Gateway::of("plugin.toml").with_owner(&author(1));
    let gateway = gateway.with_admitted(&author(3), facts::Admission::Listed);
    gateway.hold(&event(&author(1), 3, &[&["p", &author(2)]]));
    let mut plugin = gateway.start::<WebOfTrust>().unwrap();
    let song = nostr_gateway_plugin::testing::note("my song");
    let mut passes = |wallet, sender| {
        plugin.evaluate(&zap_receipt(wallet, &author(sender), &song)) == Verdict::Accept
    };
    assert_eq!([passes(50, 2), passes(51, 2), passes(52, 2)], [true, true, false]);
    assert_eq!([passes(50, 1), passes(50, 4)], [true, false]);

    let listed = event(&author(3), 1, &[]);
    assert_ne!(plugin.evaluate(&listed), Verdict::Accept);
    let mut plugin = gateway.with_config("exempt_admitted", true).start::<WebOfTrust>().unwrap();
    assert_eq!(plugin.evaluate(&listed), Verdict::Accept);
    assert_eq!(plugin.evaluate(&zap_receipt(50, &author(3), &song)), Verdict::Accept);
    assert_ne!(plugin.evaluate(&event(&author(4), 1, &[])), Verdict::Accept);
}
