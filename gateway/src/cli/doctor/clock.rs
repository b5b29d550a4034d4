//! Compares this machine's clock with the `Date` header of a server that the gateway uses anyway.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use crate::{
    cli::bench::connection::Target,
    clock::unix_now,
    gossip::doctor::{CheckResult, CheckStatus},
};

pub(super) const WHAT: &str = "clock";

/// Timeout per server, and maximum number of servers.
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
const SERVERS: usize = 3;

/// Offset in seconds that is tolerated. A `Date` has a resolution of one second.
const WARN_OFFSET_S: u64 = 5;
/// Discovery records are stored in slots of one minute, so with a larger offset no peers are found.
const FAIL_OFFSET_S: u64 = 60;

/// Uses the first server that answers.
pub(super) async fn check(servers: &[String]) -> CheckResult {
    if servers.is_empty() {
        let found = "no server to compare with (endpoint.iroh_relays, endpoint.pkarr_relay)";
        return CheckResult::new(WHAT, CheckStatus::NotChecked, found);
    }
    for server in servers.iter().take(SERVERS) {
        if let Ok(Some(theirs)) = timeout(SERVER_TIMEOUT, date_of(server)).await {
            return to_check_result(unix_now(), theirs, server);
        }
    }
    CheckResult::new(WHAT, CheckStatus::NotChecked, "no iroh relay or pkarr relay answers")
}

fn to_check_result(ours: u64, theirs: u64, server: &str) -> CheckResult {
    let off = ours.abs_diff(theirs);
    let direction = if ours > theirs { "ahead of" } else { "behind" };
    let found = match off {
        0..=WARN_OFFSET_S => format!("matches {server}"),
        _ => format!("{off} s {direction} {server}"),
    };
    let advice =
        "synchronize the clock (NTP); otherwise events are refused and peers are not found";
    match off {
        0..=WARN_OFFSET_S => CheckResult::new(WHAT, CheckStatus::Ok, found),
        _ if off < FAIL_OFFSET_S => {
            CheckResult::new(WHAT, CheckStatus::Warning, found).advise(advice)
        }
        _ => CheckResult::new(WHAT, CheckStatus::Failed, found).advise(advice),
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
    use super::*;

    #[test]
    fn the_verdict_depends_on_the_offset() {
        let verdict = |ours, theirs| to_check_result(ours, theirs, "x").verdict;
        assert_eq!(verdict(100, 104), CheckStatus::Ok);
        assert_eq!(verdict(130, 100), CheckStatus::Warning);
        assert_eq!(verdict(100, 160), CheckStatus::Failed);
        assert!(to_check_result(100, 200, "x").found.contains("100 s behind"));
        assert!(to_check_result(200, 100, "x").found.contains("100 s ahead of"));
        assert_eq!(read("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        assert_eq!(read("yesterday"), None);
    }
}
