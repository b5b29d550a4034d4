//! Services of the operating system, and small helpers, for all other packages.
//!
//! The modules know nothing of Nostr. A command to a running gateway meets the main ones:
//!
//! 1. It connects through the [`control_socket`], which only the gateway's user can open.
//! 2. The gateway serves it in a task of a [`Tasks`](tasks::Tasks) group, which the shutdown cancels and waits for.
//! 3. Work that blocks goes to [`tasks::blocking`]. The time comes from [`clock`], which tests can control.
//! 4. If the command changes a file, [`filesystem`] writes it so that it survives a power failure.
//! 5. [`terminal`] escapes the reply before it is printed, because it may quote untrusted text.

pub mod address_space;
pub mod allocator;
pub mod backoff;
pub mod ca_certs;
pub mod clock;
pub mod control_socket;
pub mod filesystem;
pub mod host_name;
pub mod leaky_bucket;
pub mod pacer;
pub mod pem;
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
