//! Shows what a plugin has done lately.

use clap::Args;
use serde::{Deserialize, Serialize};

use crate::{
    audit::Actor,
    commands::{
        Audited, Command, CommandError, Context,
        format::{ago, joined, plain, table},
    },
    page::Role,
    plugins::{LogAction, LogPage, LogSelection},
};

const EXCERPT_CHARS: usize = 60;

#[derive(Debug, Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginLog {
    /// The plugin's id, as shown by `plugin list`
    id: String,
    /// Only failures
    #[arg(long)]
    #[serde(default)]
    failed: bool,
    /// Only this many of the newest entries
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

impl Command for PluginLog {
    const NAME: &str = "plugin_log";
    type Reply = LogPage;

    async fn run(&self, gateway: &Context) -> Result<LogPage, CommandError> {
        let plugins = &gateway.core()?.plugins;
        let selection = LogSelection {
            only_failures: self.failed,
            // The page may not read direct messages.
            with_confidential: matches!(gateway.actor, Actor::Operator),
            limit: self.limit.unwrap_or(usize::MAX),
        };
        plugins.log(&self.id, selection).ok_or_else(|| super::unknown(plugins, &self.id))
    }

    fn audit(&self, _: Option<&LogPage>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, LogPage { totals, entries }: &LogPage) -> String {
        if totals.is_empty() {
            return "nothing since the gateway's start\n".to_owned();
        }
        let rows = Vec::from_iter(entries.iter().map(|entry| {
            let field = |name| entry.case.as_ref().and_then(|case| case["event"][name].as_str());
            let would =
                if entry.shadow && entry.action != LogAction::Failed { "would " } else { "" };
            let excerpt = field("content")
                .map(|text| format!("  {:?}", String::from_iter(text.chars().take(EXCERPT_CHARS))));
            vec![
                ago(Some(entry.at)),
                format!("{would}{}", entry.action),
                plain(field("id")),
                entry.text.clone() + &excerpt.unwrap_or_default(),
            ]
        }));
        let totals = joined(totals.iter().map(|(action, count)| format!("{count} {action}")));
        format!(
            "{}\nsince the gateway's start: {totals}\n",
            table(&["WHEN", "ACTION", "EVENT", "TEXT"], &rows)
        )
    }
}
