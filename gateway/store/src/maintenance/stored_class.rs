//! The class of a stored event, by which limits of number and size remove it.

use nostr_gateway_pipeline::{Origin, budget::Class};
use nostr_gateway_protocol::PublicKey;
use rusqlite::Connection;

use super::selection::Evictor;
use crate::events::accounts;

/// Lowest first.
pub(super) const CLASSES: [Class; 4] =
    [Class::Stranger, Class::Known, Class::Streamed, Class::Kept];

/// The events of admitted authors have the highest class, by whichever way they came first.
pub(super) fn of_row(evictor: &impl Evictor, row: i64) -> rusqlite::Result<Class> {
    let database = evictor.database();
    let mut select = database.prepare_cached(
        "SELECT pubkey, name FROM events CROSS JOIN authors USING (author) \
         CROSS JOIN origins USING (origin) WHERE row = ?1",
    )?;
    let (author, origin): ([u8; 32], String) = select.query_row([row], |found| found.try_into())?;
    if evictor.is_admitted(&PublicKey(author)) {
        return Ok(Class::Kept);
    }
    // A dry run may read a database from before there were accounts.
    let account = accounts::of_row(database, row).ok().flatten();
    Ok(match (account, Origin::of_log_name(&origin)) {
        (Some(account), _) => account.pool.class(),
        (None, Origin::Upstream { .. }) => Class::Streamed,
        (None, _) => Class::Kept,
    })
}

/// Whether there may be events of this class.
pub(super) fn may_exist(database: &Connection, class: Class) -> rusqlite::Result<bool> {
    match class {
        Class::Stranger | Class::Known => {
            Ok(accounts::all(database)?.iter().any(|used| used.account.pool.class() == class))
        }
        Class::Streamed => database
            .prepare_cached("SELECT 1 FROM origins WHERE name GLOB 'upstream/*' OR name GLOB 'replica/upstream/*'")?
            .exists([]),
        Class::Kept => Ok(true),
    }
}
