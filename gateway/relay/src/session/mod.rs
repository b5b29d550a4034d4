//! A client's websocket session: reads messages, passes them to the pipeline or the store, and answers.
//!
//! Each session is one task. It keeps reading messages while commits and queries are in progress, because
//! these are futures in its own loop.

mod auth;
mod close;
mod count;
mod negentropy;
mod phone;
mod publish;
mod rate_limits;
mod receive;
mod reconciliation_limits;
mod refusals;
mod requests;
mod room;

use std::{
    collections::{HashMap, VecDeque},
    net::IpAddr,
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use nostr_gateway_pipeline::{
    ClientApp, LogEntry, Origin, Scan, ScanItem, Scope, Seq, SharedViewer, StoreError, Viewer,
    metrics::Metrics, rights::CloseCause,
};
use nostr_gateway_protocol::Prefix;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, Sleep, sleep},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Error, Message,
        protocol::{Role, WebSocketConfig},
    },
};
use tokio_util::sync::WaitForCancellationFuture;

use super::{
    Relay,
    client_stream::ClientStream,
    frame_writer::{ClientGone, FrameWriter},
    metered_stream::Metered,
    rate_limits::{ClientRateLimits, CountPermit},
};
use crate::subscriptions::{DirectWriter, EphemeralPosition, Feed, FeedBatch, Interest, Lagged};
use auth::{Auth, Authenticated};
use close::SessionEnd;
use count::{Counted, Counting};
use negentropy::{Reconciled, Reconciliations};
use publish::Published;

pub(super) use close::Closers;
pub(super) use phone::run_for_owner;
pub use reconciliation_limits::ReconciliationLimits;

/// Events in flight per connection, and their size in bytes. At either limit the session stops reading.
const MAX_IN_FLIGHT: usize = 1_024;
const MAX_BYTES_IN_FLIGHT: usize = 2 << 20;
/// Clients and proxies drop connections that are silent for a minute.
const MAX_PING_INTERVAL_S: u64 = 50;
/// Messages written between two flushes, while more are ready.
const MAX_UNFLUSHED: usize = 128;
/// Log entries per read while a subscription catches up.
const PAGE: usize = 500;

/// The client of a new session, and what it connected to.
pub(super) struct ClientInfo {
    pub connection: u64,
    pub address: IpAddr,
    pub viewer: SharedViewer,
    pub scope: Scope,
    /// The URL names a topic that is not joined, or a private one that the client may not know of.
    pub is_unjoined: bool,
    pub app: ClientApp,
    pub closers: Closers,
    /// Rate limits of this client; `None` for programs on this machine.
    pub rates: Option<Arc<ClientRateLimits>>,
}

/// Serves one connection until the client leaves, misbehaves or may no longer use it, or the gateway stops.
pub(super) async fn run(
    // Boxed to keep the session's future small.
    stream: Box<Metered<ClientStream>>,
    visitor: Box<ClientInfo>,
    relay: Arc<Relay>,
    _permit: Arc<OwnedSemaphorePermit>,
) {
    let mut session = Box::pin(open(stream, visitor, relay)).await;
    let end = session.serve().await;
    Box::pin(session.finish(end)).await;
    tracing::debug!("disconnected");
}

async fn open(
    mut stream: Box<Metered<ClientStream>>,
    visitor: Box<ClientInfo>,
    relay: Arc<Relay>,
) -> Session {
    let ClientInfo { connection, address, viewer, scope, is_unjoined, app, closers, rates } =
        *visitor;
    let mut config = WebSocketConfig::default();
    config.max_message_size = Some(relay.config.max_message_bytes);
    config.max_frame_size = Some(relay.config.max_message_bytes);
    // Every connection keeps this buffer. Busy ones read larger chunks, see `metered_stream`.
    config.read_buffer_size = 512;
    // Only for pongs and close frames; all other frames bypass this buffer.
    config.write_buffer_size = 0;
    config.max_write_buffer_size = 64 * 1024;
    let direct: Option<Box<dyn DirectWriter>> =
        if relay.config.direct_delivery { Some(Box::new(stream.inner().clone())) } else { None };
    let feed = relay.subscriptions.connect(connection, direct);
    let socket = WebSocketStream::from_raw_socket(*stream, Role::Server, Some(config)).await;
    tracing::debug!(%address, role = ?viewer.load().role(), ?scope, "connected");
    let open = Gauges { metrics: relay.metrics.clone(), subscriptions: 0 };
    open.metrics.connections.inc();
    // A silent connection ends after twice the timeout, which is divided into equal intervals.
    let timeout_s = relay.config.idle_timeout_s;
    let intervals = timeout_s.div_ceil(MAX_PING_INTERVAL_S).max(1);
    let idle = Duration::from_millis(timeout_s * 1_000 / intervals);
    let max_wait = Duration::from_secs(relay.config.reader_patience_s);
    Session {
        out: FrameWriter::new(socket, max_wait),
        origin: Origin::Client { connection, address, viewer: viewer.load_full() },
        viewer,
        rates,
        auth: None,
        is_unjoined,
        app,
        scope,
        closers,
        feed,
        open: HashMap::new(),
        pending_scans: VecDeque::new(),
        scanning: None,
        behind: VecDeque::new(),
        catching_up: None,
        counting: None,
        negentropies: None,
        gauges: open,
        bytes_in_flight: 0,
        in_flight: FuturesUnordered::new(),
        generation: 0,
        idle,
        pings: 1,
        max_pings: u16::try_from(2 * intervals).unwrap_or(u16::MAX),
        relay,
    }
}

