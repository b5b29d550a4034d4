//! The problems of streams.
//!
//! The operator has chosen the relays of a bridge, so each one counts. Those of a stream that follows keys come
//! from other people's lists, where dead and refusing ones are normal: they count only if none works.

use std::collections::BTreeSet;

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    StoreError, StreamRelay,
    problems::{Problem, ProblemCode, ProblemSource, Resolution, Severity, argument},
    sending::{DropCause, DropState, DropSummary},
};
use nostr_gateway_sys::{clock::unix_now, plural::pluralize};

use crate::{
    ConfiguredRelayStatus, PublishState, RelayState, Relays, StreamReport, StreamState, Streams,
    UpstreamConfig, backfill::accept_crowded, publish::PublishStatus,
};

/// A rate limit or a burst delays events for minutes, and that is no fault.
const MAX_LAG_S: u64 = 600;
/// With fewer refused events, the relay may object to just these.
const MIN_REFUSED_EVENTS: u64 = 3;
const MAX_REASONS: usize = 3;

impl ProblemSource for Streams {
    fn is_checking(&self) -> bool {
        // Its first requests show whether it serves the stream.
        let is_new = |ConfiguredRelayStatus { down, .. }: &ConfiguredRelayStatus| {
            let has_shown_nothing = down.state == RelayState::CatchingUp && down.received == 0;
            (down.state == RelayState::Connecting || has_shown_nothing) && down.obstacle().is_none()
        };
        let is_starting = |report: &StreamReport| match &report.status.relays[..] {
            [] => report.status.trouble.is_none(),
            // One working relay is enough for a stream that follows keys.
            relays if report.status.follow.is_some() => relays.iter().all(is_new),
            relays => relays.iter().any(is_new),
        };
        self.all()
            .iter()
            .any(|(_, report)| report.state == StreamState::Running && is_starting(report))
    }

    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        async {
            // Only of the relays that the streams still have.
            let relays = self.saved().all_relays().await?;
            let mut dropped = self.saved().store.drop_summaries().await?;
            dropped.retain(|DropSummary { stream, oldest, .. }| {
                relays.iter().any(|one| one.relay.stream == *stream && one.relay.url == oldest.url)
            });

            let mut problems = Vec::new();
            for (config, report) in self.all() {
                problems.extend(of_stream(&report, self.relays()));
                problems.extend(unsent(&config, &dropped, DropCause::Failed));
                problems.extend(unsent(&config, &dropped, DropCause::Lost));
            }
            Ok(problems)
        }
        .boxed()
    }

    fn resolve<'a>(
        &'a self,
        problem: &'a Problem,
        resolution: Resolution,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        async move {
            let cause = match (problem.code, resolution) {
                (ProblemCode::StreamUnsent, _) => DropCause::Failed,
                (ProblemCode::RelayLostEvents, _) => DropCause::Lost,
                (ProblemCode::StreamIncomplete, Resolution::Dismiss) => {
                    let shown = self.show(&problem.subject);
                    for ConfiguredRelayStatus { down, .. } in
                        shown.iter().flat_map(|(_, report)| &report.status.relays)
                    {
                        if let Some(second) = down.catch_up.crowded_at {
                            let relay = StreamRelay {
                                stream: problem.subject.as_str().into(),
                                url: down.url.as_str().into(),
                            };
                            accept_crowded(self.store(), relay, second).await?;
                        }
                        self.synced(&down.url, 0);
                    }
                    return Ok(true);
                }
                _ => return Ok(false),
            };

            let state = match resolution {
                Resolution::Retry => DropState::Retry,
                Resolution::Dismiss => DropState::Dismissed,
            };
            self.saved()
                .store
                .resolve_dropped(problem.subject.as_str().into(), cause, state)
                .await?;
            Ok(true)
        }
        .boxed()
    }
}

/// The events that a stream has dropped for one cause.
fn unsent(config: &UpstreamConfig, all: &[DropSummary], cause: DropCause) -> Option<Problem> {
    let name = &config.name;
    let own = Vec::from_iter(
        all.iter().filter(|summary| *summary.stream == **name && summary.oldest.cause == cause),
    );
    let oldest = own.iter().map(|summary| &summary.oldest).min_by_key(|event| event.at)?;

    let count = own.iter().map(|summary| summary.events).sum();
    let events = pluralize(count, "event", "events");
    let urls = BTreeSet::from_iter(own.iter().map(|summary| &summary.oldest.url));
    let relays = match urls.len() as u64 - 1 {
        0 => oldest.url.to_string(),
        others => {
            format!("{} and {}", oldest.url, pluralize(others, "other relay", "other relays"))
        }
    };
    let (code, effect) = if cause == DropCause::Lost {
        (
            ProblemCode::RelayLostEvents,
            format!(
                "the stream {name} has sent {events} that cannot be found any more at {relays}"
            ),
        )
    } else {
        (
            ProblemCode::StreamUnsent,
            format!("the stream {name} has not delivered {events} to {relays}: {}", reasons(&own)),
        )
    };

    let remedy = "`upstream show` lists them; give them up with `problem dismiss`, or send them";
    let retry = format!("problem retry {} {}", code.name(), argument(name));
    Some(Problem::new(code, name, effect).since(oldest.at).dismissible().remedy(remedy, retry))
}

