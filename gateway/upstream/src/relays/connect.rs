//! Gives a part of the gateway a connection: an open one that it may share, a new one, or, if the relay allows
//! too few, its turn.

mod choice;
mod endings;
mod spelling;

use std::{sync::Arc, time::Duration};

use nostr_gateway_sys::tasks::Tasks;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{
    Access, Connection, Purpose, RelayClientError, RemoteLimits, RemoteRelay,
    backoff::{AttemptOutcome, ReconnectBackoff},
    client::{Document, NoticeKind, NoticeReader, RelayClient, read_document},
    limits::Limit,
    link::{Client, Link},
};
use choice::Choice;

/// How long a NIP-11 document is reused, so that a reconnect does not fetch it again.
const DOCUMENT_TTL: Duration = Duration::from_secs(3_600);
/// The same if there was none.
const DOCUMENT_RETRY_AFTER: Duration = Duration::from_secs(600);
/// After HTTP 429 without `Retry-After`. The user's own client shares the relay's limit for this address.
const RATE_LIMIT_DELAY: Duration = Duration::from_secs(60);
/// A visit's connection stays open this long, because a note is often followed by a lookup or another note.
const VISIT_LINGER: Duration = Duration::from_secs(15);
/// Interval between checks for a turn.
const TURN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time for the relay to notice that a connection has ended, before another takes its place.
const RELEASE_DELAY: Duration = Duration::from_millis(250);
/// nostream loses the messages that arrive before it has looked up the rate limit of a new connection.
const NOSTREAM_DELAY: Duration = Duration::from_millis(500);

/// Why there is no connection, and how long none will be tried.
#[derive(Debug, Clone)]
pub struct Unavailable {
    pub error: RelayClientError,
    pub retry_after: Duration,
    /// Failed attempts of all parts since the relay last answered.
    pub failures: u32,
}

/// The connections to one relay, and the attempts to open them.
pub(super) struct Connections {
    state: Mutex<State>,
    /// Held while one is opened, so that others learn from the result.
    opening: tokio::sync::Mutex<()>,
    /// Streams get their turns in the order of this lock.
    stream_queue: tokio::sync::Mutex<()>,
}

struct State {
    links: Vec<Arc<Link>>,
    backoff: ReconnectBackoff,
    /// Why no new connection is opened, and until when.
    not_before: Option<(RelayClientError, Instant)>,
    document: Option<(RemoteLimits, Instant)>,
    /// When it last refused a connection beside open ones.
    turned_away_at: Option<Instant>,
    /// The length of a request during which the last connection ended.
    fatal_request_bytes: Option<usize>,
    /// It has sent a message that is longer than any event that the gateway accepts.
    has_long_messages: bool,
    used_at: Instant,
}

impl Connections {
    pub fn new() -> Self {
        let state = State {
            links: Vec::new(),
            backoff: ReconnectBackoff::default(),
            not_before: None,
            document: None,
            turned_away_at: None,
            fatal_request_bytes: None,
            has_long_messages: false,
            used_at: Instant::now(),
        };
        Self {
            state: Mutex::new(state),
            opening: tokio::sync::Mutex::default(),
            stream_queue: tokio::sync::Mutex::default(),
        }
    }

    pub fn used_at(&self) -> Instant {
        self.state.lock().used_at
    }

    /// Records the first answer on a connection.
    pub fn record_answer(&self) {
        self.state.lock().backoff.reset_failures();
    }

    /// Records that a request of this length was answered, and so does not end connections.
    pub fn record_answered_request(&self, bytes: usize) {
        self.state.lock().fatal_request_bytes.take_if(|fatal| *fatal <= bytes);
    }

    pub fn is_any_open(&self) -> bool {
        self.state.lock().links.iter().any(|link| link.end_reason().is_none())
    }

    /// Whether the last attempt got no answer at all, as happens without a network.
    pub fn is_unreachable(&self) -> bool {
        matches!(
            self.state.lock().not_before,
            Some((RelayClientError::Unreachable(_) | RelayClientError::Slow { .. }, _))
        )
    }

    pub fn network_changed(&self) {
        let mut state = self.state.lock();
        state.links.iter().for_each(|link| link.check_alive());
        state.backoff.reset_failures();
        // What the relay has asked for still holds.
        state.not_before.take_if(|(error, _)| requested_delay(error).is_none());
    }
}

impl State {
    fn drop_ended(&mut self) {
        self.links.retain(|link| link.end_reason().is_none());
    }

    /// Starts the backoff after an attempt or a connection has ended.
    fn back_off(&mut self, error: RelayClientError, outcome: AttemptOutcome) -> Unavailable {
        let retry_after = self.backoff.after(outcome, rand::random());
        self.not_before = Some((error.clone(), Instant::now() + retry_after));
        Unavailable { error, retry_after, failures: self.backoff.failures() }
    }
}

/// How long the relay has asked us to stay away.
fn requested_delay(error: &RelayClientError) -> Option<Duration> {
    match error {
        RelayClientError::Http { retry_after: Some(delay), .. } => Some(*delay),
        RelayClientError::Http { status: 429, .. } => Some(RATE_LIMIT_DELAY),
        _ => None,
    }
}

