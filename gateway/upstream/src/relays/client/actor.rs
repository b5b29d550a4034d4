//! The actor that owns the websocket of a `RelayClient`.
//!
//! It reads and writes at the same time: if the relay does not read, we must go on reading, or both would
//! wait. It accepts no further commands during a write, and reads nothing while an item waits for its reader.
//! The socket is not split, because a half of it buffers only a single message.

mod delivery;
mod messages;
mod timeouts;

use std::{
    collections::{HashMap, VecDeque},
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures_util::{FutureExt, SinkExt, StreamExt};
use nostr_gateway_protocol::{Event, EventId, Filter, relay_message};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes, error::ProtocolError};
use url::Url;

use super::{
    Ack, CountAnswer, Item, Notice, NoticeReader, RelayClientError, RelayClientOptions, Shared,
    Timeouts,
    auth::{Auth, ResendTarget},
    connect::Socket,
    request::Queued,
    sanitize::sanitize,
    subscription_id,
};
use delivery::{Stalled, waited};

/// Time for the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Messages or commands that are handled before checking for other work.
const MAX_BATCH: usize = 64;
/// Bytes of commands that are combined into one write.
const WRITE_AT_ONCE: usize = 64 * 1024;
/// Published events without a waiting caller are dropped when the number of published events, or their
/// bytes, exceed these limits.
const MAX_ABANDONED: usize = 1_024;
const FORGOTTEN_BYTES: usize = 1 << 20;

/// How long a CLOSE may still turn out to be dropped by a rate limit, and how many are remembered for that.
const CLOSE_IN_DOUBT: Duration = Duration::from_secs(5);
const MAX_CLOSES_IN_DOUBT: usize = 16;

/// A command to the actor.
pub(super) enum Command {
    Open(OpenRequest),
    Send(Utf8Bytes),
    Publish { event: Arc<Event>, reply: oneshot::Sender<Ack> },
}

/// A subscription, count or reconciliation to open.
pub(super) struct OpenRequest {
    pub key: u64,
    pub text: Utf8Bytes,
    pub kind: Kind,
}

pub(super) enum Kind {
    Request { filters: Arc<[Filter]>, queue: mpsc::Sender<Queued>, dropped: Arc<AtomicU64> },
    Count { answer: oneshot::Sender<CountAnswer> },
    Negentropy { answer: mpsc::Sender<NegAnswer> },
}

/// A relay's answer in a reconciliation.
#[derive(Debug)]
pub(super) enum NegAnswer {
    Message(Vec<u8>),
    Refused(String),
    Notice(String),
}

struct Open {
    opening: OpenRequest,
    /// The relay has answered.
    answered: bool,
    /// EOSE was received.
    eose: bool,
    /// A reconciliation got its first answer, so it cannot start over.
    has_progress: bool,
    /// It was sent again after authenticating.
    again: bool,
    /// The first NOTICE before the EOSE.
    notice: Option<Notice>,
    /// When that counts as the answer, if there is no other.
    notice_due: Option<Instant>,
}

impl Open {
    /// Whether it is sent again after an authentication.
    const fn may_repeat(&self) -> bool {
        !self.again && !self.has_progress
    }
}

struct Published {
    event: Arc<Event>,
    replies: Vec<oneshot::Sender<Ack>>,
    again: bool,
}

/// An error ends the connection.
type Step = Result<(), RelayClientError>;

pub(super) struct ClientActor {
    socket: Socket,
    commands: mpsc::Receiver<Command>,
    shared: Arc<Shared>,
    timeouts: Timeouts,
    open: HashMap<u64, Open>,
    published: HashMap<EventId, Published>,
    /// Size of the published events, and the size at which abandoned ones are dropped.
    published_bytes: usize,
    forget_at: usize,
    auth: Auth,
    challenges: u64,
    notices: NoticeReader,
    /// The subscriptions that were closed last, and when.
    closed: VecDeque<(u64, Instant)>,
    /// Those whose CLOSE the relay may have dropped. They would count against its limit for good.
    close_again: Vec<u64>,
    /// Since when a write is in progress.
    writing: Option<Instant>,
    /// An item that is waiting for its reader.
    stalled: Stalled,
    last_read: Instant,
    /// Until when the relay must show a sign of life, after a ping.
    pong_due: Option<Instant>,
    /// All handles are dropped.
    alone: bool,
}

impl ClientActor {
    pub fn new(
        url: &Url,
        socket: Socket,
        options: &RelayClientOptions,
        notices: NoticeReader,
        shared: Arc<Shared>,
        commands: mpsc::Receiver<Command>,
    ) -> Self {
        Self {
            socket,
            commands,
            shared,
            timeouts: options.timeouts,
            open: HashMap::new(),
            published: HashMap::new(),
            published_bytes: 0,
            forget_at: FORGOTTEN_BYTES,
            auth: Auth::new(options.auth.clone(), url),
            challenges: 0,
            notices,
            closed: VecDeque::new(),
            close_again: Vec::new(),
            writing: None,
            stalled: None,
            last_read: Instant::now(),
            pong_due: None,
            alone: false,
        }
    }

