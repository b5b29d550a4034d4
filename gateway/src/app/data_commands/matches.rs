//! Finds all stored events that match a filter, newest first, in pages.

use std::{
    collections::{HashSet, VecDeque},
    sync::Arc,
};

use futures_util::{StreamExt, stream};
use serde_json::json;

use super::Marks;
use crate::{
    admin::api::{CommandError, CommandErrorKind, Line},
    pipeline::{EventReader, Role, ScanItem, Scope, StoreError, Viewer},
    protocol::{Event, EventId, Filter, client_message::Completeness},
};

/// Events per query. Between queries, no database snapshot or connection is held.
const PAGE: u64 = 500;
/// Bytes of events after which a page ends.
const PAGE_BYTES: usize = 4 << 20;
/// Bytes of events per line of the reply; a single event may be longer.
const LINE: usize = 256 << 10;

/// Reads matching events page by page. Each page starts again at the second in which the last one ended.
/// Newer events that arrive meanwhile are not included.
pub(super) struct MatchPager {
    reader: Arc<dyn EventReader>,
    filter: Filter,
    scope: Scope,
    viewer: Arc<Viewer>,
    /// Events left until the filter's `limit`.
    left: u64,
    /// Events already returned from the second in which the last page ended. The next page skips them.
    of_last_second: HashSet<EventId>,
    over: bool,
}

impl MatchPager {
    /// Reads with the operator's access, so direct messages and private topics are included.
    pub fn new(reader: Arc<dyn EventReader>, filter: Filter, scope: Scope) -> Self {
        let over = filter.matches_nothing();
        let left = filter.limit.unwrap_or(u64::MAX);
        let viewer = Arc::new(Role::Operator.into());
        Self { reader, filter, scope, viewer, left, of_last_second: HashSet::new(), over }
    }

    /// Whether the filter has `search`. Then the best matches are returned, not all.
    pub fn is_search(&self) -> bool {
        self.filter.words().is_some()
    }

    /// Returns the next page, which is empty at the end.
    ///
    /// # Errors
    /// When the database cannot be read, or the query takes too long.
    pub async fn next(&mut self) -> Result<Vec<Event>, StoreError> {
        if self.over || self.left == 0 {
            return Ok(Vec::new());
        }
        if self.is_search() {
            self.over = true;
            return self.page(self.left.min(PAGE)).await.map(|(events, _)| events);
        }
        let again = self.of_last_second.len() as u64;
        let (mut page, complete) = self.page(self.left.min(PAGE) + again).await?;
        let Some(oldest) = page.last().map(|event| event.created_at) else {
            self.over = true;
            return Ok(Vec::new());
        };
        self.over = complete;
        if self.filter.until != Some(oldest) {
            self.of_last_second.clear();
            self.filter.until = Some(oldest);
        }
        let of_oldest = page.iter().filter(|event| event.created_at == oldest);
        self.of_last_second.extend(of_oldest.map(|event| event.id));
        page.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
        self.left -= page.len() as u64;
        Ok(page)
    }

    /// Returns those of the newest `limit` events that no earlier page had, and whether there are no older
    /// ones.
    async fn page(&self, limit: u64) -> Result<(Vec<Event>, bool), StoreError> {
        let filter = Filter { limit: Some(limit), ..self.filter.clone() };
        let mut scan = self.reader.scan(vec![filter], self.scope.clone(), self.viewer.clone());
        let (mut events, mut bytes) = (Vec::new(), 0);
        loop {
            match scan.next().await {
                Some(ScanItem::Events(found)) => {
                    for json in found {
                        let event = Event::parse(&json).map_err(|error| {
                            StoreError(format!("the database contains an invalid event: {error}"))
                        })?;
                        if self.of_last_second.contains(&event.id) {
                            continue;
                        }
                        bytes += event.json().len();
                        events.push(event);
                        // The next page continues from here.
                        if bytes > PAGE_BYTES && !self.is_search() {
                            return Ok((events, false));
                        }
                    }
                }
                Some(ScanItem::End { completeness, .. }) => {
                    return Ok((events, completeness == Completeness::Finish));
                }
                Some(ScanItem::Failed(error)) => return Err(error),
                None => return Err(StoreError("the query stopped unexpectedly".to_owned())),
            }
        }
    }

