//! The stored versions of an address. A version replaces an older one only if its audience covers that one's,
//! so a private or local version never takes away the public one.

use std::cmp::Reverse;

use nostr_gateway_pipeline::{Audience, LocalReason, Placement};
use nostr_gateway_protocol::{Event, PublicKey, TopicName};
use rusqlite::{Connection, params};

use super::audience;

/// The scope of a public version, which includes all others.
pub(crate) const EVERYWHERE: &str = "";
const LOCAL: &str = "local";
const PRIVATE_PREFIX: &str = "topic/";

/// A stored version, compared with some event of its address.
pub(crate) struct Version {
    pub row: i64,
    pub placement: Placement,
    pub is_newer: bool,
    pub is_older: bool,
}

/// Orders versions: the higher rank is newer. With equal `created_at`, the lower id ranks higher (NIP-01).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    created_at: i64,
    id: Reverse<[u8; 32]>,
}

struct RankedRow {
    row: i64,
    rank: Rank,
}

/// The parts of an audience, as in the column `deleted_addresses.scope`. A waiting version has none yet.
pub(crate) fn scopes(placement: &Placement) -> Vec<String> {
    match placement.audience {
        Audience::Public => vec![EVERYWHERE.to_owned()],
        Audience::Private => placement.topics.iter().map(scope_of_private).collect(),
        Audience::Local(LocalReason::Waiting) => Vec::new(),
        Audience::Local(_) => vec![LOCAL.to_owned()],
        Audience::Isolated | Audience::Parties => vec!["isolated".to_owned()],
    }
}

pub(crate) fn scope_of_private(topic: &TopicName) -> String {
    format!("{PRIVATE_PREFIX}{topic}")
}

/// A placement with this scope, if that is local or a private topic.
pub(crate) fn placement_in(scope: &str) -> Option<Placement> {
    if scope == LOCAL {
        return Some(Placement::new(Audience::Local(LocalReason::Fetched), Vec::new()));
    }
    let topic = TopicName::new(scope.strip_prefix(PRIVATE_PREFIX)?).ok()?;
    Some(Placement::private(vec![topic]))
}

/// Whether these scopes include the whole audience of a version.
pub(crate) fn covers(outer: &[String], version: &Placement) -> bool {
    if outer.iter().any(|scope| scope == EVERYWHERE) {
        return true;
    }
    // A waiting version may still become public, so nothing less covers it.
    let inner = scopes(version);
    !inner.is_empty() && inner.iter().all(|scope| outer.contains(scope))
}

/// Whether a version is no secret: it was not written only to a private topic, and does not wait for such a copy.
pub(crate) fn is_published(version: &Placement) -> bool {
    let may_be_private =
        version.audience.is_private() || version.audience == Audience::Local(LocalReason::Waiting);
    version.is_from_relay || !may_be_private
}

/// The versions of an address, newest first.
fn select(
    connection: &Connection,
    author: &PublicKey,
    kind: u16,
    identifier: &str,
) -> rusqlite::Result<Vec<RankedRow>> {
    let mut statement = connection.prepare_cached(
        "SELECT row, created_at, id FROM events INDEXED BY events_by_address \
         WHERE author = (SELECT author FROM authors WHERE pubkey = ?1) AND kind = ?2 AND identifier = ?3",
    )?;
    let found = statement.query_map(params![author.0, kind, identifier], |found| {
        let rank = Rank { created_at: found.get(1)?, id: Reverse(found.get(2)?) };
        Ok(RankedRow { row: found.get(0)?, rank })
    })?;
    let mut found = found.collect::<rusqlite::Result<Vec<_>>>()?;
    found.sort_unstable_by_key(|version| Reverse(version.rank));
    Ok(found)
}

/// The rows of an address, newest first.
pub(crate) fn rows(
    connection: &Connection,
    author: &PublicKey,
    kind: u16,
    identifier: &str,
) -> rusqlite::Result<Vec<i64>> {
    let versions = select(connection, author, kind, identifier)?;
    Ok(versions.into_iter().map(|version| version.row).collect())
}

/// The stored versions of an event's address, newest first. The event itself may be among them.
pub(crate) fn of(connection: &Connection, event: &Event) -> rusqlite::Result<Vec<Version>> {
    let Some(identifier) = event.identifier() else { return Ok(Vec::new()) };
    let own = Rank { created_at: event.created_at.cast_signed(), id: Reverse(event.id.0) };
    let mut versions = Vec::new();
    for RankedRow { row, rank } in select(connection, &event.pubkey, event.kind, identifier)? {
        let placement = audience::placement_of(connection, row)?;
        versions.push(Version { row, placement, is_newer: rank > own, is_older: rank < own });
    }
    Ok(versions)
}

/// Records that a newer version is stored beside this row.
pub(crate) fn mark_older(connection: &Connection, row: i64) -> rusqlite::Result<()> {
    connection
        .prepare_cached("INSERT OR IGNORE INTO older_versions VALUES (?1)")?
        .execute([row])
        .map(drop)
}

/// Whether a newer version is, or was, stored beside this row.
pub(crate) fn is_older(connection: &Connection, row: i64) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM older_versions WHERE event = ?1")?.exists([row])
}

/// Whether any address may have several versions.
pub(crate) fn any_older(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare_cached("SELECT 1 FROM older_versions")?.exists([])
}

/// The rows of the newer versions of a stored event, newest first.
pub(crate) fn newer_than(connection: &Connection, row: i64) -> rusqlite::Result<Vec<i64>> {
    let mut statement = connection.prepare_cached(
        "SELECT pubkey, kind, identifier FROM older_versions CROSS JOIN events ON events.row = event \
         CROSS JOIN authors USING (author) WHERE event = ?1",
    )?;
    let mut found = statement.query([row])?;
    let Some(address) = found.next()? else { return Ok(Vec::new()) };
    let (author, kind, identifier): ([u8; 32], u16, String) = address.try_into()?;
    let all = rows(connection, &PublicKey(author), kind, &identifier)?;
    Ok(all.into_iter().take_while(|other| *other != row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn private(topics: &[&str]) -> Placement {
        Placement::private(topics.iter().map(|&name| TopicName::new(name).unwrap()).collect())
    }

    #[test]
    fn a_version_covers_only_audiences_within_its_own() {
        let public = Placement::new(Audience::Public, Vec::new());
        let local = Placement::new(Audience::Local(LocalReason::Localhost), Vec::new());
        let waiting = Placement::new(Audience::Local(LocalReason::Waiting), Vec::new());
        for (newer, older, expected) in [
            (&public, &private(&["a"]), true),
            (&public, &waiting, true),
            (&private(&["a", "b"]), &private(&["a"]), true),
            (&private(&["a"]), &private(&["a", "b"]), false),
            (&private(&["local"]), &local, false),
            (&local, &local, true),
            (&local, &public, false),
            (&local, &waiting, false),
            (&waiting, &waiting, false),
        ] {
            assert_eq!(covers(&scopes(newer), older), expected, "{newer:?} {older:?}");
        }
    }
}
