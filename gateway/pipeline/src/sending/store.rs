//! What senders save, and what they share with those who ask what is owed.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::EventId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{LowWatermark, PublishCursor, SendingStream};
use crate::{LogEntry, StoreError, StreamRelay};

/// A selected event that is not at its relay, although the cursor passes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DroppedEvent {
    pub url: Arc<str>,
    pub id: EventId,
    /// Unix seconds.
    pub at: u64,
    pub reason: String,
    #[serde(skip)]
    pub cause: DropCause,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DropCause {
    /// The relay has refused it, or it needs the operator's word.
    #[default]
    Failed,
    /// The relay had accepted it, and no longer returns it.
    Lost,
    /// A plugin or the operator has decided against it. That is no problem.
    Withheld,
}

/// What the operator has said about a dropped event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DropState {
    Open,
    Retry,
    Dismissed,
}

/// The open dropped events of one relay, cause and reason.
#[derive(Debug, Clone)]
pub struct DropSummary {
    pub stream: Arc<str>,
    pub events: u64,
    pub oldest: DroppedEvent,
}

/// What has become of the events for one relay since the last save.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    pub dropped: Vec<DroppedEvent>,
    /// The relay has these, so they no longer count as dropped or as removed before they were sent.
    pub accepted: Vec<EventId>,
}

impl Answers {
    pub const fn is_empty(&self) -> bool {
        self.dropped.is_empty() && self.accepted.is_empty()
    }
}

/// How far a running sender has come.
#[derive(Debug, Default)]
pub struct Progress {
    pub watermark: LowWatermark,
    pub unsaved: Answers,
}

pub type SharedProgress = Arc<Mutex<Progress>>;

/// The running senders. They save only every few seconds, and a delivered event must not count as owed until then.
#[derive(Debug, Default)]
pub struct LiveProgress {
    senders: Mutex<HashMap<StreamRelay, Weak<Mutex<Progress>>>>,
    /// Changes when the operator asks to send dropped events again.
    pub retries: watch::Sender<()>,
}

impl LiveProgress {
    /// Shows the progress of a sender, until that is dropped.
    pub fn register(&self, relay: StreamRelay, progress: &SharedProgress) {
        let mut senders = self.senders.lock();
        senders.retain(|_, sender| sender.strong_count() > 0);
        senders.insert(relay, Arc::downgrade(progress));
    }

    pub fn of(&self, relay: &StreamRelay) -> Option<SharedProgress> {
        self.senders.lock().get(relay)?.upgrade()
    }
}

/// The store, as senders use it. Every change is a separate commit, so do not call it for each event.
pub trait SendStore: Send + Sync + 'static {
    fn live_progress(&self) -> &LiveProgress;

    /// Loads all streams that have ever sent.
    fn sending_streams(&self) -> BoxFuture<'_, Result<Vec<SendingStream>, StoreError>>;

    /// Saves their records, and the cursors of new relays. The other cursors belong to their senders.
    fn save_streams(&self, streams: Vec<SendingStream>) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Records that relays may have, or may now get, any event written so far, without a record of that.
    fn expect_unrecorded(&self) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Records which plugins check a stream's events; `None` for all. After a change, what the others have rejected
    /// is kept back.
    fn record_plugin_list(
        &self,
        stream: String,
        plugins: Option<Vec<String>>,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Saves the answers of a relay, in one commit with the cursor that passes them.
    fn save_answers(
        &self,
        of: StreamRelay,
        cursor: Option<PublishCursor>,
        answers: Answers,
    ) -> BoxFuture<'_, Result<(), StoreError>>;

    /// The log entries of an event, oldest first. Empty if it is not stored.
    fn entries_of(&self, id: EventId) -> BoxFuture<'_, Result<Vec<LogEntry>, StoreError>>;

    /// Those of these stored events that are kept back, or that a stream has stopped because they are in doubt.
    fn kept_back_among(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashSet<EventId>, StoreError>>;

    /// The last hundred dropped events of a stream, newest first.
    fn dropped(&self, stream: Arc<str>) -> BoxFuture<'_, Result<Vec<DroppedEvent>, StoreError>>;

    fn dropped_event(
        &self,
        of: StreamRelay,
        id: EventId,
    ) -> BoxFuture<'_, Result<Option<(DroppedEvent, DropState)>, StoreError>>;

    /// The dropped events in this state, oldest first.
    fn dropped_ids(
        &self,
        of: StreamRelay,
        state: DropState,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>>;

    /// The largest first.
    fn drop_summaries(&self) -> BoxFuture<'_, Result<Vec<DropSummary>, StoreError>>;

    /// Gives the open dropped events of a stream and cause another state.
    fn resolve_dropped(
        &self,
        stream: Arc<str>,
        cause: DropCause,
        state: DropState,
    ) -> BoxFuture<'_, Result<(), StoreError>>;
}
