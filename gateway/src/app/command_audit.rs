//! Writes the audit entries of commands, with and without a running gateway.
//!
//! Each command names the arguments and the fields of its reply that are recorded, because others contain
//! secrets: invites, admin keys, passwords in URLs.

use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use url::Url;

use crate::{
    admin::api::{Command, CommandError, CommandErrorKind, Line, OwnerRequest, Reply},
    audit::{Actor, Audit, AuditEntry, Ending},
};

/// Longer filters are cut.
const MAX_FILTER_BYTES: usize = 16 << 10;

/// The audit entry of a command in flight.
pub(super) struct AuditedCommand {
    entry: AuditEntry,
    /// The fields that are copied from the reply.
    fields: &'static [&'static str],
}

/// Runs a command and records it, if it is one that changes something.
pub(super) async fn run<F: Future<Output = Result<Reply, CommandError>>>(
    audit: &Audit,
    actor: Actor,
    command: Command,
    execute: impl FnOnce(Command) -> F,
) -> Reply {
    let audited = describe(&command).map(|(action, details, fields)| AuditedCommand {
        entry: audit.begin(actor, action, details),
        fields,
    });
    let reply = execute(command).await.unwrap_or_else(Reply::Refused);
    let Some(audited) = audited else { return reply };
    match reply {
        Reply::Done(value) => {
            audited.done(&value).await;
            Reply::Done(value)
        }
        Reply::Refused(error) => {
            audited.refused(&error).await;
            Reply::Refused(error)
        }
        Reply::Lines(lines) => {
            let state = (lines, Some(audited));
            let lines = stream::unfold(state, |(mut lines, mut audited)| async move {
                let line = lines.next().await?;
                match (&line, audited.take()) {
                    (Line::Progress(value), Some(mut unfinished)) => {
                        unfinished.copy(value);
                        audited = Some(unfinished);
                    }
                    (Line::Done(value), Some(audited)) => audited.done(value).await,
                    // The command has begun, so it may have changed something.
                    (Line::Refused(_), Some(audited)) => audited.entry.finish(Ending::Failed).await,
                    (_, None) => {}
                }
                Some((line, (lines, audited)))
            });
            Reply::Lines(lines.boxed())
        }
    }
}

impl AuditedCommand {
    fn copy(&mut self, reply: &Value) {
        for field in self.fields {
            if let Some(value) = reply.get(field) {
                self.entry.details[field] = value.clone();
            }
        }
    }

    async fn done(mut self, reply: &Value) {
        if reply["already"] == true || reply["lifted"] == false {
            return self.entry.discard();
        }
        self.copy(reply);
        self.entry.finish(Ending::Done).await;
    }

    async fn refused(self, error: &CommandError) {
        match error.cause {
            CommandErrorKind::Failed => self.entry.finish(Ending::Failed).await,
            _ => self.entry.discard(),
        }
    }
}