/// The most frequent reasons with their counts, because a retry sends the events of all.
fn reasons(summaries: &[&DropSummary]) -> String {
    let named = summaries.iter().take(MAX_REASONS);
    let mut parts =
        Vec::from_iter(named.map(|one| format!("{} ({})", one.oldest.reason, one.events)));
    if summaries.len() > MAX_REASONS {
        parts.push("other reasons".to_owned());
    }
    parts.join("; ")
}

fn of_stream(report: &StreamReport, relays: &Relays) -> Vec<Problem> {
    let StreamReport { name, status, .. } = report;
    if report.state == StreamState::Paused {
        return Vec::new();
    }
    if let Some(why) = report.reason.as_ref().or(status.trouble.as_ref()) {
        let effect = format!("the stream {name} does not run: {why}");
        let problem = Problem::new(ProblemCode::StreamStopped, name, effect).since(report.since);
        return vec![problem.remedy("correct that, or remove the stream", show(name))];
    }
    let is_any_working = status
        .relays
        .iter()
        .any(|relay| !is_away(relay) && (!relay.is_refusing() || relay.may_refuse_single_events()));
    let is_following = status.follow.is_some();
    let mut problems = Vec::new();
    if !is_following || !is_any_working {
        let severity = if is_any_working { Severity::Warning } else { Severity::Serious };
        problems.extend(away(report, relays).map(|problem| problem.severity(severity)));
        problems.extend(refused(report).map(|problem| problem.severity(severity)));
    }
    if !is_following {
        problems.extend(incomplete(report).or_else(|| look_back_limited(report)));
        problems.extend(lagging(report));
    } else if is_any_working {
        problems.extend(follow_list_missing(report));
        problems.extend(look_back_limited(report));
    }
    problems
}

fn show(stream: &str) -> String {
    format!("upstream show {}", argument(stream))
}

/// A relay that has failed stays away during its next attempts.
fn is_away(relay: &ConfiguredRelayStatus) -> bool {
    let down = &relay.down;
    down.state == RelayState::Away || down.connected_since.is_none() && down.attempts > 0
}

impl ConfiguredRelayStatus {
    /// Whether it is connected, but refuses our requests or all our events.
    pub(crate) fn is_refusing(&self) -> bool {
        self.refusal().is_some()
    }

    fn refusal(&self) -> Option<&str> {
        if self.down.state == RelayState::Refusing {
            return Some(self.down.error.as_deref().unwrap_or("no answer"));
        }
        if self.down.catch_up.is_locked_out && self.down.connected_since.is_some() {
            return self.down.catch_up.gap.as_deref();
        }
        let up = self.up.as_ref()?;
        if up.state == PublishState::Paused {
            return Some(up.reason.as_deref().unwrap_or("no answer"));
        }
        let (count, reason) = up.refused_in_row.as_ref()?;
        (*count >= MIN_REFUSED_EVENTS).then_some(reason)
    }

    /// Whether it has accepted events, and may refuse only the few that wait now.
    fn may_refuse_single_events(&self) -> bool {
        let has_few = |up: &PublishStatus| {
            up.state == PublishState::Paused && up.sent > 0 && up.waiting < MIN_REFUSED_EVENTS
        };
        self.down.state != RelayState::Refusing
            && !self.down.catch_up.is_locked_out
            && self.up.as_ref().is_some_and(has_few)
    }
}

/// Names the first of the affected relays with its cause, and counts the others. `None` if there is none.
fn affected<'a>(
    report: &'a StreamReport,
    cause: impl Fn(&'a ConfiguredRelayStatus) -> Option<&'a str>,
) -> Option<String> {
    let relays = report.status.relays.iter();
    let mut affected = relays.filter_map(|relay| Some((&relay.down.url, cause(relay)?)));
    let (url, cause) = affected.next()?;
    Some(match affected.count() as u64 {
        0 => format!("{url} ({cause})"),
        others => {
            format!("{url} ({cause}) and {}", pluralize(others, "other relay", "other relays"))
        }
    })
}

