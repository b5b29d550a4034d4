//! Checks on an event's row what the scanned indexes do not cover.

use std::sync::Arc;

use nostr_gateway_pipeline::{Relation, Role, StoreError, Viewer, WriterId};
use nostr_gateway_protocol::{EventId, Filter, VerifiedEvent, kinds, room};
use rusqlite::{CachedStatement, Connection, Row, types::Type};

use super::{
    conditions::Conditions, lookup::topic_number, plan::DrivingIndex, second_index::SecondIndexScan,
};
use crate::{
    events::{
        audience, deletion_targets, event_rows::RowPosition, expired_versions, hidden,
        topic_members, versions,
    },
    memory::event_cache::{EventCache, EventRow},
    tag_index::{TagIndex, TagLookup},
};

const JSON_COLUMN: usize = 6;
const BEFORE_ANY_EXPIRY: u64 = 0;

pub(super) const WITHOUT_TEXT: &str =
    "SELECT author, kind, created_at, expires_at, audience, id FROM events WHERE row = ?1";
pub(super) const WITH_TEXT: &str =
    "SELECT author, kind, created_at, expires_at, audience, id, json FROM events WHERE row = ?1";
pub(super) const WRITER: &str = "SELECT writer FROM events WHERE row = ?1";

/// Limit on tag values that are looked up one by one. With more, reading the event is cheaper.
const MAX_PROBES: usize = 4;

/// Decides for each candidate whether it matches the filter and the viewer may see it.
pub(super) struct RowFilter<'q> {
    connection: &'q Connection,
    conditions: &'q Conditions<'q>,
    viewer: &'q Viewer,
    now: i64,
    event: CachedStatement<'q>,
    /// Whether the caller needs the JSON.
    wants_text: bool,
    cache: &'q EventCache,
    /// Whether the candidates are known to be in the snapshot, which the cache cannot tell.
    is_stored: bool,
    /// Tag conditions that are looked up in the index before the event is read.
    probes: Vec<usize>,
    tags: &'q TagIndex<'q>,
    /// `None` if the filter has no tags.
    tagged: Option<TagLookup<'q>>,
    /// Whether membership in the topic must be checked.
    ask_topic: bool,
    /// Whether the id must be checked.
    ask_id: bool,
    member: CachedStatement<'q>,
    /// Whether any event is hidden from the viewer.
    ask_hidden: bool,
    /// Whether to look for newer versions, loaded on first use. The operator and queries by id get all versions.
    ask_newer: Option<bool>,
    /// Numeric ids of the private topics that the viewer may read, loaded on first use.
    readable: Option<Vec<i64>>,
}

impl<'q> RowFilter<'q> {
    /// `text` is whether the caller needs the JSON.
    pub fn new(
        connection: &'q Connection,
        cache: &'q EventCache,
        tags: &'q TagIndex<'q>,
        conditions: &'q Conditions<'q>,
        viewer: &'q Viewer,
        now: u64,
        text: bool,
    ) -> rusqlite::Result<Self> {
        let has_text = text || !conditions.tags.is_empty();
        let event = connection.prepare_cached(if has_text { WITH_TEXT } else { WITHOUT_TEXT })?;
        Ok(Self {
            connection,
            conditions,
            viewer,
            now: now.cast_signed(),
            event,
            wants_text: text,
            cache,
            is_stored: false,
            probes: Vec::new(),
            tags,
            tagged: if conditions.tags.is_empty() { None } else { Some(tags.lookup()?) },
            ask_topic: true,
            ask_id: false,
            member: connection.prepare_cached(topic_members::MEMBER)?,
            ask_hidden: !viewer.sees_hidden() && hidden::any(connection)?,
            ask_newer: (viewer.role() == Role::Operator || conditions.filter.ids.is_some())
                .then_some(false),
            readable: None,
        })
    }