/// The action, its details, and the fields to add from the reply; `None` if the command is not recorded here.
fn describe(command: &Command) -> Option<(&'static str, Value, &'static [&'static str])> {
    Some(match command {
        Command::TopicCreate { name, private } => {
            ("topic_create", json!({ "name": name, "private": private }), &[])
        }
        Command::TopicJoin { .. } => ("topic_join", json!({}), &["name"]),
        Command::TopicLeave { name, forget_admin_key } => {
            ("topic_leave", json!({ "name": name, "forget_admin_key": forget_admin_key }), &[])
        }
        Command::TopicInvite { name, once } => {
            ("topic_invite", json!({ "name": name, "once": once }), &[])
        }
        Command::TopicRotate { name, exclude, grace_s } => {
            ("topic_rotate", json!({ "name": name, "exclude": exclude, "grace_s": grace_s }), &[])
        }
        Command::TopicExportAdmin { name } => ("topic_export_admin", json!({ "name": name }), &[]),
        Command::TopicAllow { name, .. } => ("topic_allow", json!({ "name": name }), &["origin"]),
        Command::TopicDisallow { name, .. } => {
            ("topic_disallow", json!({ "name": name }), &["origin"])
        }
        Command::Share { topic, .. } => ("share", json!({ "topic": topic }), &["id"]),
        Command::PageToken => ("page_link", json!({}), &[]),
        Command::PageSignOut => ("page_sign_out", json!({}), &["ended"]),
        Command::TopicImportAdmin { .. } => ("topic_import_admin", json!({}), &["name"]),
        Command::Import { first, topics, .. } => {
            let details = json!({ "first_line": first, "topics": topics });
            ("import", details, &["added", "known", "refused"])
        }
        Command::Delete { filter, topic } => {
            ("delete", json!({ "filter": cut(filter), "topic": topic, "deleted": 0 }), &["deleted"])
        }
        Command::ReviewDecide { approve: true, .. } => ("review_approve", json!({}), &["id"]),
        Command::ReviewDecide { approve: false, .. } => ("review_reject", json!({}), &["id"]),
        Command::Sync { url, down, up, filter, topic, dry_run: false, .. } => {
            // Path and query may contain a token.
            let relay = Url::parse(&url.0).ok().map(|url| url.origin().ascii_serialization());
            let filter = filter.as_deref().map(cut);
            let details =
                json!({ "relay": relay, "down": down, "up": up, "filter": filter, "topic": topic });
            ("sync", details, &[])
        }
        Command::Backup { file, with_key } => {
            ("backup", json!({ "file": file.to_string_lossy(), "with_key": with_key }), &[])
        }
        Command::Restore { file, .. } => {
            ("restore", json!({ "file": file.to_string_lossy() }), &["events"])
        }
        Command::Owner { request } => match request {
            OwnerRequest::Add { key } => ("owner_add", json!({ "key": key }), &[]),
            OwnerRequest::Remove { key } => ("owner_remove", json!({ "key": key }), &[]),
            OwnerRequest::InboxOn { key, address } => {
                ("inbox_on", json!({ "key": key, "address": address }), &[])
            }
            OwnerRequest::InboxOff { key } => ("inbox_off", json!({ "key": key }), &[]),
            // Restoring a list only returns an event to sign.
            OwnerRequest::Status
            | OwnerRequest::Where { .. }
            | OwnerRequest::List
            | OwnerRequest::Lists { .. }
            | OwnerRequest::RestoreList { .. } => return None,
        },
        Command::UpstreamPause { name } => ("upstream_pause", json!({ "name": name }), &[]),
        Command::UpstreamResume { name } => ("upstream_resume", json!({ "name": name }), &[]),
        Command::ConfigReload => {
            ("config_reload", json!({}), &["file", "added", "changed", "removed", "needs_restart"])
        }
        Command::PluginForget { id } => ("plugin_forget", json!({ "id": id }), &[]),
        Command::PluginLift { id } => ("plugin_lift", json!({ "id": id }), &[]),
        // Recorded where rules and grants are changed, which happens without commands, too.
        Command::Ban(_)
        | Command::Unban(_)
        | Command::Allow(_)
        | Command::Unallow(_)
        | Command::PluginEnable { .. }
        | Command::PluginDisable { .. } => return None,
        // These change nothing.
        Command::Status
        | Command::Peers
        | Command::Doctor
        | Command::TopicList
        | Command::TopicShow { .. }
        | Command::TopicPeers { .. }
        | Command::TopicLink { .. }
        | Command::TopicDiscover
        | Command::TopicSync { .. }
        | Command::Export { .. }
        | Command::Scan { .. }
        | Command::ReviewList
        | Command::Refused(_)
        | Command::Banned
        | Command::Sync { dry_run: true, .. }
        | Command::UpstreamList
        | Command::UpstreamShow { .. }
        | Command::PluginList
        | Command::PluginShow { .. }
        | Command::PluginLook { .. } => return None,
    })
}

fn cut(filter: &str) -> &str {
    &filter[..filter.floor_char_boundary(MAX_FILTER_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a command with this reply, reads `lines` lines of it, and returns the audit file.
    async fn recorded(command: Value, reply: Reply, lines: usize) -> String {
        let dir = tempfile::tempdir().unwrap();
        let command = serde_json::from_value(command).unwrap();
        let audit = Audit::new(dir.path());
        if let Reply::Lines(reply) = run(&audit, Actor::Page, command, async |_| Ok(reply)).await {
            reply.take(lines).count().await;
        }
        std::fs::read_to_string(dir.path().join(crate::audit::FILE_NAME)).unwrap_or_default()
    }

    #[tokio::test]
    async fn secrets_are_not_recorded() {
        let reply = json!({ "name": "club", "invite": "secret", "admin_key": "secret" });
        for command in [
            json!({ "command": "topic_join", "topic": "secret" }),
            json!({ "command": "topic_invite", "name": "club" }),
            json!({ "command": "topic_export_admin", "name": "club" }),
            json!({ "command": "topic_import_admin", "key": "secret" }),
            json!({ "command": "sync", "url": "wss://me:secret@club.example/secret?secret" }),
            json!({ "command": "import", "first": 1, "events": "secret", "topics": ["club"] }),
        ] {
            let line = recorded(command, Reply::Done(reply.clone()), 0).await;
            assert!(line.contains("club") && line.contains("\"page\""), "{line}");
            assert!(!line.contains("secret"), "{line}");
        }
    }

    #[tokio::test]
    async fn an_interrupted_command_is_recorded_with_its_progress() {
        for (read, deleted, result) in [(1, 250, "interrupted"), (2, 300, "done")] {
            let lines =
                [Line::Progress(json!({ "deleted": 250 })), Line::Done(json!({ "deleted": 300 }))];
            let reply = Reply::Lines(stream::iter(lines).boxed());
            let line = recorded(json!({ "command": "delete", "filter": "{}" }), reply, read).await;
            let line: Value = serde_json::from_str(&line).unwrap();
            assert_eq!(
                json!([line["details"]["deleted"], line["result"]]),
                json!([deleted, result])
            );
        }
    }

    #[tokio::test]
    async fn commands_without_effect_are_not_recorded() {
        let join = json!({ "command": "topic_join", "topic": "cats" });
        let wrong = Reply::Refused(CommandError::new(CommandErrorKind::InvalidArgument, "no"));
        assert_eq!(recorded(join.clone(), wrong, 0).await, "");
        assert_eq!(recorded(join, Reply::Done(json!({ "already": true })), 0).await, "");
        assert_eq!(recorded(json!({ "command": "status" }), Reply::Done(json!({})), 0).await, "");
    }
}