/// A session. Boxed fields are allocated only when needed, which is never for most connections.
struct Session {
    relay: Arc<Relay>,
    out: FrameWriter,
    origin: Origin,
    /// Read access, shared by all subscriptions.
    viewer: SharedViewer,
    rates: Option<Arc<ClientRateLimits>>,
    auth: Option<Box<Auth>>,
    is_unjoined: bool,
    app: ClientApp,
    scope: Scope,
    closers: Closers,
    feed: Feed,
    open: HashMap<Arc<str>, Subscription>,
    /// Subscriptions whose stored events are not read yet, in the order of their REQs.
    pending_scans: VecDeque<Arc<str>>,
    scanning: Option<Scanning>,
    /// Live subscriptions that must catch up from the log first.
    behind: VecDeque<Lagged>,
    catching_up: Option<(Lagged, BoxFuture<'static, Result<LogPage, StoreError>>)>,
    counting: Option<Box<Counting>>,
    negentropies: Option<Box<Reconciliations>>,
    /// Published events and AUTH events in flight.
    in_flight: FuturesUnordered<BoxFuture<'static, CompletedTask>>,
    bytes_in_flight: usize,
    gauges: Gauges,
    generation: u64,
    idle: Duration,
    /// Ping intervals that began since the client last sent anything.
    pings: u16,
    max_pings: u16,
}

struct Subscription {
    interest: Arc<Interest>,
    generation: u64,
    /// Until it is live for the first time: where the ephemeral events since its REQ begin.
    ephemerals_after: Option<EphemeralPosition>,
    /// Counts this subscription and its filters for the client's address.
    _permits: Option<[CountPermit; 2]>,
}

/// A finished event in flight, which is answered with OK.
enum CompletedTask {
    Published(Published),
    Authenticated(Authenticated),
}

/// A page of the log, and the sequence number up to which it is complete.
struct LogPage {
    entries: Vec<LogEntry>,
    reached: Seq,
}

/// This connection's contribution to the metrics; subtracted when dropped.
struct Gauges {
    metrics: Arc<Metrics>,
    subscriptions: i64,
}

impl Gauges {
    fn subscriptions(&mut self, change: i64) {
        self.subscriptions += change;
        self.metrics.subscriptions.inc_by(change);
    }
}

impl Drop for Gauges {
    fn drop(&mut self) {
        self.metrics.subscriptions.dec_by(self.subscriptions);
        self.metrics.connections.dec();
    }
}

struct Scanning {
    subscription: Arc<str>,
    scan: Scan,
    /// The rights with which it has begun.
    viewer: Arc<Viewer>,
    has_events: bool,
    /// Stored events sent so far.
    found: usize,
}

impl Session {
    async fn serve(&mut self) -> SessionEnd {
        let token = self.viewer.token().clone();
        // Created once, so that waiting does not register them again in every iteration.
        let (stop, idle) = (pin!(token.cancelled()), pin!(sleep(self.idle)));
        let mut waits = SessionTimers { stop, idle };
        let mut unflushed = 0;
        self.note_private_use();
        if self.demands_auth()
            && let Err(end) = Box::pin(self.challenge()).await
        {
            return end;
        }
        loop {
            self.start_next_scan();
            self.start_next_catch_up();
            self.start_next_count();
            self.start_next_reconciliation();
            // Flush only when nothing more is ready, or after `MAX_UNFLUSHED` messages.
            let step = if self.out.is_empty() {
                unflushed = 0;
                self.feed.allow_direct_writes();
                let step = self.step(&mut waits).await;
                if let Some(rest) = self.reclaim_writes()
                    && let Err(gone) = rest.await
                {
                    return gone.into();
                }
                Some(step)
            } else if unflushed >= MAX_UNFLUSHED {
                None
            } else {
                self.step(&mut waits).now_or_never()
            };
            let Some(step) = step else {
                if let Err(gone) = self.out.flush().await {
                    return gone.into();
                }
                continue;
            };

            // Nothing more is served once a right has ended. An event that was stored still gets its OK.
            if let Some(cause) = self.viewer.close_cause()
                && !matches!(step, SessionEvent::Done(_))
            {
                return SessionEnd::Closed(cause);
            }
            let handled = match step {
                SessionEvent::Close(cause) => return SessionEnd::Closed(cause),
                SessionEvent::Stop => return SessionEnd::Stopping,
                SessionEvent::Idle if self.pings == self.max_pings => return SessionEnd::Idle,
                SessionEvent::Idle => {
                    self.pings += 1;
                    self.note_private_use();
                    waits.idle.as_mut().reset(Instant::now() + self.idle);
                    self.out.ping().await.map_err(SessionEnd::from)
                }
                SessionEvent::Received(message) => {
                    self.pings = 0;
                    self.receive(message).await
                }
                SessionEvent::Done(done) => self.done(done).await,
                // Boxed to keep the session's future small.
                SessionEvent::Counted(counted) => Box::pin(self.counted(counted)).await,
                SessionEvent::Reconciled(reconciled) => Box::pin(self.reconciled(reconciled)).await,
                SessionEvent::Scanned(item) => self.scanned(item).await,
                SessionEvent::Logged(entries) => self.logged(entries).await,
                SessionEvent::News(news) => self.news(news).await,
            };
            if let Err(end) = handled {
                return end;
            }
            unflushed += 1;
        }
    }

