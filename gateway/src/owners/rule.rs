//! The rule for `/`: which events of clients are shared. `docs/spec/sharing.md` has it as a table.
//!
//! It looks at how an event is written, because most clients do not authenticate, and some stop reading or
//! lose the note if a relay asks them to. It judges only the client; `pipeline/placement/mod.rs` decides where the event goes.

use crate::pipeline::{ClientApp, LocalReason, RelayHost, config::SharedAuthors};

/// What is known about a published event.
#[derive(Debug, Clone, Copy, Default)]
pub struct Evidence {
    pub is_owner: bool,
    /// The author has authenticated on this connection.
    pub is_authenticated: bool,
    /// An event of this author from this client was shared before.
    pub is_known_author: bool,
    pub client_caches: bool,
    pub is_fresh: bool,
    pub is_ephemeral: bool,
}

/// Why the event stays local; `None` if it is shared at once.
pub fn decide(from: SharedAuthors, app: ClientApp, event: Evidence) -> Option<LocalReason> {
    match from {
        SharedAuthors::All => None,
        // A cache also gets what its user wrote for a private topic or a closed relay.
        _ if app.host == RelayHost::Localhost && event.client_caches && !event.is_authenticated => {
            Some(LocalReason::Localhost)
        }
        _ if event.is_owner => None,
        SharedAuthors::Owners => Some(LocalReason::NotOwner),
        _ if event.is_authenticated => None,
        _ if app.host == RelayHost::Localhost => Some(LocalReason::Localhost),
        _ if !event.is_fresh => Some(LocalReason::Old),
        _ if event.is_known_author => None,
        _ if event.client_caches => Some(LocalReason::CachingClient),
        // It would be worthless after a delay.
        _ if event.is_ephemeral => None,
        SharedAuthors::Clients => Some(LocalReason::NewAuthor),
    }
}
