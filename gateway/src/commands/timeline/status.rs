//! `timeline status`: the progress of the timeline, and who is missing from it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    commands::{
        Audited, Command, CommandError, Context,
        format::{escaped, fields, joined, plain},
        upstream::progress_text,
    },
    deliveries::INBOXES,
    page::Role,
    pipeline::problems::{Problem, ProblemCode},
    plural::pluralize,
    protocol::{PublicKey, TopicName},
    upstream::{
        ConfiguredRelayStatus, FetchProgress, StreamReport, UpstreamConfig,
        follow::{INDEX_RELAYS, NamedAuthors, VisitStatus},
    },
};

const LABEL_WIDTH: usize = 11;
const MAX_LISTED_RELAYS: usize = 5;
const MAX_LISTED_PEOPLE: usize = 20;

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
    pub relays: usize,
    /// Relays that have sent all events, and their context.
    pub complete: usize,
    /// `None` while nothing that was missed is being fetched.
    #[serde(default)]
    fetching: Option<FetchProgress>,
    /// Events that were stored since the stream started.
    pub new: u64,
    outbox: bool,
    /// Those entries of the gateway's list that are about the timeline or the outbox.
    problems: Vec<String>,
    /// What is normal with relays from other people's lists, but may explain a missing note.
    #[serde(default)]
    details: Vec<String>,
    /// The relays that are not open, and are visited daily.
    #[serde(default)]
    visits: VisitStatus,
    /// Followed people whose posts were not found; `None` until all relays were asked.
    #[serde(default)]
    not_found: Option<NamedAuthors>,
    /// People whose notes do not arrive live, but by a visit or at intervals.
    #[serde(default)]
    polled: Option<NamedAuthors>,
    /// The public topics that also get what an owner writes.
    #[serde(default)]
    default_topics: Vec<TopicName>,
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
        let without_relay = follow.without_relay;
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
        // Without a network, that would be everyone.
        let polled = if state == State::Offline { None } else { follow.polled };
        Self {
            state,
            visits: follow.visits,
            not_found: follow.not_found,
            polled,
            keys: config.follow.clone(),
            index_relays: config.discover.clone(),
            authors: follow.authors,
            relays: status.relays.len(),
            complete: status.relays.iter().filter(|relay| relay.down.is_complete()).count(),
            fetching: status.fetching.filter(|_| state == State::Fetching),
            new: status.new,
            details,
            ..Self::default()
        }
    }
}

fn incomplete_relays(stream: &str, relays: &[ConfiguredRelayStatus]) -> Vec<String> {
    let mut lines = Vec::new();
    for ConfiguredRelayStatus { down, .. } in relays {
        if down.is_complete() {
            continue;
        }
        if let Some(why) = down.obstacle() {
            lines.push(format!("{}: {why}", down.url));
        }
    }
    if let Some(more @ 1..) = lines.len().checked_sub(MAX_LISTED_RELAYS) {
        lines.truncate(MAX_LISTED_RELAYS);
        lines.push(format!("{more} more; see `nostr-gateway upstream show {stream}`"));
    }
    lines
}

/// A row with the number of these people, and one for each of the first.
fn people(
    label: &'static str,
    text: &str,
    named: Option<&NamedAuthors>,
) -> Vec<(&'static str, String)> {
    let Some(named) = named.filter(|named| named.count > 0) else { return Vec::new() };
    let count = pluralize(named.count as u64, "person", "people");
    let mut rows = vec![(label, format!("{text} {count}:"))];
    rows.extend(named.keys.iter().take(MAX_LISTED_PEOPLE).map(|key| ("", key.npub())));
    if let Some(more @ 1..) = named.count.checked_sub(MAX_LISTED_PEOPLE) {
        rows.push(("", format!("and {more} more; see --json")));
    }
    rows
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
            outbox: running.deliveries.outbox().config.enabled,
            default_topics: running.owners.routing().public_defaults(),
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
        let problems =
            fields(LABEL_WIDTH, timeline.problems.iter().map(|line| ("problem", escaped(line))));
        if timeline.state == State::Off {
            return problems
                + "the timeline is off; start it with `nostr-gateway timeline on NPUB`\n";
        }
        let mut rows = vec![
            ("state", plain(timeline.state)),
            ("owner", joined(timeline.keys.iter().map(PublicKey::npub))),
            ("authors", plain(timeline.authors)),
            ("relays", format!("{} of {} complete", timeline.complete, timeline.relays)),
            ("events", format!("{} new since the start", timeline.new)),
            ("outbox", if timeline.outbox { "on" } else { "off" }.to_owned()),
        ];
        rows.extend(timeline.fetching.map(|progress| ("progress", progress_text(progress))));
        if timeline.visits.relays > 0 {
            let VisitStatus { relays, pending, failed } = timeline.visits;
            let relays = pluralize(relays as u64, "more relay", "more relays");
            rows.push(("visits", format!("{relays}, daily: {pending} pending, {failed} failed")));
        }
        rows.extend(people("not found", "no relay has had a post of", timeline.not_found.as_ref()));
        rows.extend(people(
            "polled",
            "no live subscription, so notes come up to a day late, for",
            timeline.polled.as_ref(),
        ));
        let details = timeline.details.iter().map(|line| ("detail", escaped(line)));
        problems + &fields(LABEL_WIDTH, rows.into_iter().chain(details))
    }
}
