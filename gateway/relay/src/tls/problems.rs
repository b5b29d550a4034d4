//! The state of the certificate, and the problems that follow from it.

use std::{ops::Range, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, known},
};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;

/// Tools renew a certificate when a third of its lifetime is left. One with less than a sixth was missed.
const LAST_PART: u64 = 6;
const MAX_NOTICE_S: u64 = 14 * 86_400;

/// What is known about TLS. Clones share it.
#[derive(Clone, Default)]
pub struct TlsHealth(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    failure: Option<String>,
    /// Of a certificate from files, in Unix seconds. ACME reports a missed renewal as a failure.
    validity: Option<Range<u64>>,
}

impl TlsHealth {
    /// Returns whether the failure is a new one.
    pub(super) fn set_failure(&self, failure: String) -> bool {
        self.0.lock().failure.replace(failure.clone()) != Some(failure)
    }

    /// Logs a failure once, however long it lasts.
    pub(super) fn fail(&self, failure: String) {
        if self.set_failure(failure.clone()) {
            tracing::error!("{failure}");
        }
    }

    pub(super) fn recover(&self) {
        self.0.lock().failure = None;
    }

    pub(super) fn set_validity(&self, validity: Range<u64>) {
        self.0.lock().validity = Some(validity);
    }
}

impl ProblemSource for TlsHealth {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let state = self.0.lock();
        let failing = state.failure.as_ref().map(|failure| {
            Problem::new(ProblemCode::TlsFailing, "", failure)
                .remedy("correct that, or the settings in [tls]", "config show")
        });
        let expiring = state.validity.as_ref().and_then(|validity| expiring(validity, unix_now()));
        known(failing.into_iter().chain(expiring).collect())
    }
}

fn expiring(validity: &Range<u64>, now: u64) -> Option<Problem> {
    let notice_s = (validity.end.saturating_sub(validity.start) / LAST_PART).min(MAX_NOTICE_S);
    let last_part = validity.end - notice_s..validity.end;
    if !last_part.contains(&now) {
        return None;
    }
    let hours = (validity.end - now).div_ceil(3_600);
    let effect = format!("the certificate expires within {hours} h; then wss:// stops working");
    let problem = Problem::new(ProblemCode::CertificateExpiring, "", effect).since(last_part.start);
    Some(problem.remedy("renew the files of tls.certificate and tls.key", "config show"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_begins_after_the_usual_time_of_renewal() {
        const DAY: u64 = 86_400;
        for (lifetime, first_day) in [(6, 5), (90, 76), (398, 384)] {
            let is_warned = |day: &u64| expiring(&(0..lifetime * DAY), day * DAY).is_some();
            let days = Vec::from_iter((0..400).filter(is_warned));
            assert_eq!(days, Vec::from_iter(first_day..lifetime));
        }
    }
}
