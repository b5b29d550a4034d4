//! Lists or counts the stored events that match a filter, newest first.

use std::time::{Duration, Instant};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::{Listed, STEP_BYTES, delivered_by, marks::Marks, matches::MatchPager, unlisted};
use crate::{
    commands::{
        Audited, Command, CommandError, Context, LongCommand, Needs, execution::Steps, topic,
    },
    pipeline::EventReader,
    protocol::TopicName,
    store::Store,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Without progress for this long, indexing has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scan {
    /// A NIP-01 filter, e.g. '{"kinds":[1],"limit":20}'. With "search", the newest 500 matches, with the
    /// best first
    #[arg(value_name = "FILTER")]
    pub filter: String,
    /// Only events of this topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
    /// Only print the number of events
    #[arg(long)]
    #[serde(default)]
    pub count: bool,
    /// For `delete`: counts only what this peer has delivered.
    #[arg(skip)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// For `delete`: also counts the events that no query finds, like those that wait for a plugin's job.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scanned {
    Count(u64),
    Found(u64),
}

impl Scanned {
    pub fn number(&self) -> u64 {
        let (Self::Count(number) | Self::Found(number)) = self;
        *number
    }
}

impl LongCommand for Scan {
    type Step = Listed;
}

impl Command for Scan {
    const NAME: &str = "scan";
    const NEEDS: Needs = Needs::Store;
    type Reply = Scanned;

    async fn run(&self, gateway: &Context) -> Result<Scanned, CommandError> {
        let mut matches = MatchPager::open(gateway, &self.filter, &self.topic).await?;
        if matches.is_search() && gateway.store.indexed().is_none() {
            return Err(CommandError::refused("search is disabled (storage.search)"));
        }
        if let Some(peer) = &self.peer {
            if !self.count || super::filter(&self.filter)?.search.is_some() {
                return Err(CommandError::invalid(
                    "`peer` needs `count`, and a filter without `search`",
                ));
            }
            gateway.begin(self);
            let ids = delivered_by(gateway, peer, &self.filter, self.topic.as_ref()).await?;
            return Ok(Scanned::Count(ids.len() as u64));
        }
        let marks = Marks::load(gateway, self.topic.clone()).await?;
        let steps = gateway.begin(self);
        if matches.is_search() {
            wait_for_index(&gateway.store, &steps).await?;
        }
        let mut found = 0;
        if self.count && self.waiting {
            found = unlisted(gateway, &self.filter, self.topic.as_ref()).await?.len() as u64;
        }
        if self.count
            && let Some(count) = matches.exact_count().await?
        {
            return Ok(Scanned::Count(found + count));
        }
        // The total for a bar is counted only when there is a second page.
        let all = MatchPager::open(gateway, &self.filter, &self.topic).await?;
        let mut total = None;
        while let page @ [_, ..] = &matches.next().await?[..] {
            if !self.count && found > 0 && total.is_none() {
                total = Some(all.exact_count().await?);
            }
            found += page.len() as u64;
            if self.count {
                steps.send(Listed { counted: Some(found), ..Listed::default() }).await;
                continue;
            }
            let (mut page, mut bytes) = (page.iter().peekable(), 0);
            let mut events = Vec::new();
            while let Some(event) = page.next() {
                bytes += event.json().len();
                events.push((event, None));
                if bytes >= STEP_BYTES || page.peek().is_none() {
                    let lines = marks.lines(&gateway.store, &events).await?;
                    events.clear();
                    let (position, of) = total.flatten().map(|total| (found, total)).unzip();
                    steps
                        .send(Listed { events: Some(lines), position, of, ..Listed::default() })
                        .await;
                    bytes = 0;
                }
            }
        }
        Ok(if self.count { Scanned::Count(found) } else { Scanned::Found(found) })
    }

    fn audit(&self, _: Option<&Scanned>) -> Audited {
        None
    }

    fn text(&self, reply: &Scanned) -> String {
        format!("{}\n", reply.number())
    }
}

/// Waits until the events that are stored now are indexed. Without a running gateway, indexing has only just
/// started when a command begins.
async fn wait_for_index(store: &Store, steps: &Steps<Listed>) -> Result<(), CommandError> {
    let until = *store.head().borrow();
    let (mut indexed, mut moved_at, mut reported_at) = (None, Instant::now(), Instant::now());
    while store.indexed() < Some(until) {
        if store.indexed() != indexed {
            (indexed, moved_at) = (store.indexed(), Instant::now());
        }
        if moved_at.elapsed() >= STALL_TIMEOUT {
            return Err(CommandError::failed(
                "the search index makes no progress; see the gateway's log",
            ));
        }
        if reported_at.elapsed() >= PROGRESS_INTERVAL {
            steps.send(Listed { indexed, of: Some(until), ..Listed::default() }).await;
            reported_at = Instant::now();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
