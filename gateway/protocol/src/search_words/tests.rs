//! Tables of texts that must have the same words, or different ones.

use super::*;
use crate::{
    Search,
    nip19::{Address, tests::encode},
};

fn words(text: &str) -> String {
    let mut out = String::new();
    append_words(text, &mut out);
    out
}

#[test]
fn texts_are_split_into_normalized_words() {
    assert_eq!(words("Hello, World!"), "hello world ");
    assert_eq!(words("Grüße ÉTÉ"), "grusse ete ");
    assert_eq!(
        words("see https://www.a.example/cats.jpg#x now"),
        format!("see a example cats jpg {LINK_END} now ")
    );
    assert_eq!(words("nostr:rocks"), "nostr rocks ");
    assert_eq!(words("日本語 text かな"), "日 本 語 text か な ");
    assert_eq!(words("हिन्दी"), "हिन्दी ");
    assert_eq!(words("❤️🔥 \u{0} \u{7}"), "");
    // Recursion for each reference would overflow the stack here.
    assert_eq!(words(&"nostr:".repeat(80_000)).len(), 6 * 80_000);
    // Long words without digits are no identifiers.
    assert_eq!(words(&"я".repeat(40)), format!("{} ", "я".repeat(40)));
    assert_eq!(words(&"ä".repeat(40)), format!("{} ", "a".repeat(40)));
}

#[test]
fn words_are_found_inside_text_without_spaces() {
    for (text, word) in [
        ("วันนี้อากาศดีมาก", "อากาศ"),
        ("ມື້ນີ້ອາກາດດີ", "ອາກາດ"),
        ("ខ្ញុំស្រលាញ់កម្ពុជា", "ស្រលាញ់"),
        ("ကျွန်တော်မြန်မာစကားပြောတယ်", "မြန်မာ"),
        ("내일 서울에서 만나요", "서울"),
        ("내일 서울에서 만나요", "서울에서 만나"),
        ("ใช้Bitcoinจ่าย", "bitcoin"),
    ] {
        assert!(words(text).contains(&words(word)), "{word} in {text}");
    }
    assert_eq!(words("วันนี้ ๒๕"), "วั น นี้ ๒๕ ");
    assert_eq!(words("여기서 울다"), format!("여 기 서 {GAP} 울 다 "));
}

#[test]
fn only_optional_marks_are_ignored() {
    for (marked, bare) in [
        ("Καλημέρα ὅλους", "ΚΑΛΗΜΕΡΑ ΟΛΟΥΣ"),
        ("مَرْحَبًا أهـــلاً", "مرحبا اهلا"),
        ("שָׁלוֹם", "שלום"),
        ("ܫܠܵܡܵܐ", "ܫܠܡܐ"),
        ("за\u{301}мок ёж", "замок еж"),
        ("cafe\u{301} İs\u{AD}tanbul", "café istanbul"),
        ("か\u{3099} \u{1109}\u{1165}", "が 서"),
    ] {
        assert_eq!(words(marked), words(bare));
        assert_eq!(words(marked).split_whitespace().count(), bare.split(' ').count());
    }
    for (one, other) in [("काम", "कम"), ("कुल", "कल"), ("ไม่", "ไม้"), ("が", "か"), ("мой", "мои")]
    {
        assert_ne!(words(one), words(other));
    }
}

#[test]
fn plain_spelling_has_the_same_words() {
    for (written, typed) in [
        ("𝓛𝓪𝓷𝓽𝓮𝓻𝓷 𝕹𝖔𝖘𝖙𝖗 𝟚𝟙", "lantern nostr 21"),
        ("ｒａｄｉｏ１ Ⓝⓞⓢⓣⓡ ⁿᵒˢᵗʳ", "radio1 nostr nostr"),
        ("ɴᴏꜱᴛʀ ᴀᴢ 🅽🅾🆂🆃🆁 🅐🅩", "nostr az nostr az"),
        ("ﾃｽﾄ ｶﾞｲﾄﾞ", "テスト ガイド"),
        ("ﬁnal ǆep Ĳssel", "final dzep ijssel"),
        ("ﻣﺮﺣﺒﺎ", "مرحبا"),
        ("Łódź Søndag Đà Nẵng Ħamrun", "lodz sondag da nang hamrun"),
        ("Ærø cœur Þórður Ǿ", "aero coeur thordur o"),
        ("Straße STRAẞE", "STRASSE strasse"),
        ("IŞIK ışık İzmir", "isik isik izmir"),
        ("ΟΔΌΣ οδός", "οδοσ οδοσ"),
        ("ⓋAnna AnarchistⒶ 🅰️Alice 🅻🅸🆅🅴now ℹ️Info", "v anna anarchist a a alice live now i info"),
        ("علی کریم", "علي كريم"),
        ("Hawaiʻi пʼять", "hawai'i п'ять"),
        ("Bitcoin™ №5 10½ m²", "bitcoin tm no 5 10 1/2 m2"),
    ] {
        assert_eq!(words(written), words(typed), "{written}");
    }
    assert!(words("ㅋㅋㅠㅠ").ends_with(&words("ㅠㅠ")));
    assert_ne!(words("ｶ"), words("ガ"));
    assert_ne!(words("น้ำ"), words("นำ"));
}

