//! Finds all stored events that match a filter, newest first, in pages.

use std::{collections::HashSet, sync::Arc};

use crate::{
    commands::{CommandError, Context},
    pipeline::{EventReader, Role, ScanItem, Scope, StoreError, Viewer},
    protocol::{Event, EventId, Filter, TopicName, client_message::Completeness, search::Search},
};

/// Events per query. Between queries, no database snapshot or connection is held.
const PAGE: u64 = 500;
/// Bytes of events after which a page ends.
const PAGE_BYTES: usize = 4 << 20;

/// Reads matching events page by page. Each page starts again at the second in which the last one ended.
/// Newer events that arrive later are not included.
pub struct MatchPager {
    reader: Arc<dyn EventReader>,
    filter: Filter,
    /// A search of which the index would ignore a part. It is applied to the content of each event instead.
    literal: Option<Search>,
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
    pub async fn open(
        gateway: &Context,
        filter: &str,
        topic: &Option<TopicName>,
    ) -> Result<Self, CommandError> {
        super::require_topic(gateway, topic).await?;
        let mut filter = super::filter(filter)?;

        let literal = filter.search.take_if(|search| !search.is_whole());
        if literal.as_ref().is_some_and(|search| !search.is_usable()) {
            return Err(CommandError::invalid("the filter: `search` is empty, or too long"));
        }
        Ok(Self { literal, ..Self::new(gateway, filter, topic.as_ref(), Role::Operator) })
    }

    pub fn new(gateway: &Context, filter: Filter, topic: Option<&TopicName>, role: Role) -> Self {
        Self {
            reader: gateway.store.clone(),
            scope: topic.cloned().map_or(Scope::All, Scope::Topic),
            viewer: Arc::new(role.into()),
            left: filter.limit.unwrap_or(u64::MAX),
            of_last_second: HashSet::new(),
            over: filter.matches_nothing(),
            filter,
            literal: None,
        }
    }

    /// Whether it uses the search index. Then one page is returned, not all matches.
    pub fn is_search(&self) -> bool {
        self.filter.words().is_some()
    }

    /// Returns the next page, which is empty at the end.
    ///
    /// # Errors
    /// When the database cannot be read, or the query takes too long.
    pub async fn next(&mut self) -> Result<Vec<Event>, StoreError> {
        while !self.over && self.left > 0 {
            // For a literal search, the limit says nothing about how many events must be read.
            let size = if self.literal.is_some() { PAGE } else { self.left.min(PAGE) };
            let mut page = self.advance(size).await?;
            if let Some(search) = &self.literal {
                page.retain(|event| search.is_in(&event.content));
            }

            page.truncate(usize::try_from(self.left).unwrap_or(usize::MAX));
            self.left -= page.len() as u64;
            if !page.is_empty() {
                return Ok(page);
            }
        }
        Ok(Vec::new())
    }

    /// Reads about `size` further events.
    async fn advance(&mut self, size: u64) -> Result<Vec<Event>, StoreError> {
        if self.is_search() {
            self.over = true;
            return self.page(size).await.map(|(events, _)| events);
        }

        let again = self.of_last_second.len() as u64;
        let (page, complete) = self.page(size + again).await?;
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
                            StoreError::damaged(format!("invalid event: {error}"))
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
                None => return Err(StoreError::Other("the query stopped unexpectedly".to_owned())),
            }
        }
    }

    /// The database's own count, unless that is an estimate.
    pub async fn exact_count(&self) -> Result<Option<u64>, StoreError> {
        if self.literal.is_some() {
            return Ok(None);
        }

        let (scope, viewer) = (self.scope.clone(), self.viewer.clone());
        let counted = self.reader.count(vec![self.filter.clone()], scope, viewer).await?;
        Ok((!counted.approximate).then_some(counted.count.min(self.left)))
    }
}
