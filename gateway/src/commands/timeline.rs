//! Commands for the timeline: a local stream that follows the owners' follows, with context.

use std::path::PathBuf;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, config_file, entry,
    format::{fields, joined, plain},
    owner::{KEY_HELP, KeyParser},
};
use crate::{
    config::{ConfigFile, Sources},
    page::Role,
    protocol::{PublicKey, normal_url},
    upstream::{
        ConfiguredRelayStatus, RelayState, StreamReport, UpstreamConfig, follow::INDEX_RELAYS,
    },
};

pub const ALL: &[Entry] = &[
    entry::<TimelineOn>("`key` [`relays`, `outbox`: true, `allow_private_relays`: true]"),
    entry::<TimelineStatus>(""),
    entry::<TimelineOff>(""),
];

/// Notes, follow lists, reposts, reactions, pictures, videos, polls, comments, highlights and articles.
const KINDS: [u16; 12] = [1, 3, 6, 7, 16, 20, 21, 22, 1_068, 1_111, 9_802, 30_023];
const MAX_RELAYS: usize = 100;
const MAX_RELAY_PROBLEMS: usize = 5;
/// What `owner add` and `owner bring` leave open.
pub const HINT: &str =
    "to get the notes of the people you follow from their relays: nostr-gateway timeline on";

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
}

#[derive(Serialize, Deserialize)]
pub struct TurnedOn {
    pub name: String,
    npub: String,
    relays: Vec<String>,
    outbox: bool,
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
        file.save()?;
        let (outbox, file) = (file.load()?.config.outbox.enabled, file.path().to_owned());
        Ok(TurnedOn { name, npub: self.key.npub(), relays, outbox, file, running })
    }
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

    fn text(&self, TurnedOn { npub, relays, outbox, file, running, .. }: &TurnedOn) -> String {
        let outbox = if *outbox {
            "the outbox is on, so your client needs only this relay"
        } else {
            "to send your own notes to your relays too, run this again with --outbox"
        };
        format!(
            "{npub} is an owner, and their timeline is on\nasking for lists at {}\n{}{outbox}\n\
             `nostr-gateway timeline status` shows the progress\n",
            joined(relays),
            config_file::effect(file, *running)
        )
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TimelineOff {}

#[derive(Serialize, Deserialize)]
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

#[derive(Clone, Serialize, Deserialize)]
pub struct TimelineStatus {}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    #[default]
    Off,
    Paused,
    /// For the follow list.
    Searching,
    Fetching,
    /// Every relay is complete, or is among the problems.
    Live,
    /// No relay is connected.
    Offline,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Timeline {
    pub state: State,
    keys: Vec<PublicKey>,
    index_relays: Vec<String>,
    authors: usize,
    relays: usize,
    /// Relays that have sent all events, and their context.
    complete: usize,
    /// Events that were stored since the stream started.
    pub new: u64,
    outbox: bool,
    problems: Vec<String>,
}

impl Timeline {
    fn of(config: &UpstreamConfig, StreamReport { status, reason, .. }: StreamReport) -> Self {
        let (mut problems, mut complete, mut busy) = (Vec::new(), 0, 0);
        for ConfiguredRelayStatus { down, .. } in &status.relays {
            let context = down.context.as_ref();
            let problem = down.error.as_ref().or(down.catch_up.trouble.as_ref());
            if down.state == RelayState::Live && context.is_none_or(|context| context.complete) {
                complete += 1;
            } else if let Some(why) =
                problem.or(context.and_then(|context| context.problem.as_ref()))
            {
                problems.push(format!("{}: {why}", down.url));
            } else {
                busy += 1;
            }
        }
        if let Some(more @ 1..) = problems.len().checked_sub(MAX_RELAY_PROBLEMS) {
            problems.truncate(MAX_RELAY_PROBLEMS);
            problems
                .push(format!("{more} more; see `nostr-gateway upstream show {}`", config.name));
        }
        let follow = status.follow.clone().unwrap_or_default();
        let is_busy = busy > 0 || follow.planning || status.relays.is_empty();
        let state = match (is_busy, follow.authors > config.follow.len()) {
            _ if reason.is_some() => State::Paused,
            (true, false) => State::Searching,
            (true, true) => State::Fetching,
            _ if status.connected() == 0 => State::Offline,
            _ => State::Live,
        };
        problems.extend(reason);
        for key in follow.without_follows.iter().filter(|_| !is_busy) {
            problems.push(format!(
                "found no follow list of {}; name a relay that has it (--relay)",
                key.npub()
            ));
        }
        if let Some(others @ 1..) =
            follow.authors.checked_sub(follow.at_home).filter(|_| state == State::Live)
        {
            problems.push(format!(
                "{others} of {} authors have no usable relay of their own",
                follow.authors
            ));
        }
        if follow.refused_urls.contains_key("private address") {
            problems.push(
                "relays with private addresses are left out (--allow-private-relays)".to_owned(),
            );
        }
        let (keys, index_relays) = (config.follow.clone(), config.discover.clone());
        let (authors, relays, new) = (follow.authors, status.relays.len(), status.new);
        Self { state, keys, index_relays, authors, relays, complete, new, outbox: false, problems }
    }
}

impl Command for TimelineStatus {
    const NAME: &str = "timeline_status";
    type Reply = Timeline;

    async fn run(&self, gateway: &Context) -> Result<Timeline, CommandError> {
        let running = gateway.running()?;
        let timeline =
            match running.streams.all().into_iter().find(|(config, _)| config.is_timeline()) {
                Some((config, report)) => Timeline::of(&config, report),
                None => Timeline {
                    index_relays: INDEX_RELAYS.map(str::to_owned).into(),
                    ..Timeline::default()
                },
            };
        Ok(Timeline { outbox: running.owners.outbox().config.enabled, ..timeline })
    }

    fn audit(&self, _: Option<&Timeline>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, timeline: &Timeline) -> String {
        if timeline.state == State::Off {
            return "the timeline is off; start it with `nostr-gateway timeline on NPUB`\n"
                .to_owned();
        }
        let rows = [
            ("state", plain(timeline.state)),
            ("owner", joined(timeline.keys.iter().map(PublicKey::npub))),
            ("authors", plain(timeline.authors)),
            ("relays", format!("{} of {} complete", timeline.complete, timeline.relays)),
            ("events", format!("{} new since the start", timeline.new)),
            ("outbox", if timeline.outbox { "on" } else { "off" }.to_owned()),
        ];
        fields(
            9,
            rows.into_iter().chain(timeline.problems.iter().map(|why| ("problem", why.clone()))),
        )
    }
}
