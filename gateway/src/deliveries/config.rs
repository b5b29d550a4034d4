//! `[outbox]`.

use crate::pipeline::section;

section! {
    /// Delivery of the owners' events to other relays. Changes take effect without a restart.
    #[derive(Eq)]
    OutboxConfig ["outbox"] {
        /// Send what owners publish on `/` to their write relays, and to the read relays of the users they
        /// mention (NIP-65).
        enabled: bool = false, Switch;
        /// Relays to search for relay lists, in addition to the owner's write relays. They also get the
        /// relay lists that owners publish.
        discover: Vec<String> = Vec::new(), Relays;
        /// Also use relays with private and loopback addresses that relay lists, or the mailboxes of
        /// other members, name.
        allow_private_relays: bool = false, Switch;
        /// Also use listed hidden services (`.onion`, `.i2p`), which need a proxy: see `upstream_proxy.url`.
        allow_onion_relays: bool = false, Switch;
    }
}
