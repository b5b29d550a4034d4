//! Predicts what the next round of maintenance would remove under given limits.
//!
//! It runs the real selection on one snapshot of the database, and only marks the selected events. The
//! connection is read-only, so another process can do this beside a running gateway.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, HashMap},
    path::Path,
    sync::Arc,
};

use nostr_gateway_pipeline::{
    Audience, StoreError,
    budget::{Class, UsedLists},
    sending::LiveProgress,
};
use nostr_gateway_protocol::PublicKey;
use rusqlite::Connection;
use serde::Serialize;

use super::{
    hidden_first::HiddenPass,
    owed_last::OwedRows,
    rule::Rule,
    selection::{self, Evictor},
    size::{self, SizeLimit},
    vacuum,
};
use crate::{
    config::{EMPTY_DATABASE_BYTES, RetentionConfig, StorageConfig},
    database::open,
    events::{
        accounts::{self, AccountUse},
        audience,
        totals::{self, Total, WHOLE_STORE},
    },
    tables::rights::LISTED_KEYS,
    tag_index::TagTail,
};

/// Large, because each step reads past the events that earlier ones have marked.
const DRY_RUN_CHUNK: usize = 1 << 20;
/// The oldest database format that has all tables of the selection.
const MIN_FORMAT: i64 = 14;

/// The settings that decide what is removed.
pub struct RetentionSettings<'a> {
    pub rules: &'a [RetentionConfig],
    pub storage: &'a StorageConfig,
    /// `relay.owners`. Those that were added by command are in the database.
    pub owners: &'a [PublicKey],
    /// `access.pubkeys` and the moderators. The allowed keys are in the database.
    pub admitted: &'a [PublicKey],
    pub used_lists: &'a [UsedLists],
}

/// Number, size and age of some events.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct EventSummary {
    pub events: u64,
    /// Size of their JSON.
    pub bytes: u64,
    /// The lowest and the highest `created_at`.
    pub oldest: Option<u64>,
    pub newest: Option<u64>,
}

impl EventSummary {
    pub fn sum<'a>(parts: impl IntoIterator<Item = &'a Self>) -> Self {
        parts.into_iter().fold(Self::default(), |sum, part| Self {
            events: sum.events + part.events,
            bytes: sum.bytes + part.bytes,
            oldest: sum.oldest.into_iter().chain(part.oldest).min(),
            newest: sum.newest.max(part.newest),
        })
    }
}

/// Events by kind.
pub type KindSummaries = BTreeMap<u16, EventSummary>;

/// What would be removed. An event counts for the first cause that removes it, in the order of the fields.
#[derive(Debug)]
pub struct RetentionForecast {
    pub stored_events: u64,
    pub stored_bytes: u64,
    pub expired: KindSummaries,
    /// One entry for each rule.
    pub rules: Vec<KindSummaries>,
    /// An estimate for `storage.max_bytes`, if that is set.
    pub size: Option<KindSummaries>,
    /// How many of all these are private.
    pub private: u64,
    /// How many of those that limits remove have yet to leave the gateway.
    pub unsent: u64,
    /// What counts for the budgets now.
    pub accounts: Vec<AccountUse>,
}

/// Predicts the removals in a data directory at the Unix time `now`. Blocks.
///
/// # Errors
/// When the database cannot be read, or has a format that this version would have to migrate or cannot use.
pub fn forecast_retention(
    data_dir: &Path,
    settings: &RetentionSettings<'_>,
    now: u64,
) -> Result<RetentionForecast, StoreError> {
    let connection = open::reader(&data_dir.join("gateway.db"))?;
    let snapshot = connection.unchecked_transaction()?;
    check_format(&snapshot)?;
    let rules: Vec<Rule> = settings.rules.iter().cloned().map(Rule::new).collect();
    let run = DryRun::new(&snapshot, &rules, settings, now)?;
    let stored = totals::total(&snapshot, WHOLE_STORE, |_| true)?;

    selection::expire(&run, DRY_RUN_CHUNK)?;
    let expired = run.take_kinds();
    let rules = rules.iter().map(|rule| selection::apply(&run, rule).map(|_| run.take_kinds()));
    let rules = rules.collect::<Result<_, _>>()?;
    let size = match settings.storage.size_limit() {
        None => None,
        Some(max_bytes) => {
            let search = if settings.storage.search { size::search_bytes(data_dir) } else { 0 };
            run.estimate_size_limit(stored, max_bytes, search)?;
            Some(run.take_kinds())
        }
    };
    let Total { events: stored_events, bytes: stored_bytes } = stored;
    let MarkedEvents { private, unsent, .. } = run.marked.take();
    let accounts = accounts::all(&snapshot)?;
    Ok(RetentionForecast {
        stored_events,
        stored_bytes,
        expired,
        rules,
        size,
        private,
        unsent,
        accounts,
    })
}

