//! Commands that add streams to the configuration file, and remove them.

use std::path::PathBuf;

use clap::Args;
use nostr_gateway_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use url::Url;

use super::{earlier_streams::EarlierStreams, page_rights::is_simple_text, probe::RelayProbe};
use crate::{
    audit::Actor,
    commands::{
        Audited, Command, CommandError, Context, arguments, config_file, events,
        format::{escaped, joined},
        key_or_peer::check_not_secret,
        topic,
    },
    config::{ConfigFile, Sources, free_stream_name, stream_warning},
    page::Role,
    pipeline::budget::BudgetConfig,
    protocol::{Filter, PublicKey, TopicName, input, normal_url},
    upstream::{
        self, StreamError, UpstreamConfig,
        config::{Direction, History},
        relays::Access,
    },
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamAdd {
    /// The relay, e.g. wss://relay.example.org
    #[arg(value_name = "URL", value_parser = arguments::RELAY)]
    pub url: String,
    /// The topic that gets the relay's events, or whose events are sent to it. It is joined if necessary.
    /// Repeatable
    #[arg(long = "topic", value_name = "NAME", value_parser = topic::name)]
    #[serde(default)]
    pub topics: Vec<TopicName>,
    /// Read everyone that this key follows, each from their own relays. The relay at URL is then used to find
    /// follow lists and relay lists, and to read authors who have no relay list. Repeatable
    #[arg(long, value_name = "KEY", value_parser = arguments::KEY)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub follow: Vec<PublicKey>,
    /// down (from the relay), up (to it) or both
    #[arg(long, default_value = "down", value_parser = direction)]
    #[serde(default)]
    pub direction: Direction,
    /// The stream's name [default: the relay's host]
    #[arg(long)]
    pub name: Option<String>,
    /// How much of the past to transfer: all, none, or like 30d or 6mo [default: all from the relay, none to it]
    #[arg(long, value_name = "SPAN")]
    pub history: Option<History>,
    /// Only events of these kinds, e.g. 0,1
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    #[serde(default)]
    kinds: Vec<u16>,
    /// Only events that match this NIP-01 filter, e.g. '{"authors":["…"]}'
    #[arg(long, value_name = "JSON", conflicts_with = "kinds")]
    filter: Option<String>,
    /// Also transfer the context of these events: profiles, what they answer or quote, and their answers
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub context: bool,
    /// Refuse what plugins hide on arrival, so that other members of the topic do not get it
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    drop_hidden: bool,
    /// Authenticate with the gateway's key (NIP-42)
    #[arg(long)]
    #[serde(default)]
    pub auth: bool,
    /// Add the stream even if the relay cannot be reached now
    #[arg(long)]
    #[serde(default)]
    force: bool,
}

pub(super) fn direction(text: &str) -> Result<Direction, String> {
    Direction::deserialize(json!(text)).map_err(|_| "write down, up or both".to_owned())
}

/// The filter that `--filter` or `--kinds` gives.
pub(super) fn stream_filter(
    filter: Option<&str>,
    kinds: &[u16],
    direction: Direction,
) -> Result<Filter, CommandError> {
    match (filter, kinds) {
        (None, []) => Ok(Filter::default()),
        (None, kinds) => events::filter(&json!({ "kinds": kinds }).to_string()),
        (Some(filter), []) if direction.is_up() => events::unlimited_selection(Some(filter)),
        (Some(filter), []) => {
            input::check_no_null(filter).map_err(CommandError::invalid)?;
            events::filter(filter)
        }
        (Some(_), _) => Err(CommandError::invalid("give either a filter or kinds")),
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StreamAdded {
    pub name: String,
    file: PathBuf,
    /// The topics that were added to `topics.join`.
    joined: Vec<TopicName>,
    relay: RelayProbe,
    warnings: Vec<String>,
    /// Whether a running gateway reads the file.
    running: bool,
}

impl UpstreamAdd {
    pub fn normal_url(&self) -> Result<String, CommandError> {
        input::relay_url(&self.url).map_err(CommandError::invalid)
    }

    fn written_url(&self) -> Result<String, CommandError> {
        input::relay_url_as_written(&self.url).map_err(CommandError::invalid)
    }

    /// Refuses keys and topics that were probably not meant as such.
    pub async fn check_names(&self, gateway: &Context) -> Result<(), CommandError> {
        for key in &self.follow {
            check_not_secret(gateway, *key).await?;
        }
        for name in &self.topics {
            topic::check_new_name(gateway, name, "join it first with `topic join --force`").await?;
        }
        Ok(())
    }

    /// The page's form has no name, so there a new stream gets one that has not been used. It then inherits nothing
    /// from a removed stream, and does only what the form says.
    pub async fn chosen_name(&self, gateway: &Context) -> Result<Option<String>, CommandError> {
        if self.name.is_some() || gateway.actor != Actor::Page {
            return Ok(self.name.clone());
        }

        let configured = gateway.configured_streams()?.into_iter().map(|stream| stream.name);
        let earlier = EarlierStreams::load(&gateway.store).await?.names();
        Ok(Some(free_stream_name(&self.normal_url()?, configured.chain(earlier))))
    }

    pub fn whole_filter(&self) -> Result<Filter, CommandError> {
        stream_filter(self.filter.as_deref(), &self.kinds, self.direction)
    }

    /// Writes the stream into the file. Blocks.
    ///
    /// # Errors
    /// When the relay was not reached, the stream is invalid or exists, or the file cannot be written.
    pub fn edit(
        &self,
        sources: &Sources,
        Findings { relay, private, earlier }: Findings,
        running: bool,
    ) -> Result<StreamAdded, CommandError> {
        let (url, filter) = (self.normal_url()?, self.whole_filter()?);
        let mut file = ConfigFile::open(sources)?;
        let is_same = |other: &&UpstreamConfig| {
            let mut urls = other.urls.iter().chain(&other.discover);
            urls.any(|other| normal_url(other).as_ref() == Some(&url))
                && other.follow == self.follow
                && other.direction == self.direction
                && other.topics == self.topics
                && other.filter == filter
        };
        if let Some(same) = file.load()?.config.upstream.iter().find(is_same) {
            let advice = if self.context && !same.context {
                ", but without context; remove it first"
            } else {
                ""
            };
            return Err(CommandError::refused(format!(
                "the stream {} does that already{advice}",
                same.name
            )));
        }

        let name = self.name.clone().map_or_else(|| file.free_stream_name(&url), Ok)?;
        let mut joined = Vec::new();
        for topic in &self.topics {
            if file.list_topic(topic, private.contains(topic))? {
                joined.push(topic.clone());
            }
        }

        let url = self.written_url()?;
        let mut keys = if self.follow.is_empty() {
            vec![("urls", json!([url]))]
        } else {
            let follow = Vec::from_iter(self.follow.iter().map(PublicKey::npub));
            vec![("follow", json!(follow)), ("discover", json!([url])), ("fallback", json!([url]))]
        };
        keys.push(("direction", json!(self.direction)));
        keys.extend((!self.topics.is_empty()).then(|| ("topics", json!(self.topics))));
        keys.extend((filter != Filter::default()).then(|| ("filter", json!(filter))));
        keys.extend(self.history.map(|history| ("history", json!(history))));
        keys.extend(self.context.then_some(("context", json!(true))));
        keys.extend(self.drop_hidden.then_some(("drop_hidden", json!(true))));
        keys.extend(self.auth.then_some(("auth", json!(true))));
        file.add_stream(&name, &keys)?;
        if let Some(problem) = relay.problem.as_deref().filter(|_| !self.force) {
            return Err(CommandError::refused(format!(
                "cannot connect to the relay: {}; check the URL, or add it anyway with --force",
                escaped(problem)
            )));
        }

        let streams = file.load()?.config.upstream;
        let added = streams.iter().find(|stream| stream.name == name);
        let mut warnings = Vec::from_iter(added.and_then(stream_warning));
        let has_public_topic = self.topics.iter().any(|topic| !private.contains(topic));
        warnings.extend(added.into_iter().flat_map(|stream| omissions(stream, has_public_topic)));
        for topic in file.default_topics().iter().filter(|topic| joined.contains(topic)) {
            warnings.push(format!(
                "what clients publish goes to the public topic {topic}, now also after a start without --topic"
            ));
        }
        warnings.extend(earlier.inherited_by(&name, self.direction));
        if let Some(why) = relay.refusal.as_deref().filter(|_| self.direction.is_down()) {
            let advice = if self.auth { "" } else { "; it may need --auth" };
            warnings.push(format!("the relay refused a request: {}{advice}", escaped(why)));
        }

        file.save()?;
        Ok(StreamAdded { name, file: file.path().to_owned(), joined, relay, warnings, running })
    }
}

/// What the readers of a stream will miss.
fn omissions(stream: &UpstreamConfig, has_public_topic: bool) -> Vec<String> {
    let (mut warnings, now) = (Vec::new(), unix_now());
    let since = stream.history_down().since(now).max(stream.filter.since.unwrap_or(0));
    let is_narrow = stream.filter != Filter::default() || !stream.follow.is_empty();
    if !stream.context && (is_narrow || since > 0 && stream.direction.is_down()) {
        warnings.push("without --context, profiles, parent notes, replies and reactions are missing unless the \
             filter and the history select them".to_owned());
    }
    let days = BudgetConfig::default().history_days;
    if has_public_topic && stream.direction.is_down() && since < now.saturating_sub(days * 86_400) {
        warnings.push(format!("by default, members take only the last {days} days of this history (budget.history_days), \
             and older events only as context or from people they follow"));
    }
    warnings
}

impl Command for UpstreamAdd {
    const NAME: &str = "upstream_add";
    type Reply = StreamAdded;

    fn new_relays(&self) -> Vec<String> {
        vec![self.url.clone()]
    }

    async fn run(&self, gateway: &Context) -> Result<StreamAdded, CommandError> {
        let found = UpstreamTry(self.clone()).run(gateway).await?;
        let add = Self { name: self.chosen_name(gateway).await?, ..self.clone() };
        config_file::change(gateway, move |sources| add.edit(sources, found, true)).await
    }

    fn audit(&self, reply: Option<&StreamAdded>) -> Audited {
        // Path and query may contain a token.
        let relay = Url::parse(&input::with_scheme(&self.url))
            .ok()
            .map(|url| url.origin().ascii_serialization());
        let (name, direction) = (reply.map(|reply| &reply.name), self.direction);
        let details =
            json!({ "name": name, "relay": relay, "direction": direction, "topics": self.topics });
        Some((Self::NAME, details))
    }

    /// The page neither uses the gateway's key, nor leads it to relays that other people list.
    fn page_role(&self) -> Option<Role> {
        let is_simple = is_simple_text(self.filter.as_deref());
        (is_simple && !self.auth && self.follow.is_empty()).then_some(Role::Operator)
    }

    fn text(&self, reply: &StreamAdded) -> String {
        let mut text = reply.relay.text();
        if !reply.joined.is_empty() {
            text += &format!("added to topics.join: {}\n", joined(&reply.joined));
        }
        let effect = config_file::effect(&reply.file, reply.running);
        format!("{text}added the stream {}\n{effect}", reply.name)
    }

    fn advice(&self, StreamAdded { warnings, .. }: &StreamAdded) -> Option<String> {
        (!warnings.is_empty()).then(|| format!("warning: {}", warnings.join("\nwarning: ")))
    }
}

/// The part of [`UpstreamAdd`] that needs the gateway's connections and topics. It changes nothing.
#[derive(Clone, Serialize, Deserialize)]
pub struct UpstreamTry(pub UpstreamAdd);

#[derive(Serialize, Deserialize)]
pub struct Findings {
    relay: RelayProbe,
    /// Those of the stream's topics that are private.
    private: Vec<TopicName>,
    #[serde(default)]
    earlier: EarlierStreams,
}

impl Command for UpstreamTry {
    const NAME: &str = "upstream_try";
    type Reply = Findings;

    fn new_relays(&self) -> Vec<String> {
        self.0.new_relays()
    }

    async fn run(&self, gateway: &Context) -> Result<Findings, CommandError> {
        let (core, add) = (gateway.core()?, &self.0);
        add.check_names(gateway).await?;
        let url = Url::parse(&add.written_url()?).map_err(CommandError::invalid)?;
        let (filter, mut options) = (add.whole_filter()?, core.client_options.clone());
        if add.auth {
            let key = upstream::own_key(gateway.secrets()?).await;
            let no_key = |error| CommandError::failed(format!("no key (--auth): {error}"));
            options.auth = Some(key.map_err(no_key)?);
        }
        let mut private = add.topics.clone();
        private.retain(|topic| core.private.contains(topic));
        let access = Access { is_private: !private.is_empty(), ..Access::new(options) };
        let relay = core.relays.get(url.as_str());
        let earlier = EarlierStreams::load(&gateway.store).await?;
        Ok(Findings { relay: RelayProbe::of(&relay, &access, filter).await, private, earlier })
    }

    fn audit(&self, _: Option<&Findings>) -> Audited {
        None
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamRemove {
    /// The stream's name in the configuration
    pub name: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StreamRemoved {
    name: String,
    file: PathBuf,
    running: bool,
}

impl UpstreamRemove {
    /// Removes the stream from the file. Blocks.
    ///
    /// # Errors
    /// When the file has no such stream, or cannot be written.
    pub fn edit(&self, sources: &Sources, running: bool) -> Result<StreamRemoved, CommandError> {
        let (mut file, name) = (ConfigFile::open(sources)?, self.name.clone());
        if !file.remove_stream(&name)? {
            return Err(StreamError::Unknown(name).into());
        }
        file.save()?;
        Ok(StreamRemoved { name, file: file.path().to_owned(), running })
    }
}

impl Command for UpstreamRemove {
    const NAME: &str = "upstream_remove";
    type Reply = StreamRemoved;

    async fn run(&self, gateway: &Context) -> Result<StreamRemoved, CommandError> {
        let remove = self.clone();
        config_file::change(gateway, move |sources| remove.edit(sources, true)).await
    }

    fn audit(&self, _: Option<&StreamRemoved>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, StreamRemoved { name, file, running }: &StreamRemoved) -> String {
        let effect = config_file::effect(file, *running);
        format!("removed the stream {name}; its topics and events stay\n{effect}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_adds_no_stream_that_uses_a_key_or_has_other_conditions() {
        let role = |field: &str, value: serde_json::Value| {
            let add = UpstreamAdd::deserialize(json!({ "url": "wss://a", field: value }));
            add.ok().and_then(|add| add.page_role())
        };
        assert_eq!(role("kinds", json!([1])), Some(Role::Operator));
        assert_eq!(role("auth", json!(true)), None);
        assert_eq!(role("filter", json!(r##"{"#t":["cats"]}"##)), Some(Role::Operator));
        assert_eq!(role("filter", json!(r##"{"#p":[]}"##)), None);
        assert_eq!(role("follow", json!(["ab".repeat(32)])), None);
    }
}
