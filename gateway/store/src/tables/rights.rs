//! Saves rights: the tables `owners`, `topic_sites`, `unconfirmed_access` and `access_versions`, and three lists of the
//! table `moderation`.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    StoreError,
    refetch::Subject,
    rights::{Ban, Edit, Holder, Right, RightsStore, SavedRights},
};
use nostr_gateway_protocol::{Network, PublicKey, TopicName};
use rusqlite::Connection;

use super::{
    moderation::{DELETE_ITEM, PUT_ITEM, forget_banned},
    refetch,
};
use crate::{Store, memory::topic_versions::ChangeTracker, sending::kept_back};

pub(crate) const LISTED_KEYS: &str = "allowed_pubkeys";
pub(super) const BANNED_KEYS: &str = "banned_pubkeys";
pub(super) const BANNED_ADDRESSES: &str = "blocked_ips";

/// In `unconfirmed_access`, a key without a topic is an owner's unless it has one of these prefixes.
const ADMIN_PREFIX: &str = "admin ";
const LISTED_PREFIX: &str = "listed ";
/// The holder in a row of that table which says that other rows are lost.
const LOST_ROWS: &str = "lost rows";

struct RightsTables(Arc<Store>);

impl Store {
    pub fn rights_tables(self: &Arc<Self>) -> Box<dyn RightsStore> {
        Box::new(RightsTables(self.clone()))
    }

    /// The owners that commands have added, and those of the last start's configuration.
    pub async fn saved_owners(&self) -> Result<BTreeSet<PublicKey>, StoreError> {
        self.query(|connection| Ok(saved_owners(connection)?)).await
    }

    /// Identifies each change of access that this database has seen, by a random number. A database that has all
    /// numbers of a backup is a later state of it, so a right that it lacks was removed.
    pub async fn access_versions(&self) -> Result<BTreeSet<i64>, StoreError> {
        let versions = self.select("SELECT version FROM access_versions", (), |row| row.get(0));
        Ok(versions.await?.into_iter().collect())
    }

    /// Records that this database goes its own way from here, although the original may still be in use.
    pub async fn add_access_version(&self) -> Result<(), StoreError> {
        self.change(add_version).await.map(drop)
    }
}

impl RightsStore for RightsTables {
    fn load(&self) -> BoxFuture<'_, Result<SavedRights, StoreError>> {
        self.0.query(|connection| Ok(read(connection)?)).boxed()
    }

    fn save(&self, edits: Vec<Edit>) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved = self.0.tables.change(move |connection, changed| {
            edits.iter().try_for_each(|edit| apply(connection, changed, edit))?;
            Ok(edits.len())
        });
        async { saved.await.map(drop) }.boxed()
    }
}

pub(crate) fn saved_owners(connection: &Connection) -> rusqlite::Result<BTreeSet<PublicKey>> {
    let mut select = connection.prepare("SELECT pubkey FROM owners")?;
    select.query_map([], |row| row.get(0).map(PublicKey))?.collect()
}

pub(crate) fn read(connection: &Connection) -> rusqlite::Result<SavedRights> {
    let mut saved = SavedRights::default();

    let mut owners = connection.prepare("SELECT pubkey, added FROM owners")?;
    for row in owners.query_map([], |row| <([u8; 32], bool)>::try_from(row))? {
        match row? {
            (key, true) => _ = saved.granted.insert(Right::Owner(PublicKey(key)), "".into()),
            (key, false) => _ = saved.configured_owners.insert(PublicKey(key)),
        }
    }

    let mut lists = connection.prepare("SELECT list, item, text FROM moderation")?;
    for row in lists.query_map([], |row| <(String, String, Arc<str>)>::try_from(row))? {
        let (list, item, reason) = row?;
        match (list.as_str(), PublicKey::parse(&item), Network::parse(&item)) {
            (LISTED_KEYS, Some(key), _) => _ = saved.granted.insert(Right::Listed(key), reason),
            (BANNED_KEYS, Some(key), _) => _ = saved.bans.insert(Ban::Key(key), reason),
            (BANNED_ADDRESSES, _, Some(network)) => {
                saved.bans.insert(Ban::Address(network), reason);
            }
            (LISTED_KEYS | BANNED_KEYS | BANNED_ADDRESSES, ..) => {
                tracing::warn!(list, "skipping an invalid entry of the table moderation");
            }
            _ => {}
        }
    }

    let in_topics = rights(connection, "SELECT topic, site FROM topic_sites WHERE topic <> ''")?;
    saved.granted.extend(in_topics.into_iter().map(|right| (right, "".into())));

    // The database that a restore has set aside may have an earlier format.
    if connection.table_exists(None::<&str>, "unconfirmed_access")? {
        saved.unconfirmed = rights(connection, "SELECT topic, holder FROM unconfirmed_access")?;
        let sql = "SELECT 1 FROM unconfirmed_access WHERE holder = ?1";
        saved.has_lost_unconfirmed = connection.prepare(sql)?.exists([LOST_ROWS])?;
    }
    Ok(saved)
}

/// Records that a repair could not save all unconfirmed rights. Only a start knows the rights of the configuration.
pub(crate) fn save_loss_of_unconfirmed(connection: &Connection) -> rusqlite::Result<()> {
    let sql = "INSERT OR IGNORE INTO unconfirmed_access VALUES ('', ?1)";
    connection.execute(sql, [LOST_ROWS]).map(drop)
}

