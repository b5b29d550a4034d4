//! The saved access of people and web sites, and the tables `access_versions` and `unconfirmed_access`.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_pipeline::{ReadRight, StoreError, moderation::RuleList};
use nostr_gateway_protocol::{PublicKey, TopicName};
use rusqlite::Connection;

use super::Store;

/// Who has access by a command. The configuration adds more.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SavedAccess {
    pub owners: BTreeSet<PublicKey>,
    /// Guests and web sites.
    pub sites: BTreeSet<ReadRight>,
    /// The keys that `allow` has listed, with the reasons.
    pub listed: BTreeMap<PublicKey, String>,
    /// Only read; [`Store::replace_access`] does not change bans.
    pub banned: BTreeSet<PublicKey>,
    pub unconfirmed: BTreeSet<ReadRight>,
}

impl SavedAccess {
    pub(crate) fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let mut owners = connection.prepare("SELECT pubkey FROM owners WHERE added")?;
        let owners = owners.query_map([], |row| row.get(0).map(PublicKey))?;
        // The database that a restore has set aside may have an earlier format.
        let unconfirmed = if connection.table_exists(None::<&str>, "unconfirmed_access")? {
            unconfirmed(connection)?
        } else {
            BTreeSet::new()
        };
        Ok(Self {
            owners: owners.collect::<Result<_, _>>()?,
            sites: rights(connection, "SELECT topic, site FROM topic_sites")?,
            listed: keys(connection, RuleList::AllowedPubkeys)?,
            banned: keys(connection, RuleList::BannedPubkeys)?.into_keys().collect(),
            unconfirmed,
        })
    }

    fn write(&self, connection: &Connection) -> rusqlite::Result<usize> {
        let list = RuleList::AllowedPubkeys.name();
        connection.execute("DELETE FROM moderation WHERE list = ?1", [list])?;
        connection.execute_batch(
            "DELETE FROM owners; DELETE FROM topic_sites; DELETE FROM unconfirmed_access",
        )?;
        for key in &self.owners {
            connection.execute("INSERT INTO owners VALUES (?1, 1)", [key.0])?;
        }
        for right in &self.sites {
            connection.execute("INSERT INTO topic_sites VALUES (?1, ?2)", columns(right))?;
        }
        for right in &self.unconfirmed {
            connection.execute("INSERT INTO unconfirmed_access VALUES (?1, ?2)", columns(right))?;
        }
        let mut insert = connection.prepare("INSERT INTO moderation VALUES (?1, ?2, ?3)")?;
        self.listed.iter().map(|(key, why)| insert.execute((list, key.to_string(), why))).sum()
    }
}

/// Records a change of access, in its transaction.
pub(crate) fn add_version(connection: &Connection) -> rusqlite::Result<usize> {
    connection.execute("INSERT OR IGNORE INTO access_versions VALUES (random())", [])
}

fn columns(right: &ReadRight) -> (&str, &str) {
    (right.topic.as_ref().map_or("", TopicName::as_str), &right.holder)
}

fn unconfirmed(connection: &Connection) -> rusqlite::Result<BTreeSet<ReadRight>> {
    rights(connection, "SELECT topic, holder FROM unconfirmed_access")
}

fn rights(connection: &Connection, sql: &str) -> rusqlite::Result<BTreeSet<ReadRight>> {
    let mut select = connection.prepare(sql)?;
    let rows = select.query_map([], |row| {
        let topic = TopicName::new(row.get_ref(0)?.as_str()?).ok();
        Ok(ReadRight { topic, holder: row.get(1)? })
    })?;
    rows.collect()
}

fn keys(connection: &Connection, list: RuleList) -> rusqlite::Result<BTreeMap<PublicKey, String>> {
    let mut select = connection.prepare("SELECT item, text FROM moderation WHERE list = ?1")?;
    let mut keys = BTreeMap::new();
    for row in select.query_map([list.name()], |row| <(String, String)>::try_from(row))? {
        let (item, why) = row?;
        keys.extend(PublicKey::parse(&item).map(|key| (key, why)));
    }
    Ok(keys)
}

impl Store {
    pub async fn saved_access(&self) -> Result<SavedAccess, StoreError> {
        self.query(|connection| Ok(SavedAccess::read(connection)?)).await
    }

    /// Identifies each change of access that this database has seen.
    pub async fn access_versions(&self) -> Result<BTreeSet<i64>, StoreError> {
        let versions = self.select("SELECT version FROM access_versions", (), |row| row.get(0));
        Ok(versions.await?.into_iter().collect())
    }

    /// Records that this database goes its own way from here, although the original may still be in use.
    pub async fn add_access_version(&self) -> Result<(), StoreError> {
        self.change(add_version).await.map(drop)
    }

    /// Replaces all access in one commit. It applies from the next start.
    pub async fn replace_access(&self, access: SavedAccess) -> Result<(), StoreError> {
        self.change(move |connection| access.write(connection)).await.map(drop)
    }

    /// The rights that wait for a confirmation. Some may have ended since.
    pub async fn unconfirmed_access(&self) -> Result<BTreeSet<ReadRight>, StoreError> {
        self.query(|connection| Ok(unconfirmed(connection)?)).await
    }

    /// Ends the wait of one right, or of all, and tells the private topics. Returns whether any has waited.
    pub async fn confirm_access(&self, right: Option<ReadRight>) -> Result<bool, StoreError> {
        let pending = self.unconfirmed_access().await?;
        if !pending.iter().any(|pending| right.as_ref().is_none_or(|right| right == pending)) {
            return Ok(false);
        }
        let saved = self.change(move |connection| match &right {
            Some(right) => connection.execute(
                "DELETE FROM unconfirmed_access WHERE topic = ?1 AND holder = ?2",
                columns(right),
            ),
            None => connection.execute("DELETE FROM unconfirmed_access", []),
        });
        saved.await?;
        self.private.set_unconfirmed(&self.unconfirmed_access().await?);
        Ok(true)
    }
}
