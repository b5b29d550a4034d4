//! The command that lets streams send what is kept back, and the words that lead to it.

use clap::{ArgGroup, Args};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    commands::{Audited, Command, CommandError, Context, Needs},
    pipeline::{event::hiding::HidingStore, sending::KeptBackCause},
    plural::pluralize,
    store::Release,
    tasks,
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[command(group = ArgGroup::new("cause").required(true))]
pub struct UpstreamRelease {
    /// What this plugin had hidden or rejected until it was off or narrowed, or lost a report
    #[arg(long, value_name = "ID", group = "cause")]
    plugin: Option<String>,
    /// What was banned, hidden, rejected or deleted until a restore
    #[arg(long, group = "cause")]
    #[serde(default)]
    restore: bool,
    /// Imported events that were hidden where they were exported. Clients then see them, too
    #[arg(long, group = "cause")]
    #[serde(default)]
    import: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Released {
    /// Events and authors. They need not be stored.
    released: u64,
}

impl UpstreamRelease {
    pub fn cause(&self) -> Result<KeptBackCause, CommandError> {
        match (&self.plugin, self.restore, self.import) {
            (Some(id), false, false) => Ok(KeptBackCause::Plugin(id.clone())),
            (None, true, false) => Ok(KeptBackCause::Restore),
            (None, false, true) => Ok(KeptBackCause::Import),
            _ => Err(CommandError::invalid("give one of plugin, restore and import")),
        }
    }
}

impl Command for UpstreamRelease {
    const NAME: &str = "upstream_release";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Released;

    async fn run(&self, gateway: &Context) -> Result<Released, CommandError> {
        let cause = self.cause()?;

        // Right after `plugin disable`, the gateway may still be showing its events again.
        if let Some(id) = self.plugin.clone()
            && !id.is_empty()
            && !gateway.core()?.plugins.enforced().contains_key(&id)
        {
            let store = gateway.store.clone();
            let undo_all = move || -> Result<(), CommandError> {
                while store.undo_hiding(&id)? > 0 {}
                Ok(())
            };
            tasks::blocking(undo_all).await??;
        }
        Ok(Released { released: gateway.store.release(Release::All(cause)).await? })
    }

    fn audit(&self, _: Option<&Released>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn text(&self, Released { released }: &Released) -> String {
        match released {
            0 => "nothing was kept back for this cause; `upstream show` lists the causes\n"
                .to_owned(),
            _ => format!(
                "released {}; streams send what they select and is not hidden again\n",
                items(*released, self.restore),
            ),
        }
    }
}

/// Only a restore keeps whole authors back.
fn items(count: u64, is_restore: bool) -> String {
    if is_restore {
        pluralize(count, "event or author", "events or authors")
    } else {
        pluralize(count, "event", "events")
    }
}

/// Says what no stream sends before the operator decides.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeptBackList {}

#[derive(Serialize, Deserialize)]
pub struct KeptBackLines {
    /// One for each cause, with its command.
    pub lines: Vec<String>,
    /// A restore or a repair has lost decisions, so streams do not send the events of that time by themselves.
    pub is_in_doubt: bool,
}

impl Command for KeptBackList {
    const NAME: &str = "upstream_kept_back";
    const NEEDS: Needs = Needs::Store;
    type Reply = KeptBackLines;

    async fn run(&self, gateway: &Context) -> Result<KeptBackLines, CommandError> {
        let line = |(cause, count): (KeptBackCause, u64)| {
            let items = items(count, cause == KeptBackCause::Restore);
            format!("{items}, {}; `{}` sends them", cause.text(), cause.command())
        };
        let lines = gateway.store.kept_back_counts().await?.into_iter().map(line).collect();
        let streams = gateway.saved_streams().store.sending_streams().await?;
        Ok(KeptBackLines {
            lines,
            is_in_doubt: streams.iter().any(|stream| stream.doubt_until.is_some()),
        })
    }

    fn audit(&self, _: Option<&KeptBackLines>) -> Audited {
        None
    }
}
