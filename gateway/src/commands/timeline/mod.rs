//! Commands for the timeline: a local stream that follows the owners' follows, with context.

mod status;

use std::path::PathBuf;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use status::{State, TimelineStatus};

use super::{
    Audited, Command, CommandError, Context, Entry, config_file, entry,
    format::joined,
    owner::{KEY_HELP, KeyParser},
};
use crate::{
    config::{ConfigFile, Loaded, Sources},
    page::Role,
    pipeline::config::TopicsConfig,
    protocol::{PublicKey, TopicName, normal_url},
    upstream::{UpstreamConfig, follow::INDEX_RELAYS},
};

pub const ALL: &[Entry] = &[
    entry::<TimelineOn>(
        "`key` [`relays`, `outbox`: true, `allow_private_relays`: true, `leave_default_topics`: true]",
    ),
    entry::<TimelineStatus>(""),
    entry::<TimelineOff>(""),
];

/// Notes, follow lists, reposts, reactions, pictures, videos, polls, comments, highlights and articles.
const KINDS: [u16; 12] = [1, 3, 6, 7, 16, 20, 21, 22, 1_068, 1_111, 9_802, 30_023];
const MAX_RELAYS: usize = 100;

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimelineOn {
    #[arg(value_name = "NPUB", value_parser = KeyParser, help = KEY_HELP)]
    pub key: PublicKey,
    /// A relay that has your follow list or relay list. Repeatable [default: well-known index relays]
    #[arg(long = "relay", value_name = "URL")]
    #[serde(default)]
    relays: Vec<String>,
    /// Also send what you publish here to your relays, and to those of the people you mention
    #[arg(long)]
    #[serde(default)]
    outbox: bool,
    /// Also use relays with private and loopback addresses that relay lists name
    #[arg(long)]
    #[serde(default)]
    allow_private_relays: bool,
    /// Leave `global`, `announcements` and other public default topics, so that what you write does not go there
    #[arg(long)]
    #[serde(default)]
    leave_default_topics: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TurnedOn {
    pub name: String,
    npub: String,
    relays: Vec<String>,
    outbox: bool,
    /// The public topics that also get what an owner writes.
    #[serde(default)]
    default_topics: Vec<TopicName>,
    /// The topics that `--leave-default-topics` has removed from `topics.join`.
    #[serde(default)]
    left_topics: Vec<TopicName>,
    file: PathBuf,
    running: bool,
}

fn merged<T: PartialEq + Clone>(old: &[T], new: &[T]) -> Vec<T> {
    let mut all = old.to_vec();
    for value in new {
        all.extend((!all.contains(value)).then(|| value.clone()));
    }
    all
}

impl TimelineOn {
    /// Writes the stream into the file, or adds the key to the one that is there. Blocks.
    pub fn edit(&self, sources: &Sources, running: bool) -> Result<TurnedOn, CommandError> {
        let given: Option<Vec<String>> = self.relays.iter().map(|url| normal_url(url)).collect();
        let why =
            "not a relay URL; write it like wss://relay.example.org, without user and password";
        let given = merged(&[], &given.ok_or_else(|| CommandError::invalid(why))?);
        let mut file = ConfigFile::open(sources)?;
        let config = file.load()?.config;
        let old = config.upstream.iter().find(|stream| stream.is_timeline());
        let relays = match old {
            _ if !given.is_empty() => given.clone(),
            Some(old) => old.discover.clone(),
            None => INDEX_RELAYS.map(str::to_owned).into(),
        };
        let follow = merged(old.map_or(&[], |old| &old.follow), &[self.key]);
        let mut keys = vec![("follow", json!(Vec::from_iter(follow.iter().map(PublicKey::npub))))];
        // The relays of other keys stay.
        let others = old.filter(|_| follow.len() > 1);
        keys.push(("discover", json!(merged(others.map_or(&[], |old| &old.discover), &relays))));
        if !given.is_empty() {
            keys.push(("fallback", json!(merged(others.map_or(&[], |old| &old.fallback), &given))));
        }
        keys.extend(self.allow_private_relays.then_some(("allow_private_relays", json!(true))));
        let name =
            old.map_or_else(|| file.free_stream_name("ws://timeline"), |old| Ok(old.name.clone()))?;
        if old.is_some() {
            file.change_stream(&name, &keys)?;
        } else {
            keys.extend([
                ("local", json!(true)),
                ("context", json!(true)),
                ("history", json!("30d")),
            ]);
            keys.extend([("filter", json!({ "kinds": KINDS })), ("max_relays", json!(MAX_RELAYS))]);
            file.add_stream(&name, &keys)?;
        }
        if self.outbox {
            file.set("outbox.enabled", "true")?;
            let mut discover = config.outbox.discover.clone();
            discover.retain(|url| {
                others.is_some() || old.is_none_or(|old| !old.discover.contains(url))
            });
            file.set("outbox.discover", &json!(merged(&discover, &relays)).to_string())?;
            if self.allow_private_relays || old.is_some_and(|old| old.allow_private_relays) {
                file.set("outbox.allow_private_relays", "true")?;
            }
        }
        let left_topics =
            if self.leave_default_topics { leave_default_topics(&mut file)? } else { Vec::new() };
        file.save()?;
        let config = file.load()?.config;
        Ok(TurnedOn {
            name,
            npub: self.key.npub(),
            relays,
            outbox: config.outbox.enabled,
            default_topics: public_defaults(&config.topics),
            left_topics,
            file: file.path().to_owned(),
            running,
        })
    }
}

fn public_defaults(topics: &TopicsConfig) -> Vec<TopicName> {
    topics.default.iter().filter(|topic| topics.join.contains(topic)).cloned().collect()
}

/// Leaves the public default topics and the built-in ones. One that a stream uses stays as it
/// is. Returns those that were left.
fn leave_default_topics(file: &mut ConfigFile) -> Result<Vec<TopicName>, CommandError> {
    let Loaded { config, provenance, .. } = file.load()?;
    for key in ["topics.join", "topics.default"] {
        let set_by = provenance.of(key);
        if set_by.overrides_file() {
            let why = format!(
                "nothing was changed, because {key} is set by {set_by}, which overrides the file"
            );
            return Err(CommandError::invalid(why));
        }
    }
    let public = public_defaults(&config.topics);
    let built_in = TopicsConfig::default().join;
    let is_left = |topic: &TopicName| {
        (public.contains(topic) || built_in.contains(topic))
            && config.upstream.iter().all(|stream| !stream.topics.contains(topic))
    };
    let (left, kept): (Vec<_>, Vec<_>) = config.topics.join.iter().cloned().partition(is_left);
    let default =
        Vec::from_iter(config.topics.default.iter().filter(|topic| !left.contains(topic)));
    file.set("topics.default", &json!(default).to_string())?;
    file.set("topics.join", &json!(kept).to_string())?;
    Ok(left)
}

impl Command for TimelineOn {
    const NAME: &str = "timeline_on";
    type Reply = TurnedOn;

    async fn run(&self, gateway: &Context) -> Result<TurnedOn, CommandError> {
        let on = self.clone();
        let reply = config_file::change(gateway, move |sources| on.edit(sources, true)).await?;
        gateway.running()?.owners.add(self.key).await?;
        gateway.running()?.streams.resume(&reply.name).await?;
        Ok(reply)
    }

    fn audit(&self, _: Option<&TurnedOn>) -> Audited {
        Some((Self::NAME, json!({ "key": self.key, "outbox": self.outbox })))
    }

    /// With private addresses, other people's lists would lead into the local network.
    fn page_role(&self) -> Option<Role> {
        (!self.allow_private_relays).then_some(Role::Operator)
    }

    fn text(&self, reply: &TurnedOn) -> String {
        let TurnedOn { npub, relays, outbox, default_topics, left_topics, file, running, .. } =
            reply;
        let mut text = format!(
            "{npub} is an owner, and their timeline is on\nasking for lists at {}\n{}\
             your relays, and all relays of the people you follow, learn your IP address and who \
             you follow\n",
            joined(relays),
            config_file::effect(file, *running)
        );
        text += if *outbox {
            "the outbox is on: public notes that you publish here go to your relays; direct \
             messages through them stay your client's job\n"
        } else {
            "to send your own notes to your relays too, run this again with --outbox\n"
        };
        if !left_topics.is_empty() {
            text += &format!("left {}\n", joined(left_topics));
        }
        if !default_topics.is_empty() {
            let remedy = if self.leave_default_topics {
                "a stream uses that topic; to leave it, remove the stream first"
            } else {
                "to stop that, run this again with --leave-default-topics"
            };
            let topics = joined(default_topics);
            text += &format!(
                "what you write here also goes to {topics}, whose members see your IP address; {remedy}\n"
            );
        }
        text + "`nostr-gateway timeline status` shows the progress\n"
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TimelineOff {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TurnedOff {
    name: String,
    file: PathBuf,
    running: bool,
}

impl TimelineOff {
    /// Removes the stream from the file. Blocks.
    pub fn edit(sources: &Sources, running: bool) -> Result<TurnedOff, CommandError> {
        let mut file = ConfigFile::open(sources)?;
        let stream = file.load()?.config.upstream.into_iter().find(UpstreamConfig::is_timeline);
        let name = stream.ok_or_else(|| CommandError::unknown("the timeline is not on"))?.name;
        file.remove_stream(&name)?;
        file.save()?;
        Ok(TurnedOff { name, file: file.path().to_owned(), running })
    }
}

impl Command for TimelineOff {
    const NAME: &str = "timeline_off";
    type Reply = TurnedOff;

    async fn run(&self, gateway: &Context) -> Result<TurnedOff, CommandError> {
        config_file::change(gateway, |sources| Self::edit(sources, true)).await
    }

    fn audit(&self, _: Option<&TurnedOff>) -> Audited {
        Some((Self::NAME, json!({})))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, TurnedOff { file, running, .. }: &TurnedOff) -> String {
        let effect = config_file::effect(file, *running);
        format!("the timeline is off; its events, the owners and the outbox stay\n{effect}")
    }
}