    /// Serves the connection until it ends, and reports why.
    pub async fn run(mut self, end: watch::Sender<Option<RelayClientError>>) {
        let why = match self.serve().await {
            Err(why) => why,
            Ok(()) => RelayClientError::ClosedHere,
        };
        // Before the queues are dropped, because a reader whose queue ends asks for the reason.
        let _ = end.send(Some(why));
        let Self { mut socket, commands, open, published, .. } = self;
        drop((commands, open, published));
        let _ = timeout(CLOSE_TIMEOUT, socket.close(None)).await;
    }

    /// Returns `Ok` if the link was closed or is no longer needed.
    async fn serve(&mut self) -> Step {
        loop {
            self.close_dropped()?;
            if self.alone && self.open.is_empty() && self.writing.is_none() {
                return Ok(());
            }
            let deadline = self.next_deadline();
            if deadline <= Instant::now() {
                // Checked here, too, in case other work is always ready.
                self.check_timeouts()?;
            }
            let (write, read) = (self.writing.is_some(), self.stalled.is_none());
            let takes_commands = !write && !self.alone && !self.auth.is_in_flight();
            tokio::select! {
                biased;
                () = self.shared.token.cancelled() => return Ok(()),
                () = self.shared.drops.notified() => {}
                () = self.shared.pings.notified() => self.ping_now()?,
                command = self.commands.recv(), if takes_commands => {
                    self.handle_commands(command)?;
                }
                () = waited(&mut self.stalled), if !read => self.resume_reading(),
                (written, message) = wire(&mut self.socket, write, read) => {
                    if written.map_err(|error| ended(&error))? {
                        self.writing = None;
                    }
                    if let Some(message) = message {
                        self.take_messages(message)?;
                    }
                }
                () = sleep_until(deadline) => {}
            }
        }
    }

    fn handle_commands(&mut self, first: Option<Command>) -> Step {
        let Some(first) = first else {
            self.alone = true;
            return Ok(());
        };
        let mut bytes = self.handle_command(first)?;
        for _ in 1..MAX_BATCH {
            if bytes >= WRITE_AT_ONCE {
                break;
            }
            // Subscriptions dropped before a command are closed before it, or the relay counts both.
            self.close_dropped()?;
            let Ok(next) = self.commands.try_recv() else { break };
            bytes += self.handle_command(next)?;
        }
        Ok(())
    }

    /// Returns how many bytes are to be written.
    fn handle_command(&mut self, command: Command) -> Result<usize, RelayClientError> {
        let text = match command {
            Command::Send(text) => text,
            Command::Open(opening) => {
                for key in std::mem::take(&mut self.close_again) {
                    self.close_subscription(key)?;
                }
                let text = opening.text.clone();
                let open = Open {
                    opening,
                    answered: false,
                    eose: false,
                    has_progress: false,
                    again: false,
                    notice: None,
                    notice_due: None,
                };
                self.open.insert(open.opening.key, open);
                text
            }
            Command::Publish { event, reply } => {
                if self.published.len() > MAX_ABANDONED || self.published_bytes > self.forget_at {
                    self.forget();
                }
                let text = relay_message::publish(&event).into();
                let bytes = &mut self.published_bytes;
                let published = self.published.entry(event.id).or_insert_with(|| {
                    *bytes += event.json().len();
                    Published { event, replies: Vec::new(), again: false }
                });
                // Callers that gave up had no answer: the relay may never have received the event.
                published.replies.retain(|reply| !reply.is_closed());
                let is_asked = !published.replies.is_empty();
                published.replies.push(reply);
                if is_asked {
                    // One answer serves all waiting callers.
                    return Ok(0);
                }
                published.again = false;
                text
            }
        };
        let bytes = text.len();
        self.queue_message(Message::Text(text))?;
        Ok(bytes)
    }

    /// Buffers a message; the loop writes it.
    fn queue_message(&mut self, message: Message) -> Step {
        self.socket.start_send_unpin(message).map_err(|error| ended(&error))?;
        self.writing.get_or_insert_with(Instant::now);
        Ok(())
    }

    /// Closes dropped requests and sessions on the relay.
    fn close_dropped(&mut self) -> Step {
        let dropped = std::mem::take(&mut *self.shared.dropped.lock());
        for key in dropped {
            // Those that the relay has closed are gone already.
            let Some(open) = self.open.remove(&key) else { continue };
            self.auth.forget(ResendTarget::Subscription(key));
            let id = subscription_id(key);
            match open.opening.kind {
                Kind::Request { .. } if open.answered => self.close_subscription(key)?,
                Kind::Request { .. } | Kind::Count { .. } => {
                    self.queue_message(Message::text(relay_message::close(&id)))?
                }
                Kind::Negentropy { .. } => {
                    self.queue_message(Message::text(relay_message::neg_close(&id)))?;
                }
            }
        }
        Ok(())
    }

