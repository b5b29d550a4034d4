//! The audit file: one JSON line for each change by the operator, the web page, an admin (NIP-86) or a plugin.
//!
//! The file is opened for each line and only appended to. So the gateway and commands can write to it at the
//! same time, and it can be rotated by renaming it. A change never fails because of this file: on a full
//! disk, the operator must still be able to ban and delete.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
};

use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::{clock::unix_now, filesystem, tasks, terminal};
use serde::Serialize;
use serde_json::Value;

use crate::PeerId;

/// The file's name in the data directory.
pub const FILE_NAME: &str = "audit.jsonl";

/// The author of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Actor {
    /// The command line, or another program on the control socket.
    Operator,
    /// The gateway's web page.
    Page,
    /// An admin, over NIP-86.
    Admin(PublicKey),
    /// A file was edited directly.
    File,
    /// The gateway itself, as a setting asks.
    Schedule,
    /// A rotation policy.
    Plugin,
    /// The operator, at another replica.
    Replica(PeerId),
}

impl Actor {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Page => "page",
            Self::Admin(_) => "nip86",
            Self::File => "file",
            Self::Schedule => "schedule",
            Self::Plugin => "plugin",
            Self::Replica(_) => "replica",
        }
    }
}

/// How a change ended. One that failed or was interrupted may have taken effect in part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Ending {
    Done,
    Failed,
    Interrupted,
}

/// The audit file of a data directory.
#[derive(Debug, Clone)]
pub struct Audit {
    data_dir: PathBuf,
}

impl Audit {
    pub fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned() }
    }

    /// Begins the entry for a change that is about to be made. `details` is an object without secrets.
    pub fn begin(&self, actor: Actor, action: &'static str, details: Value) -> AuditEntry {
        AuditEntry { audit: Some(self.clone()), actor, action, details }
    }

    /// Records a change that was made. Blocks.
    pub fn record(&self, actor: Actor, action: &'static str, details: Value) {
        self.begin(actor, action, details).write(Ending::Done);
    }

    fn append(&self, line: &str) -> io::Result<()> {
        let path = self.data_dir.join(FILE_NAME);
        let mut options = File::options();
        options.read(true).append(true).create(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let mut file = options.open(&path)?;
        let is_new = file.metadata()?.len() == 0;
        let mut last = *b"\n";
        if is_new {
            filesystem::give_to_owner_of(&self.data_dir, &path)?;
        } else {
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
        }
        // A full disk may have cut the previous line.
        let start = if last == *b"\n" { "" } else { "\n" };
        file.write_all(format!("{start}{line}\n").as_bytes())?;
        filesystem::flush(&file)?;
        if is_new { filesystem::flush_name(&path) } else { Ok(()) }
    }
}

/// The entry for a change in flight. If it is dropped unfinished, it is written as interrupted.
pub struct AuditEntry {
    /// `None` when the entry was written or discarded.
    audit: Option<Audit>,
    actor: Actor,
    action: &'static str,
    pub details: Value,
}

#[derive(Serialize)]
struct Line<'e> {
    at: u64,
    actor: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    admin: Option<PublicKey>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replica: Option<String>,
    action: &'static str,
    details: &'e Value,
    result: Ending,
}

impl AuditEntry {
    /// Writes the entry and waits until it is on disk.
    pub async fn finish(mut self, ending: Ending) {
        // If the call does not run, dropping it writes the entry.
        let _ = tasks::blocking(move || self.write(ending)).await;
    }

    /// Writes nothing, because nothing was changed.
    pub fn discard(mut self) {
        self.audit = None;
    }

    fn write(&mut self, result: Ending) {
        let Some(audit) = self.audit.take() else { return };
        let admin = if let Actor::Admin(key) = self.actor { Some(key) } else { None };
        let replica = if let Actor::Replica(id) = self.actor { Some(id.to_string()) } else { None };
        let (actor, action, details) = (self.actor.name(), self.action, &self.details);
        let line = Line { at: unix_now(), actor, admin, replica, action, details, result };
        // These types always serialize.
        let line = serde_json::to_string(&line).unwrap_or_default();
        let line = terminal::escape(&line);
        if let Err(error) = audit.append(&line) {
            let message = format!("cannot write {FILE_NAME}: {error}; the missing line is {line}");
            // Some commands have no log.
            if tracing::enabled!(tracing::Level::ERROR) {
                tracing::error!("{message}")
            } else {
                drop(writeln!(io::stderr(), "{message}"))
            }
        }
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        self.write(Ending::Interrupted);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn each_entry_is_one_line_also_after_a_cut_one() {
        let dir = tempfile::tempdir().unwrap();
        let (audit, path) = (Audit::new(dir.path()), dir.path().join(FILE_NAME));
        audit.begin(Actor::Page, "nothing", json!({})).discard();
        assert!(!path.exists());
        fs::write(&path, "{\"at\":17").unwrap();
        let admin = PublicKey([1; 32]);
        audit.record(Actor::Admin(admin), "ban", json!({ "reason": "a\nb\u{9b}\u{202e}" }));
        audit.begin(Actor::Page, "delete", json!({})).finish(Ending::Failed).await;
        drop(audit.begin(Actor::Operator, "sync", json!({})));

        let text = fs::read_to_string(&path).unwrap();
        assert!(text.is_ascii(), "{text}");
        let lines: Vec<Value> =
            text.lines().skip(1).map(|line| serde_json::from_str(line).unwrap()).collect();
        let fields = |name: &str| Value::from_iter(lines.iter().map(|line| line[name].clone()));
        assert_eq!(fields("actor"), json!(["nip86", "page", "operator"]));
        assert_eq!(fields("admin"), json!([admin, null, null]));
        assert_eq!(fields("result"), json!(["done", "failed", "interrupted"]));
        assert_eq!(lines[0]["details"]["reason"], "a\nb\u{9b}\u{202e}");
    }
}
