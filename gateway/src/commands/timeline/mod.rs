//! Commands for the timeline: a local stream that follows the owners' follows, with context.

mod status;

use std::path::PathBuf;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use status::{State, TimelineStatus};

use super::{
    Audited, Command, CommandError, Context, Entry, arguments, config_file, entry,
    format::joined,
    key_or_peer::check_not_secret,
    owner::KEY_HELP,
    proxy::ANY_RELAY,
    topic::{leave_default_topics, public_defaults},
};
use crate::{
    config::{Config, ConfigFile, Sources},
    page::Role,
    pipeline::rights::{OPENED_FOR_OWNER, Right, RightsChange},
    protocol::{PublicKey, TopicName, input},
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
    #[arg(value_name = "NPUB", value_parser = arguments::KEY, help = KEY_HELP)]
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

/// The old values, followed by the new ones that they lack.
fn merged<T: PartialEq + Clone>(old: &[T], new: &[T]) -> Vec<T> {
    let mut all = old.to_vec();
    for value in new {
        if !all.contains(value) {
            all.push(value.clone());
        }
    }
    all
}

impl TimelineOn {
    /// Must come before [`Self::edit`], because a running gateway applies the file at once.
    pub(super) async fn check_key(&self, gateway: &Context) -> Result<(), CommandError> {
        gateway.core()?.rights.check(RightsChange::grant(Right::Owner(self.key)))?;
        check_not_secret(gateway, self.key).await
    }

    /// Writes the stream into the file, or adds the key to the one that is there. Blocks.
    pub fn edit(&self, sources: &Sources, running: bool) -> Result<TurnedOn, CommandError> {
        let given = self.given_relays()?;
        let mut file = ConfigFile::open(sources)?;
        let config = file.load()?.config;
        let old = config.upstream.iter().find(|stream| stream.is_timeline());
        let relays = match old {
            _ if !given.is_empty() => given.clone(),
            Some(old) => old.discover.clone(),
            None => INDEX_RELAYS.map(str::to_owned).into(),
        };
        let settings = self.stream_settings(old, &relays, &given);
        let name = match old {
            Some(old) => {
                file.change_stream(&old.name, &settings)?;
                old.name.clone()
            }
            None => add_stream(&mut file, settings)?,
        };
        if self.outbox {
            file.set("outbox.enabled", "true")?;
        }
        // Otherwise the outbox would keep asking a relay that the user has just corrected.
        let corrects_outbox =
            !given.is_empty() && old.is_some_and(|old| is_used_by_outbox(old, &config));
        if self.outbox || corrects_outbox {
            self.update_outbox(&mut file, &config, old, &relays)?;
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

    /// The URLs of `--relay`, normalized and without duplicates.
    fn given_relays(&self) -> Result<Vec<String>, CommandError> {
        let urls = self
            .relays
            .iter()
            .map(|url| input::relay_url_as_written(url).map_err(CommandError::invalid));
        Ok(merged(&[], &urls.collect::<Result<Vec<_>, _>>()?))
    }

    /// Whether the timeline also serves other keys. Their relays then stay. Otherwise the new relays replace the old.
    fn has_other_keys(&self, timeline: &UpstreamConfig) -> bool {
        timeline.follow.iter().any(|key| *key != self.key)
    }

    /// The settings that follow from the arguments.
    fn stream_settings(
        &self,
        old: Option<&UpstreamConfig>,
        relays: &[String],
        given: &[String],
    ) -> Vec<(&'static str, Value)> {
        let mut follow = vec![self.key];
        let mut discover = merged(&[], relays);
        let mut fallback = given.to_vec();
        if let Some(old) = old
            && self.has_other_keys(old)
        {
            follow = merged(&old.follow, &follow);
            discover = merged(&old.discover, &discover);
            fallback = merged(&old.fallback, &fallback);
        }
        let follow = Vec::from_iter(follow.iter().map(PublicKey::npub));
        let mut settings = vec![("follow", json!(follow)), ("discover", json!(discover))];
        // Index relays have no notes, so only given relays are a fallback.
        if !given.is_empty() {
            settings.push(("fallback", json!(fallback)));
        }
        if self.allow_private_relays {
            settings.push(("allow_private_relays", json!(true)));
        }
        settings
    }

    /// Lets the outbox look for relay lists where the timeline does.
    fn update_outbox(
        &self,
        file: &mut ConfigFile,
        config: &Config,
        old: Option<&UpstreamConfig>,
        relays: &[String],
    ) -> Result<(), CommandError> {
        let mut discover = config.outbox.discover.clone();
        if let Some(old) = old
            && !self.has_other_keys(old)
        {
            discover.retain(|url| !old.discover.contains(url));
        }
        file.set("outbox.discover", &json!(merged(&discover, relays)).to_string())?;
        let inherits_private_relays =
            self.outbox && old.is_some_and(|old| old.allow_private_relays);
        if self.allow_private_relays || inherits_private_relays {
            file.set("outbox.allow_private_relays", "true")?;
        }
        Ok(())
    }
}

/// Whether the outbox looks for relay lists at the timeline's relays, as it does after `--outbox`.
fn is_used_by_outbox(timeline: &UpstreamConfig, config: &Config) -> bool {
    config.outbox.enabled
        && timeline.discover.iter().all(|url| config.outbox.discover.contains(url))
}

/// Adds the stream of a new timeline, and returns its name.
fn add_stream(
    file: &mut ConfigFile,
    mut settings: Vec<(&'static str, Value)>,
) -> Result<String, CommandError> {
    // A stream is named after the host in a URL, so this placeholder URL gives the name `timeline`.
    let name = file.free_stream_name("ws://timeline")?;
    settings.extend([
        ("local", json!(true)),
        ("context", json!(true)),
        ("history", json!("30d")),
        ("filter", json!({ "kinds": KINDS })),
        ("max_relays", json!(MAX_RELAYS)),
    ]);
    file.add_stream(&name, &settings)?;
    Ok(name)
}

impl Command for TimelineOn {
    const NAME: &str = "timeline_on";
    type Reply = TurnedOn;

    fn new_relays(&self) -> Vec<String> {
        self.relays.iter().cloned().chain([ANY_RELAY.to_owned()]).collect()
    }

    async fn run(&self, gateway: &Context) -> Result<TurnedOn, CommandError> {
        self.check_key(gateway).await?;

        let on = self.clone();
        let running = true;
        let reply = config_file::change(gateway, move |sources| on.edit(sources, running)).await?;
        gateway.running()?.owners.add(self.key).await?;
        gateway.running()?.streams.resume(&reply.name).await?;
        Ok(reply)
    }

    fn audit(&self, _: Option<&TurnedOn>) -> Audited {
        Some((Self::NAME, json!({ "key": self.key, "outbox": self.outbox })))
    }

    /// The page may not allow private relays, because other people's relay lists could then reach the local network.
    fn page_role(&self) -> Option<Role> {
        if self.allow_private_relays { None } else { Some(Role::Operator) }
    }

    fn advice(&self, _: &TurnedOn) -> Option<String> {
        Some(OPENED_FOR_OWNER.to_owned())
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
        let running = true;
        config_file::change(gateway, move |sources| Self::edit(sources, running)).await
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