    /// Counts the matching events exactly, with progress lines.
    pub fn counted(self) -> stream::BoxStream<'static, Line> {
        stream::unfold(Some((self, None)), |state| async move {
            let (mut matches, counted) = state?;
            match matches.count_on(counted).await {
                Err(error) => {
                    Some((Line::Refused(CommandError::new(CommandErrorKind::Failed, error)), None))
                }
                Ok((count, true)) => Some((Line::Done(json!({ "count": count })), None)),
                Ok((count, false)) => {
                    let line = Line::Progress(json!({ "counted": count }));
                    Some((line, Some((matches, Some(count)))))
                }
            }
        })
        .boxed()
    }

    /// Uses the database's own count if it is exact, and otherwise counts one more page. Returns the count so
    /// far and whether it is complete.
    async fn count_on(&mut self, counted: Option<u64>) -> Result<(u64, bool), StoreError> {
        let Some(counted) = counted else {
            let filters = vec![self.filter.clone()];
            let (scope, viewer) = (self.scope.clone(), self.viewer.clone());
            let counted = self.reader.count(filters, scope, viewer).await?;
            return Ok(if !counted.approximate {
                (counted.count.min(self.left), true)
            } else {
                (0, false)
            });
        };
        let page = self.next().await?;
        Ok((counted + page.len() as u64, page.is_empty()))
    }

    /// Streams the events as lines of the reply.
    pub fn lines(self, marks: Marks) -> stream::BoxStream<'static, Line> {
        let state = Some((self, marks, VecDeque::new(), 0));
        stream::unfold(state, |state| async move {
            let (mut matches, marks, mut page, found) = state?;
            let events = async {
                if page.is_empty() {
                    page.extend(matches.next().await?);
                }
                let some = beginning(&mut page);
                marks
                    .lines(&*matches.reader, some.iter().map(|event| (event, false)).collect())
                    .await
            };
            Some(match events.await {
                Err(error) => {
                    (Line::Refused(CommandError::new(CommandErrorKind::Failed, error)), None)
                }
                Ok(events) if events.is_empty() => (Line::Done(json!({ "found": found })), None),
                Ok(events) => {
                    let line = Line::Progress(json!({ "events": events }));
                    (line, Some((matches, marks, page, found + events.len())))
                }
            })
        })
        .boxed()
    }
}

/// Takes events for one line of the reply, at least one.
fn beginning(page: &mut VecDeque<Event>) -> Vec<Event> {
    let (mut some, mut bytes) = (Vec::new(), 0);
    while bytes < LINE
        && let Some(event) = page.pop_front()
    {
        bytes += event.json().len();
        some.push(event);
    }
    some
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::{
        metrics::Metrics,
        pipeline::{Audience, EventWriter, Origin, Placement, Write},
        protocol::test_events::Author,
        store::{StorageConfig, Store},
        tasks,
    };

    /// Creates a store with `count` events; `event` returns the time and content of each.
    pub async fn with_events(
        dir: &tempfile::TempDir,
        count: u64,
        event: impl Fn(u64) -> (u64, String) + Send + 'static,
    ) -> Arc<Store> {
        let metrics = Arc::new(Metrics::default());
        let store = Store::open(dir.path(), &StorageConfig::default(), metrics).await.unwrap();
        let store = Arc::new(store);
        let writing = {
            let store = store.clone();
            tasks::blocking(move || {
                let (done, all) = crossbeam_channel::bounded(count as usize);
                for n in 0..count {
                    let done = done.clone();
                    let (at, text) = event(n);
                    let write = Write {
                        event: Author::new(1).verified(at, 1, &[], &text),
                        placement: Placement::new(Audience::Public, Vec::new()),
                        is_known: true,
                        hold: None,
                        vanish: false,
                        in_flight: 1,
                        origin: Origin::Import,
                        done: Box::new(move |result| done.send(result.is_ok()).unwrap()),
                    };
                    store.write(write).unwrap();
                }
                drop(done);
                assert_eq!(all.iter().filter(|is_ok| *is_ok).count() as u64, count);
            })
        };
        writing.await.unwrap();
        store
    }

    #[tokio::test]
    async fn pages_have_no_duplicates_when_all_events_are_of_one_second() {
        let dir = tempfile::tempdir().unwrap();
        let count = 2 * PAGE + 50;
        let store = with_events(&dir, count, |n| (1_000, n.to_string())).await;
        let mut matches = MatchPager::new(store.clone(), Filter::default(), Scope::All);
        let mut ids = HashSet::new();
        for _ in 0..2 {
            let page = matches.next().await.unwrap();
            assert_eq!(page.len() as u64, PAGE);
            ids.extend(page.iter().map(|event| event.id));
        }
        // Reads the events that the last page will have.
        let (last, complete) = matches.page(3 * PAGE).await.unwrap();
        assert_eq!((last.len(), complete), (50, true));
        ids.extend(matches.next().await.unwrap().iter().map(|event| event.id));
        assert_eq!(ids.len() as u64, count);
        assert!(matches.next().await.unwrap().is_empty());
        store.close().await;
    }

    /// As a single line, a page of such events would be too long for the client and for memory.
    #[tokio::test]
    async fn large_events_are_split_into_lines_without_duplicates() {
        const COUNT: u64 = 60;
        let dir = tempfile::tempdir().unwrap();
        // A third of them are of the same second.
        let store = with_events(&dir, COUNT, |n| {
            let at = if n % 3 == 0 { 1_000 } else { n };
            (at, format!("{n}{}", "x".repeat(200_000)))
        });
        let store = store.await;
        let matches = MatchPager::new(store.clone(), Filter::default(), Scope::All);
        let lines: Vec<Line> = matches.lines(Marks::default()).collect().await;
        let mut ids = HashSet::new();
        for line in &lines[..lines.len() - 1] {
            let Line::Progress(value) = line else { panic!("{line:?}") };
            let events = value["events"].as_array().unwrap();
            assert!(value.to_string().len() < 2 * LINE, "{} events", events.len());
            for event in events {
                assert!(ids.insert(Event::parse(event.as_str().unwrap()).unwrap().id));
            }
        }
        assert_eq!(ids.len() as u64, COUNT);
        assert_eq!(lines.last(), Some(&Line::Done(json!({ "found": COUNT }))));
        store.close().await;
    }
}
