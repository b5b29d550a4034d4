//! Websocket client of one relay.
//!
//! A [`RelayClient`] is a handle; an actor owns the socket. Messages from the relay are limited in size and
//! go into bounded queues. While a queue is full, nothing more is read: a slow reader slows the relay down,
//! and this time does not count towards timeouts. So a task that reads a [`Request`] must not wait for
//! another answer of the same client before it reads on.
//!
//! Events are checked against the filters, but not verified: the pipeline does that.
//!
//! Only short visits use the client of nostr-sdk ([`pool`]). That client drops messages when its reader lags, does
//! not subscribe again after a reconnect within the same second, verifies every event, which the pipeline does
//! anyway, and has no timeout for a lasting subscription that a relay does not answer.

mod acknowledging_stream;
mod actor;
mod auth;
mod connect;
mod count;
mod counting_stream;
mod error;
#[cfg(any(test, fuzz_checks))]
pub mod fuzz;
mod http;
mod message_skipper;
mod negentropy;
mod nip11;
mod notice;
mod options;
pub mod pool;
mod proxy;
mod reader_stalls;
mod request;
mod sanitize;
mod stats;
#[cfg(test)]
pub(super) mod tests;

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nostr_gateway_protocol::{Event, Filter, relay_message};
use nostr_gateway_sys::tasks::Tasks;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, mpsc, oneshot, watch},
    time::timeout,
};
use tokio_tungstenite::tungstenite::Utf8Bytes;
use tokio_util::sync::CancellationToken;

pub use auth::AUTH_DISABLED;
pub use connect::{Dialed, check_websocket};
pub use count::CountAnswer;
pub use error::{NegError, RelayClientError};
pub use negentropy::NegSession;
pub use nip11::{Document, RemoteLimits, read as read_document};
pub use notice::{Notice, NoticeKind, NoticeReader};
pub use options::{RelayClientOptions, Timeouts};
pub use proxy::{ProxyRules, environment as proxy_environment};
pub use request::{Item, Request};
pub use stats::RelayClientStats;

use actor::{ClientActor, Command, Kind, OpenRequest};
use counting_stream::Traffic;
use reader_stalls::Stalls;
use stats::MessageStats;

/// Concurrent subscriptions, for a relay that does not announce a limit.
pub(super) const SUBSCRIPTIONS: usize = 10;
/// The maximum in any case.
const MAX_SUBSCRIPTIONS: usize = 64;
/// Concurrent reconciliations.
const NEG_SESSIONS: usize = 4;
/// Published events without an answer. Further callers wait.
const MAX_UNACKED: usize = 256;
/// Commands in the actor's queue. Further senders wait.
const COMMANDS: usize = 32;
/// Items of one request that wait for its reader.
const ITEMS: usize = 256;
/// Event text that waits for the readers of one client, in bytes; a single event of any size fits.
const MAX_BUFFERED_BYTES: usize = 256 * 1024;
/// Messages up to this size are read from a relay that has longer events than the gateway accepts, so that
/// the pipeline refuses such an event and the next ones arrive. Longer ones are then skipped.
const MAX_LONG_MESSAGE: usize = 16 << 20;

impl RelayClientOptions {
    /// Raises the limit for the relay's messages.
    pub(in crate::relays) fn allow_long_messages(&mut self) {
        self.max_message = self.max_message.max(MAX_LONG_MESSAGE);
    }
}

/// A relay's answer to a published event (NIP-01 OK).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub accepted: bool,
    /// With its prefix; as the relay wrote it, but shortened and printable.
    pub message: String,
}

/// A connection to a relay. Cheap to clone. It ends when it is closed, when its tasks end, and when all its
/// handles, requests and sessions are dropped.
#[derive(Clone)]
pub struct RelayClient(Arc<Inner>);

struct Inner {
    limits: RemoteLimits,
    timeouts: Timeouts,
    commands: mpsc::Sender<Command>,
    shared: Arc<Shared>,
    ended: watch::Receiver<Option<RelayClientError>>,
    subscriptions: Arc<Semaphore>,
    sessions: Arc<Semaphore>,
    publishes: Semaphore,
}

