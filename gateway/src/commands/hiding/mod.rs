//! Commands that hide events from this gateway's clients, show them again, and list what is hidden.

pub mod apply;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, Needs, entry,
    events::event_id,
    format::{ago, escaped, plain, table},
};
use crate::{
    page::Role,
    pipeline::{Audience, Placement, event::hiding},
    protocol::{Event, EventId, PublicKey, TopicName},
    store::{HiddenEvent, Release},
    tasks,
};

pub const ALL: &[Entry] = &[
    entry::<Hide>("`id` [`topic`, `reason`]"),
    entry::<Unhide>("`id`"),
    entry::<Hidden>("[`topic`, `plugin`, `limit`, `before`: `next` of the previous reply]"),
    entry::<apply::PluginApply>("`id` [`dry_run`: true]"),
];

const MAX_REASON_BYTES: usize = 256;
const DEFAULT_LIMIT: u32 = 50;
const MAX_LIMIT: u32 = 500;
const MAX_CONTENT_CHARS: usize = 200;

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hide {
    /// The event: 64 hex digits, note1… or nevent1…
    #[arg(value_name = "ID")]
    pub id: String,
    /// Hide it only in this topic
    #[arg(long, value_name = "NAME", value_parser = TopicName::new)]
    pub topic: Option<TopicName>,
    /// Why; shown by `hidden`
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HidingChanged")]
pub struct Changed {
    id: EventId,
    already: bool,
    /// The event is not here. The decision covers it when it arrives, and its reposts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    not_stored: bool,
}

impl Hide {
    /// Checks that a stored event can be hidden.
    fn check(
        &self,
        gateway: &Context,
        event: &Event,
        placement: &Placement,
    ) -> Result<(), CommandError> {
        let id = event.id;
        if gateway.store.owners().contains(&event.pubkey) {
            return Err(CommandError::refused(format!(
                "{id} is by an owner; such events are never hidden"
            )));
        }
        if let Some(topic) = self.topic.as_ref().filter(|topic| !placement.topics.contains(topic)) {
            return Err(CommandError::unknown(format!(
                "{id} is not in the topic {:?}",
                topic.as_str()
            )));
        }
        Ok(())
    }
}

impl Command for Hide {
    const NAME: &str = "hide";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let reason = self.reason.clone().unwrap_or_default();
        if reason.len() > MAX_REASON_BYTES {
            return Err(CommandError::invalid(format!(
                "the reason is longer than {MAX_REASON_BYTES} bytes"
            )));
        }

        let id = event_id(&self.id)?;
        let stored = gateway.store.placed_event(id).await?;
        match (&stored, &self.topic) {
            (Some((event, placement)), _) => self.check(gateway, event, placement)?,
            (None, Some(topic)) => gateway.require_joined(topic)?,
            (None, None) => {}
        }

        let hide = hiding::Hide { topic: self.topic.clone(), plugin: None, reason, by: None };
        let store = gateway.store.clone();
        let is_new = tasks::blocking(move || store.hide_event(id, hide)).await??;
        Ok(Changed { id, already: !is_new, not_stored: stored.is_none() })
    }

    fn audit(&self, reply: Option<&Changed>) -> Audited {
        let (id, reason) = (reply.map(|reply| reply.id), reply.and(self.reason.as_ref()));
        Some((Self::NAME, json!({ "id": id, "topic": self.topic, "reason": reason })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Changed { id, already, .. }: &Changed) -> String {
        if *already { format!("{id} was already hidden\n") } else { format!("hid {id}\n") }
    }

    fn advice(&self, reply: &Changed) -> Option<String> {
        let text = "it is not stored; this covers its reposts, and the event itself if it arrives";
        reply.not_stored.then(|| text.to_owned())
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unhide {
    /// The event: 64 hex digits, note1… or nevent1…
    #[arg(value_name = "ID")]
    pub id: String,
}

impl Command for Unhide {
    const NAME: &str = "unhide";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (id, store) = (event_id(&self.id)?, gateway.store.clone());
        let was_hidden = tasks::blocking(move || store.unhide_event(id)).await??;
        let was_kept_back = gateway.store.release(Release::Event(id)).await? > 0;
        let was_hidden = was_hidden || was_kept_back;
        let not_stored = gateway.store.placed_event(id).await?.is_none();
        if !was_hidden && not_stored {
            return Err(CommandError::unknown(format!("{id} is not stored")));
        }
        Ok(Changed { id, already: !was_hidden, not_stored })
    }

    fn audit(&self, reply: Option<&Changed>) -> Audited {
        Some((Self::NAME, json!({ "id": reply.map(|reply| reply.id) })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Changed { id, already, .. }: &Changed) -> String {
        format!("{id} {}\n", if *already { "was not hidden" } else { "is shown again" })
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hidden {
    /// Only what is hidden in this topic
    #[arg(long, value_name = "NAME", value_parser = TopicName::new)]
    pub topic: Option<TopicName>,
    /// Only what this plugin hides
    #[arg(long, value_name = "ID")]
    pub plugin: Option<String>,
    /// How many events to list, at most 500 [default: 50]
    #[arg(long, value_name = "N")]
    pub limit: Option<u32>,
    /// Continue an earlier list; it prints the number to use here
    #[arg(long, value_name = "N")]
    pub before: Option<u64>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct HiddenList {
    pub total: u64,
    next: Option<u64>,
    events: Vec<Listed>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HiddenEvent")]
struct Listed {
    id: EventId,
    pubkey: PublicKey,
    kind: u16,
    created_at: u64,
    content: String,
    hidden: Vec<Decision>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Decision {
    topic: Option<TopicName>,
    plugin: Option<String>,
    by: Option<PublicKey>,
    reason: String,
    at: u64,
}

impl From<HiddenEvent> for Listed {
    fn from(HiddenEvent { event, audience, decisions }: HiddenEvent) -> Self {
        // The page must not read direct messages and personal events.
        let is_in_topics = matches!(audience, Audience::Public | Audience::Private);
        let content =
            event.content.chars().take(if is_in_topics { MAX_CONTENT_CHARS } else { 0 }).collect();
        let hidden = decisions.into_iter().map(|(hide, at)| {
            let hiding::Hide { topic, plugin, reason, by } = hide;
            Decision { topic, plugin, by, reason, at }
        });
        let (id, pubkey, kind, created_at) = (event.id, event.pubkey, event.kind, event.created_at);
        Self { id, pubkey, kind, created_at, content, hidden: hidden.collect() }
    }
}

impl Command for Hidden {
    const NAME: &str = "hidden";
    // Loading the plugins undoes the hiding of those that were disabled while no gateway was running.
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = HiddenList;

    async fn run(&self, gateway: &Context) -> Result<HiddenList, CommandError> {
        let Self { topic, plugin, limit, before } = self.clone();
        let limit = limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT);
        let page = gateway.store.hidden_events(topic, plugin, before, limit).await?;
        let events = page.events.into_iter().map(Listed::from).collect();
        Ok(HiddenList { total: page.total, next: page.next, events })
    }

    fn audit(&self, _: Option<&HiddenList>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, list: &HiddenList) -> String {
        if list.events.is_empty() {
            return "no hidden events\n".to_owned();
        }
        let mut rows = Vec::new();
        for event in &list.events {
            rows.extend(event.hidden.iter().map(|Decision { topic, plugin, by, reason, at }| {
                vec![
                    event.id.to_string(),
                    ago(Some(*at)),
                    topic
                        .as_ref()
                        .map_or_else(|| "(all)".to_owned(), |topic| escaped(topic.as_str())),
                    plugin.clone().unwrap_or_else(|| "(operator)".to_owned()),
                    plain(by.map(|key| key.npub())),
                    escaped(reason),
                ]
            }));
        }
        table(&["EVENT", "HIDDEN", "TOPIC", "PLUGIN", "BY", "REASON"], &rows)
    }

    fn advice(&self, list: &HiddenList) -> Option<String> {
        let (shown, total) = (list.events.len(), list.total);
        list.next.map(|next| format!("{shown} of {total} events; continue with --before {next}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clock::unix_now, protocol::test_events::Author};

    #[test]
    fn the_list_has_a_row_for_each_decision() {
        let command = Hidden { topic: None, plugin: None, limit: None, before: None };
        let text = |events| command.text(&HiddenList { total: 1, next: None, events });
        assert_eq!(text(Vec::new()), "no hidden events\n");

        let event = Author::new(1).verified(1_000, 1, &[], "spam");
        let moderator = Author::new(2).verified(1_000, 1_984, &[], "").pubkey;
        let (id, pubkey, at) = (event.id, event.pubkey, unix_now() - 90_000);
        let hidden = vec![
            Decision { topic: None, plugin: None, by: None, reason: "rude".to_owned(), at },
            Decision {
                topic: Some(TopicName::new("town").unwrap()),
                plugin: Some("reported".to_owned()),
                by: Some(moderator),
                reason: "two\nlines".to_owned(),
                at,
            },
        ];
        let listed =
            Listed { id, pubkey, kind: 1, created_at: 1_000, content: String::new(), hidden };

        let printed = text(vec![listed]);
        let rows = printed.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        assert_eq!(
            Vec::from_iter(rows),
            [
                "EVENT HIDDEN TOPIC PLUGIN BY REASON".to_owned(),
                format!("{id} 1 d 1 h ago (all) (operator) - rude"),
                format!(r"{id} 1 d 1 h ago town reported {} two\nlines", moderator.npub()),
            ]
        );
    }
}
