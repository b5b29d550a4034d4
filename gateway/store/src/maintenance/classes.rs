//! Computes the known authors from the stored follow lists, and moves events to the class of their authors.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState},
    sync::Arc,
};

use nostr_gateway_pipeline::{
    Audience, LocalReason, Origin, StoreError,
    budget::{self, Account, Follows, Pool},
};
use nostr_gateway_protocol::{PublicKey, kinds};
use rusqlite::{Connection, OptionalExtension, params};

use super::{CHUNK, Maintenance, rule::Rule, selection::Evictor};
use crate::{
    events::{accounts, audience, event_rows},
    memory::{self, topic_versions::ChangeTracker},
    write::queue::WriteCommand,
};

/// An author is known if at least this many directly followed authors follow them.
const MIN_FOLLOWERS: u8 = 2;
/// Limits of the directly followed authors, of all known ones, and of those whose followers are counted.
const MAX_DIRECT: usize = 20_000;
const MAX_KNOWN: usize = 250_000;
const MAX_COUNTED: usize = 900_000;
/// A user of a local program who has not written for this long is a stranger again.
const USER_TTL_S: u64 = 365 * 86_400;
/// The name in `state` of the hash of the authors whose events were last promoted.
const PROMOTED: &str = "promoted";

/// What decides about the accounts of authors. The lists are sorted.
pub(super) struct Standings {
    follows: Arc<Follows>,
    owners: Vec<PublicKey>,
    admitted: Vec<PublicKey>,
}

impl Standings {
    /// Whether an author is known, an owner, and admitted.
    fn of(&self, key: &PublicKey) -> [bool; 3] {
        [&self.follows.known, &self.owners, &self.admitted]
            .map(|keys| keys.binary_search(key).is_ok())
    }
}

/// The keys in an author's newest follow list that is not private and in newer private ones, each with whether
/// it is only in private ones.
pub(super) fn followed(
    connection: &Connection,
    author: &PublicKey,
) -> rusqlite::Result<BTreeMap<PublicKey, bool>> {
    let mut keys = BTreeMap::new();
    let mut select = connection.prepare_cached(
        "SELECT json, audience FROM events WHERE author = (SELECT author FROM authors WHERE pubkey = ?1) \
         AND kind = ?2 AND identifier = '' ORDER BY created_at DESC, id",
    )?;
    let mut rows = select.query(params![author.0, kinds::FOLLOW_LIST])?;
    while let Some(row) = rows.next()? {
        let list = event_rows::parse(row.get_ref(0)?.as_str()?)?;
        let audience = audience::decode(row.get(1)?, kinds::FOLLOW_LIST);
        let is_private = audience.is_private() || audience == Audience::Local(LocalReason::Waiting);
        keys.extend(list.tag_values("p").filter_map(PublicKey::parse).map(|key| (key, is_private)));
        if !is_private {
            break;
        }
    }
    Ok(keys)
}

fn sorted(keys: impl IntoIterator<Item = PublicKey>) -> Vec<PublicKey> {
    let mut keys = Vec::from_iter(keys);
    keys.sort_unstable();
    keys.dedup();
    keys.shrink_to_fit();
    keys
}

/// Computes the known authors from the follow lists of the owners, or without owners from those of the local
/// users. `has_second_step` adds the follows of follows, which is slow: it reads a list for each direct
/// follow.
fn compute(
    connection: &Connection,
    owners: Vec<PublicKey>,
    users: Vec<PublicKey>,
    named: Vec<PublicKey>,
    has_second_step: bool,
) -> rusqlite::Result<Follows> {
    let roots = if owners.is_empty() { users.clone() } else { owners };
    let (mut direct, mut private) = (Vec::new(), Vec::new());
    for root in &roots {
        let room = MAX_DIRECT.saturating_sub(direct.len() + private.len());
        for (key, is_private) in followed(connection, root)?.into_iter().take(room) {
            if is_private { &mut private } else { &mut direct }.push(key);
        }
    }
    let direct = sorted(direct);
    let followed_directly = sorted(direct.iter().chain(&private).copied());
    // Counts the followers of each author: all of them, and those found through public lists only. The map is
    // keyed by a hash of the author, which takes a quarter of the memory.
    let (hasher, mut followers) = (RandomState::new(), HashMap::<u64, (u8, u8)>::new());
    let mut indirect = Vec::new();
    for author in followed_directly.iter().filter(|_| has_second_step) {
        let is_direct = direct.binary_search(author).is_ok();
        for (key, is_private) in followed(connection, author)? {
            let is_public = is_direct && !is_private;
            let hash = hasher.hash_one(key);
            if followers.len() >= MAX_COUNTED && !followers.contains_key(&hash) {
                continue;
            }
            let (all, public) = followers.entry(hash).or_default();
            (*all, *public) = (all.saturating_add(1), public.saturating_add(is_public.into()));
            if indirect.len() + private.len() >= MAX_KNOWN {
                continue;
            }
            if is_public && *public == MIN_FOLLOWERS {
                indirect.extend(direct.binary_search(&key).is_err().then_some(key));
            } else if *all == MIN_FOLLOWERS {
                private.push(key);
            }
        }
    }
    drop(followers);
    let sources = sorted(roots.iter().chain(&followed_directly).copied());
    let known =
        sorted([&sources, &users, &named, &indirect, &private].into_iter().flatten().copied());
    // Added last, because the follow lists of authors that plugins name do not count.
    let direct = sorted(direct.into_iter().chain(named));
    Ok(Follows { roots, direct, indirect: sorted(indirect), sources, known })
}