fn away(report: &StreamReport, relays: &Relays) -> Option<Problem> {
    let name = &report.name;
    let which =
        affected(report, |relay| if is_away(relay) { relay.down.error.as_deref() } else { None })?;
    let away = report.status.relays.iter().filter(|relay| is_away(relay)).map(|relay| &relay.down);
    let since = away.clone().filter_map(|relay| relay.away_since).min().unwrap_or_else(unix_now);
    let mut unreachable = Vec::from_iter(away.map(|relay| relay.url.clone()));
    unreachable.retain(|url| relays.get(url).is_unreachable());
    let effect = format!("the stream {name} exchanges no events with {which}");
    let problem = Problem::new(ProblemCode::StreamAway, name, effect)
        .since(since)
        .unreachable(unreachable)
        .remedy("check the URL, or wait: the gateway reconnects by itself", show(name));
    Some(problem)
}

fn refused(report: &StreamReport) -> Option<Problem> {
    let name = &report.name;
    let which = affected(report, ConfiguredRelayStatus::refusal)?;
    let effect = format!("the stream {name} is refused by {which}");
    let remedy = "get access to the relay, or change or remove the stream";
    Some(Problem::new(ProblemCode::StreamRefused, name, effect).remedy(remedy, show(name)))
}

/// What a working relay leaves out now.
fn gap(relay: &ConfiguredRelayStatus) -> Option<&str> {
    let down = &relay.down;
    if !matches!(down.state, RelayState::Live | RelayState::CatchingUp)
        || down.catch_up.is_locked_out
    {
        return None;
    }
    let context = down.context.as_ref().filter(|context| !context.complete);
    let of_context = context.and_then(|context| context.problem.as_deref());
    down.error.as_deref().or(down.catch_up.gap.as_deref()).or(of_context)
}

fn incomplete(report: &StreamReport) -> Option<Problem> {
    let name = &report.name;
    let problem = |which: String| {
        let effect = format!("the stream {name} lacks events of {which}");
        Problem::new(ProblemCode::StreamIncomplete, name, effect)
    };
    if let Some(which) = affected(report, gap) {
        return Some(
            problem(which).remedy("the gateway keeps trying; see what is missing", show(name)),
        );
    }
    let which = affected(report, |relay| {
        relay.down.catch_up.crowded_at.map(|_| "it returns only part of the events of one second")
    })?;
    let remedy = "fetch them with `sync` if the relay has NIP-77, and otherwise accept the gap";
    let dismiss = format!("problem dismiss stream_incomplete {}", argument(name));
    Some(problem(which).dismissible().remedy(remedy, dismiss))
}

fn look_back_limited(report: &StreamReport) -> Option<Problem> {
    if !report.status.look_back_limited {
        return None;
    }
    let name = &report.name;
    let effect = format!("the stream {name} looks for no more late events today");
    let remedy =
        "it goes on tomorrow; to find them sooner, raise its rates.look_back_bytes_per_day";
    Some(Problem::new(ProblemCode::StreamIncomplete, name, effect).remedy(remedy, show(name)))
}

fn lagging(report: &StreamReport) -> Option<Problem> {
    let name = &report.name;
    // Otherwise another problem has the cause.
    let working =
        report.status.relays.iter().filter(|relay| !is_away(relay) && !relay.is_refusing());
    let sending = working.filter_map(|relay| Some((&relay.down.url, relay.up.as_ref()?)));
    let (url, up) =
        sending.max_by_key(|(_, up)| up.lag_s).filter(|(_, up)| up.lag_s > MAX_LAG_S)?;
    let cause = up.reason.as_deref().unwrap_or("they come faster than a rate limit allows");
    let effect = format!("events wait more than ten minutes to be sent to {url}: {cause}");
    let problem = Problem::new(ProblemCode::StreamLagging, name, effect)
        .since(unix_now().saturating_sub(up.lag_s))
        .remedy("correct that, or narrow the stream's filter", show(name));
    Some(problem)
}

fn follow_list_missing(report: &StreamReport) -> Option<Problem> {
    let name = &report.name;
    let missing = report.status.follow.as_ref()?.without_follows.len() as u64;
    if missing == 0 || report.status.is_fetching() {
        return None;
    }
    let effect = format!(
        "the stream {name} found no follow list of {}, so the notes of the followed people are missing",
        pluralize(missing, "key", "keys")
    );
    let remedy = "name a relay that has the list with `timeline on --relay`, or in `discover`";
    let problem = Problem::new(ProblemCode::FollowListMissing, name, effect);
    Some(problem.needs_network().remedy(remedy, show(name)))
}
