//! Mock host functions, served by the [`Gateway`](super::Gateway) that is active on this thread.
//! If none is active, each thread uses its own, initially empty state.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use super::{NOW, memory::Memory, moderation::Moderation, store::Store, work::Work};

/// The state of a mock host.
pub struct State {
    pub config: BTreeMap<String, String>,
    pub now: u64,
    pub log: Vec<String>,
    pub memory: Memory,
    pub store: Store,
    pub moderation: Moderation,
    pub work: Work,
    pub client_origin: Option<String>,
    pub user_agent: Option<String>,
    /// The capabilities listed in the manifest. `None` means there is no manifest, and allows all.
    pub capabilities: Option<BTreeSet<String>>,
}

impl State {
    pub fn new(now: u64) -> Self {
        Self {
            config: BTreeMap::new(),
            now,
            log: Vec::new(),
            memory: Memory::default(),
            store: Store::default(),
            moderation: Moderation::default(),
            work: Work::default(),
            client_origin: None,
            user_agent: None,
            capabilities: None,
        }
    }
}

thread_local! {
    static CURRENT: RefCell<Rc<RefCell<State>>> =
        RefCell::new(Rc::new(RefCell::new(State::new(NOW))));
}

/// Runs `call` with this host. Restores the previous host afterwards, even after a panic.
pub fn with<T>(state: &Rc<RefCell<State>>, call: impl FnOnce() -> T) -> T {
    struct Back(Rc<RefCell<State>>);

    impl Drop for Back {
        fn drop(&mut self) {
            CURRENT.with(|current| current.swap(&RefCell::new(self.0.clone())));
        }
    }

    let _back = Back(CURRENT.replace(state.clone()));
    call()
}

pub(super) fn ask<T>(capability: &str, question: impl FnOnce(&mut State) -> T) -> T {
    let current = CURRENT.with(|current| current.borrow().clone());
    let state = &mut *current.borrow_mut();
    let is_listed = state.capabilities.as_ref().is_none_or(|listed| listed.contains(capability));
    assert!(is_listed, "the manifest does not list the capability {capability:?}");
    question(state)
}

pub mod log {
    use super::ask;
    use crate::bindings::nostr_gateway::plugin::log::Level;

    pub fn report_problem(message: &str) {
        ask("log", |state| state.log.push(format!("problem: {message}")));
    }

    pub fn write(level: Level, message: &str) {
        let level = match level {
            Level::Trace => "trace",
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
        };
        let line = format!("{level}: {}", message.replace(['\n', '\r'], " "));
        ask("log", |state| state.log.push(line));
    }
}

pub mod config {
    use super::ask;

    pub fn get(key: &str) -> Option<String> {
        ask("config", |state| state.config.get(key).cloned())
    }
}

pub mod clock {
    use super::ask;

    pub fn now() -> u64 {
        ask("clock", |state| state.now)
    }
}

pub mod kv {
    use super::ask;
    use crate::kv::Error;

    pub fn get(key: &str) -> Option<Vec<u8>> {
        ask("kv", |state| state.memory.get(key, state.now))
    }

    pub fn set(key: &str, value: &[u8], ttl: Option<u64>) -> Result<(), Error> {
        ask("kv", |state| state.memory.set(key, value, ttl, state.now))
    }

    pub fn compare_and_set(
        key: &str,
        expected: Option<&[u8]>,
        value: &[u8],
        ttl: Option<u64>,
    ) -> Result<bool, Error> {
        ask("kv", |state| state.memory.compare_and_set(key, expected, value, ttl, state.now))
    }

    pub fn delete(key: &str) -> bool {
        ask("kv", |state| state.memory.delete(key, state.now))
    }

    pub fn increment(key: &str, by: i64, ttl: Option<u64>) -> Result<i64, Error> {
        ask("kv", |state| state.memory.increment(key, by, ttl, state.now))
    }
}

pub mod lookup {
    use super::ask;
    use crate::lookup::{Author, Error, Filter, Query, StoredEvent};

    pub fn find(filter: &Filter, most: u32) -> Result<Vec<StoredEvent>, Error> {
        ask("lookup", |state| state.store.find(filter, most))
    }

    pub fn get_author(pubkey: &str) -> Result<Author, Error> {
        ask("lookup", |state| state.store.author(pubkey))
    }

    pub fn first_seen(pubkey: &str) -> Result<Option<u64>, Error> {
        ask("lookup", |state| state.store.first_seen(pubkey))
    }

    pub fn get_event(id: &str) -> Result<Option<crate::Event>, Error> {
        ask("lookup", |state| state.store.event(id))
    }

    pub fn count(query: &Query, most: u32) -> Result<u32, Error> {
        ask("lookup", |state| state.store.count(query, most))
    }

    pub fn follows(pubkey: &str, whom: &str) -> Result<bool, Error> {
        ask("lookup", |state| state.store.follows(pubkey, whom))
    }

    pub fn list_follows(pubkey: &str, most: u32) -> Result<Vec<String>, Error> {
        ask("lookup", |state| state.store.list_follows(pubkey, most))
    }

    pub fn list_tags(pubkey: &str, kind: u16, most: u32) -> Result<Vec<Vec<String>>, Error> {
        ask("lookup", |state| state.store.list_tags(pubkey, kind, most))
    }
}

pub mod facts {
    use super::ask;
    use crate::{
        Event,
        facts::{Admission, AuthorClass},
    };

    pub fn admission_of_author() -> Option<Admission> {
        ask("facts", |state| state.moderation.admission_of_author())
    }

    pub fn admission_of(pubkey: &str) -> Option<Admission> {
        let admission = ask("facts", |state| state.moderation.admission_of(pubkey));
        admission.filter(|admission| *admission != Admission::PrivateTopic)
    }

    pub fn is_signed(event: &Event) -> bool {
        ask("facts", |state| !state.moderation.forged.contains(&event.id))
    }

    pub fn class_of_author() -> AuthorClass {
        ask("facts", |state| state.moderation.class_of_author())
    }

    pub fn owners() -> Vec<String> {
        ask("facts", |state| state.moderation.owners.iter().cloned().collect())
    }

    pub fn neighbor() -> Option<String> {
        ask("facts", |state| {
            state.moderation.neighbor.clone().filter(|_| !state.moderation.is_stored)
        })
    }

    pub fn client_origin() -> Option<String> {
        ask("facts", |state| state.client_origin.clone())
    }

    pub fn user_agent() -> Option<String> {
        ask("facts", |state| state.user_agent.clone())
    }

    pub fn is_stored() -> bool {
        ask("facts", |state| state.moderation.is_stored)
    }
}

pub mod hiding {
    use super::ask;
    use crate::{hiding::Error, lookup::Filter, testing::Hidden};

    pub fn hide(topic: Option<&str>, reason: &str, by: Option<&str>) {
        let (topic, by) = (topic.map(str::to_owned), by.map(str::to_owned));
        let hidden = Hidden { topic, reason: reason.to_owned(), by };
        ask("hiding", |state| state.moderation.hide(hidden));
    }

    pub fn reevaluate(filter: &Filter, only_hidden: bool) -> Result<(), Error> {
        ask("hiding", |state| state.moderation.request(filter, only_hidden))
    }

    pub fn revision() -> u64 {
        ask("hiding", |state| state.moderation.revision)
    }
}

pub mod known_authors {
    use super::ask;
    use crate::known_authors::Error;

    pub fn set(pubkeys: &[String]) -> Result<(), Error> {
        ask("known-authors", |state| state.moderation.set_named(pubkeys))
    }
}
