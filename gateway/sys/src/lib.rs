//! Services of the operating system, and small helpers, for all other packages.

pub mod address_space;
pub mod allocator;
pub mod backoff;
pub mod ca_certs;
pub mod clock;
pub mod control_socket;
pub mod files;
pub mod leaky_bucket;
pub mod pacer;
pub mod permissions;
pub mod plural;
pub mod progress;
pub mod recent_set;
pub mod service_manager;
pub mod tasks;
pub mod terminal;
pub mod text_encoding;
#[cfg(windows)]
mod windows_security;