impl Maintenance {
    /// Loads the users of local programs and the direct follows, so that their events do not count as those
    /// of strangers right after the start.
    pub(super) fn load_classes(&self) -> rusqlite::Result<()> {
        let authors = self.memory.budgets.authors();
        let mut users = self
            .database
            .prepare("SELECT pubkey, wrote_at FROM local_users WHERE wrote_at > ?1")?;
        let since = self.now().saturating_sub(USER_TTL_S).cast_signed();
        for user in users.query_map([since], |row| <([u8; 32], i64)>::try_from(row))? {
            let (key, at) = user?;
            authors.add_user(PublicKey(key), at.cast_unsigned());
        }
        self.update_direct_follows()
    }

    /// Updates the first step of the follow graph, which is quick.
    pub(super) fn update_direct_follows(&self) -> rusqlite::Result<()> {
        let authors = self.memory.budgets.authors();
        let (owners, users) =
            (sorted(self.owners().iter().copied()), sorted(authors.users().into_keys()));
        let new = compute(&self.database, owners, users, authors.named(), false)?;
        let old = authors.follows().borrow().clone();
        if (&old.roots, &old.direct, &old.sources) != (&new.roots, &new.direct, &new.sources) {
            let known = sorted(old.known.iter().chain(&new.known).copied());
            authors.set_follows(Follows { known, indirect: old.indirect.clone(), ..new }.into());
        }
        Ok(())
    }

    /// Recomputes the known authors, and promotes the stored events of new ones: moves them to the accounts
    /// of their class. No event is demoted, so a follow list that was emptied by mistake causes no eviction
    /// by itself.
    pub(super) fn update_classes(&mut self) -> Result<(), StoreError> {
        let authors = self.memory.budgets.authors();
        let (owners, users) = (sorted(self.owners().iter().copied()), authors.users());
        let (keys, named) = (sorted(users.keys().copied()), authors.named());
        let admitted = sorted(authors.listed().iter().chain(&named).copied());
        let mut follows = compute(&self.database, owners.clone(), keys, named, true)?;
        follows.known = sorted(follows.known.iter().chain(&admitted).copied());
        let follows = Arc::new(follows);
        let previous = authors.set_follows(follows.clone());
        // The writer reports new follow lists only for the sources that it knows. It may have missed one of a
        // new source during the computation, so compute again.
        if previous.sources != follows.sources {
            authors.mark_outdated();
        }
        let mut hasher = DefaultHasher::new();
        (&owners, &admitted, &follows.known, BTreeMap::from_iter(&users)).hash(&mut hasher);
        let standings = Standings { follows: follows.clone(), owners, admitted };
        let hash = hasher.finish().cast_signed();
        let before = self.promoted.take();
        if self.state(PROMOTED)? != Some(hash) {
            // Waits for events that were charged by the old classes, so that `promote` finds them.
            self.writes.send_and_wait(WriteCommand::flush)?;
            let is_new = |key: &&PublicKey| {
                before.as_ref().is_none_or(|before| before.of(key) != standings.of(key))
            };
            self.retry_authors(follows.known.iter().filter(is_new))?;
            self.promote(follows.known.iter().filter(is_new))?;
            if self.is_stopped() {
                return Ok(());
            }
            self.run(move |connection, _| {
                connection.execute("DELETE FROM local_users", [])?;
                let mut insert =
                    connection.prepare_cached("INSERT INTO local_users VALUES (?1, ?2)")?;
                for (user, at) in &users {
                    insert.execute(params![user.0, at.cast_signed()])?;
                }
                set_state(connection, PROMOTED, hash)
            })?;
        }
        if before.is_none() {
            self.promote_since_start()?;
        }
        self.promoted = Some(standings);
        Ok(())
    }

    /// Promotes the events that arrived between the start and the first computation of follows of follows.
    fn promote_since_start(&self) -> Result<(), StoreError> {
        self.writes.send_and_wait(WriteCommand::flush)?;
        let mut select = self.database.prepare(
            "SELECT DISTINCT pubkey FROM events CROSS JOIN authors USING (author) \
             WHERE row > ?1 AND account IS NOT NULL",
        )?;
        let keys = select.query_map([self.head_at_start], |row| row.get(0).map(PublicKey))?;
        let keys: Vec<PublicKey> = keys.collect::<Result<_, _>>()?;
        self.promote(keys.iter().filter(|key| self.memory.budgets.authors().is_known(key)))
    }

