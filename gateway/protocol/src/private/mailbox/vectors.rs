//! Test vectors for other implementations, in `docs/spec/mailbox.md`. A change to any of them is a new protocol version.

use std::{fs, path::Path, sync::Arc};

use ed25519_dalek::SigningKey;
use serde_json::{Value, json};

use super::{
    Card, LoggedEvent, Report, TopicLog, card::Cards, encoding::Encoded, head::Head,
    keys::Identity, marks::Mark, parcel::Parcel,
};
use crate::{
    TopicName, hex,
    private::{
        Topic,
        epochs::StepContext,
        message::Position,
        roster::{RosterHash, RosterPosition},
    },
    test_events::Author,
};

const NOW: u64 = 1_800_000_000;

fn vectors() -> Value {
    let admin = SigningKey::from_bytes(&[0x11; 32]).verifying_key().to_bytes();
    let topic = Topic { admin, name: TopicName::new("Lesekreis Süd").unwrap() };
    let [writer, reader] =
        [0x55, 0x66].map(|byte| Identity::new(topic.clone(), SigningKey::from_bytes(&[byte; 32])));
    let card = Card::sign(&writer, NOW, vec!["wss://relay.example".to_owned()]);
    assert!(card.is_valid(&topic));
    let mut cards = Cards::default();
    cards.insert(card.clone());

    let note = Arc::new(Author::new(1).sign(NOW, 1, &[], "hello"));
    let logged = LoggedEvent {
        seq: 1,
        created_at: NOW,
        id: note.id,
        bytes: note.json().len(),
        is_request: false,
    };
    let mark = Mark::decode(&[0x77; 8]).unwrap();
    let report = Report {
        written_at: NOW,
        roster: Position {
            place: RosterPosition { epoch: 3, revision: 1 },
            hash: RosterHash([0x88; 32]),
            locator: Vec::new(),
            admission: None,
        },
        cards_digest: cards.digest(),
        has_gaps: false,
        state: mark,
        receipt: None,
        basis: None,
        end: Some(mark),
        inventory: TopicLog::new(vec![logged]).inventory,
    };
    let rest = Parcel { events: vec![note.clone()], ..Parcel::default() }.encode(&[1]).bytes;
    let head = Head {
        report: report.clone(),
        cards: Vec::new(),
        newest_header: None,
        message: None,
        pieces: Vec::new(),
        rest,
    };

    let keys = writer.box_keys(reader.mail_key(), writer.member(), reader.member()).unwrap();
    let context = &mut StepContext { now: NOW, random: &mut || [0x99; 32] };
    let slot = keys.seal(0, Some(&head.encode()), 0, context);
    let keys = reader.box_keys(writer.mail_key(), writer.member(), reader.member()).unwrap();
    assert_eq!(*keys.open(&slot).unwrap().content.unwrap(), head.encode());

    let parse = |json: &str| serde_json::from_str::<Value>(json).unwrap();
    json!({
        "given": {
            "writer's endpoint secret": hex::encode(&[0x55; 32]),
            "reader's endpoint secret": hex::encode(&[0x66; 32]),
            "note": parse(note.json()),
        },
        "mail keys": { "writer": writer.mail_key(), "reader": reader.mail_key() },
        "writer's card": card,
        "report": report,
        "slot 0": parse(slot.json()),
    })
}

/// Run this with `UPDATE_SNAPSHOTS=1` to rewrite the page after an intended change.
#[test]
fn the_documented_vectors_match_the_code() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/spec/mailbox.md");
    let expected = serde_json::to_string_pretty(&vectors()).unwrap() + "\n";
    let text = fs::read_to_string(&page).unwrap();
    let (before, rest) = text.split_once("```json\n").unwrap();
    let (shown, after) = rest.split_once("```").unwrap();
    if std::env::var_os("UPDATE_SNAPSHOTS").is_some() {
        fs::write(&page, format!("{before}```json\n{expected}```{after}")).unwrap();
        return;
    }
    assert_eq!(shown, expected);
}
