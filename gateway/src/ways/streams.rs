//! Streams as a way out.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Asked, Details, Effort, Owed, OwedEvent, Recipient, Report, Way, Ways, deliveries};
use crate::{
    commands::format::plain,
    pipeline::{
        StoreError,
        event::origin::is_from_relay,
        sending::{DropState, Exclusion, Standing},
    },
    protocol::normal_url,
    store::owners::{
        deferred_sharing::LocatedEvent,
        deliveries::{Channel, DeliveryState},
    },
    upstream::{OwedEntry, PublishState, StreamReport, StreamState},
};

/// Streams have no rows, so the log is searched: for each relay up to this many events, and for all so long.
const MAX_OWED: usize = 10_000;
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// What one relay of a stream gets of an event.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamVerdict {
    pub name: String,
    pub url: String,
    /// Why it is not sent. `None` if it is selected, and neither pending nor among the dropped events.
    pub not_sent: Option<String>,
    /// If it waits for its turn: since when, in Unix seconds.
    #[serde(default)]
    pub pending_since: Option<u64>,
    /// It is selected, but nothing is recorded that would show a failure.
    #[serde(default)]
    pub is_unknown: bool,
}

pub(super) struct StreamRelays<'a>(pub &'a Ways);

impl StreamRelays<'_> {
    /// The standing at each relay of the streams that have to do with the event.
    async fn verdicts(
        &self,
        stored: &LocatedEvent,
    ) -> Result<Vec<(Standing, StreamVerdict)>, StoreError> {
        let saved = self.0.streams.saved();
        let relays = saved.all_relays().await?;
        let mut all = Vec::new();
        for (config, report) in self.0.streams.all() {
            let is_in_topic =
                config.topics.iter().any(|topic| stored.placement.topics.contains(topic));
            let urls = Vec::from_iter(config.urls.iter().filter_map(|url| normal_url(url)));
            let of_stream = relays.iter().filter(|one| *one.relay.stream == config.name);

            // A stream that only receives hands over to a new address when it sends again.
            let mut replaced =
                of_stream.clone().filter(|one| urls.iter().all(|url| *one.relay.url != **url));
            for url in urls.iter().cloned() {
                let mut own = of_stream.clone().find(|one| *one.relay.url == url);
                if own.is_none()
                    && let Some(former) = replaced.next()
                    && let Standing::Owed { .. } =
                        saved.account(former).standing(stored.event.id).await?
                {
                    own = Some(former);
                }

                let standing = match own {
                    Some(selection) => saved.account(selection).standing(stored.event.id).await?,
                    None if config.direction.is_up() => {
                        Standing::NotSelected("the stream has never run".to_owned())
                    }
                    None if !is_in_topic => continue,
                    None if is_from_relay(&stored.origin, &config.name, &url) => {
                        Standing::NotSelected(Exclusion::FromRelay.to_string())
                    }
                    None => Standing::NotSelected(Exclusion::OnlyReceives.to_string()),
                };
                all.push((standing.clone(), verdict(&report, url, standing)));
            }
        }
        Ok(all)
    }
}

fn verdict(report: &StreamReport, url: String, standing: Standing) -> StreamVerdict {
    let relay = report.status.relays.iter().find(|relay| relay.down.url == url);
    let state = match relay.and_then(|relay| relay.up.as_ref()) {
        // The operator has not paused it.
        Some(up) if up.state == PublishState::Paused => {
            format!("the relay takes no events: {}", up.reason.as_deref().unwrap_or("no answer"))
        }
        Some(up) => plain(up.state),
        None if !report.status.direction.is_up() => "the stream only receives".to_owned(),
        None if report.state == StreamState::Waiting => report.reason.clone().unwrap_or_default(),
        None => plain(report.state),
    };

    let is_unknown = standing == Standing::Unknown;
    let (not_sent, pending_since) = match standing {
        Standing::NotSelected(why) | Standing::Failed(why) => (Some(why), None),
        Standing::Owed { since } => (Some(format!("it is pending ({state})")), Some(since)),
        Standing::Delivered | Standing::Unknown => (None, None),
    };
    StreamVerdict { name: report.name.clone(), url, not_sent, pending_since, is_unknown }
}

impl Way for StreamRelays<'_> {
    fn standing<'a>(&'a self, stored: &'a LocatedEvent, effort: Effort) -> Asked<'a, Vec<Report>> {
        async move {
            let mut answers = self.0.store.deliveries().of_event(stored.event.id).await?;
            let verdicts =
                if effort == Effort::Full { self.verdicts(stored).await? } else { Vec::new() };

            // The relay's own answer to a client's event says more than the cursor, unless a retry or a loss came later.
            let mut reports = Vec::new();
            for (standing, verdict) in verdicts {
                answers.retain(|answer| {
                    let is_outdated = match standing {
                        Standing::Owed { .. } => true,
                        Standing::Failed(_) => answer.state == DeliveryState::Delivered,
                        Standing::Delivered => answer.state == DeliveryState::Failed,
                        Standing::NotSelected(_) | Standing::Unknown => false,
                    };
                    answer.to.target != verdict.url || !is_outdated
                });
                if answers.iter().all(|answer| answer.to.target != verdict.url) {
                    reports.push(Report { standing, details: Details::Stream(verdict) });
                }
            }

            answers.retain(|answer| answer.to.channel == Channel::Stream);
            reports.extend(answers.into_iter().map(deliveries::report));
            Ok(reports)
        }
        .boxed()
    }

    fn owed(&self) -> Asked<'_, Owed> {
        async {
            let saved = self.0.streams.saved();
            let deadline = Instant::now() + SEARCH_TIMEOUT;
            let mut owed = Owed::default();
            for selection in &saved.all_relays().await? {
                let account = saved.account(selection);
                let mut pages = account.owed();
                let mut events = pages.next().await?;
                while !pages.is_done() && events.len() < MAX_OWED && Instant::now() < deadline {
                    events.extend(pages.next().await?);
                }

                owed.undecided.extend(
                    saved.store.dropped_ids(selection.relay.clone(), DropState::Open).await?,
                );
                owed.is_partial |= !pages.is_done();

                for OwedEntry { event, is_stopped } in events {
                    let relay = selection.relay.clone();
                    let to = if is_stopped {
                        Recipient::StoppedBy(relay.stream)
                    } else {
                        Recipient::Stream(relay)
                    };
                    owed.events.push(OwedEvent {
                        id: event.id,
                        to,
                        since: account.owed_since(&event),
                    });
                }
            }
            Ok(owed)
        }
        .boxed()
    }
}
