//! Exports stored events in the order in which they arrived.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use serde_json::json;

use super::Marks;
use crate::{
    admin::api::{CommandError, CommandErrorKind, Line},
    pipeline::{Audience, EventReader, LogEntry, Seq, StoreError},
    protocol::{Filter, TopicName},
};

const PAGE: usize = 500;
/// Bytes of events per line of the reply; a single event may be longer.
const LINE: usize = 256 * 1024;
/// Longest time without a progress line, also when no events match.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Streams the stored events in the order in which they arrived or, with `topic`, in which they were added to
/// that topic. It reads the event log in pages, so it never blocks writers. Later events are not included.
///
/// # Errors
/// When the filter has `search` or `limit`.
pub(super) fn export(
    reader: Arc<dyn EventReader>,
    marks: Marks,
    filter: Option<Filter>,
    topic: Option<TopicName>,
) -> Result<stream::BoxStream<'static, Line>, CommandError> {
    if filter.as_ref().is_some_and(|filter| filter.words().is_some() || filter.limit.is_some()) {
        let why = "`search` and `limit` cannot be used in an export filter";
        return Err(CommandError::new(CommandErrorKind::InvalidArgument, why));
    }
    let until = *reader.head().borrow();
    Ok(Exporting { marks, ..Exporting::new(reader, filter, topic, until) }.lines())
}

struct Exporting {
    marks: Marks,
    reader: Arc<dyn EventReader>,
    filter: Option<Filter>,
    topic: Option<TopicName>,
    after: Seq,
    until: Seq,
    count: u64,
    over: bool,
    silence: Duration,
}

impl Exporting {
    fn new(
        reader: Arc<dyn EventReader>,
        filter: Option<Filter>,
        topic: Option<TopicName>,
        until: Seq,
    ) -> Self {
        let silence = PROGRESS_INTERVAL;
        Self {
            marks: Marks::default(),
            reader,
            filter,
            topic,
            after: 0,
            until,
            count: 0,
            over: false,
            silence,
        }
    }

    fn lines(self) -> stream::BoxStream<'static, Line> {
        stream::unfold(self, |mut exporting| async move {
            let line = exporting.next().await?;
            Some((line, exporting))
        })
        .boxed()
    }

    async fn next(&mut self) -> Option<Line> {
        let (mut events, mut bytes, begun) = (Vec::new(), 0, Instant::now());
        while !self.over && self.after < self.until && bytes < LINE {
            match self.page().await {
                Ok(page) => {
                    bytes += page.iter().map(|line| line.len()).sum::<usize>();
                    events.extend(page);
                }
                Err(error) => {
                    self.over = true;
                    return Some(Line::Refused(CommandError::new(CommandErrorKind::Failed, error)));
                }
            }
            if begun.elapsed() >= self.silence {
                return Some(self.step(events));
            }
        }
        if !events.is_empty() {
            return Some(self.step(events));
        }
        if self.over {
            return None;
        }
        self.over = true;
        Some(Line::Done(json!({ "exported": self.count })))
    }

    /// The lines of the next page of the log.
    async fn page(&mut self) -> Result<Vec<Arc<str>>, StoreError> {
        let mut page = self.reader.log_after(self.after, PAGE).await?;
        self.after = page.last().map_or(self.until, |last| last.seq);
        page.retain(|entry| self.wants(entry));
        let events =
            page.iter().map(|entry| (&*entry.event, entry.reach.audience == Audience::Public));
        self.marks.lines(&*self.reader, events.collect()).await
    }

    fn step(&mut self, events: Vec<Arc<str>>) -> Line {
        self.count += events.len() as u64;
        Line::Progress(json!({ "events": events, "position": self.after, "of": self.until }))
    }

    /// An event that is added to another topic later has another entry in the log.
    fn wants(&self, entry: &LogEntry) -> bool {
        let is_news = match &self.topic {
            None => entry.is_first(),
            Some(topic) => entry.topic.as_ref() == Some(topic),
        };
        is_news
            && entry.seq <= self.until
            && self.filter.as_ref().is_none_or(|filter| filter.matches(&entry.event))
    }
}

#[cfg(test)]
mod tests {
    use super::super::matches::tests::with_events;
    use super::*;

    #[tokio::test]
    async fn progress_is_reported_when_no_event_matches() {
        let dir = tempfile::tempdir().unwrap();
        let store = with_events(&dir, 3 * PAGE as u64, |n| (n, String::new())).await;
        let until = *store.head().borrow();
        let lines = async |filter: &str, silence| {
            let filter = Filter::parse(filter).unwrap();
            let mut exporting = Exporting::new(store.clone(), Some(filter), None, until);
            exporting.silence = silence;
            exporting.lines().collect::<Vec<_>>().await
        };
        let told = lines(r#"{"kinds":[7]}"#, Duration::ZERO).await;
        assert_eq!(told.len(), 4, "{told:?}");
        assert_eq!(
            told[0],
            Line::Progress(json!({ "events": [], "position": PAGE, "of": 3 * PAGE }))
        );
        assert_eq!(told[3], Line::Done(json!({ "exported": 0 })));
        assert_eq!(lines(r#"{"kinds":[7]}"#, PROGRESS_INTERVAL).await.len(), 1);
        let all = lines(r#"{"kinds":[1]}"#, Duration::ZERO).await;
        assert_eq!(all.last(), Some(&Line::Done(json!({ "exported": 3 * PAGE }))));
        store.close().await;
    }
}
