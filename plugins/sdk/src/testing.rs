//! Runs plugins in ordinary tests: natively, without a gateway and without WebAssembly.
//!
//! [`Gateway`] is a mock host with a configuration, a manually advanced clock, in-memory storage for
//! `kv`, and an event store for `lookup`. HTTP responses and downloads are scripted, and jobs run on
//! request. It does not enforce the real gateway's limits on time, memory
//! and lookup cost. Use `nostr-gateway plugin test` to run the component under those limits.
//!
//! ```
//! use nostr_gateway_plugin::{Context, Event, EventFilter, Verdict, config, testing};
//!
//! struct MaxTags(usize);
//!
//! impl EventFilter for MaxTags {
//!     fn init() -> Result<Self, String> {
//!         Ok(Self(config::required("max_tags")?))
//!     }
//!
//!     fn evaluate(&mut self, event: Event, _context: Context) -> Verdict {
//!         match event.tags.len() > self.0 {
//!             true => Verdict::Reject("too many tags".to_owned()),
//!             false => Verdict::Accept,
//!         }
//!     }
//! }
//!
//! let gateway = testing::Gateway::new().with_config("max_tags", 1);
//! let mut filter = gateway.start::<MaxTags>().unwrap();
//! let mut event = testing::note("hello");
//! assert_eq!(filter.evaluate(&event), Verdict::Accept);
//! event.tags = vec![vec!["t".to_owned(), "a".to_owned()], vec!["t".to_owned(), "b".to_owned()]];
//! assert_eq!(filter.evaluate(&event), Verdict::Reject("too many tags".to_owned()));
//! ```

pub(crate) mod background;
mod events;
pub(crate) mod host;
mod manifest;
mod memory;
mod moderation;
mod running;
mod store;
mod work;

use std::{cell::RefCell, path::Path, rc::Rc};

use serde::Serialize;

pub use events::{Line, author, event, lines, note, query, zap_receipt};
pub use moderation::Hidden;
pub use running::Running;

use crate::{Event, EventFilter, rotation::SecretRotation, topics::TopicPolicy};
use host::State;

/// The initial time of the mock clock.
const NOW: u64 = 1_700_000_000;

/// A mock host for plugins. Clones are cheap and share the same state.
#[derive(Clone)]
pub struct Gateway(Rc<RefCell<State>>);

impl Default for Gateway {
    fn default() -> Self {
        Self::new()
    }
}

impl Gateway {
    /// Creates a host with an empty configuration, an empty store and all capabilities.
    pub fn new() -> Self {
        Self(Rc::new(RefCell::new(State::new(NOW))))
    }

    /// Creates a host with a manifest's `[config]`, capabilities (including optional ones) and `kv` limits.
    /// The path is relative to the crate's folder, where Cargo runs tests. Using a capability that the
    /// manifest does not list panics.
    ///
    /// # Panics
    /// Panics if the file cannot be read or parsed.
    pub fn of(manifest: impl AsRef<Path>) -> Self {
        let gateway = Self::new();
        let path = manifest.as_ref();
        let read =
            manifest::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        read.apply(&mut gateway.0.borrow_mut());
        gateway
    }

    /// Sets a configuration key.
    ///
    /// # Panics
    /// Panics if the value cannot be serialized as JSON.
    #[must_use]
    pub fn with_config(self, key: &str, value: impl Serialize) -> Self {
        let json = serde_json::to_string(&value).expect("a value with a JSON form");
        self.0.borrow_mut().config.insert(key.to_owned(), json);
        self
    }

    /// Removes a configuration key.
    #[must_use]
    pub fn without_config(self, key: &str) -> Self {
        self.0.borrow_mut().config.remove(key);
        self
    }

    /// Adds events to the store that `lookup` queries.
    #[must_use]
    pub fn with_events<'a>(self, events: impl IntoIterator<Item = &'a Event>) -> Self {
        events.into_iter().for_each(|event| self.hold(event));
        self
    }

    /// Adds an event to the store that `lookup` queries. For replaceable kinds (0, 3 and 10000 to 19999),
    /// only each author's newest event is kept. An id is stored once, so give each [`note`] its own.
    pub fn hold(&self, event: &Event) {
        let now = self.now();
        self.0.borrow_mut().store.hold(event, now);
    }

    /// Sets the clock, in seconds since the Unix epoch. The initial time is 1700000000.
    pub fn set_now(&self, now: u64) {
        self.0.borrow_mut().now = now;
    }

    /// Sets the `Origin` and `User-Agent` headers of the client of the following events and queries.
    pub fn set_client(&self, origin: Option<&str>, user_agent: Option<&str>) {
        let mut state = self.0.borrow_mut();
        state.client_origin = origin.map(str::to_owned);
        state.user_agent = user_agent.map(str::to_owned);
    }

    /// Advances the clock.
    pub fn pass(&self, seconds: u64) {
        self.0.borrow_mut().now += seconds;
    }

    /// Returns the clock's current time.
    pub fn now(&self) -> u64 {
        self.0.borrow().now
    }

    /// Returns the lines logged so far, each prefixed with its level: `info: ready`.
    pub fn log(&self) -> Vec<String> {
        self.0.borrow().log.clone()
    }

    /// Returns the value of a `kv` key.
    pub fn remembered(&self, key: &str) -> Option<Vec<u8>> {
        let state = &mut *self.0.borrow_mut();
        state.memory.get(key, state.now)
    }

    /// Creates an instance of an event filter, and evaluates the stored events that its `init` requests.
    ///
    /// # Errors
    /// Returns the error from the plugin's `init`.
    pub fn start<F: EventFilter>(&self) -> Result<Running<F>, String> {
        let mut running = Running::start(self, F::init)?;
        running.run_requests();
        Ok(running)
    }

    /// Creates an instance of a topic policy.
    ///
    /// # Errors
    /// Returns the error from the plugin's `init`.
    pub fn start_topic_policy<P: TopicPolicy>(&self) -> Result<Running<P>, String> {
        Running::start(self, P::init)
    }

    /// Creates an instance of a rotation policy.
    ///
    /// # Errors
    /// Returns the error from the plugin's `init`.
    pub fn start_secret_rotation<P: SecretRotation>(&self) -> Result<Running<P>, String> {
        Running::start(self, P::init)
    }

    /// Runs `call` with this gateway as the host.
    pub fn run<T>(&self, call: impl FnOnce() -> T) -> T {
        host::with(&self.0, call)
    }
}

#[cfg(test)]
mod tests;
