//! `[inbox]`.

// Programs that build a `Config` know it by this path.
pub use crate::deliveries::config::OutboxConfig;
use crate::pipeline::section;

section! {
    /// Direct messages between gateways. `nostr-gateway inbox on` lets you receive them.
    #[derive(Eq)]
    InboxConfig ["inbox"] {
        /// Also connect by IP address, without an iroh relay. The other side then learns this machine's
        /// address.
        direct: bool = false, Switch;
        /// Store a direct message and report success, even if its recipient is unknown here and has no
        /// inbox.
        store_undeliverable: bool = false, Switch;
    }
}