/// State shared by handles, requests and the actor.
struct Shared {
    token: CancellationToken,
    /// Keys of dropped requests and sessions that are to be closed: at most as many as are open.
    dropped: Mutex<Vec<u64>>,
    drops: Notify,
    /// Asks the actor to test the connection.
    pings: Notify,
    /// The key of the next request or session.
    next: AtomicU64,
    /// The relay's last NOTICE, shortened and printable.
    notice: Mutex<Option<Arc<str>>>,
    authenticated: watch::Sender<bool>,
    message_stats: MessageStats,
    traffic: Arc<Traffic>,
    stalls: Stalls,
    /// In bytes, see [`MAX_BUFFERED_BYTES`].
    room: Arc<Semaphore>,
}

impl Shared {
    /// Marks a request or session to be closed.
    fn drop_key(&self, key: u64) {
        self.dropped.lock().push(key);
        self.drops.notify_one();
    }
}

/// Concurrent subscriptions on a connection to a relay with these limits.
fn max_subscriptions(limits: &RemoteLimits) -> usize {
    limits.max_subscriptions.unwrap_or(SUBSCRIPTIONS).min(MAX_SUBSCRIPTIONS)
}

/// The subscription id of a request or session.
fn subscription_id(key: u64) -> String {
    format!("g{key}")
}

/// The key of a subscription id that we created.
fn key_of(subscription: &str) -> Option<u64> {
    let digits = subscription.strip_prefix('g')?;
    // Only exactly as we write it.
    let key = digits.parse().ok()?;
    (subscription_id(key) == subscription).then_some(key)
}

impl RelayClient {
    /// Serves a websocket until it ends, or `tasks` do.
    pub fn start(
        Dialed { url, socket, traffic }: Dialed,
        options: &RelayClientOptions,
        limits: RemoteLimits,
        notices: NoticeReader,
        tasks: &Tasks,
    ) -> Self {
        let shared = Arc::new(Shared {
            token: tasks.token().child_token(),
            dropped: Mutex::default(),
            drops: Notify::new(),
            pings: Notify::new(),
            next: AtomicU64::new(1),
            notice: Mutex::default(),
            authenticated: watch::Sender::new(false),
            message_stats: MessageStats::default(),
            traffic,
            stalls: Stalls::default(),
            room: Arc::new(Semaphore::new(MAX_BUFFERED_BYTES)),
        });
        let (commands, command_receiver) = mpsc::channel(COMMANDS);
        let (end, ended) = watch::channel(None);
        let actor =
            ClientActor::new(&url, socket, options, notices, shared.clone(), command_receiver);
        tasks.spawn("upstream link", actor.run(end));
        Self(Arc::new(Inner {
            timeouts: options.timeouts,
            commands,
            shared,
            ended,
            subscriptions: Arc::new(Semaphore::new(max_subscriptions(&limits))),
            sessions: Arc::new(Semaphore::new(NEG_SESSIONS)),
            publishes: Semaphore::new(MAX_UNACKED),
            limits,
        }))
    }

    pub fn timeouts(&self) -> &Timeouts {
        &self.0.timeouts
    }

    /// Opens a subscription. If too many are open, waits until one is closed, at most as long as for an answer.
    ///
    /// # Errors
    /// When none is closed, the request exceeds the relay's limits, or the connection has ended.
    pub async fn request(&self, filters: &[Filter]) -> Result<Request, RelayClientError> {
        let Inner { limits, timeouts, shared, subscriptions, .. } = &*self.0;
        if let Some(max) = limits.max_filters.filter(|max| filters.len() > *max) {
            return Err(RelayClientError::TooManyFilters { filters: filters.len(), max });
        }
        let key = shared.next.fetch_add(1, Ordering::Relaxed);
        let text = self.fitting(relay_message::req(&subscription_id(key), filters))?;
        let free = timeout(timeouts.answer, subscriptions.clone().acquire_owned()).await;
        let busy = RelayClientError::Busy { what: "subscriptions", max: max_subscriptions(limits) };
        let permit = free.ok().and_then(Result::ok).ok_or_else(|| self.failure(busy))?;
        let (queue, items) = mpsc::channel(ITEMS);
        let request = Request::new(key, items, shared.clone(), permit);
        let kind = Kind::Request { filters: filters.into(), queue, dropped: request.dropped() };
        self.send_command(Command::Open(OpenRequest { key, text, kind })).await?;
        Ok(request)
    }

