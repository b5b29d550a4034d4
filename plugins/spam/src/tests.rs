//! Tests the plugin with the SDK's mock of the gateway.

use nostr_gateway_plugin::{
    kv,
    testing::{self, Gateway, author},
};

use super::*;

const OWNER: u8 = 200;
const AD: &str =
    "Claim your free tokens today, only the first hundred people win https://ads.example/win";

fn gateway() -> Gateway {
    Gateway::of("plugin.toml").with_owner(&author(OWNER))
}

/// Returns a note whose id, author and time follow from its number.
fn note(n: u8, content: &str) -> Event {
    let (id, created_at) = (format!("e{n:063x}"), 1_700_000_000 + u64::from(n));
    Event { id, pubkey: author(n), created_at, ..testing::note(content) }
}

fn tagged(n: u8, kind: u16, name: &str, value: &str) -> Event {
    Event { kind, tags: vec![vec![name.to_owned(), value.to_owned()]], ..note(n, "") }
}

/// Publishes each event through a new instance. Returns the numbers of all hidden events.
fn publish(gateway: &Gateway, events: impl IntoIterator<Item = Event>) -> Vec<u8> {
    for event in events {
        assert_eq!(gateway.start::<Spam>().unwrap().publish(&event, &["cats"]), Verdict::Accept);
    }
    (0..=OWNER).filter(|&n| !gateway.hidden(&note(n, "").id).is_empty()).collect()
}

#[test]
fn a_wave_is_hidden_except_for_its_first_its_oldest_and_known_authors() {
    let copy = |n: u8| note(n, &format!("{AD} x{n}"));
    assert_eq!(publish(&gateway().with_known(&author(4)), (1..6).map(copy)), [2, 3, 5]);
    assert_eq!(publish(&gateway(), (1..=20).rev().map(copy)), Vec::from_iter(2..20_u8));
}

#[test]
fn greetings_templates_rare_copies_and_private_kinds_pass() {
    let cases: [fn(u8) -> Event; 7] = [
        |n| note(n, "Good morning to all of you! https://pics.example/sun.jpg"),
        |n| note(n, "おはようございます、今日もよろしくお願いします"),
        |n| note(n, "大家早上好，祝你们新年快乐"),
        |n| {
            note(
                n,
                &format!(
                    "Block 7{n} was just confirmed, and the total value of its outputs is 9{n}"
                ),
            )
        },
        |n| Event { created_at: u64::from(n) * 200_000, ..note(n, AD) },
        |n| Event { kind: 4, ..note(n, AD) },
        |n| Event { kind: 5, ..note(n, AD) },
    ];
    for case in cases {
        assert!(publish(&gateway(), (1..20).map(case)).is_empty(), "{:?}", case(1));
    }
}

#[test]
fn a_follow_or_a_late_profile_shows_a_note_and_its_reposts() {
    for undo in
        [tagged(OWNER, 3, "p", &author(2)), Event { kind: 0, pubkey: author(2), ..note(9, "{}") }]
    {
        let gateway = gateway();
        let repost = |n| tagged(n, 6, "e", &note(2, "").id);
        let events = [note(1, AD), note(2, AD), repost(7), note(3, AD), repost(8)];
        assert_eq!(publish(&gateway, events), [2, 3, 7, 8]);
        assert_eq!(publish(&gateway, [undo]), [3]);
    }
}

#[test]
fn spam_stays_hidden_after_its_wave_is_evicted() {
    let gateway = gateway();
    let before = publish(&gateway, (1..6).map(|n| note(n, AD)));
    for slot in 0..=u16::MAX {
        gateway.run(|| kv::delete(&format!("w{slot:x}")));
    }
    assert_eq!(publish(&gateway, [Event { kind: 0, pubkey: author(2), ..note(9, "{}") }]), before);
}

#[test]
fn weak_signals_add_up_and_are_named() {
    let gateway = gateway();
    let reply = |n| {
        let mut reply = tagged(n, 1, "e", &note(1, "").id);
        reply.tags.extend((50..62).map(|n| vec!["p".to_owned(), author(n)]));
        reply
    };
    assert_eq!(publish(&gateway, [note(1, "hi"), reply(2), reply(30)]), [2]);
    let reason = "mass mentions, instant reply, new key without a profile";
    assert_eq!(gateway.hidden(&reply(2).id)[0].reason, reason);
}
