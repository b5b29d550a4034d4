//! A discrete-event simulator for the tests: whole swarms in one thread, without a network.
//!
//! The decisions come from the code that runs in a gateway: the swarms with their connections (`swarm/`), and
//! our frames, send queue, timing of discovery, reconnection to lost neighbors, fetch schedule and
//! reconciliation. The simulator provides the clock, the links and the DHT.
//!
//! All random numbers come from one seed, so every result can be reproduced.

mod event;
mod flood;
mod gateway;
mod links;
mod measure;
mod network;
mod sync;
mod tests;
mod world;
