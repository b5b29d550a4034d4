//! Tests with the forms in which tools save events.

use std::{
    io::{self, Cursor},
    path::Path,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::{Value, json};

use super::{
    compression::{Compression, Encoder},
    decode::decode,
    scanner::{Record, Scanner},
};
use crate::protocol::{Event, test_events::Author};

/// A note with all that could confuse a scanner, and a repost of another note.
fn events() -> [String; 2] {
    let other = Author::new(2).sign(1, 1, &[], "only quoted");
    let note = Author::new(1).sign(2, 1, &[&["t", "}],"]], "a \"quote\",}\n\\ é 👋 [\"EOSE\" \\");
    let repost = Author::new(1).sign(3, 6, &[&["description", other.json()]], other.json());
    [note, repost].map(|event| event.json().to_string())
}

fn scan(bytes: impl Into<Vec<u8>>) -> io::Result<Vec<Record>> {
    let text =
        decode(Box::new(Cursor::new(bytes.into())), Path::new("it's"), "| nostr-gateway import -")?
            .text;
    let mut scanner = Scanner::new(text, 0, 0);
    while scanner.step() {}
    scanner.take_error().map_or(Ok(scanner.records.into()), Err)
}

/// Canonical JSON for each event, and the line for everything else.
fn found(bytes: impl Into<Vec<u8>>) -> Vec<String> {
    let canonical =
        |record: Record| match record.json.map(|json| Event::parse(json.lines().next().unwrap())) {
            Ok(Ok(event)) => event.json().to_string(),
            _ => record.line.to_string(),
        };
    scan(bytes).unwrap().into_iter().map(canonical).collect()
}

fn compressed(compression: Compression, bytes: &[u8]) -> Vec<u8> {
    let mut encoder = Encoder::new(Some(compression), Vec::new()).unwrap();
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn every_layout_gives_the_same_events() {
    let [a, b] = &events();
    let array: Value = serde_json::from_str(&format!("[{a},{b}]")).unwrap();
    let csv = |json: &str| json.replace('"', "\"\"");
    for text in [
        format!("{a}\n{b}\n"),
        format!("\u{feff}{a}\r\n\r\n\u{feff}\n{b}\r\n\x1a"),
        format!("{a}\r{b}"),
        format!("# {b}\n{a}\n// {a}\n{b}"),
        format!("{},\"parent\":{b}}}\n{b}", &a[..a.len() - 1]),
        format!("```json\n{a}\n{b}\n```"),
        format!("{a}{b}"),
        format!("{a}\0{b}"),
        format!("{a},\n{b},\n"),
        format!("[{a},{b}]"),
        format!("[\n{a},\n{b},\n]\n"),
        format!("{array:#}"),
        format!("{array:#}").replace("]\n", "],\n").replace("\"\n", "\",\n"),
        format!("const data = [{a},{b}]"),
        format!("// My backup\nconst data = {array:#};\nexport default data;\n"),
        format!("/**\n * Mine\n */\nconst data = [{a},{b}]\nmodule.exports = data\n"),
        format!("/* Mine */ let data = [{a},{b}]\nexport default data"),
        format!("\x1e{a}\n\x1e{b}\n"),
        format!("[\"EVENT\",\"{{\",{a}]\n[\"EOSE\",\"x\"]\n[\"NOTICE\",\"{{}}\"]\n[\"EVENT\",{b}]"),
        format!("[\"REQ\",\"x\",{{\"kinds\":[1]}}]\n[\"AUTH\",{b}]\n{a}\n{b}"),
        format!("{:#}", json!([["EVENT", "x", array[0]], ["EVENT", "x", array[1]], ["EOSE", "x"]])),
        format!("{:#}", json!({"about": {"pubkey": "x"}, "events": array, "total": 2})),
        format!("{{\"type\":\"new\",\"event\":{a}}}\n{{\"seen\":{{\"x\":{b}}}}}"),
        format!("[12:00] it's \"here: {a}\n\x1b[32m< [\"EVENT\",\"x\",{b}]\x1b[0m"),
        json!([a, b]).to_string(),
        json!([{"id": 1, "content": a}, {"data": format!("[\"EVENT\",{b}]")}]).to_string(),
        format!("1;\"{}\";x\r\n\"{}\"\r\n;;\r\n", csv(a), csv(b)),
    ] {
        assert_eq!(found(&*text), events(), "{text}");
    }
}

#[test]
fn every_encoding_gives_the_same_events() {
    let text = events().join("\r\n");
    let mut files = vec![text.clone().into_bytes()];
    for text in [format!("\u{feff}{text}"), text] {
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            files.push(text.encode_utf16().flat_map(order).collect());
        }
    }
    for file in files {
        assert_eq!(found(&*file), events());
        for compression in [Compression::Gzip, Compression::Zstd, Compression::Xz] {
            let whole = compressed(compression, &file);
            let parts: Vec<_> =
                file.chunks(501).flat_map(|part| compressed(compression, part)).collect();
            assert!(scan(&whole[..whole.len() - 20]).is_err(), "{compression:?} is truncated");
            for file in [compressed(Compression::Gzip, &whole), whole, parts] {
                assert_eq!(found(file), events(), "{compression:?}");
            }
        }
    }
}

#[test]
fn a_truncated_line_is_reported_and_costs_no_other_event() {
    let [a, b] = &events();
    for (length, _) in a.char_indices().skip(1) {
        let mut found = found(format!("{b}\n{}\n{b}\n{b}\n", &a[..length]));
        found.sort();
        assert_eq!(found, ["2", b, b, b], "{}", &a[..length]);
    }
}

#[test]
fn events_that_are_missing_as_a_whole_are_reported() {
    let [a, b] = &events();
    let zeros = "\0".repeat(4_096);
    for (text, expected) in [
        (format!("{a}\n{zeros}{b}\n"), [a, "2", b]),
        (format!("{a}\n{b}\n{zeros}"), [a, b, "3"]),
        (format!("[\n{a},\n{b},\n"), [a, b, "4"]),
        (format!("const data = [{a},{b}"), [a, b, "1"]),
    ] {
        assert_eq!(found(&*text), expected, "{text}");
    }
}

#[test]
fn random_damage_does_not_hide_later_events() {
    let [a, _] = &events();
    let pieces = [
        "{",
        "}",
        "[",
        "]",
        "\"",
        "\\",
        ",",
        ":",
        "\n",
        "{\"sig\":",
        "[\"EVENT\",",
        "[\"REQ\",",
        "\"{\"\"",
        "\"{\\\"sig\\\"",
        "\u{feff}",
    ];
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..2_000 {
        let damage: String = (0..random.random_range(1..40))
            .map(|_| pieces[random.random_range(0..pieces.len())])
            .collect();
        assert!(found(format!("{damage}\n{a}\n")).contains(a), "{damage}");
    }
}

#[test]
fn other_formats_are_named_with_a_command() {
    let tar = [&[b'x'; 257][..], b"ustar\0"].concat();
    for (file, advice) in [
        (
            b"PK\x03\x04".to_vec(),
            r"a zip archive, which may have private files, too; run: unzip -p 'it'\''s' | nostr-gateway import -",
        ),
        (
            compressed(Compression::Gzip, &tar),
            "a tar archive, which may have private files, too; run: tar -xOf 'it",
        ),
        (tar, "a tar archive"),
        (b"SQLite format 3\0 event_hash".to_vec(), "nostr-rs-relay; run: sqlite3"),
        (b"SQLite format 3\0".to_vec(), "nostr-gateway restore"),
        // A frame with a window of 1 GiB.
        (b"\x28\xb5\x2f\xfd\x00\xa0\x09\x00\x00x".to_vec(), "run: zstd -dc --long=31 'it"),
        (b"BZh91AY&SY".to_vec(), "bzip2 -dc"),
        (b"PK\x03\x04 xl/worksheets/".to_vec(), "save it as CSV"),
        (b"\x89PNG\r\n\x1a\n\0\0".to_vec(), "not a text file"),
        (events().join("\n").replace('\\', r"\\").into_bytes(), r"sed 's/\\\\/\\/g'"),
    ] {
        let error = scan(file).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
    let honest = Author::new(1).sign(1, 1, &[], r"C:\new");
    assert_eq!(found(&**honest.json()), [&**honest.json()]);
}
