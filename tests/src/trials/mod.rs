//! Trials of topics on difficult networks. Scenarios run their short forms and assert the results;
//! `measure topics` runs the long ones.

mod meetings;
mod outages;
mod restarts;
mod unread;

use std::{sync::Arc, time::Duration};

pub use meetings::Meetings;
pub use outages::{Outage, outage};
pub use restarts::restarts;
pub use unread::{Stall, unread_peer};

use crate::{GatewayBuilder, Namespace};

const TOPIC: &str = "town";
/// A trial fails if anything takes longer.
const GIVE_UP: Duration = Duration::from_secs(90);

/// A gateway with the default settings for its endpoint, except for iroh relays.
fn on_host(binary: &str, host: &Arc<Namespace>) -> GatewayBuilder {
    GatewayBuilder::new(binary, &host.address().to_string())
        .namespace(host.clone())
        .topics(&[TOPIC])
        .unset("endpoint", "bind")
        .unset("endpoint", "idle_timeout_s")
}