fn check_format(connection: &Connection) -> Result<(), StoreError> {
    let sql = "SELECT coalesce(max(version), 0) FROM _sqlx_migrations";
    let format: i64 = connection.query_row(sql, [], |row| row.get(0))?;
    let why = if format < MIN_FORMAT {
        "it is from an earlier version; start the gateway once, with its previous limits, to upgrade it"
    } else if open::migrations().iter().all(|migration| migration.version < format) {
        "it is from a newer version of nostr-gateway"
    } else {
        return Ok(());
    };
    Err(StoreError::Other(why.to_owned()))
}

/// An [`Evictor`] that changes nothing.
struct DryRun<'a> {
    database: &'a Connection,
    no_tail: TagTail,
    owners: Arc<BTreeSet<PublicKey>>,
    admitted: BTreeSet<PublicKey>,
    used_lists: Arc<Vec<UsedLists>>,
    now: u64,
    /// The ids of the topics that have rules.
    topics: BTreeSet<i64>,
    owed: OwedRows,
    no_senders: LiveProgress,
    marked: RefCell<MarkedEvents>,
}

#[derive(Default)]
struct MarkedEvents {
    /// A sparse bitmap of their rows, by `row / 64`.
    rows: HashMap<i64, u64>,
    /// By topic and kind, like the table `totals`.
    totals: BTreeMap<(i64, u16), Total>,
    /// Those of the current cause.
    kinds: KindSummaries,
    private: u64,
    unsent: u64,
}

impl<'a> DryRun<'a> {
    fn new(
        database: &'a Connection,
        rules: &[Rule],
        settings: &RetentionSettings<'_>,
        now: u64,
    ) -> rusqlite::Result<Self> {
        let mut owners: BTreeSet<_> = database
            .prepare("SELECT pubkey FROM owners WHERE added")?
            .query_map([], |row| row.get(0).map(PublicKey))?
            .collect::<Result<_, _>>()?;
        owners.extend(settings.owners);
        let keys_in = |list: &str| -> rusqlite::Result<BTreeSet<PublicKey>> {
            let mut select = database.prepare("SELECT item FROM moderation WHERE list = ?1")?;
            let items = select.query_map([list], |row| row.get::<_, String>(0))?;
            items.filter_map(|item| item.map(|item| PublicKey::parse(&item)).transpose()).collect()
        };
        let mut admitted = keys_in(LISTED_KEYS)?;
        admitted.extend(settings.admitted);
        let mut topics = BTreeSet::from([WHOLE_STORE]);
        for rule in rules {
            topics.extend(rule.topic(database)?);
        }
        Ok(Self {
            database,
            no_tail: TagTail::default(),
            owners: owners.into(),
            admitted,
            used_lists: settings.used_lists.to_vec().into(),
            now,
            topics,
            owed: OwedRows::default(),
            no_senders: LiveProgress::default(),
            marked: RefCell::default(),
        })
    }

    /// Returns what was marked since the last call.
    fn take_kinds(&self) -> KindSummaries {
        std::mem::take(&mut self.marked.borrow_mut().kinds)
    }

    fn marked_in(&self, topic: i64, covers: impl Fn(u16) -> bool) -> Total {
        let marked = self.marked.borrow();
        let totals = marked.totals.range((topic, 0)..=(topic, u16::MAX));
        let covered = totals.filter(|((_, kind), _)| covers(*kind));
        covered.fold(Total::default(), |sum, (_, total)| sum.plus(*total))
    }

