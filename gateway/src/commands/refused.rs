//! Searches the refusal log.

use std::time::{Duration, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Audited, Command, CommandError, Context, Entry, Needs, entry, events::event_id, format::escaped,
};
use crate::{
    page::Role,
    pipeline::event::refusals::Cause,
    plural::pluralize,
    protocol::PublicKey,
    store::refusals::{RefusalFilter, SavedRefusal},
    tasks,
};

pub const ALL: &[Entry] =
    &[entry::<Refused>("[`since`: Unix seconds, `author`, `id`, `cause`, `limit`, `before`]")];

const DEFAULT_LIMIT: u64 = 50;
/// Refusals per reply, which is built in memory. `next` leads to the others.
const MAX_LIMIT: u64 = 5_000;

/// All conditions that are set must hold.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refused {
    pub since: Option<u64>,
    pub author: Option<PublicKey>,
    pub id: Option<String>,
    pub cause: Option<Cause>,
    pub limit: Option<u64>,
    /// `next` of the previous reply, to get older refusals.
    pub before: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct Refusals {
    /// Newest first.
    pub refusals: Vec<SavedRefusal>,
    pub next: Option<u64>,
    max_refusals: u64,
    dropped: u64,
    last_dropped_at: Option<u64>,
}

impl Command for Refused {
    const NAME: &str = "refused";
    const NEEDS: Needs = Needs::Store;
    type Reply = Refusals;

    async fn run(&self, gateway: &Context) -> Result<Refusals, CommandError> {
        let Self { since, author, cause, before, .. } = *self;
        let id = self.id.as_deref().map(event_id).transpose()?;
        let limit = self.limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT) as usize;
        let (log, filter) =
            (gateway.refusals.clone(), RefusalFilter { since, author, id, cause, before, limit });
        let page = tasks::blocking(move || log.find(&filter)).await?;
        let page = page.map_err(|error| CommandError::failed(error.to_string()))?;
        Ok(Refusals {
            refusals: page.refusals,
            next: page.next,
            max_refusals: gateway.refusals.max(),
            dropped: page.dropped.count,
            last_dropped_at: page.dropped.last_at,
        })
    }

    fn audit(&self, _: Option<&Refusals>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Refusals) -> String {
        let mut parts = Vec::from_iter(reply.refusals.iter().map(describe));
        if reply.max_refusals == 0 {
            parts.push("refusals are not recorded, because storage.max_refusals is 0\n".to_owned());
        } else if parts.is_empty() {
            parts.push("no refusals found\n".to_owned());
        }
        if reply.next.is_some() {
            parts.push("older refusals match, too; raise --limit to see them\n".to_owned());
        }
        if let Some(at) = reply.last_dropped_at.filter(|at| Some(*at) >= self.since) {
            let dropped = pluralize(reply.dropped, "refusal", "refusals");
            parts.push(format!("{dropped} could not be recorded, the last one on {}\n", time(at)));
        }
        parts.join("\n")
    }
}

fn describe(refusal: &SavedRefusal) -> String {
    let plugin =
        refusal.plugin.as_ref().map(|id| format!(" ({})", escaped(id))).unwrap_or_default();
    let mut text =
        format!("{}  {}{plugin}  {}\n", time(refusal.at), refusal.cause, escaped(&refusal.reason));
    if let Some(id) = refusal.id {
        let kind = refusal.kind.map(|kind| format!(", kind {kind}")).unwrap_or_default();
        text += &format!("  event   {id}{kind}\n");
    }
    if let Some(author) = refusal.author {
        let claim = if refusal.verified { "" } else { " (not verified)" };
        text += &format!("  author  {}{claim}\n", author.npub());
    }
    text + &format!("  from    {}\n", escaped(&refusal.source))
}

/// Like `30 Nov 2026 08:49:37 UTC`.
fn time(at: u64) -> String {
    /// The end of the year 9999, the last that the library formats.
    const MAX: u64 = 253_402_300_799;
    let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(at.min(MAX)));
    date["Mon, ".len()..].replace("GMT", "UTC")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_cannot_control_the_terminal_and_losses_are_reported_for_their_period() {
        let refusal = json!({
            "at": 60, "cause": "plugin", "plugin": "p", "reason": "a\n\u{1b}[2J\u{202e}é", "source": "import", "verified": false,
        });
        let reply = json!({ "refusals": [refusal], "max_refusals": 9, "dropped": 2, "last_dropped_at": 60 });
        let reply = serde_json::from_value(reply).unwrap();
        let text = |since| Refused { since, ..Refused::default() }.text(&reply);
        assert_eq!(
            text(Some(61)),
            "01 Jan 1970 00:01:00 UTC  plugin (p)  a\\n\\u001b[2J\\u202eé\n  from    import\n"
        );
        assert!(text(None).contains("2 refusals could not be recorded"));
    }
}
