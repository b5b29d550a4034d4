//! Scripted relays that are reached in memory. Their URLs are only names: no socket is opened.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::Deref,
    rc::Rc,
    time::Duration,
};

use nostr_sdk::Event;
use tokio::{io::DuplexStream, time::Instant};
use url::Url;

use super::{
    events, eventually,
    scripted::{Script, ScriptedRelay},
    until,
};
use crate::relays::RelayClientError;

thread_local! {
    /// The reachable relays of this test, by URL.
    static RELAYS: RefCell<BTreeMap<String, Rc<ScriptedRelay>>> = RefCell::default();
    static NEXT_PORT: Cell<u16> = const { Cell::new(20_000) };
}

/// A number for the URL of a new relay.
pub fn free_port() -> u16 {
    NEXT_PORT.replace(NEXT_PORT.get() + 1)
}

/// The connector of the gateway.
pub fn connect(url: &Url) -> Result<DuplexStream, RelayClientError> {
    let url = url.as_str().trim_end_matches('/');
    let relay = RELAYS.with_borrow(|relays| relays.get(url).cloned());
    let refused = || RelayClientError::Unreachable("connection refused".to_owned());
    Ok(relay.ok_or_else(refused)?.connect())
}

pub struct Relay(Rc<ScriptedRelay>);

impl Relay {
    pub fn new(script: Script, events: &[Event]) -> Self {
        Self::of(Rc::new(ScriptedRelay::in_memory(script, events)))
    }

    pub fn of(relay: Rc<ScriptedRelay>) -> Self {
        let relay = Self(relay);
        relay.go_online();
        relay
    }

    /// A correct relay without events.
    pub fn empty() -> Self {
        Self::new(Script::default(), &[])
    }

    pub fn go_online(&self) {
        RELAYS.with_borrow_mut(|relays| relays.insert(self.url(), self.0.clone()));
    }

    /// Closes all connections, and refuses new ones.
    pub fn go_offline(&self) {
        RELAYS.with_borrow_mut(|relays| relays.remove(&self.url()));
        self.hang_up();
    }

    /// Waits until the relay has exactly these events.
    pub async fn has_exactly(&self, wanted: &[Event]) {
        let wanted = events::ids(wanted);
        let what = format!("{} events at {}", wanted.len(), self.url());
        until(&what, || self.ids() == wanted).await;
    }

    /// Waits until no event has arrived for `quiet`. Returns the number of EVENT messages.
    pub async fn events_when_quiet(&self, quiet: Duration) -> u64 {
        let (mut last, mut since) = (self.counts().verb("EVENT"), Instant::now());
        eventually(async || {
            let count = self.counts().verb("EVENT");
            if count != last {
                (last, since) = (count, Instant::now());
            }
            if since.elapsed() >= quiet { Ok(count) } else { Err(format!("{count} events")) }
        })
        .await
    }
}

impl Deref for Relay {
    type Target = ScriptedRelay;

    fn deref(&self) -> &ScriptedRelay {
        &self.0
    }
}
