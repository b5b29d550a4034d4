//! Commands that show, add, change, remove, pause and resume streams.

mod add;
mod earlier_streams;
mod edit;
mod follow;
mod page_rights;
mod probe;
mod release;
mod text;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use add::{UpstreamAdd, UpstreamRemove, UpstreamTry};
pub use edit::{RecordChange, UpstreamEdit};
pub use page_rights::is_for_page;
pub use release::{KeptBackList, UpstreamRelease};
pub(super) use text::{progress_text, table_of};

use super::{Audited, Command, CommandError, Context, Entry, entry, proxy::ANY_RELAY};
use crate::{
    config::stream_warning,
    page::Role,
    pipeline::sending::{DroppedEvent, SendStore},
    upstream::{StreamError, StreamReport, config::UpstreamConfig},
};

pub const ALL: &[Entry] = &[
    entry::<UpstreamList>(""),
    entry::<UpstreamShow>("`name`"),
    entry::<UpstreamPause>("`name`"),
    entry::<UpstreamResume>("`name`"),
    entry::<UpstreamRemove>("`name`"),
    entry::<UpstreamAdd>(
        "`url` [`topics`, `follow`, `direction`, `name`, `history`, `kinds` or `filter`, `context`: true, `drop_hidden`: true, `auth`: true, `force`: true]",
    ),
    entry::<UpstreamEdit>("`name` [`urls`, `direction`, `history`, `kinds` or `filter`]"),
    entry::<UpstreamRelease>("`plugin`, or `restore`: true, or `import`: true"),
    entry::<KeptBackList>(""),
    entry::<UpstreamTry>("those of `upstream_add`; only tries the relay"),
];

#[derive(Clone, Serialize, Deserialize)]
pub struct UpstreamList {}

#[derive(Serialize, Deserialize)]
pub struct StreamList {
    upstreams: Vec<StreamReport>,
}

impl Command for UpstreamList {
    const NAME: &str = "upstream_list";
    type Reply = StreamList;

    async fn run(&self, gateway: &Context) -> Result<StreamList, CommandError> {
        Ok(StreamList { upstreams: gateway.running()?.streams.status() })
    }

    fn audit(&self, _: Option<&StreamList>) -> Audited {
        None
    }

    fn text(&self, reply: &StreamList) -> String {
        match reply.upstreams.as_slice() {
            [] => "no streams; add one with `nostr-gateway upstream add URL --topic NAME`\n"
                .to_owned(),
            streams => table_of(streams),
        }
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamShow {
    /// The stream's name in the configuration
    name: String,
}

#[derive(Serialize, Deserialize)]
pub struct StreamDetails {
    #[serde(flatten)]
    report: StreamReport,
    config: UpstreamConfig,
    /// The latest events that it has selected, but that its relays lack.
    dropped: Vec<DroppedEvent>,
    /// It is from 0.4.0 or earlier, and sends fetched events of any age.
    #[serde(default)]
    sends_old_fetched: bool,
    /// What no stream sends before the operator decides, by cause.
    #[serde(default)]
    kept_back: Vec<String>,
}

impl Command for UpstreamShow {
    const NAME: &str = "upstream_show";
    type Reply = StreamDetails;

    async fn run(&self, gateway: &Context) -> Result<StreamDetails, CommandError> {
        let (streams, name) = (&gateway.running()?.streams, &self.name);
        let (config, report) =
            streams.show(name).ok_or_else(|| StreamError::Unknown(name.clone()))?;
        let dropped = gateway.store.dropped(name.as_str().into()).await?;
        let sends_old_fetched = gateway.saved_streams().load(name).await?.record.sends_old_fetched;
        let kept_back = if config.direction.is_up() {
            KeptBackList {}.run(gateway).await?.lines
        } else {
            Vec::new()
        };
        Ok(StreamDetails {
            report,
            config: (*config).clone(),
            dropped,
            sends_old_fetched,
            kept_back,
        })
    }

    fn audit(&self, _: Option<&StreamDetails>) -> Audited {
        None
    }

    fn text(&self, reply: &StreamDetails) -> String {
        text::details(reply)
    }

    fn advice(&self, reply: &StreamDetails) -> Option<String> {
        stream_warning(&reply.config).map(|warning| format!("warning: {warning}"))
    }
}

pub type UpstreamPause = SetPaused<true>;
pub type UpstreamResume = SetPaused<false>;

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetPaused<const PAUSE: bool> {
    /// The stream's name in the configuration
    pub name: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Paused {
    name: String,
    was_paused: bool,
}

impl<const PAUSE: bool> Command for SetPaused<PAUSE> {
    const NAME: &str = if PAUSE { "upstream_pause" } else { "upstream_resume" };
    type Reply = Paused;

    fn new_relays(&self) -> Vec<String> {
        Vec::from_iter((!PAUSE).then(|| ANY_RELAY.to_owned()))
    }

    async fn run(&self, gateway: &Context) -> Result<Paused, CommandError> {
        let (streams, name) = (&gateway.running()?.streams, self.name.clone());
        let was_paused =
            if PAUSE { streams.pause(&name).await? } else { streams.resume(&name).await? };
        Ok(Paused { name, was_paused })
    }

    fn audit(&self, _: Option<&Paused>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Paused { name, was_paused }: &Paused) -> String {
        match (PAUSE, was_paused) {
            (true, true) => format!("{name} was already paused\n"),
            (true, false) => format!("paused {name}\n"),
            (false, true) => format!("resumed {name}\n"),
            (false, false) => format!("{name} was not paused\n"),
        }
    }
}
