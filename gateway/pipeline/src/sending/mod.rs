//! What streams send, and what they still owe.
//!
//! A [`SendingStream`] is saved: when the stream has sent, with which settings, and how far each relay has come. It
//! yields a [`PublishSelection`] for each relay, whose [`choose`](PublishSelection::choose) is the only rule for what
//! is sent. The sender, `where`, previews, limits and restores all call it, so it works without a running stream.

mod kept_back;
mod low_watermark;
mod selection;
mod store;
mod stream;
#[cfg(test)]
mod tests;

pub use kept_back::{KeptBack, KeptBackCause, PluginScopes, Rejected, RejectedDelivery};
pub use low_watermark::LowWatermark;
pub use selection::{Chosen, Exclusion, IN_DOUBT, PublishSelection};
pub use store::{
    Answers, DropCause, DropState, DropSummary, DroppedEvent, LiveProgress, Progress, SendStore,
    SharedProgress,
};
pub use stream::{Moment, Period, PublishCursor, SendRecord, SendSettings, SendingStream};

/// What has become of an event on its way to one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Standing {
    /// It is not meant to go there, for this reason.
    NotSelected(String),
    /// It waits, since this Unix time.
    Owed {
        since: u64,
    },
    Delivered,
    /// It was meant to go there, and is no longer tried.
    Failed(String),
    /// This never counts as delivered.
    #[default]
    Unknown,
}
