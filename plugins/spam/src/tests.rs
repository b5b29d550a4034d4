//! Tests the plugin with the SDK's mock of the gateway.

mod caught;
mod ordinary;

use nostr_gateway_plugin::{
    facts::Admission,
    kv,
    testing::{self, Gateway, author},
};

use super::*;

const OWNER: u8 = 200;
const AD: &str =
    "Claim your free tokens today, only the first hundred people win https://ads.example/win";
const SCAM: &str = "Hello dear, I can double your savings within a week, just write to me";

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

fn profile(n: u8) -> Event {
    Event { id: format!("a{n:063x}"), kind: 0, created_at: 1_600_000_000, ..note(n, "{}") }
}

#[test]
fn a_wave_is_hidden_except_for_its_first_copy_and_people_who_are_no_strangers() {
    let gateway = gateway()
        .with_known(&author(4))
        .with_admitted(&author(5), Admission::Listed)
        .with_admitted(&author(6), Admission::PrivateTopic);
    let copies = (1..=10).map(|n| note(n, &format!("{AD}?ref={n} x{n}")));
    assert_eq!(publish(&gateway, copies), [2, 3, 7, 8, 9, 10]);
}

#[test]
fn numbers_and_handles_count_as_links() {
    for contact in [
        "+1 (415) 555 0135",
        "+44 7700 900123",
        "加微信 zhengjian8866",
        "tg: richcoach",
        "@richcoach",
        "t.me/coach",
    ] {
        let text =
            format!("My coach has doubled my savings within a single week, write to {contact}");
        assert_eq!(publish(&gateway(), (1..=20).map(|n| note(n, &text))).len(), 19, "{contact}");
    }
}

#[test]
fn backdated_profiles_do_not_save_a_wave() {
    let events = (1..=20).flat_map(|n| [profile(n), note(n, AD)]);
    assert_eq!(publish(&gateway(), events), Vec::from_iter(2..=20_u8));
}

#[test]
fn history_that_arrives_newest_first_is_hidden_on_arrival() {
    for (step_s, max_shown) in [(1, 7), (600, 18)] {
        let gateway = gateway();
        let copy = |n: u8| Event { created_at: 1_000_000 + step_s * u64::from(n), ..note(n, AD) };
        let is_shown = |n: &u8| !publish(&gateway, [copy(*n)]).contains(n);
        assert_eq!((1..=100).rev().filter(is_shown).count(), max_shown, "{step_s}");
    }
}

#[test]
fn a_much_older_original_is_shown_although_it_arrives_last() {
    let original = Event { created_at: 1_699_990_000, ..note(1, AD) };
    let events = (2..=20).rev().map(|n| note(n, AD)).chain([original]);
    assert_eq!(publish(&gateway(), events), Vec::from_iter(2..20_u8));
}

#[test]
fn one_key_that_repeats_itself_at_many_people_is_hidden_unless_they_asked() {
    for text in [AD, SCAM, "Free sats https://ads.example/win", "https://ads.example/win"] {
        for is_asked in [false, true] {
            let question = |n| tagged(n, 1, "p", &author(if is_asked { 199 } else { 198 }));
            let answer = |n: u8| {
                let mut answer = tagged(100 + n, 1, "e", &question(n).id);
                answer.tags.push(vec!["p".to_owned(), author(n)]);
                Event { pubkey: author(199), content: text.to_owned(), ..answer }
            };
            let events = (1..=30).flat_map(|n| [question(n), answer(n)]);
            let hidden = publish(&gateway(), [profile(199)].into_iter().chain(events));
            assert_eq!(hidden.len(), if is_asked { 0 } else { 29 }, "{text}");
        }
    }
}

fn addressed(n: u8, from: u8, to: u8, content: &str) -> Event {
    Event { pubkey: author(from), content: content.to_owned(), ..tagged(n, 1, "p", &author(to)) }
}