impl RemoteRelay {
    /// Returns a connection. One that is opened for a stream or a command ends with `tasks`. Waits for a turn
    /// if the relay has no room, except for [`Purpose::Context`].
    ///
    /// # Errors
    /// When none can be opened, or an attempt has failed a short time ago.
    pub async fn connect(
        self: &Arc<Self>,
        access: &Access,
        purpose: Purpose,
        tasks: &Tasks,
    ) -> Result<Connection, Unavailable> {
        self.load_limits().await;
        self.save_limits().await;
        let _place_in_queue = match purpose {
            Purpose::Stream => Some(self.connections.stream_queue.lock().await),
            _ => None,
        };
        loop {
            // Sharing does not wait for an attempt of another part.
            if let Choice::Share(link) = self.choose(access, purpose) {
                return Ok(Connection::shared(self.clone(), link, access, purpose));
            }
            let opening = self.connections.opening.lock().await;
            match self.choose(access, purpose) {
                Choice::Share(_) => continue,
                Choice::Fail(unavailable) => return Err(unavailable),
                Choice::Wait => {
                    drop(opening);
                    sleep(TURN_CHECK_INTERVAL).await;
                    continue;
                }
                Choice::Replace(link) => {
                    link.usage.lock().gave_way_at_limit = self.max_connections();
                    link.close();
                    link.closed().await;
                    sleep(RELEASE_DELAY).await;
                }
                Choice::Open => {}
            }
            let started_at = Instant::now();
            // Boxed, so that a caller does not reserve memory for connecting while it is connected.
            match Box::pin(self.open(access, purpose, tasks)).await {
                Ok(link) => return Ok(self.opened(link)),
                Err(error) if self.learn_from_refused_connection(&error) => {
                    self.save_limits().await;
                }
                Err(error) => return Err(self.failed(error, purpose, started_at.elapsed())),
            }
        }
    }

    /// Whether connections end so often that this is no longer logged.
    pub fn is_flapping(&self) -> bool {
        self.connections.state.lock().backoff.is_flapping()
    }

    async fn open(
        self: &Arc<Self>,
        access: &Access,
        purpose: Purpose,
        tasks: &Tasks,
    ) -> Result<Link, RelayClientError> {
        let mut options = access.options.clone();
        let (known, has_long_messages) = {
            let state = self.connections.state.lock();
            (state.document.clone(), state.has_long_messages)
        };
        if has_long_messages || purpose == Purpose::Command {
            options.allow_long_messages();
        }
        if options.has_throwaway_key {
            options.auth = Some(Arc::new(nostr_sdk::Keys::generate()));
        }

        let (url, dialed) = self.dial(&options).await?;
        let announced = match known {
            Some((limits, expires_at))
                if Instant::now() < expires_at && purpose != Purpose::Command =>
            {
                limits
            }
            _ => {
                let limits = read_document(&url, &options).await;
                self.remember_document(&limits);
                limits
            }
        };
        if announced.software.as_ref().is_some_and(|software| software.contains("nostream")) {
            sleep(NOSTREAM_DELAY).await;
        }
        let notices = self.notice_reader();
        let client = if purpose.is_visit() && !options.has_throwaway_key {
            Client::Pooled(Box::new(self.services.pool.adopt(dialed, notices).await?))
        } else {
            Client::Own(RelayClient::start(dialed, &options, announced.clone(), notices, tasks))
        };
        Ok(Link::new(client, access.clone(), purpose, announced))
    }

    fn remember_document(&self, limits: &RemoteLimits) {
        let is_read = limits.document == Document::Read;
        let expires_at = Instant::now() + if is_read { DOCUMENT_TTL } else { DOCUMENT_RETRY_AFTER };
        self.connections.state.lock().document = Some((limits.clone(), expires_at));
        let has_path = self.url.matches('/').count() > 2;
        self.pacing.set_software(limits.software.as_deref(), has_path);
    }

    fn notice_reader(self: &Arc<Self>) -> NoticeReader {
        let relay = Arc::downgrade(self);
        Arc::new(move |text| {
            relay.upgrade().map_or(NoticeKind::Unclear, |relay| relay.read_notice(text))
        })
    }

    fn opened(self: &Arc<Self>, link: Link) -> Connection {
        let link = Arc::new(link);
        let (count, was_away) = {
            let mut state = self.connections.state.lock();
            state.drop_ended();
            state.links.push(link.clone());
            let was_away = state.not_before.take().is_some();
            (state.links.len(), was_away)
        };
        tracing::debug!(url = &*self.url, purpose = ?link.purpose, count, "connection to a relay opened");

        if self.max_connections().is_some_and(|max| count > max) {
            self.learn("", Limit::Connections, count, Duration::ZERO);
        }
        if was_away && !link.purpose.is_visit() {
            self.allow_probe();
        }
        // A visit that ends each connection must not make its own deliveries due.
        if was_away || count == 1 && !link.purpose.is_visit() {
            self.report_reached();
        }
        if !link.purpose.is_visit() {
            return Connection::owned(self.clone(), link);
        }
        let connection = Connection::shared(self.clone(), link.clone(), &link.access, link.purpose);
        self.services.tasks.spawn("relay visit", self.clone().end_visit(link));
        connection
    }

    /// Closes the connection of a visit when it is no longer used.
    async fn end_visit(self: Arc<Self>, link: Arc<Link>) {
        let idle = async {
            loop {
                match VISIT_LINGER.checked_sub(link.idle_for().unwrap_or_default()) {
                    Some(left) if !left.is_zero() => sleep(left).await,
                    _ => return,
                }
            }
        };
        tokio::select! {
            () = idle => {}
            _ = link.closed() => {}
            () = self.services.tasks.token().cancelled() => {}
        }
        self.release(&link);
        if let Client::Pooled(relay) = &link.client {
            self.services.pool.remove(relay).await;
        }
    }
}