    /// Stops direct delivery. If it left a frame unfinished, the returned future writes the rest.
    fn reclaim_writes(&mut self) -> Option<BoxFuture<'_, Result<(), ClientGone>>> {
        let unsent = self.feed.reclaim_writes();
        let Self { out, .. } = self;
        (!unsent.is_empty()).then(|| async move { out.finish(&unsent).await }.boxed())
    }

    /// Waits for whatever happens first.
    async fn step(&mut self, waits: &mut SessionTimers<'_, '_>) -> SessionEvent {
        let scanning = async {
            match &mut self.scanning {
                Some(scanning) => scanning.scan.next().await,
                None => std::future::pending().await,
            }
        };
        let logged = async {
            match &mut self.catching_up {
                Some((_, page)) => page.await,
                None => std::future::pending().await,
            }
        };
        let counted = async {
            match &mut self.counting {
                Some(counting) => counting.next().await,
                None => std::future::pending().await,
            }
        };
        let reconciled = async {
            match &mut self.negentropies {
                Some(negentropies) => negentropies.next().await,
                None => std::future::pending().await,
            }
        };
        let room =
            self.in_flight.len() < MAX_IN_FLIGHT && self.bytes_in_flight < MAX_BYTES_IN_FLIGHT;
        // Polled in random order, so that long results and busy feeds do not delay client messages.
        tokio::select! {
            () = &mut waits.stop => SessionEvent::Stop,
            cause = self.closers.next() => SessionEvent::Close(cause),
            Some(done) = self.in_flight.next() => SessionEvent::Done(done),
            entries = logged => SessionEvent::Logged(entries),
            item = scanning => SessionEvent::Scanned(item),
            counted = counted => SessionEvent::Counted(counted),
            reconciled = reconciled => SessionEvent::Reconciled(reconciled),
            news = self.feed.next() => SessionEvent::News(news),
            message = self.out.socket.next(), if room => SessionEvent::Received(message),
            () = &mut waits.idle => SessionEvent::Idle,
        }
    }

    async fn done(&mut self, done: CompletedTask) -> Result<(), SessionEnd> {
        match done {
            CompletedTask::Published(published) => self.published(published).await,
            CompletedTask::Authenticated(authenticated) => {
                Box::pin(self.authenticated(authenticated)).await
            }
        }
    }

    /// Sends an answer. Before one with `auth-required`, the client must get a challenge (NIP-42).
    async fn answer(&mut self, prefix: Option<Prefix>, text: String) -> Result<(), SessionEnd> {
        if prefix == Some(Prefix::AuthRequired) {
            Box::pin(self.challenge()).await?;
        }
        self.send(text).await
    }

    async fn send(&mut self, text: String) -> Result<(), SessionEnd> {
        self.out.text(&text).await.map_err(SessionEnd::from)
    }
}

/// What a session waits for during its whole life.
struct SessionTimers<'w, 't> {
    stop: Pin<&'w mut WaitForCancellationFuture<'t>>,
    /// The next ping. Messages do not delay it, because some get no answer.
    idle: Pin<&'w mut Sleep>,
}

enum SessionEvent {
    Stop,
    Close(CloseCause),
    Idle,
    Received(Option<Result<Message, Error>>),
    Done(CompletedTask),
    Counted(Counted),
    Reconciled(Reconciled),
    Logged(Result<LogPage, StoreError>),
    Scanned(Option<ScanItem>),
    News(FeedBatch),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each connection has this on the heap, and thousands of idle ones are common.
    #[test]
    fn a_session_is_small() {
        fn size<A, B, C, D, F>(_: fn(A, B, C, D) -> F) -> usize {
            size_of::<F>()
        }
        let bytes = size(run);
        assert!(bytes <= 2_176, "{bytes} bytes");
    }
}
