//! The traits in which the crates above this one meet, with the types that they exchange.

pub mod files;
pub mod mail_relays;
pub mod neighbor_queries;
pub mod plugins;
pub mod secrets;
pub mod store;