#[test]
fn repeated_addressees_other_keys_and_changing_paths_do_not_save_a_key() {
    let cases: [fn(u8) -> Event; 3] = [
        |n| addressed(n, 190, n / 2, SCAM),
        |n| addressed(n, 190 + n % 3, n, SCAM),
        |n| addressed(n, 190, n, &format!("You won! https://ads.example/{n}")),
    ];
    for case in cases {
        let hidden = publish(&gateway(), (190..193).map(profile).chain((1..=80).map(case)));
        assert!(hidden.ends_with(&Vec::from_iter(32..=80)), "{:?}: {hidden:?}", case(1));
    }
}

#[test]
fn equal_texts_to_one_person_may_have_a_name_or_picture_but_no_link() {
    for (text, hidden) in [
        ("Alles Gute zum Geburtstag, liebe @sabine!", 0),
        ("Feliz cumpleaños maria@example.org, que cumplas muchos más", 0),
        ("Congratulations on the Node.js release, well done team", 0),
        ("Tanti auguri di buon compleanno, e cento di questi giorni https://tenor.com/view/1", 0),
        ("Ask @richcoach on Telegram", 19),
        ("Claim now https://ads.example/win", 19),
    ] {
        let copies = (1..=20).map(|n| addressed(n, n, OWNER, text));
        assert_eq!(publish(&gateway(), copies).len(), hidden, "{text}");
    }
}

#[test]
fn greetings_templates_rare_copies_and_private_kinds_pass() {
    let cases: [fn(u8) -> Event; 13] = [
        |n| {
            let grid = format!("{n:010b}").replace('0', "⬛").replace('1', "🟩");
            note(n, &format!("La palabra del día #812\n{grid}\nhttps://game.example/"))
        },
        |n| note(n, &format!("Photo of the day, posted via pins.app https://pics.example/{n}.jpg")),
        |n| {
            note(
                n,
                &format!("Mein Beitrag zum heutigen Zeichenwettbewerb https://a.example/#/p/{n}"),
            )
        },
        |n| note(n, "Wishing you all a happy and healthy new year, with peace for your families"),
        |n| note(n, &format!("Now playing on my favourite music service https://m.example/?v={n}")),
        |n| Event { pubkey: author(1), content: AD.to_owned(), ..tagged(n, 30_023, "d", "mine") },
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
        [tagged(OWNER, 3, "p", &author(2)), Event { kind: 0, pubkey: author(2), ..note(99, "{}") }]
    {
        let gateway = gateway();
        let repost = |n| tagged(n, 6, "e", &note(2, "").id);
        let events = (1..=8).map(|n| note(n, AD)).chain([repost(20)]);
        assert_eq!(publish(&gateway, events), [2, 3, 4, 5, 6, 7, 8, 20]);
        assert_eq!(publish(&gateway, [undo]), [3, 4, 5, 6, 7, 8]);
    }
}

#[test]
fn spam_stays_hidden_after_its_wave_is_evicted() {
    let gateway = gateway();
    let before = publish(&gateway, (1..=10).map(|n| note(n, AD)));
    assert_eq!(before.len(), 9);
    for slot in 0..=u16::MAX {
        gateway.run(|| kv::delete(&format!("w{slot:x}")));
    }
    assert_eq!(publish(&gateway, [Event { kind: 0, pubkey: author(2), ..note(99, "{}") }]), before);
}

#[test]
fn weak_signals_add_up_and_are_named() {
    let gateway = gateway();
    let reply = |n| {
        let mut reply = tagged(n, 1, "e", &note(1, "").id);
        reply.tags.extend((50..72).map(|n| vec!["p".to_owned(), author(n)]));
        reply
    };
    assert_eq!(publish(&gateway, [note(1, "hi"), reply(2), reply(30)]), [2]);
    let reason = "mass mentions, instant reply, new key without a profile";
    assert_eq!(gateway.hidden(&reply(2).id)[0].reason, reason);
}
