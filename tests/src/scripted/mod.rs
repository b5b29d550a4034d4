//! A relay that follows a script, correct or faulty, and counts the messages it receives.
//!
//! The tests of `gateway/upstream` include this module too, and provide `events` and `free_port`.

mod accept;
mod counts;
mod events;
mod habits;
pub mod network;
mod script;
mod session;
mod usage;

use std::{
    future::pending,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use nostr_sdk::Event;
use tokio::{
    io::{DuplexStream, duplex},
    net::TcpListener,
    runtime::{self, Runtime},
    sync::broadcast,
};

use crate::free_port;
use accept::Stream;
use counts::SharedCounts;
use events::{EventStore, Stored};
use usage::Usage;

pub use counts::Counts;
pub use habits::{Failure, Habits, Outage, UNCLEAR_REFUSAL};
pub use script::{Auth, Document, OnConnect, OnCount, OnEvent, OnNeg, OnReq, Script};

/// Live events that a connection may lag behind; beyond that it is closed.
const MAX_LIVE_LAG: usize = 65_536;

/// A scripted relay on loopback, with its own thread.
pub struct ScriptedRelay {
    shared: Arc<Shared>,
    /// Dropping the runtime ends all connections.
    runtime: Option<Runtime>,
}

/// State shared by all connections.
struct Shared {
    port: u16,
    script: Mutex<Script>,
    store: Mutex<EventStore>,
    counts: SharedCounts,
    usage: Mutex<Usage>,
    live: broadcast::Sender<Arc<Stored>>,
    /// Ends all open subscriptions, with this reason or without a word.
    closing: broadcast::Sender<Option<String>>,
    /// Closes all open connections.
    hang_up: broadcast::Sender<()>,
    /// Stops serving all open connections.
    freeze: broadcast::Sender<()>,
}

impl ScriptedRelay {
    pub async fn start(script: Script) -> Self {
        Self::with_events(script, &[]).await
    }

    /// Starts the relay with these events.
    pub async fn with_events(script: Script, events: &[Event]) -> Self {
        let mut relay = Self::in_memory(script, events);
        relay.restart().await;
        relay
    }

    /// Creates a relay without a thread and a listener, for [`Self::connect`].
    pub fn in_memory(script: Script, events: &[Event]) -> Self {
        let mut store = EventStore::default();
        for event in events {
            store.insert(event);
        }
        let shared = Arc::new(Shared {
            port: free_port(),
            script: Mutex::new(script),
            store: Mutex::new(store),
            counts: SharedCounts::default(),
            usage: Mutex::new(Usage::new()),
            live: broadcast::Sender::new(MAX_LIVE_LAG),
            closing: broadcast::Sender::new(16),
            hang_up: broadcast::Sender::new(1),
            freeze: broadcast::Sender::new(1),
        });
        Self { shared, runtime: None }
    }

    /// Opens a connection in memory, which the caller's runtime serves.
    pub fn connect(&self) -> DuplexStream {
        let (client, server) = duplex(1 << 20);
        serve(Box::new(server), self.shared.clone());
        client
    }

    pub fn url(&self) -> String {
        self.shared.url()
    }

    /// Changes the script, effective from the next connection, message or event.
    pub fn change(&self, change: impl FnOnce(&mut Script)) {
        change(&mut self.shared.script.lock().unwrap());
    }

    /// The counts so far.
    pub fn counts(&self) -> Counts {
        self.shared.counts.snapshot()
    }

    /// Stores an event without sending it to open subscriptions, like one that arrived late.
    pub fn store(&self, event: &Event) {
        self.shared.store.lock().unwrap().insert(event);
    }

    /// Stores an event and sends it to matching open subscriptions.
    pub fn publish(&self, event: &Event) {
        self.shared.publish(event);
    }

    pub fn delete(&self, event: &Event) {
        self.shared.store.lock().unwrap().remove(event);
    }

    /// The ids of all stored events, in hexadecimal, sorted.
    pub fn ids(&self) -> Vec<String> {
        self.shared.store.lock().unwrap().ids()
    }

    /// Closes all subscriptions (CLOSED). New ones are accepted.
    pub fn close_subscriptions(&self, reason: &str) {
        // There may be no connection.
        let _ = self.shared.closing.send(Some(reason.to_owned()));
    }

    /// Drops all subscriptions without a word. New ones are accepted.
    pub fn forget_subscriptions(&self) {
        // There may be no connection.
        let _ = self.shared.closing.send(None);
    }

    /// Closes all connections. New ones are accepted.
    pub fn hang_up(&self) {
        // There may be no connection.
        let _ = self.shared.hang_up.send(());
    }

    /// Stops serving the open connections without closing them, as after a change of the client's network.
    pub fn freeze_connections(&self) {
        // There may be no connection.
        let _ = self.shared.freeze.send(());
    }

    /// Stops the relay and all its connections. Events and counts are kept.
    pub fn stop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    /// Restarts it on the same port.
    pub async fn restart(&mut self) {
        self.stop();
        let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a thread");
        let listener = self.listen(&runtime).await;
        runtime.spawn(accept(listener, self.shared.clone()));
        self.runtime = Some(runtime);
    }

    async fn listen(&self, runtime: &Runtime) -> TcpListener {
        // The old listener releases the port with a short delay.
        for _ in 0..50 {
            let bound = TcpListener::bind(("127.0.0.1", self.shared.port));
            if let Ok(listener) = runtime.spawn(bound).await.expect("binding does not panic") {
                return listener;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        panic!("port {} stays taken", self.shared.port);
    }
}

impl Drop for ScriptedRelay {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn url(&self) -> String {
        format!("ws://127.0.0.1:{}", self.port)
    }

    fn script(&self) -> Script {
        self.script.lock().unwrap().clone()
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap()
    }

    fn count_disturbance(&self) {
        self.counts.add(|counts| counts.disturbances += 1);
    }

    /// Stores an event and sends it to matching open subscriptions. Returns whether it is new.
    fn publish(&self, event: &Event) -> bool {
        let stored = self.store.lock().unwrap().insert(event);
        if let Some(stored) = &stored {
            // There may be no connection.
            let _ = self.live.send(stored.clone());
        }
        stored.is_some()
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    while let Ok((stream, _)) = listener.accept().await {
        let _ = stream.set_nodelay(true);
        serve(Box::new(stream), shared.clone());
    }
}

fn serve(stream: Stream, shared: Arc<Shared>) {
    let mut hang_up = shared.hang_up.subscribe();
    let mut freeze = shared.freeze.subscribe();
    tokio::spawn(async move {
        let mut connection = pin!(accept::open(stream, shared));
        tokio::select! {
            () = &mut connection => {}
            _ = hang_up.recv() => {}
            Ok(()) = freeze.recv() => pending().await,
        }
    });
}