    /// Closes a subscription that the relay is known to have.
    fn close_subscription(&mut self, key: u64) -> Step {
        self.closed.truncate(MAX_CLOSES_IN_DOUBT - 1);
        self.closed.push_front((key, Instant::now()));
        self.queue_message(Message::text(relay_message::close(&subscription_id(key))))
    }

    /// Repeats the latest CLOSE messages before the next request, because the relay drops messages.
    fn doubt_closes(&mut self) {
        let recent = self.closed.drain(..).filter(|(_, at)| at.elapsed() < CLOSE_IN_DOUBT);
        self.close_again.extend(recent.map(|(key, _)| key));
    }

    fn take_messages(&mut self, first: Option<Result<Message, Error>>) -> Step {
        let mut next = first;
        for round in 1..=MAX_BATCH {
            self.last_read = Instant::now();
            self.pong_due = None;
            self.shared.traffic.is_whole();
            match next {
                Some(Ok(Message::Text(text))) => self.handle_message(&text)?,
                Some(Ok(Message::Close(frame))) => {
                    return Err(RelayClientError::Ended(match frame {
                        Some(frame) if frame.reason.is_empty() => {
                            format!("the relay closed the connection (code {})", frame.code)
                        }
                        Some(frame) => {
                            format!("the relay closed the connection: {}", sanitize(&frame.reason))
                        }
                        None => "the relay closed the connection".to_owned(),
                    }));
                }
                // The library answers pings with the next write or read.
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                Some(Ok(Message::Binary(_))) => self.count(|stats| &stats.malformed)?,
                Some(Err(error)) => return Err(ended(&error)),
                None => {
                    let text = "the relay dropped the connection";
                    return Err(RelayClientError::Ended(text.to_owned()));
                }
            }
            // A message that is read in the last round would be lost.
            if self.stalled.is_some() || round == MAX_BATCH {
                break;
            }
            match self.socket.next().now_or_never() {
                Some(message) => next = message,
                None => break,
            }
        }
        Ok(())
    }

    /// Drops published events without a waiting caller.
    fn forget(&mut self) {
        self.published.retain(|_, p| p.replies.iter().any(|reply| !reply.is_closed()));
        self.published_bytes = self.published.values().map(|p| p.event.json().len()).sum();
        // Events with waiting callers may exceed the limit; this avoids a check with each new event.
        self.forget_at = self.published_bytes + FORGOTTEN_BYTES;
    }

    fn count_useful(&self) {
        self.shared.message_stats.good.fetch_add(1, Ordering::Relaxed);
    }

    fn count(&self, of: impl Fn(&super::MessageStats) -> &AtomicU64) -> Step {
        let message_stats = &self.shared.message_stats;
        match message_stats.count(of(message_stats)) {
            None => Ok(()),
            Some(problem) => Err(RelayClientError::Misbehaved(problem)),
        }
    }
}

/// Result of writing, and the next message.
type Wired = (Result<bool, Error>, Option<Option<Result<Message, Error>>>);

/// Waits until everything is written, or a message arrives, or both, as far as requested.
async fn wire(socket: &mut Socket, write: bool, read: bool) -> Wired {
    poll_fn(|cx| {
        let mut written = Ok(false);
        if write && let Poll::Ready(flushed) = socket.poll_flush_unpin(cx) {
            written = flushed.map(|()| true);
        }
        if read
            && written.is_ok()
            && let Poll::Ready(message) = socket.poll_next_unpin(cx)
        {
            return Poll::Ready((written, Some(message)));
        }
        match written {
            Ok(false) => Poll::Pending,
            written => Poll::Ready((written, None)),
        }
    })
    .await
}

/// Describes what ended the connection, for the operator.
fn ended(error: &Error) -> RelayClientError {
    match error {
        Error::ConnectionClosed | Error::AlreadyClosed => {
            RelayClientError::Ended("the relay closed the connection".to_owned())
        }
        // The relay went away, or the network did.
        Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => {
            RelayClientError::Ended("the connection was reset".to_owned())
        }
        Error::Capacity(error) => RelayClientError::Oversized(error.to_string()),
        Error::Protocol(_) | Error::Utf8(_) => {
            RelayClientError::Misbehaved(sanitize(&error.to_string()))
        }
        // The same inside TLS.
        Error::Io(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
            RelayClientError::Ended("the connection was reset".to_owned())
        }
        Error::Io(error) => RelayClientError::Ended(error.to_string()),
        error => RelayClientError::Ended(sanitize(&error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_cut_connection_is_described_alike_with_and_without_tls() {
        let in_tls = io::Error::new(io::ErrorKind::UnexpectedEof, "no close_notify");
        let plain = Error::Protocol(ProtocolError::ResetWithoutClosingHandshake);
        assert_eq!(ended(&Error::Io(in_tls)), ended(&plain));
    }
}
