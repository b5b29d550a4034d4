//! Hides iroh's error about an endpoint that is dropped before it has closed.
//!
//! Closing waits for the answer of each peer, for three seconds or more if one is being dialed and does not
//! exist. The gateway does not wait that long when it stops or gives up on an inbox. That is no fault: its
//! peers were notified.

use std::fmt;

use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::{Layer, layer::Context};

const TARGET: &str = "iroh::socket";
const MESSAGE: &str = "Endpoint dropped without calling";

/// A layer that disables this one event.
pub struct DroppedEndpointFilter;

impl<S: Subscriber> Layer<S> for DroppedEndpointFilter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let mut is_suppressed = false;
        if *event.metadata().level() == Level::ERROR && event.metadata().target() == TARGET {
            event.record(&mut |_: &Field, value: &dyn fmt::Debug| {
                is_suppressed |= format!("{value:?}").starts_with(MESSAGE);
            });
        }
        !is_suppressed
    }
}
