//! Tests that a removed party stays out through restores, moves and rejoins, and that users see who can read.

mod answers;
mod invites;
mod list_history;
mod pauses;
mod queues;
mod readers;
mod rejoins;
mod relay_lists;
mod restore_rules;
mod reviews;
mod rights;
mod saved_secrets;
pub mod support;
mod unconfirmed_rights;