    /// The real removal measures the files after each step. This assumes that what they have beyond an empty
    /// database shrinks in proportion to the JSON of the events.
    fn estimate_size_limit(
        &self,
        stored: Total,
        max_bytes: u64,
        search_bytes: u64,
    ) -> Result<(), StoreError> {
        let used = vacuum::file_size(self.database)?.used() + search_bytes;
        let for_events = |bytes: u64| u128::from(bytes.saturating_sub(EMPTY_DATABASE_BYTES).max(1));
        let fitting = u128::from(stored.bytes) * for_events(max_bytes) / for_events(used);
        let fitting = u64::try_from(fitting).unwrap_or(u64::MAX);
        let limit = SizeLimit::load(self.database, max_bytes)?;
        let [ordinary, exempt] = limit.rules();
        let over = || {
            let left = stored.minus(self.marked_in(WHOLE_STORE, |_| true)).bytes;
            Total { bytes: left.saturating_sub(fitting), ..Total::ALL }
        };
        // The real removal takes the events of peers by arrival; their amount is about the same.
        for class in [Class::Stranger, Class::Known, Class::Streamed] {
            HiddenPass::new(class).remove(self, ordinary, over())?;
            for rule in [ordinary, exempt] {
                selection::remove_oldest(self, rule, class, u64::MAX, over())?;
            }
        }
        HiddenPass::new(Class::Kept).remove(self, ordinary, over())?;
        for rule in [ordinary, &size::messages_rule(), exempt] {
            selection::remove_oldest(self, rule, Class::Kept, u64::MAX, over())?;
        }
        Ok(())
    }
}

impl Evictor for DryRun<'_> {
    fn database(&self) -> &Connection {
        self.database
    }

    fn tag_tail(&self) -> &TagTail {
        &self.no_tail
    }

    fn owners(&self) -> Arc<BTreeSet<PublicKey>> {
        self.owners.clone()
    }

    fn is_admitted(&self, author: &PublicKey) -> bool {
        self.admitted.contains(author)
    }

    fn used_lists(&self) -> Arc<Vec<UsedLists>> {
        self.used_lists.clone()
    }

    fn admitted(&self) -> BTreeSet<PublicKey> {
        self.admitted.clone()
    }

    fn now(&self) -> u64 {
        self.now
    }

    fn chunk(&self) -> usize {
        DRY_RUN_CHUNK
    }

    fn is_stopped(&self) -> bool {
        false
    }

    fn is_owed(&self, row: i64) -> bool {
        self.owed.contains(self.database, &self.no_senders, row)
    }

    fn evict(&self, rows: Vec<i64>, cause: &'static str) -> Result<u64, StoreError> {
        let mut read = self.database.prepare_cached(
            "SELECT kind, created_at, octet_length(json) FROM events WHERE row = ?1",
        )?;
        let mut membership = self.database.prepare_cached(
            "SELECT 1 FROM memberships WHERE topic = ?1 AND created_at = ?2 AND event = ?3",
        )?;
        let mut marked = self.marked.borrow_mut();
        for &row in &rows {
            let (kind, created_at, bytes): (u16, i64, i64) =
                read.query_row([row], |found| found.try_into())?;
            let (time, bytes) = (Some(created_at.cast_unsigned()), bytes.unsigned_abs());
            *marked.rows.entry(row / 64).or_default() |= 1 << (row % 64);
            // The oldest formats have no audience.
            let audience = audience::of_row(self.database, row);
            marked.private += u64::from(audience.is_ok_and(Audience::is_private));
            marked.unsent += u64::from(cause != selection::EXPIRY && self.is_owed(row));
            let event = EventSummary { events: 1, bytes, oldest: time, newest: time };
            let of_kind = marked.kinds.entry(kind).or_default();
            *of_kind = EventSummary::sum([&*of_kind, &event]);
            for &topic in &self.topics {
                if topic == WHOLE_STORE || membership.exists([topic, created_at, row])? {
                    let total = marked.totals.entry((topic, kind)).or_default();
                    *total = total.plus(Total { events: 1, bytes });
                }
            }
        }
        Ok(rows.len() as u64)
    }

    fn is_evicted(&self, row: i64) -> bool {
        self.marked.borrow().rows.get(&(row / 64)).is_some_and(|bits| bits & (1 << (row % 64)) != 0)
    }

    fn evicted(&self, topic: i64, rule: &Rule) -> Total {
        self.marked_in(topic, |kind| rule.config.covers(kind))
    }
}
