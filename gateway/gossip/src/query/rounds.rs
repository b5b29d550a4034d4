//! Decides when a neighbor is asked for the events of followed authors: regularly, and when the follows change.

use std::time::Duration;

use nostr_gateway_sys::backoff::Backoff;
use tokio::time::{sleep, timeout};

use super::{
    follows::{Asked, MAX_IDS_AT_FIRST, MAX_IDS_PER_ROUND, RETRY_INTERVAL, round},
    members::{Members, RoundState},
    requester::Neighbor,
};

/// Half of the promised ten minutes, so that one round may fail.
const ROUND_INTERVAL: Duration = Duration::from_secs(300);
/// Time between two rounds while the follows keep changing.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Delays after a failure. The longest is long, because each attempt sends the whole list.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(3_600);

pub(super) async fn run(neighbor: &Neighbor, members: &Members) {
    let mut changes = neighbor.requester.wanted.subscribe();
    let mut asked = Asked::default();
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    let mut quota = MAX_IDS_AT_FIRST;
    loop {
        while !neighbor.may_ask() {
            members.record_round(neighbor.peer, RoundState::Failed);
            sleep(RETRY_INTERVAL).await;
        }
        let wanted = changes.borrow_and_update().clone();
        let version = wanted.version();
        members.record_round(neighbor.peer, RoundState::Pending);
        let result = round(neighbor, &wanted, 0, Some(&changes), &mut asked, &mut quota).await;
        drop(wanted);
        let state = match result {
            Ok(true) => RoundState::Answered { version },
            Ok(false) => RoundState::Pending,
            Err(_) => RoundState::Failed,
        };
        members.record_round(neighbor.peer, state);
        quota = (quota + MAX_IDS_PER_ROUND).min(MAX_IDS_AT_FIRST);
        if let Err(error) = result {
            neighbor.report(&error);
            // The neighbor has moved past the page that failed.
            asked = Asked::default();
            let requested = changes.wait_for(|wanted| wanted.requested > version);
            let _ = timeout(backoff.next_delay(), requested).await;
        } else {
            backoff.reset();
            sleep(MIN_ROUND_INTERVAL).await;
            // The sender lives as long as the requester.
            let _ = timeout(ROUND_INTERVAL, changes.changed()).await;
        }
    }
}