fn apply(connection: &Connection, changed: &ChangeTracker, edit: &Edit) -> rusqlite::Result<()> {
    match edit {
        Edit::Grant(right, reason) => {
            grant(connection, right, reason)?;
            add_version(connection)?;
        }
        Edit::Revoke(right) => {
            revoke(connection, right)?;
            add_version(connection)?;
        }
        Edit::Ban(ban, reason) => {
            let (list, item) = ban_columns(*ban);
            connection.execute(PUT_ITEM, (list, item, reason))?;
        }
        Edit::Unban(ban) => {
            connection.execute(DELETE_ITEM, ban_columns(*ban))?;
            if let Ban::Key(key) = ban {
                forget_banned(connection, changed)?;
                kept_back::end(connection, changed, "item = ?1", [key.0])?;
                refetch::lift_ban(connection, changed, Subject::Author(*key))?;
            }
        }
        Edit::Confirm(right) => {
            let sql = "DELETE FROM unconfirmed_access WHERE topic = ?1 AND holder = ?2";
            connection.execute(sql, columns(right))?;
        }
        Edit::SetConfiguredOwners(owners) => {
            connection.execute("DELETE FROM owners WHERE NOT added", [])?;
            for key in owners {
                connection.execute("INSERT OR IGNORE INTO owners VALUES (?1, 0)", [key.0])?;
            }
        }
        // It gets no version, because an interrupted restore compares the versions again.
        Edit::Replace { granted, unconfirmed } => {
            connection.execute("DELETE FROM moderation WHERE list = ?1", [LISTED_KEYS])?;
            connection.execute_batch(
                "DELETE FROM owners WHERE added; DELETE FROM topic_sites; DELETE FROM unconfirmed_access",
            )?;
            for (right, reason) in granted {
                grant(connection, right, reason)?;
            }
            for right in unconfirmed {
                connection
                    .execute("INSERT INTO unconfirmed_access VALUES (?1, ?2)", columns(right))?;
            }
        }
    }
    Ok(())
}

fn grant(connection: &Connection, right: &Right, reason: &str) -> rusqlite::Result<usize> {
    match right {
        Right::Owner(key) => connection.execute("REPLACE INTO owners VALUES (?1, 1)", [key.0]),
        Right::Listed(key) => connection.execute(PUT_ITEM, (LISTED_KEYS, key.to_string(), reason)),
        Right::Guest(..) | Right::Site(..) => {
            connection.execute("INSERT OR IGNORE INTO topic_sites VALUES (?1, ?2)", columns(right))
        }
        Right::Admin(_) | Right::Reader(..) | Right::TrustedSite(_) => Ok(0),
    }
}

fn revoke(connection: &Connection, right: &Right) -> rusqlite::Result<usize> {
    match right {
        Right::Owner(key) => connection.execute("DELETE FROM owners WHERE pubkey = ?1", [key.0]),
        Right::Listed(key) => connection.execute(DELETE_ITEM, (LISTED_KEYS, key.to_string())),
        Right::Guest(..) | Right::Site(..) => {
            let sql = "DELETE FROM topic_sites WHERE topic = ?1 AND site = ?2";
            connection.execute(sql, columns(right))
        }
        Right::Admin(_) | Right::Reader(..) | Right::TrustedSite(_) => Ok(0),
    }
}

/// Records a change of access, in its transaction.
fn add_version(connection: &Connection) -> rusqlite::Result<usize> {
    connection.execute("INSERT OR IGNORE INTO access_versions VALUES (random())", [])
}

fn ban_columns(ban: Ban) -> (&'static str, String) {
    match ban {
        Ban::Key(key) => (BANNED_KEYS, key.to_string()),
        Ban::Address(network) => (BANNED_ADDRESSES, network.to_string()),
    }
}

/// The topic and the holder of a right.
fn columns(right: &Right) -> (&str, String) {
    let prefix = match right {
        Right::Admin(_) => ADMIN_PREFIX,
        Right::Listed(_) => LISTED_PREFIX,
        _ => "",
    };
    (right.topic().map_or("", TopicName::as_str), format!("{prefix}{}", right.holder()))
}

/// The reverse of [`columns`].
fn right_of(topic: &str, holder: &str) -> Option<Right> {
    if holder == LOST_ROWS {
        return None;
    }
    if !topic.is_empty() {
        return Some(Right::in_topic(TopicName::new(topic).ok()?, Holder::parse(holder)));
    }
    if let Some(key) = holder.strip_prefix(ADMIN_PREFIX) {
        return PublicKey::from_text(key).map(Right::Admin);
    }
    if let Some(key) = holder.strip_prefix(LISTED_PREFIX) {
        return PublicKey::from_text(key).map(Right::Listed);
    }
    Some(match Holder::parse(holder) {
        Holder::Key(key) => Right::Owner(key),
        Holder::Site(site) => Right::TrustedSite(site),
    })
}

fn rights(connection: &Connection, sql: &str) -> rusqlite::Result<BTreeSet<Right>> {
    let mut select = connection.prepare(sql)?;
    let rows = select
        .query_map([], |row| Ok(right_of(row.get_ref(0)?.as_str()?, row.get_ref(1)?.as_str()?)))?;
    rows.filter_map(Result::transpose).collect()
}