    fn promote<'k>(&self, keys: impl Iterator<Item = &'k PublicKey>) -> Result<(), StoreError> {
        let mut select = self.database.prepare_cached(
            "SELECT pool, accounts.topic, peer, key, row FROM events INDEXED BY events_by_author \
             CROSS JOIN accounts USING (account) WHERE author = ?1",
        )?;
        let mut moves = Vec::new();
        for key in keys.take_while(|_| !self.is_stopped()) {
            let Some(author) = memory::author_number(&self.database, key)? else { continue };
            for found in
                select.query_map([author], |row| Ok((accounts::read(row)?, row.get(4)?)))?
            {
                let (account, row): (Account, i64) = found?;
                let promoted = self.memory.budgets.account_for(key, account.clone());
                moves
                    .extend((promoted.as_ref() != Some(&account)).then_some((row, promoted, None)));
            }
            if moves.len() >= CHUNK {
                self.recharge(&std::mem::take(&mut moves))?;
            }
        }
        self.recharge(&moves)
    }

    /// Gives an account to the events that peers delivered in public topics before there were budgets. With
    /// `budget.include_existing`, the budgets cover them. Otherwise those of strangers go to
    /// [`Pool::Existing`], which has no budget, but which limits of number and size evict before the class
    /// "kept".
    pub(super) fn charge_existing(&self) -> Result<(), StoreError> {
        const UNCHARGED: &str = "uncharged_until";
        let budgets = &self.memory.budgets;
        let has_limit = |rule: &Rule| rule.config.max_events > 0 || rule.config.max_bytes > 0;
        let (pool, cursor) = if budgets.limits().includes_existing() {
            (Pool::Strangers, UNCHARGED)
        } else if self.size_limit.is_some() || self.rules.iter().any(has_limit) {
            (Pool::Existing, "unranked_until")
        } else {
            return Ok(());
        };
        let mut select = self.database.prepare_cached(
            "SELECT row, name, json FROM events JOIN origins USING (origin) LEFT JOIN accounts USING (account) \
             WHERE row <= ?1 AND coalesce(pool, ?3) = ?3 AND audience = 0 AND name GLOB 'topic/*' \
             ORDER BY row DESC LIMIT ?2",
        )?;
        while !self.is_stopped()
            && let Some(until) =
                self.state(cursor)?.or(self.state(UNCHARGED)?).filter(|row| *row > 0)
        {
            let (mut moves, mut next) = (Vec::new(), 0);
            let mut rows = select.query(params![until, CHUNK as u32, Pool::Existing as u8])?;
            while let Some(found) = rows.next()? {
                let (row, origin, json): (i64, String, String) = found.try_into()?;
                let event = event_rows::parse(&json)?;
                let origin = Origin::of_log_name(&origin);
                let account = Account { pool, topic: origin.topic().cloned(), peer: None, key: 0 };
                let account = budgets.account_for(&event.pubkey, account);
                let cost = u32::try_from(budget::cost(&event)).ok();
                moves.extend(account.map(|account| (row, Some(account), cost)));
                next = row - 1;
            }
            drop(rows);
            self.recharge(&moves)?;
            self.run(move |connection, _| set_state(connection, cursor, next))?;
        }
        Ok(())
    }

    fn recharge(&self, moves: &[(i64, Option<Account>, Option<u32>)]) -> Result<(), StoreError> {
        for moves in moves.chunks(CHUNK).map(<[_]>::to_vec) {
            self.run(move |connection, changed| {
                moves.iter().try_for_each(|(row, to, cost)| {
                    accounts::recharge(connection, changed, *row, to.as_ref(), *cost)
                })
            })?;
        }
        Ok(())
    }

    fn state(&self, name: &str) -> rusqlite::Result<Option<i64>> {
        let mut select = self.database.prepare_cached("SELECT value FROM state WHERE name = ?1")?;
        select.query_row([name], |row| row.get(0)).optional()
    }

    fn run(
        &self,
        change: impl Fn(&Connection, &ChangeTracker) -> rusqlite::Result<()> + Send + 'static,
    ) -> Result<(), StoreError> {
        let change = move |connection: &Connection, changed: &ChangeTracker| {
            change(connection, changed).map(|()| 0)
        };
        self.writes.send_and_wait(|answer| WriteCommand::Run(Box::new(change), answer)).map(drop)
    }
}

fn set_state(connection: &Connection, name: &str, value: i64) -> rusqlite::Result<()> {
    connection
        .execute("REPLACE INTO state (name, value) VALUES (?1, ?2)", params![name, value])
        .map(drop)
}
