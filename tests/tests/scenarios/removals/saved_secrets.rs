//! Tests that invites and admin keys open as shells, editors and messengers save them.

use nostr_gateway_tests::Gateway;

use super::support::{admin, json_of, machine, meets};
use crate::{private_people::run, private_topics::invite};

/// The forms of a saved secret, with their names.
fn saved_forms(secret: &str) -> Vec<(String, Vec<u8>)> {
    let mut forms = Vec::new();
    for (mark, name) in [("", "without"), ("\u{feff}", "with")] {
        let text = format!("{mark}{secret}\r\n");
        let utf_16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        forms.push((format!("UTF-16LE {name} a mark"), utf_16(u16::to_le_bytes)));
        forms.push((format!("UTF-16BE {name} a mark"), utf_16(u16::to_be_bytes)));
        forms.push((format!("UTF-8 {name} a mark"), text.into_bytes()));
    }
    for (start, end) in [
        ("\"", "\""),
        ("'", "'"),
        ("“", "”"),
        ("‘", "’"),
        ("`", "`"),
        ("```\n", "\n```\n"),
        ("```text\r\n", "\r\n```"),
        ("\u{feff}\"", "\"\r\n"),
    ] {
        forms.push((format!("{start:?}…{end:?}"), format!("{start}{secret}{end}").into_bytes()));
    }
    forms
}

async fn topic_names(gateway: &Gateway) -> Vec<String> {
    let list = json_of(gateway, "topic list").await;
    let topics = list["topics"].as_array().unwrap().iter();
    topics.map(|topic| topic["name"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn invites_and_admin_keys_open_in_every_saved_form() {
    let admin = admin().await;
    let friend = machine("friend").start().await;
    let invite = invite(&admin, false).await;
    let key = run(&admin, "topic export-admin den").await;

    // A secret that is cut off is refused, and never becomes the name of a public topic.
    for (command, secret) in [("join", &invite), ("import-admin", &key)] {
        for (form, bytes) in saved_forms(&secret[..secret.len() - 3]).into_iter().step_by(3) {
            let refused = friend.command_with_input(&["topic", command, "-"], &bytes).await;
            assert!(matches!(refused.code, Some(1 | 2)), "{form}: {refused:?}");
            assert!(!refused.stderr.contains(&secret[20..40]), "{form}: {refused:?}");
        }
    }
    assert_eq!(topic_names(&friend).await, ["town"]);

    for (command, secret) in [("join", &invite), ("import-admin", &key)] {
        // The first form does the work, and the others are recognized as the same secret.
        for (n, (form, bytes)) in saved_forms(secret).into_iter().enumerate() {
            let done = friend.command_with_input(&["topic", command, "-", "--json"], &bytes).await;
            assert_eq!(done.code, Some(0), "{command}, {form}: {done:?}");
            assert_eq!(done.json()["name"], "den", "{command}, {form}");
            assert_eq!(done.json()["already"], n > 0, "{command}, {form}");
            if n == 0 {
                meets(&friend, &admin).await;
            }
        }
        let pasted = json_of(&friend, &format!("topic {command} “{secret}”")).await;
        assert_eq!(pasted["name"], "den", "{command}");
    }
    assert_eq!(json_of(&friend, "topic members den").await["is_admin"], true);
    assert_eq!(topic_names(&friend).await, ["den", "town"]);
}