    /// Publishes an event and waits for the relay's OK. If the relay demands authentication, and that is
    /// allowed, authenticates and sends the event again.
    ///
    /// # Errors
    /// When there is no answer in time, or the connection has ended.
    pub async fn publish(&self, event: &Arc<Event>) -> Result<Ack, RelayClientError> {
        let Inner { timeouts, publishes, .. } = &*self.0;
        // The semaphore is never closed.
        let _permit = publishes.acquire().await;
        let (reply, answer) = oneshot::channel();
        self.send_command(Command::Publish { event: event.clone(), reply }).await?;
        let after = timeouts.answer;
        match self.in_time(after, answer).await {
            Some(Ok(ack)) => Ok(ack),
            Some(Err(_)) => Err(self.closed().await),
            None => Err(RelayClientError::Unanswered(after)),
        }
    }

    /// Waits for an answer of the relay, not counting time in which a slow reader of this link keeps it from
    /// being read. `None` on a timeout.
    pub async fn in_time<T>(&self, after: Duration, what: impl Future<Output = T>) -> Option<T> {
        self.0.shared.stalls.timeout(after, what).await
    }

    /// Total time in which slow readers have kept this link from being read.
    pub fn stalled(&self) -> Duration {
        self.0.shared.stalls.total()
    }

    /// Prepares a reconciliation (NIP-77); its first exchange opens it.
    ///
    /// # Errors
    /// When too many are open for too long, or the connection has ended.
    pub async fn negentropy(&self, filter: &Filter) -> Result<NegSession, RelayClientError> {
        let Inner { timeouts, sessions, .. } = &*self.0;
        let free = timeout(timeouts.answer, sessions.clone().acquire_owned()).await;
        let busy = RelayClientError::Busy { what: "reconciliations", max: NEG_SESSIONS };
        let permit = free.ok().and_then(Result::ok).ok_or_else(|| self.failure(busy))?;
        Ok(NegSession::new(self.clone(), filter.clone(), permit))
    }

    /// Waits until the connection has ended, and returns why.
    pub async fn closed(&self) -> RelayClientError {
        let mut ended = self.0.ended.clone();
        match ended.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or(RelayClientError::ClosedHere),
            // The actor ended without a reason: the gateway is stopping.
            Err(_) => RelayClientError::ClosedHere,
        }
    }

    /// Waits until the gateway has authenticated (NIP-42), which may never happen.
    pub async fn authenticated(&self) {
        let mut authenticated = self.0.shared.authenticated.subscribe();
        // Never fails: `self` holds the sender.
        let _ = authenticated.wait_for(|is_done| *is_done).await;
    }

    pub fn is_authenticated(&self) -> bool {
        *self.0.shared.authenticated.borrow()
    }

    pub fn is_closed(&self) -> bool {
        self.0.commands.is_closed()
    }

    /// Why the connection has ended, if it has, or is about to.
    pub fn end_reason(&self) -> Option<RelayClientError> {
        let is_closed_here = self.0.shared.token.is_cancelled() || self.is_closed();
        self.0.ended.borrow().clone().or(is_closed_here.then_some(RelayClientError::ClosedHere))
    }

    /// Ends the connection within seconds, unless the relay shows a sign of life.
    pub fn ping(&self) {
        self.0.shared.pings.notify_one();
    }

    /// Ends the connection.
    pub fn close(&self) {
        self.0.shared.token.cancel();
    }

    /// The relay's last NOTICE, shortened and printable.
    pub fn last_notice(&self) -> Option<Arc<str>> {
        self.0.shared.notice.lock().clone()
    }

    pub fn stats(&self) -> RelayClientStats {
        self.0.shared.message_stats.stats(&self.0.shared.traffic)
    }

    async fn send_command(&self, command: Command) -> Result<(), RelayClientError> {
        match self.0.commands.send(command).await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.closed().await),
        }
    }

    /// Fails if the text is too long for the relay.
    fn fitting(&self, text: String) -> Result<Utf8Bytes, RelayClientError> {
        match self.0.limits.max_message_length {
            Some(max) if text.len() > max => {
                Err(RelayClientError::TooLong { bytes: text.len(), max })
            }
            _ => Ok(text.into()),
        }
    }

    /// Why the connection has ended, or this error if it has not.
    fn failure(&self, otherwise: RelayClientError) -> RelayClientError {
        self.0.ended.borrow().clone().unwrap_or(otherwise)
    }
}
