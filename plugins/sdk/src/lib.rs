//! Write plugins for nostr-gateway in Rust.
//!
//! Implement [`EventFilter`], pass the type to [`export_event_filter!`], build the crate as a
//! `cdylib` for `wasm32-unknown-unknown` or WASI, and convert it into a component. `nostr-gateway plugin new` and
//! `plugin build` automate this. See `docs/guide/plugin.md` for a tutorial. [`testing`] runs plugins in
//! ordinary tests. [`text`], [`words`], [`references`], [`mutes`], [`reports`] and [`traffic`] read events
//! as clients write them, and need no capability.
//!
//! ```
//! use nostr_gateway_plugin::{Context, Event, EventFilter, Verdict, export_event_filter};
//!
//! struct NoShouting;
//!
//! impl EventFilter for NoShouting {
//!     fn init() -> Result<Self, String> {
//!         Ok(Self)
//!     }
//!
//!     fn evaluate(&mut self, event: Event, _context: Context) -> Verdict {
//!         if event.content.ends_with("!!!") {
//!             return Verdict::Reject("please do not shout".to_owned());
//!         }
//!         Verdict::Accept
//!     }
//! }
//!
//! export_event_filter!(NoShouting);
//! ```

// Not under WASI, whose C library passes memory from the global allocator to its own `free`.
#[cfg(any(all(target_family = "wasm", target_os = "unknown"), test))]
mod allocator;
pub mod config;
pub mod downloads;
#[macro_use]
mod export;
pub mod facts;
pub mod hiding;
mod host;
pub mod http;
#[macro_use]
pub mod jobs;
pub mod known_authors;
pub mod kv;
pub mod log;
pub mod lookup;
pub mod mutes;
#[macro_use]
pub mod queries;
pub mod references;
pub mod reports;
#[macro_use]
pub mod rotation;
#[cfg(not(target_family = "wasm"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod text;
#[macro_use]
pub mod topics;
pub mod traffic;
pub mod words;
pub mod zaps;

#[doc(hidden)]
pub mod bindings {
    wit_bindgen::generate!({
        path: "../../wit/0.5.0",
        world: "event-filter",
        additional_derives: [Clone, PartialEq],
        pub_export_macro: true,
        default_bindings_module: "nostr_gateway_plugin::bindings",
    });
}

#[doc(hidden)]
pub use export::__private;
pub use jobs::Background;
pub use queries::QueryFilter;

#[doc(inline)]
pub use bindings::nostr_gateway::plugin::types::{
    Context, Direction, Event, Origin, OriginKind, Verdict,
};

/// An event filter. Each worker thread of the gateway has its own instance.
pub trait EventFilter: Sized + 'static {
    /// Creates an instance from the configuration.
    ///
    /// # Errors
    /// Return a message for the operator. The plugin then does not run, and events in its
    /// scope are rejected or accepted as its manifest specifies.
    fn init() -> Result<Self, String>;

    /// Returns the verdict for one event, within the manifest's time and memory limits. Treat state kept
    /// between calls as a cache: other threads have their own instances, and an instance that panics is
    /// replaced.
    fn evaluate(&mut self, event: Event, context: Context) -> Verdict;
}

/// Returns the gateway's time in seconds since the Unix epoch. Requires the `clock` capability.
pub fn now() -> u64 {
    host::clock::now()
}
