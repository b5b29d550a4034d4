//! Compares this machine's clock with the `Date` header of a server that the gateway uses anyway.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::Empty;
use hyper::{Request, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use nostr_gateway_bench::connection::Target;
use nostr_gateway_sys::backoff::Backoff;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use crate::{
    clock::unix_now,
    pipeline::{
        StoreError,
        problems::{Problem, ProblemCode, ProblemSource, known},
    },
};

/// Discovery records are stored in slots of one minute, so with a larger offset no peers are found.
pub const MAX_OFFSET_S: u64 = 60;
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SERVERS: usize = 3;
/// A clock drifts by seconds a day. One that is set counts as a change of the network, and is compared at once.
const CHECK_INTERVAL: Duration = Duration::from_secs(86_400);
/// While the clock is wrong, the interval begins with this, and doubles up to the second.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(20);
const MAX_RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The difference between this machine's clock and that of a server.
#[derive(Debug, Clone)]
pub struct Offset {
    pub server: String,
    /// Positive if this machine is ahead.
    pub ahead_s: i64,
}

impl Offset {
    /// Asks the servers in turn, until one answers.
    pub async fn measure(servers: &[String]) -> Option<Self> {
        for server in servers.iter().take(MAX_SERVERS) {
            if let Ok(Some(remote)) = timeout(SERVER_TIMEOUT, date_of(server)).await {
                let ahead_s = unix_now().cast_signed().saturating_sub_unsigned(remote);
                return Some(Self { server: server.clone(), ahead_s });
            }
        }
        None
    }

    pub const fn seconds(&self) -> u64 {
        self.ahead_s.unsigned_abs()
    }
}

impl std::fmt::Display for Offset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let direction = if self.ahead_s > 0 { "ahead of" } else { "behind" };
        write!(f, "{} s {direction} {}", self.seconds(), self.server)
    }
}

/// Watches the clock of a running gateway. It holds the last offset, if that was too large.
#[derive(Default)]
pub struct ClockMonitor(Mutex<Option<Offset>>);

impl ClockMonitor {
    /// Compares the clock now, daily, and after each change of the network. Runs until it is dropped.
    pub async fn run(self: Arc<Self>, servers: Vec<String>, mut changes: watch::Receiver<()>) {
        let mut backoff = Backoff::new(MIN_RECHECK_INTERVAL, MAX_RECHECK_INTERVAL);
        while !servers.is_empty() {
            let offset = Offset::measure(&servers).await;
            let is_right = offset.as_ref().is_some_and(|offset| offset.seconds() < MAX_OFFSET_S);
            *self.0.lock() = if is_right { None } else { offset };
            let recheck = backoff.next_delay();
            let interval = if is_right { CHECK_INTERVAL } else { recheck };
            tokio::select! {
                () = sleep(interval) => {}
                Ok(()) = changes.changed() => backoff.reset(),
            }
        }
    }
}

impl ProblemSource for ClockMonitor {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problem = self.0.lock().as_ref().map(|offset| {
            let effect =
                format!("the clock is {offset}, so events are refused and peers are not found");
            Problem::new(ProblemCode::ClockWrong, "", effect)
                .remedy("synchronize the clock (NTP), and check it", "doctor")
        });
        known(Vec::from_iter(problem))
    }
}

/// The time of a server in Unix seconds, from the headers of its reply. The status code does not matter.
async fn date_of(url: &str) -> Option<u64> {
    let url = match url.split_once("://")? {
        ("https", rest) => format!("wss://{rest}"),
        (_, rest) => format!("ws://{rest}"),
    };
    let target = Target::resolve(&url, false).await.ok()?;
    let stream = target.connect(None).await.ok()?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    let request = Request::head("/")
        .header(header::HOST, &target.authority)
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .ok()?;
    let answer = async { sender.send_request(request).await.ok() };
    tokio::pin!(answer, connection);
    let answer = tokio::select! {
        answer = &mut answer => answer,
        _ = &mut connection => answer.await,
    }?;
    read(answer.headers().get(header::DATE)?.to_str().ok()?)
}

/// A `Date` header (RFC 9110 §5.6.7) in Unix seconds.
fn read(date: &str) -> Option<u64> {
    let time: SystemTime = httpdate::parse_http_date(date).ok()?;
    time.duration_since(UNIX_EPOCH).ok().map(|since| since.as_secs())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_http_dates_are_read() {
        assert_eq!(super::read("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        assert_eq!(super::read("yesterday"), None);
    }
}
