//! Tables of what people type, and what it means.

use super::*;
use crate::{PublicKey, Search, TopicName};

const DAY: u64 = 86_400;
/// 2026-12-01 00:00 UTC.
const DECEMBER: u64 = 1_796_083_200;

#[test]
fn sizes_have_decimal_and_binary_units() {
    for (text, bytes) in [
        ("500", 500),
        ("500MB", 500_000_000),
        ("500 mb", 500_000_000),
        ("500M", 500_000_000),
        (" 2G ", 2_000_000_000),
        ("1.5 GiB", 1_610_612_736),
        ("64KiB", 65_536),
    ] {
        assert_eq!(size(text), Ok(bytes), "{text}");
    }
    for text in ["", "MB", "1.5", "1,5GB", "-1MB", "5 apples", "50%", "30d", "99999999999PB"] {
        assert!(size(text).is_err(), "{text}");
    }
    assert_eq!([500, 1_200_000].map(size_text), ["500 B", "1.2 MB"]);
}

#[test]
fn durations_are_read_and_said_in_words() {
    for (text, expected, words) in [
        ("0s", 0, "0 seconds"),
        ("90s", 90, "90 seconds"),
        ("6m", 360, "6 minutes"),
        ("1h30m", 5_400, "90 minutes"),
        ("1 hour 30 min", 5_400, "90 minutes"),
        ("1.5h", 5_400, "90 minutes"),
        ("+30d", 30 * DAY, "30 days"),
        ("30 Days", 30 * DAY, "30 days"),
        ("2 weeks", 14 * DAY, "2 weeks"),
        ("6mo", 15_780_096, "6 months"),
        ("6M", 15_780_096, "6 months"),
        ("6 months", 15_780_096, "6 months"),
        ("1y", 31_557_600, "1 year"),
    ] {
        assert_eq!(seconds(text), Ok(expected), "{text}");
        assert_eq!(duration_text(expected), words);
    }
    for text in ["", "0", "30", "d", "-1d", "1,5h", "6ms", "5é", "500MB", "99999999999999999999w"]
    {
        assert!(seconds(text).is_err(), "{text}");
    }
    assert!(seconds(&format!("{}s 1000ms", u64::MAX)).is_err());
}

#[test]
fn a_moment_is_an_age_a_date_or_unix_seconds() {
    for (text, time) in [
        ("0", 0),
        ("1700000000", 1_700_000_000),
        ("1d", DECEMBER - DAY),
        ("100y", 0),
        ("2026-12-01", DECEMBER),
        ("2026-12-01 00:01 UTC", DECEMBER + 60),
        ("2026-12-01T00:00:05Z", DECEMBER + 5),
        ("2026-12-01T00:00:05.250Z", DECEMBER + 5),
    ] {
        assert_eq!(moment(text, DECEMBER), Ok(time), "{text}");
    }
    for text in [
        "30",
        "2026",
        "20261201",
        "2026-02-30",
        "01/12/2026",
        "2026-12-01T00:00+02:00",
        "2026-12-01T00:00:00+02:00",
        "2026-12-01T00:00:00.000+09:00",
        "2026-12-01T00:00:00.000-05:00",
    ] {
        assert!(moment(text, DECEMBER).is_err(), "{text}");
    }
    assert_eq!(date_text(DECEMBER + 60), "2026-12-01 00:01 UTC");
    assert_eq!(date_text(u64::MAX), "9999-12-31 23:59 UTC");
}

#[test]
fn a_relay_needs_no_scheme() {
    for (text, url) in [
        ("relay.example.org", "wss://relay.example.org"),
        (" Relay.Example.org:444/a ", "wss://relay.example.org:444/a"),
        ("ws://relay.example.org/", "ws://relay.example.org"),
        ("localhost:7777", "ws://localhost:7777"),
        ("192.168.1.2:7777", "ws://192.168.1.2:7777"),
        ("[::1]:7777", "ws://[::1]:7777"),
        ("example.onion", "ws://example.onion"),
    ] {
        assert_eq!(relay_url(text).as_deref(), Ok(url), "{text}");
    }
    for text in ["", "cats", "7777", "a.jsonl", "./a.b", "https://a.example", "me:pw@a.example"] {
        assert!(relay_url(text).is_err(), "{text}");
    }
}

#[test]
fn a_key_may_be_pasted_with_its_surroundings() {
    let key = PublicKey([7; 32]);
    for form in ["KEY", "nostr:KEY", "@KEY", "\"KEY\"", "<KEY>,"] {
        assert_eq!(public_key(&form.replace("KEY", &key.npub())), Ok(key), "{form}");
    }
}

#[test]
fn files_urls_and_pieces_of_invites_are_no_new_names() {
    let check = |text: &str| new_topic_name(&TopicName::new(text).unwrap());
    for text in ["cats", "node.js", "example.org", "rust/async", "東京", &"a0".repeat(32)] {
        assert_eq!(check(text), Ok(()), "{text}");
    }
    for (text, said) in [
        ("Invite.TXT", "a file"),
        ("./invite", "a file"),
        (r"C:\invite", "a file"),
        ("ws://127.0.0.1:4869/topic/my%20cats", "'my cats'"),
        ("localhost:4869/topic/cats/", "'cats'"),
        ("wss://relay.example.org", "upstream add"),
        ("link: ngwlink1qq", "incomplete"),
        (&PublicKey([7; 32]).npub()[9..], "incomplete"),
    ] {
        assert!(check(text).unwrap_err().contains(said), "{text}");
    }
}

#[test]
fn a_selection_has_no_condition_that_would_be_ignored() {
    let repeated = format!(r##"{{"#t":["a"],"#t":["b"],"#p":["{}"]}}"##, PublicKey([7; 32]).npub());
    for json in [
        r#"{"search":"bitcoin:bc1q"}"#,
        r#"{"search":""}"#,
        r#"{"search":"cats"}"#,
        r#"{"kind":[1]}"#,
        r#"{"until":1796083200000}"#,
        r#"{"until":"soon"}"#,
        r#"{"until":null}"#,
        r#"{"since":20261201}"#,
        &repeated,
    ] {
        assert!(selection(json).is_err(), "{json}");
    }
    assert_eq!(selection(r#"{"until":"2026-12-01"}"#).unwrap().until, Some(DECEMBER));
}

#[test]
fn a_search_without_the_index_takes_every_part_literally() {
    let content = "Black cats, pay to bitcoin:bc1qexample 東京都";
    for (text, is_whole, is_found) in [
        ("CATS black", true, true),
        ("cat", true, false),
        ("cat*", true, true),
        ("\"cats black\"", true, false),
        ("cats -pay", true, false),
        ("東京", true, true),
        ("bitcoin:bc1qexample", true, true),
        ("cats language:en", false, false),
        (&format!("\"bitcoin:{}\"", "q7".repeat(20)), false, false),
        ("", false, false),
        (&"cats ".repeat(60), false, false),
    ] {
        let search = Search::parse(text).unwrap();
        assert_eq!((search.is_whole(), search.is_in(content)), (is_whole, is_found), "{text}");
    }
}
