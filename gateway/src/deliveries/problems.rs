//! The problems of the outbox, and of direct messages on their way to inboxes.
//!
//! Only the owners' own write relays count. Those of the people they mention are often dead or closed, which
//! `where` and `waiting` show.

use std::collections::BTreeSet;

use futures_util::{FutureExt, future::BoxFuture};

use super::{Deliveries, messages::user_of};
use crate::{
    pipeline::{
        StoreError,
        problems::{Problem, ProblemCode, ProblemSource, Resolution, Severity, argument},
    },
    plural::pluralize,
    protocol::PublicKey,
    store::{
        owners::{
            deliveries::Channel,
            delivery_backlog::{Backlog, Backlogs},
        },
        waiting::Downtimes,
    },
    upstream::follow::lists::RELAY_LIST,
};

/// The subject of problems with direct messages. It must not name their recipients.
pub const INBOXES: &str = "inboxes";
/// The subject of events for which no relay was found.
const OUTBOX: &str = "outbox";

/// Enough for a relay to restart.
const MAX_RELAY_WAIT_S: u64 = 20;
/// After a clear result there is less to wait for.
const MAX_REFUSED_WAIT_S: u64 = 5;
/// A recipient's gateway is often off for a night.
const MAX_INBOX_WAIT_S: u64 = 86_400;

impl ProblemSource for Deliveries {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        self.delivery_problems().boxed()
    }

    fn resolve<'a>(
        &'a self,
        problem: &'a Problem,
        resolution: Resolution,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        async move {
            if problem.code != ProblemCode::DeliveryFailed {
                return Ok(false);
            }

            let (channel, target) = match problem.subject.as_str() {
                INBOXES => (Channel::Inbox, None),
                OUTBOX => (Channel::Outbox, None),
                url => (Channel::Relay, Some(url.to_owned())),
            };
            self.setup.store.resolve_failed_deliveries(channel, target, resolution).await?;
            self.queue_changed.notify_one();
            Ok(true)
        }
        .boxed()
    }
}

impl Deliveries {
    async fn delivery_problems(&self) -> Result<Vec<Problem>, StoreError> {
        let store = &self.setup.store;
        let owners = store.owners().all();
        let mut own_relays = BTreeSet::new();
        let mut without_relay = Vec::new();
        for owner in owners.iter() {
            let relays = self.relays_of(*owner, "write").await?;
            if relays.is_empty() {
                without_relay.push(*owner);
            }
            own_relays.extend(relays);
        }
        let Backlogs { pending, failed } = store.backlogs(&own_relays).await?;
        let downtimes = store.downtimes().await?;
        let mut problems = Vec::new();
        problems.extend(waiting_messages(&pending, &downtimes));
        problems.extend(failed_messages(&failed));
        // With the outbox off, the operator expects nothing to reach a relay.
        if !self.outbox().config.enabled {
            return Ok(problems);
        }
        if owners.is_empty() {
            let effect =
                "the outbox is on, but there is no owner, so no new note is sent to relays";
            let problem = Problem::new(ProblemCode::OutboxWithoutOwner, "", effect);
            problems.push(problem.remedy("add your key", "owner add NPUB"));
        }
        problems.extend(self.without_relay(&without_relay, &pending, &downtimes).await?);
        problems.extend(pending.iter().filter_map(|one| self.waiting_for_relay(one, &downtimes)));
        problems.extend(failed.iter().filter_map(failed_at_relay));
        Ok(problems)
    }

    /// A missing relay list is looked up for the first event, so it counts only when that has failed.
    async fn without_relay(
        &self,
        owners: &[PublicKey],
        pending: &[Backlog],
        downtimes: &Downtimes,
    ) -> Result<Option<Problem>, StoreError> {
        let problem = |cause: &str| {
            let effect =
                format!("the events of an owner reach no relay of their own, because {cause}");
            Problem::new(ProblemCode::OutboxWithoutRelay, "", effect)
        };
        for owner in owners {
            if self.setup.store.published_version(*owner, RELAY_LIST, "").await?.is_some() {
                let remedy =
                    "publish a list with another one from your client; for a private address";
                let problem = problem("their relay list (kind 10002) has no usable write relay");
                return Ok(Some(
                    problem.remedy(remedy, "config set outbox.allow_private_relays true"),
                ));
            }
        }
        let stuck = pending.iter().find(|backlog| {
            backlog.to.channel == Channel::Outbox
                && user_of(&backlog.to).is_some_and(|author| owners.contains(&author))
                && !backlog.detail.is_empty()
                && downtimes.running_since(backlog.since) >= MAX_REFUSED_WAIT_S
        });
        Ok(stuck.map(|backlog| {
            problem("no relay list (kind 10002) of theirs was found")
                .since(backlog.since)
                .needs_network()
                .remedy(
                    "publish one from your client, or name a relay that has it",
                    "config set outbox.discover '[\"URL\"]'",
                )
        }))
    }

