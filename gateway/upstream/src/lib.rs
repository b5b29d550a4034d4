//! Exchanges events with other Nostr relays: the `[[upstream]]` streams and the one-time `sync`.
//!
//! [`Streams`] runs a [`Stream`](streams::stream::Stream) for each [`UpstreamConfig`]. A note goes from one relay of a
//! stream to another like this:
//!
//! 1. The [`UpstreamRelay`](receive::UpstreamRelay) of the first relay keeps a connection open, and subscribes.
//!    Its [`Connection`](relays::Connection) checks the note against the filters, but does not verify it.
//!    If the note was published while there was no connection, [`Backfill`](backfill::Backfill) fetches it.
//! 2. An [`IntakeBatch`](receive::intake::IntakeBatch) records its id in [`SeenEvents`](receive::seen::SeenEvents), so that it is
//!    not sent back, and submits it to the pipeline. [`Intake`] limits the bytes in flight over all streams.
//! 3. The [`IntakeResult`](receive::intake::IntakeResult) says whether it must be fetched again.
//!    [`Coverage`](backfill::Coverage) records the spans of time whose events are all committed.
//! 4. The second relay's task in [`publish`] reads the note from the event log. If its
//!    [`PublishSelection`](nostr_gateway_pipeline::sending::PublishSelection) chooses the note, it enters the
//!    `PublishQueue`, which decides when to send it.
//! 5. [`Connection::send`](relays::Connection::send) lets the plugins withhold it ([`EgressPolicy`]), or sends it.
//! 6. The relay's OK becomes a [`SendResult`](relays::SendResult): the note is done, sent again, or dropped.
//!    The saved cursor passes the note only when it and all earlier events are done or dropped.
//!
//! [`context`] brings the profiles, parents and answers of the notes.
//! [`follow`] chooses the relays of a stream that follows people. [`one_time_sync`] uses the same intake, but
//! saves no progress. All of them, the owners' outbox and the [`MailConnector`] reach relays only through [`relays`].

mod backfill;
pub mod config;
mod context;
pub mod follow;
mod mail;
pub mod one_time_sync;
mod publish;
mod receive;
pub mod relays;
mod streams;
#[cfg(test)]
mod tests;

pub use config::UpstreamConfig;
pub use follow::{Exception, FollowStatus};
pub use mail::MailConnector;
pub use publish::{
    OwedEntry, OwedPages, PublishState, RelayAccount, SavedStreams, outcomes as publish_outcomes,
};
pub use receive::intake::Intake;
pub use relays::{EgressPolicy, RelayClientOptions, Relays, key::load_or_create as own_key};
pub use streams::{
    Applied, StartStreams, StreamError, StreamReport, StreamState, Streams,
    progress::FetchProgress,
    relay_status::RelayState,
    stream::{ConfiguredRelayStatus, StreamSetup, StreamStatus},
};
// The helpers that are shared with the scenarios expect these in the crate root.
#[cfg(test)]
use tests::{events, free_port};

#[cfg(any(test, fuzz_checks))]
nostr_gateway_protocol::parsers! {
    relay_address: crate::relays::fuzz::relay_address,
    relay_document: crate::relays::fuzz::relay_document,
}
