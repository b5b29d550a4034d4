//! A discrete-event simulator for the tests: whole swarms in one thread, without a network.
//!
//! The decisions come from the code that runs in a gateway: the state machines of iroh-gossip
//! (`iroh_gossip::proto`), and our own frames, send queue (`broadcast/send_queue.rs`), timing of discovery
//! (`discovery/rounds.rs`), reconnection to lost neighbors, join retries, fetch schedule, connection limits
//! and reconciliation. The simulator provides the clock, the links, the DHT, and the way in which iroh-gossip
//! 0.101 manages its connections, because the library keeps that private (`iroh_actor.rs`; `tests/absent.rs`
//! of `gossip/` shows the same with real endpoints).
//!
//! All random numbers come from one seed, so every result can be reproduced.

mod connection;
mod event;
mod gateway;
mod iroh_actor;
mod measure;
mod network;
mod sync;
mod tests;
mod world;
