//! Work that runs later, in [`Background::run`]. Requires the `jobs` capability.
//!
//! A job is a text of up to 512 bytes. Equal jobs are queued once, and never run at the same time.

use crate::{Event, EventFilter, Verdict, host::jobs, lookup::Filter};

#[doc(inline)]
pub use crate::bindings::nostr_gateway::plugin::jobs::Error;

// A world of its own, so that a component can have either optional export without the other.
#[doc(hidden)]
pub mod bindings {
    wit_bindgen::generate!({
        path: "../../wit/0.5.0",
        inline: "package nostr-gateway:sdk-jobs;
            world with-background { export nostr-gateway:plugin/background@0.5.0; }",
        world: "nostr-gateway:sdk-jobs/with-background",
        generate_all,
        pub_export_macro: true,
        export_macro_name: "export_background",
        default_bindings_module: "nostr_gateway_plugin::jobs::bindings",
    });
}

/// An event filter with background work: `export_event_filter!(Type, background)`.
pub trait Background: EventFilter {
    /// Runs a job, or with `None` the timer (`timer_s` in the manifest), for up to 30 seconds. It has its
    /// own instances, so pass results to `evaluate` through [`kv`](crate::kv).
    ///
    /// # Errors
    /// Return a message for the plugin's log.
    fn run(&mut self, job: Option<String>) -> Result<(), String>;
}

/// Queues a job, in `evaluate` or `check`. A restart forgets it.
///
/// # Errors
/// Fails if the job is too long or the queue is full. Also fails while the plugin evaluates an event that is already
/// stored, or one that is being sent.
pub fn queue(job: &str) -> Result<(), Error> {
    jobs::queue(job)
}

/// Queues a job, and returns the verdict with which `evaluate` holds the event for it, also across
/// restarts. While events stay undecided, the job is retried with backoff; after a day they are rejected.
#[must_use = "the event waits only if `evaluate` returns this verdict"]
pub fn wait_for(job: &str) -> Verdict {
    jobs::wait_for(job)
}

/// Returns the oldest events that wait for the running job, at most 100.
pub fn waiting() -> Vec<Event> {
    jobs::waiting()
}

/// Accepts a waiting event when the job returns, unless another plugin holds it, too.
///
/// # Errors
/// Fails if the id is not among those of [`waiting`].
pub fn release(id: &str) -> Result<(), Error> {
    jobs::release(id)
}

/// Refuses a waiting event when the job returns. The operator sees the reason.
///
/// # Errors
/// Same as [`release`].
pub fn reject(id: &str, reason: &str) -> Result<(), Error> {
    jobs::reject(id, reason)
}

/// Asks the gateway to fetch and evaluate the events again that this plugin has refused. Only the filter's ids,
/// authors and times count.
///
/// # Errors
/// Fails if the filter is invalid, and outside of [`Background::run`].
pub fn retry_refused(filter: &Filter) -> Result<(), Error> {
    jobs::retry_refused(filter)
}
