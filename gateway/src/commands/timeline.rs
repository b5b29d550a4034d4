//! Commands for the timeline: a local stream that follows the owners' follows, with context.

use std::path::PathBuf;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, config_file, entry,
    format::{escaped, fields, joined, plain},
    owner::{KEY_HELP, KeyParser},
};
use crate::{
    config::{ConfigFile, Sources},
    owners::INBOXES,
    page::Role,
    pipeline::problems::{Problem, ProblemCode},
    protocol::{PublicKey, normal_url},
    upstream::{ConfiguredRelayStatus, StreamReport, UpstreamConfig, follow::INDEX_RELAYS},
};

pub const ALL: &[Entry] = &[
    entry::<TimelineOn>("`key` [`relays`, `outbox`: true, `allow_private_relays`: true]"),
    entry::<TimelineStatus>(""),
    entry::<TimelineOff>(""),
];

/// Notes, follow lists, reposts, reactions, pictures, videos, polls, comments, highlights and articles.
const KINDS: [u16; 12] = [1, 3, 6, 7, 16, 20, 21, 22, 1_068, 1_111, 9_802, 30_023];
const MAX_RELAYS: usize = 100;
const MAX_LISTED_RELAYS: usize = 5;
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

#[derive(Serialize, Deserialize, JsonSchema)]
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

#[derive(Clone, Serialize, Deserialize)]
pub struct TimelineStatus {}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum State {
    #[default]
    Off,
    Paused,
    /// For the follow list.
    Searching,
    Fetching,
    /// Every relay is complete, or is among the details.
    Live,
    /// No relay is connected.
    Offline,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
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
    /// Those entries of the gateway's list that are about the timeline or the outbox.
    problems: Vec<String>,
    /// What is normal with relays from other people's lists, but may explain a missing note.
    #[serde(default)]
    details: Vec<String>,
}

impl Timeline {
    fn of(config: &UpstreamConfig, StreamReport { status, reason, .. }: StreamReport) -> Self {
        let follow = status.follow.clone().unwrap_or_default();
        let has_follows = follow.authors > config.follow.len();
        let state = match (status.is_fetching(), has_follows) {
            _ if reason.is_some() => State::Paused,
            (true, false) => State::Searching,
            (true, true) => State::Fetching,
            _ if status.connected() == 0 => State::Offline,
            _ => State::Live,
        };
        let mut details = incomplete_relays(&config.name, &status.relays);
        let without_relay = follow.authors.saturating_sub(follow.at_home);
        if state == State::Live && without_relay > 0 {
            details.push(format!(
                "{without_relay} of {} authors have no usable relay of their own",
                follow.authors
            ));
        }
        if follow.refused_urls.contains_key("private address") {
            details.push(
                "relays with private addresses are left out (--allow-private-relays)".to_owned(),
            );
        }
        Self {
            state,
            keys: config.follow.clone(),
            index_relays: config.discover.clone(),
            authors: follow.authors,
            relays: status.relays.len(),
            complete: status.relays.iter().filter(|relay| relay.down.is_complete()).count(),
            new: status.new,
            details,
            ..Self::default()
        }
    }
}

fn incomplete_relays(stream: &str, relays: &[ConfiguredRelayStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for ConfiguredRelayStatus { down, .. } in relays {
        if let Some(why) = down.obstacle().filter(|_| !down.is_complete()) {
            lines.push(format!("{}: {why}", down.url));
        }
    }
    if let Some(more @ 1..) = lines.len().checked_sub(MAX_LISTED_RELAYS) {
        lines.truncate(MAX_LISTED_RELAYS);
        lines.push(format!("{more} more; see `nostr-gateway upstream show {stream}`"));
    }
    lines
}

/// Whether a problem affects the outbox, or the timeline with this stream.
fn is_related(problem: &Problem, stream: Option<&str>) -> bool {
    use ProblemCode as Code;
    match problem.code {
        Code::StreamStopped
        | Code::StreamAway
        | Code::StreamRefused
        | Code::StreamIncomplete
        | Code::StreamLagging
        | Code::FollowListMissing => Some(problem.subject.as_str()) == stream,
        Code::DeliveryWaiting | Code::DeliveryFailed => problem.subject != INBOXES,
        Code::OutboxWithoutOwner
        | Code::OutboxWithoutRelay
        | Code::AnswersWaiting
        | Code::Offline
        | Code::ClockWrong
        | Code::DatabaseDamaged
        | Code::DiskFull
        | Code::StoreFailing => true,
        _ => false,
    }
}

impl Command for TimelineStatus {
    const NAME: &str = "timeline_status";
    type Reply = Timeline;

    async fn run(&self, gateway: &Context) -> Result<Timeline, CommandError> {
        let running = gateway.running()?;
        let stream = running.streams.all().into_iter().find(|(config, _)| config.is_timeline());
        let mut problems = running.problems.list().await;
        let name = stream.as_ref().map(|(config, _)| config.name.as_str());
        problems.retain(|problem| is_related(problem, name));
        let timeline = match stream {
            Some((config, report)) => Timeline::of(&config, report),
            None => Timeline {
                index_relays: INDEX_RELAYS.map(str::to_owned).into(),
                ..Timeline::default()
            },
        };
        Ok(Timeline {
            outbox: running.owners.outbox().config.enabled,
            problems: problems.iter().map(|one| format!("{}: {one}", one.code.name())).collect(),
            ..timeline
        })
    }

    fn audit(&self, _: Option<&Timeline>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, timeline: &Timeline) -> String {
        let problems = fields(9, timeline.problems.iter().map(|line| ("problem", escaped(line))));
        if timeline.state == State::Off {
            return problems
                + "the timeline is off; start it with `nostr-gateway timeline on NPUB`\n";
        }
        let rows = [
            ("state", plain(timeline.state)),
            ("owner", joined(timeline.keys.iter().map(PublicKey::npub))),
            ("authors", plain(timeline.authors)),
            ("relays", format!("{} of {} complete", timeline.complete, timeline.relays)),
            ("events", format!("{} new since the start", timeline.new)),
            ("outbox", if timeline.outbox { "on" } else { "off" }.to_owned()),
        ];
        let details = timeline.details.iter().map(|line| ("detail", escaped(line)));
        problems + &fields(9, rows.into_iter().chain(details))
    }
}