    /// Sets the index that yields the candidates from now on, and those that are scanned in step with it.
    /// Conditions that these indexes ensure are not looked up.
    pub fn driven_by(
        &mut self,
        driver: DrivingIndex,
        beside: &[(DrivingIndex, SecondIndexScan<'_>)],
    ) {
        let is_known = |condition| driver == condition || beside.iter().any(|b| b.0 == condition);
        self.ask_topic = !is_known(DrivingIndex::Topic);
        self.ask_id = driver == DrivingIndex::Words;
        // The search index is a database of its own, and may still have removed events.
        self.is_stored = driver != DrivingIndex::Words;
        self.probes.clear();
        for n in 0..self.conditions.tags.len() {
            if !is_known(DrivingIndex::Tag(n)) {
                self.look_up(DrivingIndex::Tag(n));
            }
        }
    }

    /// Looks up a condition from now on that an index ensured before.
    pub fn look_up(&mut self, condition: DrivingIndex) {
        match condition {
            DrivingIndex::Topic => self.ask_topic = true,
            DrivingIndex::Tag(n) => {
                let tag = self.conditions.tags.get(n);
                self.probes.extend(tag.filter(|tag| tag.keys.len() <= MAX_PROBES).map(|_| n));
            }
            // The event's row shows the other conditions.
            _ => {}
        }
    }

    /// Returns the event's row if the event matches and the viewer may see it.
    pub fn take(&mut self, place: RowPosition) -> Result<Option<EventRow>, StoreError> {
        for n in &self.probes {
            let Some((tag, tagged)) = self.conditions.tags.get(*n).zip(self.tagged.as_mut()) else {
                continue;
            };
            let mut is_tagged = false;
            for key in &tag.keys {
                is_tagged = is_tagged || tagged.contains(*key, place)?;
            }
            if !is_tagged {
                return Ok(None);
            }
        }
        let Some(found) = self.read(place.row)? else { return Ok(None) };
        let (kind, created_at) = (found.kind, found.created_at);
        if found.expires_at.is_some_and(|at| at <= self.now) {
            return Ok(None);
        }
        if created_at < self.conditions.since || created_at > self.conditions.until {
            return Ok(None);
        }
        if self.ask_id
            && let Some(ids) = &self.conditions.filter.ids
            && ids.binary_search(&found.id).is_err()
        {
            return Ok(None);
        }
        if let Some(topic) = self.conditions.topic
            && self.ask_topic
            && !self.member.exists([topic, created_at, place.row])?
        {
            return Ok(None);
        }
        if self.ask_hidden
            && hidden::is_hidden(self.connection, (created_at, place.row), self.conditions.topic)?
        {
            return Ok(None);
        }
        let event = || match &found.json {
            Some(json) => parse(json).map(Some),
            None => event_of(self.connection, place.row),
        };
        if room::is_management(kind)
            && event()?.is_some_and(|event| self.viewer.room_managed_by(&event).is_some())
        {
            return Ok(None);
        }
        let is_related = |relation| -> Result<bool, StoreError> {
            let (connection, viewer) = (self.connection, self.viewer);
            Ok(match relation {
                Relation::TopicReader => {
                    let readable = readable(&mut self.readable, connection, viewer)?;
                    // The topic of the query may be public now, but have been private.
                    if let Some(topic) = self.conditions.topic {
                        return Ok(readable.contains(&topic));
                    }
                    for topic in readable {
                        if self.member.exists([*topic, created_at, place.row])? {
                            return Ok(true);
                        }
                    }
                    false
                }
                Relation::Party => match event()? {
                    Some(request) if kind == kinds::DELETION => {
                        deletion_targets::is_party(connection, viewer, &request)?
                    }
                    message => message.is_some_and(|message| viewer.is_party(&message)),
                },
                Relation::Author => {
                    !viewer.keys().is_empty()
                        && event()?.is_some_and(|event| viewer.is_author(&event))
                }
                Relation::OutsideRoom => {
                    event()?.is_none_or(|event| viewer.is_outside_room_of(&event))
                }
                Relation::DeletesPersonal => {
                    event()?.is_none_or(|event| kinds::personal_kind(&event).is_some())
                }
                Relation::Writer => {
                    let mut select = connection.prepare_cached(WRITER)?;
                    let writer: Option<i64> = select.query_row([place.row], |row| row.get(0))?;
                    viewer.is_writer(writer.map(WriterId))
                }
            })
        };
        let may_read = self.viewer.may_read(kind, found.audience, is_related)?;
        Ok((may_read && !self.reads_newer(kind, place.row)?).then_some(found))
    }

    /// Whether the viewer may see a newer version in this scope. That one need not match the filter, and may
    /// have expired.
    fn reads_newer(&mut self, kind: u16, row: i64) -> Result<bool, StoreError> {
        if !matches!(kinds::class(kind), kinds::Class::Replaceable | kinds::Class::Addressable) {
            return Ok(false);
        }
        if self.ask_newer.is_none() {
            self.ask_newer = Some(versions::any_older(self.connection)?);
        }
        if self.ask_newer == Some(false) || !versions::is_older(self.connection, row)? {
            return Ok(false);
        }
        for row in versions::newer_than(self.connection, row)? {
            let filter = Filter::default();
            let any = Conditions {
                filter: &filter,
                authors: None,
                tags: Vec::new(),
                topic: self.conditions.topic,
                since: 0,
                until: i64::MAX,
            };
            let mut check = RowFilter::new(
                self.connection,
                self.cache,
                self.tags,
                &any,
                self.viewer,
                BEFORE_ANY_EXPIRY,
                false,
            )?;
            if check.take(RowPosition { created_at: 0, row })?.is_some() {
                return Ok(true);
            }
        }
        self.could_read_expired_newer(row)
    }

    /// Like [`Self::reads_newer`], for the newer versions that their expiry has removed.
    fn could_read_expired_newer(&self, row: i64) -> Result<bool, StoreError> {
        let Some(event) = event_of(self.connection, row)? else { return Ok(false) };
        let scopes = expired_versions::newer_scopes(self.connection, &event)?;
        for newer in scopes.iter().filter_map(|scope| versions::placement_in(scope)) {
            let is_in_query = match (self.conditions.topic, newer.topics.first()) {
                (None, _) => true,
                (Some(asked), Some(topic)) => topic_number(self.connection, topic)? == Some(asked),
                (Some(_), None) => false,
            };
            if is_in_query && self.viewer.may_read_placed(&event, &newer) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads an event from the cache or the table, if its kind, author and tags match.
    fn read(&mut self, number: i64) -> rusqlite::Result<Option<EventRow>> {
        let conditions = self.conditions;
        let allows = |kind: u16, author: u32| {
            conditions.allows_kind(kind) && conditions.allows_author(author)
        };
        let has_tags = |json: &str| conditions.tags.iter().all(|tag| tag.holds(json));
        if self.wants_text
            && self.is_stored
            && let Some(event) = self.cache.get(number)
        {
            let matches =
                allows(event.kind, event.author) && event.json.as_deref().is_some_and(has_tags);
            return Ok(matches.then_some(event));
        }
        let mut rows = self.event.query([number])?;
        let Some(row) = rows.next()? else { return Ok(None) };
        let (author, kind): (u32, u16) = (row.get(0)?, row.get(1)?);
        if !allows(kind, author) {
            return Ok(None);
        }
        let json = if self.wants_text || !conditions.tags.is_empty() { text(row)? } else { "" };
        if !has_tags(json) {
            return Ok(None);
        }
        let event = EventRow {
            author,
            kind,
            created_at: row.get(2)?,
            expires_at: row.get(3)?,
            audience: audience::decode(row.get(4)?, kind),
            id: EventId(row.get(5)?),
            json: self.wants_text.then(|| Arc::from(json)),
        };
        if self.wants_text {
            self.cache.offer(number, &event, self.now);
        }
        Ok(Some(event))
    }
}

/// The canonical JSON in a row of [`WITH_TEXT`].
fn text<'r>(row: &'r Row<'_>) -> rusqlite::Result<&'r str> {
    row.get_ref(JSON_COLUMN)?.as_str().map_err(|error| {
        rusqlite::Error::FromSqlConversionFailure(JSON_COLUMN, Type::Text, Box::new(error))
    })
}

/// Reads an event whose row was read without its text.
fn event_of(connection: &Connection, row: i64) -> Result<Option<VerifiedEvent>, StoreError> {
    json_of(connection, row)?.map(|json| parse(&json)).transpose()
}

pub(super) fn json_of(connection: &Connection, row: i64) -> Result<Option<Arc<str>>, StoreError> {
    let mut whole = connection.prepare_cached(WITH_TEXT)?;
    let mut rows = whole.query([row])?;
    Ok(rows.next()?.map(text).transpose()?.map(Arc::from))
}

pub(super) fn parse(json: &str) -> Result<VerifiedEvent, StoreError> {
    VerifiedEvent::from_store(json)
        .map_err(|error| StoreError::damaged(format!("invalid event: {error}")))
}

/// The numeric ids of the private topics that the viewer may read, loaded once.
fn readable<'n>(
    known: &'n mut Option<Vec<i64>>,
    connection: &Connection,
    viewer: &Viewer,
) -> rusqlite::Result<&'n [i64]> {
    if known.is_none() {
        let mut numbers = Vec::new();
        for topic in viewer.readable_topics() {
            numbers.extend(topic_number(connection, topic)?);
        }
        *known = Some(numbers);
    }
    Ok(known.as_deref().unwrap_or_default())
}