    fn waiting_for_relay(&self, backlog: &Backlog, downtimes: &Downtimes) -> Option<Problem> {
        let Backlog { to, events, since, detail, .. } = backlog;
        let max_wait_s = if backlog.was_refused { MAX_REFUSED_WAIT_S } else { MAX_RELAY_WAIT_S };
        if to.channel != Channel::Relay || downtimes.running_since(*since) < max_wait_s {
            return None;
        }
        let url = &to.target;
        let events = pluralize(*events, "of your events has", "of your events have");
        let cause = if detail.is_empty() { "no answer yet" } else { detail };
        let effect = format!("{events} not reached your relay {url}: {cause}");
        let problem = Problem::new(ProblemCode::DeliveryWaiting, url, effect)
            .since(*since)
            .severity(severity([backlog]))
            .remedy(
                "the gateway tries for a week; get access, or change your relay list",
                "waiting",
            );
        if !self.setup.relays.relays.get(url).is_unreachable() {
            Some(problem)
        } else if backlog.has_stranded {
            Some(problem.unreachable(vec![url.clone()]))
        } else {
            // Another relay has the events, so this one is no sign of a missing network.
            Some(problem.needs_network())
        }
    }
}

/// Events that have reached another relay or inbox can be found, so those are only a warning.
fn severity<'a>(backlogs: impl IntoIterator<Item = &'a Backlog>) -> Severity {
    let has_stranded = backlogs.into_iter().any(|backlog| backlog.has_stranded);
    if has_stranded { Severity::Serious } else { Severity::Warning }
}

fn to_inboxes(backlogs: &[Backlog]) -> impl Iterator<Item = &Backlog> {
    backlogs.iter().filter(|backlog| backlog.to.channel == Channel::Inbox)
}

fn waiting_messages(pending: &[Backlog], downtimes: &Downtimes) -> Option<Problem> {
    let stranded = to_inboxes(pending).filter(|backlog| backlog.has_stranded);
    let since = stranded.map(|backlog| backlog.since).min()?;
    if downtimes.running_since(since) < MAX_INBOX_WAIT_S {
        return None;
    }
    let effect = "direct messages have waited more than a day for their recipient's gateway";
    let problem = Problem::new(ProblemCode::DeliveryWaiting, INBOXES, effect)
        .since(since)
        .severity(Severity::Warning)
        .needs_network()
        .remedy("the gateway tries for a week; reach them in another way", "waiting");
    Some(problem)
}

fn failed_messages(failed: &[Backlog]) -> Option<Problem> {
    let since = to_inboxes(failed).map(|backlog| backlog.since).min()?;
    let effect = "direct messages were not delivered to their recipient's gateway";
    Some(delivery_failed(INBOXES, effect).since(since).severity(severity(to_inboxes(failed))))
}

fn failed_at_relay(backlog: &Backlog) -> Option<Problem> {
    let Backlog { to, events, since, detail, .. } = backlog;
    let events = format!("{events} of your events");
    let problem = match to.channel {
        Channel::Relay => {
            let effect = format!("{events} did not reach your relay {}: {detail}", to.target);
            delivery_failed(&to.target, &effect)
        }
        // Otherwise only the lists of mentioned people were missing.
        Channel::Outbox if backlog.has_stranded => {
            delivery_failed(OUTBOX, &format!("{events} reached no relay: {detail}"))
        }
        _ => return None,
    };
    Some(problem.since(*since).severity(severity([backlog])))
}

fn delivery_failed(subject: &str, effect: &str) -> Problem {
    Problem::new(ProblemCode::DeliveryFailed, subject, effect).dismissible().remedy(
        "`waiting` lists them; give them up with `problem dismiss`, or try again",
        format!("problem retry delivery_failed {}", argument(subject)),
    )
}
