//! Exports stored events in the order in which they arrived.

use std::time::{Duration, Instant};

use clap::Args;
use serde::{Deserialize, Serialize};

use super::{Listed, STEP_BYTES, filter, marks::Marks, require_topic};
use crate::{
    commands::{Audited, Command, CommandError, Context, LongCommand, Needs, topic},
    pipeline::{Audience, EventReader, LogEntry},
    protocol::TopicName,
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
        let filter = self.filter.as_deref().map(filter).transpose()?;
        if filter.as_ref().is_some_and(|filter| filter.words().is_some() || filter.limit.is_some())
        {
            return Err(CommandError::invalid(
                "`search` and `limit` cannot be used in an export filter",
            ));
        }
        let (store, marks) = (&*gateway.store, Marks::load(gateway).await?);
        let until = *store.head().borrow();
        // An event that is added to another topic later has another entry in the log.
        let is_wanted = |entry: &&LogEntry| {
            (if self.topic.is_some() { entry.topic == self.topic } else { entry.is_first() })
                && entry.seq <= until
                && filter.as_ref().is_none_or(|filter| filter.matches(&entry.event))
        };
        let (steps, mut after, mut exported) = (gateway.begin(self), 0, 0);
        while after < until {
            let (mut events, mut bytes, started_at) = (Vec::new(), 0, Instant::now());
            loop {
                let page = store.log_after(after, PAGE).await?;
                after = page.last().map_or(until, |last| last.seq);
                let wanted = page.iter().filter(is_wanted);
                let wanted =
                    wanted.map(|entry| (&*entry.event, entry.reach.audience == Audience::Public));
                let wanted = Vec::from_iter(wanted);
                let lines = marks.lines(store, wanted).await?;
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
        Ok(Exported { exported })
    }

    fn audit(&self, _: Option<&Exported>) -> Audited {
        None
    }
}
