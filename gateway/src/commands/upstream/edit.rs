//! The command that changes a stream in the configuration file. The gateway applies it like any edit of that file.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use url::Url;

use super::{
    add::{direction, stream_filter},
    page_rights::{is_for_page, is_simple_text},
};
use crate::{
    audit::Actor,
    commands::{Audited, Command, CommandError, Context, Needs, arguments, config_file},
    config::{ConfigFile, Sources, stream_warning},
    page::Role,
    pipeline::sending::SendStore,
    protocol::input,
    upstream::{
        StreamError, UpstreamConfig,
        config::{Direction, History},
    },
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct UpstreamEdit {
    /// The stream's name in the configuration
    pub name: String,
    /// The relay, in place of the present ones. It gets what waits for them. Repeatable
    #[arg(long = "url", value_name = "URL", value_parser = arguments::RELAY, group = "change")]
    #[serde(default)]
    urls: Vec<String>,
    /// down (from the relay), up (to it) or both. When it first sends, it also sends its history
    #[arg(long, value_parser = direction, group = "change")]
    direction: Option<Direction>,
    /// How much of the past to fetch, and to send to a new relay: all, none, or like 30d or 6mo
    #[arg(long, value_name = "SPAN", group = "change")]
    history: Option<History>,
    /// Only events of these kinds, e.g. 0,1. The rest of the filter stays
    #[arg(long, value_name = "KINDS", value_delimiter = ',', group = "change")]
    #[serde(default)]
    kinds: Vec<u16>,
    /// A NIP-01 filter in place of the present one; '{}' for all events
    #[arg(long, value_name = "JSON", conflicts_with = "kinds", group = "change")]
    filter: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StreamEdited {
    name: String,
    file: PathBuf,
    /// The keys of the stream that have another value now.
    changed: Vec<String>,
    warnings: Vec<String>,
    /// Whether a running gateway reads the file.
    running: bool,
}

impl UpstreamEdit {
    /// The stream as it is after this command.
    pub fn applied_to(&self, stream: &UpstreamConfig) -> Result<UpstreamConfig, CommandError> {
        let mut new = stream.clone();
        new.direction = self.direction.unwrap_or(stream.direction);
        new.history = self.history.or(stream.history);
        if !self.urls.is_empty() {
            let urls = self.urls.iter().map(|url| input::relay_url_as_written(url));
            new.urls = urls.collect::<Result<_, _>>().map_err(CommandError::invalid)?;
        }

        let filter = stream_filter(self.filter.as_deref(), &self.kinds, new.direction)?;
        if self.filter.is_some() {
            new.filter = filter;
        } else if !self.kinds.is_empty() {
            new.filter.kinds = filter.kinds;
        }
        Ok(new)
    }

    /// Refuses the page a stream that only the command line may change.
    pub fn check_actor(&self, gateway: &Context) -> Result<(), CommandError> {
        if gateway.actor == Actor::Page && !is_for_page(&gateway.configured_stream(&self.name)?) {
            return Err(CommandError::refused(
                "the page cannot show all settings of this stream; use `nostr-gateway upstream edit`",
            ));
        }
        Ok(())
    }

    /// Changes the stream in a file that is not saved yet. Blocks.
    ///
    /// # Errors
    /// When the file has no such stream, or the result is invalid.
    pub fn prepare(
        &self,
        sources: &Sources,
        running: bool,
    ) -> Result<(ConfigFile, StreamEdited), CommandError> {
        let mut file = ConfigFile::open(sources)?;
        let name = self.name.clone();
        let old = file.load()?.config.upstream.into_iter().find(|stream| stream.name == name);
        let old = old.ok_or_else(|| StreamError::Unknown(name.clone()))?;
        let new = self.applied_to(&old)?;

        let [before, after] = [&old, &new].map(|stream| json!(stream));
        let mut keys: Vec<(&str, Value)> =
            ["urls", "direction", "filter", "history"].map(|key| (key, after[key].clone())).into();
        keys.retain(|(key, value)| before[key] != *value);
        file.change_stream(&name, &keys)?;

        let changed = keys.into_iter().map(|(key, _)| key.to_owned()).collect();
        let warnings = Vec::from_iter(stream_warning(&new));
        let edited =
            StreamEdited { name, file: file.path().to_owned(), changed, warnings, running };
        Ok((file, edited))
    }

    /// Changes the stream in the file. Blocks.
    ///
    /// # Errors
    /// Those of [`Self::prepare`], and when the file cannot be written.
    pub fn edit(&self, sources: &Sources, running: bool) -> Result<StreamEdited, CommandError> {
        let (file, edited) = self.prepare(sources, running)?;
        file.save()?;
        Ok(edited)
    }
}

impl Command for UpstreamEdit {
    const NAME: &str = "upstream_edit";
    type Reply = StreamEdited;

    fn new_relays(&self) -> Vec<String> {
        self.urls.clone()
    }

    async fn run(&self, gateway: &Context) -> Result<StreamEdited, CommandError> {
        self.check_actor(gateway)?;
        let command = self.clone();
        config_file::change(gateway, move |sources| command.edit(sources, true)).await
    }

    fn audit(&self, reply: Option<&StreamEdited>) -> Audited {
        // Path and query may contain a token.
        let urls = self.urls.iter().filter_map(|url| Url::parse(&input::with_scheme(url)).ok());
        let relays = Vec::from_iter(urls.map(|url| url.origin().ascii_serialization()));
        let changed = reply.map(|reply| &reply.changed);
        Some((
            Self::NAME,
            json!({ "name": self.name, "changed": changed, "relays": relays, "direction": self.direction }),
        ))
    }

    fn page_role(&self) -> Option<Role> {
        is_simple_text(self.filter.as_deref()).then_some(Role::Operator)
    }

    fn text(&self, StreamEdited { name, file, changed, running, .. }: &StreamEdited) -> String {
        if changed.is_empty() {
            return format!("the stream {name} has these settings already\n");
        }
        format!(
            "changed the stream {name}: {}\n{}",
            changed.join(", "),
            config_file::effect(file, *running)
        )
    }

    fn advice(&self, reply: &StreamEdited) -> Option<String> {
        reply.warnings.first().map(|warning| format!("warning: {warning}"))
    }
}

/// Records the change of a stream while no gateway runs. Otherwise the time until the next start would count for its
/// former settings. Only the command line runs this, on the data directory.
#[derive(Clone, Serialize, Deserialize)]
pub struct RecordChange(pub UpstreamConfig);

impl Command for RecordChange {
    const NAME: &str = "upstream_record";
    const NEEDS: Needs = Needs::Store;
    type Reply = Value;

    async fn run(&self, gateway: &Context) -> Result<Value, CommandError> {
        let saved = gateway.saved_streams();
        let stream = saved.load(&self.0.name).await?;

        // One that has never sent begins with the next start.
        if !stream.cursors.is_empty() {
            gateway.store.save_streams(vec![saved.configured(stream, &self.0)]).await?;
        }
        Ok(json!({}))
    }

    fn audit(&self, _: Option<&Value>) -> Audited {
        None
    }
}
