//! Exports stored events in the order in which they arrived.

use std::{
    collections::HashSet,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::{Listed, STEP_BYTES, marks::Marks, require_topic, unlimited_selection};
use crate::{
    commands::{Audited, Command, CommandError, Context, LongCommand, Needs, topic},
    pipeline::{Audience, EventReader, LogEntry, Placement, StoreError, replicas::ReplicaReader},
    protocol::{Event, TopicName},
    store::{SeqSet, Store},
};

const PAGE: usize = 500;
/// Longest time without a step, also when no events match.
const PROGRESS_INTERVAL: Duration =
    if cfg!(test) { Duration::ZERO } else { Duration::from_secs(2) };

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Export {
    /// Only events that match this NIP-01 filter, e.g. '{"kinds":[1],"authors":["…"]}'
    #[arg(long, value_name = "JSON")]
    pub filter: Option<String>,
    /// Only events of this topic, in the order in which they were added to it
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: Option<TopicName>,
}

#[derive(Serialize, Deserialize)]
pub struct Exported {
    exported: usize,
    /// Only if the database is damaged: how many events were skipped, at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<u64>,
}

impl LongCommand for Export {
    type Step = Listed;
}

impl Command for Export {
    const NAME: &str = "export";
    const NEEDS: Needs = Needs::Store;
    type Reply = Exported;

    /// Reads the event log in pages, so it never blocks writers. Later events are not included.
    async fn run(&self, gateway: &Context) -> Result<Exported, CommandError> {
        require_topic(gateway, &self.topic).await?;
        let filter = unlimited_selection(self.filter.as_deref())?;

        // The history of a topic of replicas has no entries in the log, so the whole log is read for it.
        let of_replicas = self.topic.as_ref().filter(|name| gateway.private.is_for_replicas(name));
        let topic = self.topic.clone().filter(|_| of_replicas.is_none());

        let (store, marks) = (&*gateway.store, Marks::load(gateway, self.topic.clone()).await?);
        let until = *store.head().borrow();
        // An event that is added to another topic later has another entry in the log.
        let is_in_scope = |entry: &LogEntry| {
            (if topic.is_some() { entry.topic == topic } else { entry.is_first() })
                && entry.seq <= until
        };
        let is_wanted = |entry: &&LogEntry| filter.matches(&entry.event);
        let (steps, mut after, mut exported) = (gateway.begin(self), 0, 0);
        let (mut read, mut unreadable, mut unmarked) = (SeqSet::default(), 0, 0);
        while after < until {
            let (mut events, mut bytes, started_at) = (Vec::new(), 0, Instant::now());
            loop {
                let mut page = store.readable_log(after, until, PAGE).await?;
                after = page.end;
                unreadable += page.unreadable;
                page.entries.retain(is_in_scope);
                for entry in &page.entries {
                    read.insert(entry.seq);
                }
                if let Some(topic) = of_replicas {
                    keep_copied(store, topic, &mut page.entries).await?;
                }
                let wanted = page.entries.iter().filter(is_wanted);
                let wanted = wanted.map(|entry| (&*entry.event, public_placement(entry)));
                let wanted = Vec::from_iter(wanted);
                let lines = readable_lines(&marks, store, &wanted).await?;
                unmarked += (wanted.len() - lines.len()) as u64;
                bytes += lines.iter().map(|line| line.len()).sum::<usize>();
                events.extend(lines);
                if after >= until
                    || bytes >= STEP_BYTES
                    || started_at.elapsed() >= PROGRESS_INTERVAL
                {
                    break;
                }
            }
            exported += events.len();
            let (position, of) = (Some(after), Some(until));
            steps.send(Listed { events: Some(events), position, of, ..Listed::default() }).await;
        }
        let missed = store.count_missed(topic.clone(), read, until).await?;
        let skipped = missed.max(unreadable) + unmarked;
        Ok(Exported { exported, skipped: (skipped > 0).then_some(skipped) })
    }

    fn audit(&self, _: Option<&Exported>) -> Audited {
        None
    }
}

/// Keeps the entries of the events that are in this topic of replicas.
async fn keep_copied(
    store: &Store,
    topic: &TopicName,
    entries: &mut Vec<LogEntry>,
) -> Result<(), StoreError> {
    let ids = entries.iter().map(|entry| entry.event.id).collect();
    let copies = store.copies(topic.clone(), ids).await?;
    let copied = HashSet::<_>::from_iter(copies.iter().map(|(event, _)| event.id));
    entries.retain(|entry| copied.contains(&entry.event.id));
    Ok(())
}

/// The placement of a public event, as far as its log entry shows it.
fn public_placement(entry: &LogEntry) -> Option<Placement> {
    (entry.reach.audience == Audience::Public)
        .then(|| Placement::new(Audience::Public, Vec::from_iter(entry.topic.clone())))
}

/// The lines of the events whose audience can be read. Without its mark, an import would publish an event.
async fn readable_lines(
    marks: &Marks,
    store: &Store,
    events: &[(&Event, Option<Placement>)],
) -> Result<Vec<Arc<str>>, StoreError> {
    match marks.lines(store, events).await {
        Err(error) if error.is_damage() => {}
        lines => return lines,
    }
    let mut lines = Vec::new();
    for one @ (event, logged) in events {
        match marks.lines(store, std::slice::from_ref(one)).await {
            Ok(line) => lines.extend(line),
            Err(error) if error.is_damage() => {
                if let Some(logged) = logged {
                    lines.push(marks.line_from_log(store, event, logged).await);
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(lines)
}
