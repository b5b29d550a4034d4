//! Checks this machine's clock, also while no gateway is running.

use crate::{
    gossip::doctor::{CheckResult, CheckStatus},
    problems::clock::{MAX_OFFSET_S, Offset},
};

pub(super) const WHAT: &str = "clock";

/// Offset in seconds that is tolerated. A `Date` has a resolution of one second.
const WARN_OFFSET_S: u64 = 5;

pub(super) async fn check(servers: &[String]) -> CheckResult {
    if servers.is_empty() {
        let found = "no server to compare with (endpoint.iroh_relays, endpoint.pkarr_relay)";
        return CheckResult::new(WHAT, CheckStatus::NotChecked, found);
    }
    match Offset::measure(servers).await {
        Some(offset) => to_check_result(&offset),
        None => {
            CheckResult::new(WHAT, CheckStatus::NotChecked, "no iroh relay or pkarr relay answers")
        }
    }
}

fn to_check_result(offset: &Offset) -> CheckResult {
    let verdict = match offset.seconds() {
        0..=WARN_OFFSET_S => {
            return CheckResult::new(WHAT, CheckStatus::Ok, format!("matches {}", offset.server));
        }
        MAX_OFFSET_S.. => CheckStatus::Failed,
        _ => CheckStatus::Warning,
    };
    CheckResult::new(WHAT, verdict, offset.to_string())
        .advise("synchronize the clock (NTP); otherwise events are refused and peers are not found")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_depends_on_the_offset() {
        let result = |ahead_s| to_check_result(&Offset { server: "x".to_owned(), ahead_s });
        assert_eq!(result(-4).verdict, CheckStatus::Ok);
        assert_eq!(result(30).verdict, CheckStatus::Warning);
        assert_eq!(result(-60).verdict, CheckStatus::Failed);
        assert!(result(-100).found.contains("100 s behind"));
        assert!(result(100).found.contains("100 s ahead of"));
    }
}
