//! The database as a file: its names, migrations and connections, and whether it is damaged.

pub(crate) mod connections;
pub mod damage;
pub(crate) mod open;
pub mod sqlite;
