//! Tests of what all commands share, and of long commands on a real store.

use std::{collections::HashSet, fs, sync::Arc};

use futures_util::StreamExt;

use super::{topic::*, *};
use crate::{
    app::Offline,
    audit::{self, Actor},
    config::Config,
    data_dir::DataDir,
    protocol::{Event, test_events::Author},
};

struct Stored {
    offline: Offline,
    dir: tempfile::TempDir,
}

impl Stored {
    /// With these notes, as times and contents.
    async fn new(notes: impl Iterator<Item = (u64, String)>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(&dir.path().join("data")).unwrap();
        let offline = Offline::start(&Config::default(), data_dir, Needs::Pipeline).await.unwrap();
        let lines =
            notes.map(|(at, text)| Author::new(1).verified(at, 1, &[], &text).json().clone());
        let events = Vec::<Arc<str>>::from_iter(lines).join("\n");
        let stored = Self { offline, dir };
        stored.run(json!({ "command": "import", "first": 1, "events": events }), usize::MAX).await;
        stored
    }

    /// Reads so many lines of the reply, and then disconnects.
    async fn run(&self, request: Value, count: usize) -> Vec<Line> {
        match parse(request).unwrap().execute(self.offline.gateway.clone(), Actor::Page).await {
            Reply::Done(reply) => vec![Line::Done(reply)],
            Reply::Refused(error) => vec![Line::Refused(error)],
            Reply::Lines(lines) => lines.take(count).collect().await,
        }
    }

    fn last_audited(&self) -> Value {
        let file = fs::read_to_string(self.dir.path().join("data").join(audit::FILE_NAME)).unwrap();
        serde_json::from_str(file.lines().last().unwrap()).unwrap()
    }
}

#[test]
fn requests_parse_as_documented() {
    let read =
        |text: &str| parse(serde_json::from_str(text).unwrap()).map(|command| command.name());
    for (request, name) in [
        (r#"{"command":"status","unknown":1}"#, "status"),
        (r#"{"command":"topic_leave","name":"cats"}"#, "topic_leave"),
        (r#"{"command":"topic_rotate","name":"cats"}"#, "topic_rotate"),
        (r#"{"command":"restore","file":"/a"}"#, "restore"),
        (r#"{"command":"owner","request":{"action":"lists"}}"#, "owner lists"),
    ] {
        assert_eq!(read(request), Ok(name));
    }
    for wrong in [
        "7",
        "{}",
        r#"{"command":"stop"}"#,
        r#"{"command":"owner"}"#,
        r#"{"command":"owner","request":[]}"#,
        r#"{"command":"ban","key":"me"}"#,
        r#"{"command":"ban","force":true}"#,
        r#"{"command":"refused","cause":"mood"}"#,
        r#"{"command":"refused","until":1}"#,
        r#"{"command":"topic_leave"}"#,
        r#"{"command":"topic_leave","name":""}"#,
        r#"{"command":"topic_leave","name":"a","force":true}"#,
    ] {
        assert_eq!(
            read(wrong).map_err(|error| error.cause),
            Err(CommandErrorKind::InvalidArgument),
            "{wrong}"
        );
    }
    let names = Vec::from_iter(GROUPS.iter().copied().flatten().map(|entry| entry.name));
    assert_eq!(HashSet::<&&str>::from_iter(&names).len(), names.len());
}

fn audited<C: Command>(fields: Value, reply: Value) -> Option<String> {
    let (command, reply) =
        (C::deserialize(fields).unwrap(), serde_json::from_value(reply).unwrap());
    Some(format!("{:?}", [command.audit(None)?, command.audit(Some(&reply))?]))
}

#[test]
fn the_audit_file_gets_no_secrets_and_no_commands_without_effect() {
    let mut reply = json!({ "name": "club", "already": false, "url": "", "invite": "secret", "admin_key": "secret" });
    for line in [
        audited::<TopicJoin>(json!({ "topic": "secret" }), reply.clone()),
        audited::<TopicInvite>(json!({ "name": "club" }), reply.clone()),
        audited::<TopicExportAdmin>(json!({ "name": "club" }), reply.clone()),
        audited::<TopicImportAdmin>(json!({ "key": "secret" }), reply.clone()),
        audited::<sync::RelaySync>(
            json!({ "url": "wss://me:secret@club.example/secret?secret" }),
            json!({}),
        ),
        audited::<events::Import>(
            json!({ "first": 1, "events": "secret", "topics": ["club"] }),
            json!({}),
        ),
    ] {
        let line = line.unwrap();
        assert!(line.contains("club") && !line.contains("secret"), "{line}");
    }
    reply["already"] = true.into();
    assert_eq!(audited::<TopicJoin>(json!({ "topic": "club" }), reply), None);
}

#[tokio::test]
async fn long_commands_report_progress_and_are_audited_when_interrupted() {
    let stored = Stored::new((0..1_050).map(|n| (1_000, n.to_string()))).await;
    let none = stored.run(json!({ "command": "export", "filter": r#"{"kinds":[7]}"# }), 9).await;
    assert_eq!(none[0], Line::Progress(json!({ "events": [], "position": 500, "of": 1_050 })));
    assert_eq!(none[3..], [Line::Done(json!({ "exported": 0 }))]);
    // All are of one second, so each page begins with the events of the previous ones.
    assert_scans(&stored, 1_050).await;

    for wrong in [
        json!({ "command": "delete", "filter": "[]" }),
        json!({ "command": "sync", "url": "wss://me:hidden@relay.example.org" }),
        json!({ "command": "sync", "url": "https://hidden" }),
    ] {
        let [Line::Refused(error)] = &stored.run(wrong, 9).await[..] else { panic!("not refused") };
        assert!(!error.error.contains("hidden"), "{}", error.error);
        assert_eq!(stored.last_audited()["action"], "import");
    }
    for (lines, deleted, result) in [(1, 250, "interrupted"), (9, 0, "done")] {
        stored.run(json!({ "command": "delete", "filter": "{}" }), lines).await;
        let line = stored.last_audited();
        assert_eq!(json!([line["actor"], line["result"]]), json!(["page", result]));
        assert!(line["details"]["deleted"].as_u64().unwrap() >= deleted.max(1), "{line}");
    }
    stored.offline.stop().await;
}

/// As a single line, a page of such events would be too long for the client and for memory.
#[tokio::test]
async fn large_events_are_split_into_lines() {
    // A third of them are of the same second.
    let note = |n| (if n % 3 == 0 { 1_000 } else { n }, format!("{n}{}", "x".repeat(60_000)));
    let stored = Stored::new((1..=200).map(note)).await;
    assert_scans(&stored, 200).await;
    stored.offline.stop().await;
}

async fn assert_scans(stored: &Stored, count: usize) {
    let mut lines = stored.run(json!({ "command": "scan", "filter": "{}" }), usize::MAX).await;
    assert_eq!(lines.pop(), Some(Line::Done(json!({ "found": count }))));
    let mut ids = HashSet::new();
    for line in lines {
        let Line::Progress(step) = line else { panic!("{line:?}") };
        assert!(step.to_string().len() < 512 << 10);
        let events = step["events"].as_array().unwrap().iter();
        ids.extend(events.map(|event| Event::parse(event.as_str().unwrap()).unwrap().id));
    }
    assert_eq!(ids.len(), count);
}