#[test]
fn an_identifier_is_one_word_in_all_its_forms() {
    let hex = "07".repeat(32);
    let npub = crate::PublicKey([7; 32]).npub();
    let nprofile = encode("nprofile", &[(0, &[7; 32]), (1, b"wss://a.example")]);
    let nevent = encode("nevent", &[(1, b"wss://b.example"), (0, &[7; 32])]);
    let address = Address::from_text(&format!("30023:{hex}:Cats")).unwrap();
    let naddr = address.naddr("wss://c.example").unwrap();
    let invoice = format!("lnbc10n1{}", "pq7".repeat(120));
    let bitcoin = "bc1qar0srrr7xfkvy5l643lydnw9re59gtzzwf5mdq";

    let groups = [
        vec![
            hex.clone(),
            format!("@{npub},"),
            format!("(NOSTR:{})", npub.to_uppercase()),
            format!("nostr:{nprofile}"),
            nevent,
        ],
        vec![address.to_string(), format!("nostr:{naddr}"), address.naddr("").unwrap()],
        vec![format!("30023:{hex}:cats")],
        vec![invoice.clone(), format!("lightning:{invoice}").to_uppercase()],
        vec![format!("{invoice}q")],
        vec![bitcoin.to_owned(), format!("bitcoin:{bitcoin}")],
    ];
    let mut different = std::collections::HashSet::new();
    for forms in groups {
        let word = words(&forms[0]);
        assert!(word.starts_with(identifiers::DIGEST) && word.matches(' ').count() == 1, "{word}");
        for form in &forms {
            assert_eq!(words(form), word, "{form}");
        }
        assert!(different.insert(word), "{forms:?}");
    }

    assert_eq!(words(&format!("鍵{hex}です")), format!("鍵 {}で す ", words(&hex)));
    assert_eq!(words(&format!("key:{npub}")), format!("key {}", words(&hex)));
    assert_eq!(words("lightning:ann@pay.example"), words("Ann@pay.example."));
}

#[test]
fn a_link_or_an_address_is_found_only_in_texts_that_have_it() {
    const VIDEO: &str = "https://video.example/watch?v=abc123";
    for (link, text, is_found) in [
        (VIDEO, "see HTTP://www.video.example/watch?v=abc123.", true),
        (VIDEO, "[it](https://video.example/watch?v=abc123)and", true),
        (VIDEO, "見てhttps://video.example/watch?v=abc123です", true),
        (VIDEO, "https://a.example/?b=c,https://video.example/watch?v=abc123", true),
        (VIDEO, "video.example/watch?si=x&amp;v=abc123&t=5#top", true),
        ("www.video.example/watch?v=abc123&utm_source=x&si=y", VIDEO, true),
        ("https://video.example", VIDEO, true),
        ("https://w.example/%C5%81%C3%B3d%C5%BA", "https://w.example/Łódź", true),
        ("https://app.example/#/note?n=1", "https://app.example/#/note?n=1", true),
        (VIDEO, "https://video.example/watch?v=abc124", false),
        (VIDEO, "https://video.example/watch?v=abc123-4", false),
        (VIDEO, "https://video.example/watch?list=abc123", false),
        (VIDEO, "https://video.example/watch/more", false),
        ("https://video.example/watch?v=abc123&list=7&from=app", VIDEO, true),
        ("https://video.example/watch?v=abc124&list=7", VIDEO, false),
        ("https://a.example/post?ref=b", "see https://a.example/post now", true),
        ("https://x.com/a/status/1?s=46&t=one", "https://x.com/a/status/1?s=20&t=two", true),
        ("https://box.com/topic?f=1&t=1", "https://box.com/topic?f=1&t=2", false),
        ("https://a.example/?q=café", "https://a.example/?q=caf%C3%A9", true),
        ("https://a.example/?q=café", "https://a.example/?q=caf%C3%9F", false),
        ("bob@example.com", "(@Bob@example.com),", true),
        ("example.com", "bob@example.com", true),
        ("bob@example.com", "jim.bob@example.com bob@example.com.au bob example com", false),
        (
            "bitcoin:1BoatSLRHtKNngkdXEeobR76b53LETtpyT?amount=1",
            "1BoatSLRHtKNngkdXEeobR76b53LETtpyT",
            true,
        ),
        ("https://app.example/#/one", "https://app.example/#/two", false),
        ("width", "https://a.example/b.png?width=100", false),
        ("https", VIDEO, false),
        ("bitcoin:?lightning=lnbc1", "bitcoin", false),
    ] {
        let search = Search::parse(link).unwrap();
        let [term] = search.terms() else { panic!("{search:?}") };
        let mut phrases = term.alternatives().chain([term.words.clone()]);
        let found =
            phrases.any(|phrase| format!(" {}", words(text)).contains(&format!(" {phrase} ")));
        assert_eq!(found, is_found, "{link} in {text}");
    }
}
