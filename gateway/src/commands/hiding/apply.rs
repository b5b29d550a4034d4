//! Runs a plugin over the stored events.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::oneshot;

use crate::{
    commands::{
        Audited, Command, CommandError, Context, LongCommand, Needs,
        events::shortened,
        format::{escaped, reasons, table},
    },
    page::Role,
    plugins::{Applied, ApplyError},
    plural::pluralize,
    tasks,
};

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PluginApply {
    pub id: String,
    #[serde(default)]
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Checked {
    pub checked: u64,
    pub total: u64,
}

impl LongCommand for PluginApply {
    type Step = Checked;
}

impl Command for PluginApply {
    const NAME: &str = "plugin_apply";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Applied;

    async fn run(&self, gateway: &Context) -> Result<Applied, CommandError> {
        let (plugins, Self { id, dry_run }) = (gateway.core()?.plugins.clone(), self.clone());
        if !plugins.summary().iter().any(|plugin| plugin.id == id) {
            return Err(CommandError::unknown(ApplyError::Unknown(id)));
        }
        let (steps, (reply, result)) = (gateway.begin(self), oneshot::channel());
        // A thread of its own, because its priority cannot be raised again.
        tasks::thread("plugin-apply", move || {
            tasks::lower_priority();
            let applied = plugins.apply(&id, dry_run, |applied| {
                steps.offer(Checked { checked: applied.checked, total: applied.total })
            });
            // The client may have disconnected.
            let _ = reply.send(applied);
        })?;
        result.await.map_err(CommandError::failed)?.map_err(|error| match error {
            ApplyError::Unknown(_) => CommandError::unknown(error),
            ApplyError::Unfit(..) => CommandError::refused(error),
            _ => CommandError::failed(error),
        })
    }

    fn audit(&self, reply: Option<&Applied>) -> Audited {
        let (hidden, shown) = reply.map(|reply| (reply.hidden, reply.shown)).unzip();
        let details = json!({ "id": shortened(&self.id), "hidden": hidden, "shown": shown });
        (!self.dry_run).then_some((Self::NAME, details))
    }

    fn text(&self, applied: &Applied) -> String {
        let events = |count: u64| pluralize(count, "event", "events");
        let (hide, show) =
            if self.dry_run { ("would hide", "would show") } else { ("hid", "showed") };
        let mut text =
            format!("{} {hide} {} of {}\n", self.id, applied.hidden, events(applied.checked));
        text += &reasons(&applied.reasons);
        if self.dry_run && !applied.examples.is_empty() {
            let rows = Vec::from_iter(applied.examples.iter().map(|event| {
                vec![
                    event.id.to_string(),
                    event.kind.to_string(),
                    event.pubkey.npub(),
                    escaped(&event.reason),
                ]
            }));
            text +=
                &format!("for example:\n{}", table(&["EVENT", "KIND", "AUTHOR", "REASON"], &rows));
        }
        for (count, line) in [
            (applied.shown, format!("it {show} {} again\n", events(applied.shown))),
            (
                applied.already_hidden,
                format!("it already hides {}\n", events(applied.already_hidden)),
            ),
            (
                applied.failed,
                format!("it failed on {}; nothing changes there\n", events(applied.failed)),
            ),
        ] {
            if count > 0 {
                text += &line;
            }
        }
        text
    }

    /// For "Mute the author".
    fn page_role(&self) -> Option<Role> {
        (self.id == "blocklist").then_some(Role::Operator)
    }
}
