//! Requests stored events from a relay and submits them, within the relay's limits on size and rate.

use std::time::Duration;

use nostr_gateway_protocol::{Event, Filter};
use nostr_gateway_sys::backoff::doubled;
use tokio::time::{Instant, sleep};

use super::BackfillError;
use crate::{
    client::{Item, RelayClient},
    intake::IntakeBatch,
    relay_query,
};

/// Filters per request, unless the relay announces fewer.
const MAX_FILTERS: usize = 10;
/// Backoff when the relay is rate-limiting.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(32);
const MAX_RETRIES: u32 = 8;
/// Total time that a relay may take for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// What bounds, a limit and a list of kinds add to a filter, in bytes.
const PROBE_BYTES: usize = 150;

/// How a relay answered a query.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    /// The relay announced that it has no more events (NIP-67).
    pub is_complete: bool,
    /// Why there was no EOSE: the relay fell silent, took too long, or sent far more than was requested.
    pub problem: Option<&'static str>,
    pub mismatched: u64,
}

/// How many variants of this filter fit into one request.
pub(super) fn filters_per_request(client: &RelayClient, filter: &Filter) -> usize {
    let length = relay_query::length(filter).saturating_add(PROBE_BYTES);
    (client.limits().filter_bytes() / length).clamp(1, max_filters(client))
}

fn max_filters(client: &RelayClient) -> usize {
    client.limits().max_filters.unwrap_or(MAX_FILTERS).clamp(1, MAX_FILTERS)
}

/// Whether a refusal is about the rate. Some relays put other words before the prefix of NIP-01.
pub(crate) fn is_rate_limit(why: &str) -> bool {
    why.contains("rate-limited")
}

/// Sends filters in as few requests as possible, and submits the events that `takes` accepts with this mark.
/// An event may come more than once. Filters that the relay forbids are left out, unless it forbids all.
pub(crate) async fn query(
    client: &RelayClient,
    intake_batch: &mut IntakeBatch<'_>,
    mark: u64,
    filters: &[Filter],
    mut takes: impl FnMut(&Event) -> bool,
) -> Result<Reply, BackfillError> {
    let (mut remaining, mut max) = (filters, max_filters(client));
    let (mut total, mut retries, mut forbidden) = (Reply::default(), 0, 0);
    while !remaining.is_empty() {
        let count = fitting_count(remaining, client.limits().filter_bytes()).min(max);
        match request(client, intake_batch, mark, &remaining[..count], &mut takes).await {
            Ok(reply) => {
                total.is_complete = reply.is_complete && count == filters.len();
                total.problem = total.problem.or(reply.problem);
                total.mismatched += reply.mismatched;
            }
            Err(BackfillError::Refused(why)) if is_rate_limit(&why) => {
                if retries == MAX_RETRIES {
                    return Err(BackfillError::Refused(why));
                }
                intake_batch.drain_while(sleep(doubled(MIN_BACKOFF, retries, MAX_BACKOFF))).await;
                retries += 1;
                continue;
            }
            // The relay may have a limit on filters that it does not announce.
            Err(BackfillError::Refused(_)) if count > 1 => {
                max = 1;
                continue;
            }
            Err(BackfillError::Refused(why))
                if forbidden + 1 < filters.len() && !why.starts_with("error:") =>
            {
                forbidden += 1;
            }
            Err(error) => return Err(error),
        }
        (remaining, retries) = (&remaining[count..], 0);
    }
    Ok(total)
}

/// How many of the first filters fit into a message; at least one.
fn fitting_count(filters: &[Filter], max_bytes: usize) -> usize {
    let mut bytes = 0_usize;
    let fitting = filters.iter().take(MAX_FILTERS).take_while(|filter| {
        bytes = bytes.saturating_add(relay_query::length(filter)).saturating_add(1);
        bytes <= max_bytes
    });
    fitting.count().max(1)
}

async fn request(
    client: &RelayClient,
    intake_batch: &mut IntakeBatch<'_>,
    mark: u64,
    filters: &[Filter],
    takes: &mut impl FnMut(&Event) -> bool,
) -> Result<Reply, BackfillError> {
    let timeout = client.timeouts().answer;
    let limit: u64 = filters.iter().filter_map(|filter| filter.limit).sum();
    let max = limit.saturating_mul(2).saturating_add(100);
    // A request for ids needs no EOSE once all of them have come.
    let ids: Option<u64> =
        filters.iter().map(|filter| filter.ids.as_ref().map(|ids| ids.len() as u64)).sum();
    let mut request = intake_batch.drain_while(client.request(filters)).await?;
    let (mut count, mut waited, mut is_complete) = (0_u64, Duration::ZERO, false);
    let problem = loop {
        let (started_at, stalled) = (Instant::now(), client.stalled());
        let item = match intake_batch.drain_while(client.in_time(timeout, request.next())).await {
            Some(Some(item)) => item,
            Some(None) => return Err(client.closed().await.into()),
            None if count == 0 && request.mismatched() == 0 => {
                return Err(BackfillError::Silent(timeout));
            }
            None => break Some("it sends no EOSE after the stored events"),
        };
        // Counts only time taken by the relay, not time in which events wait for the pipeline.
        waited += started_at.elapsed().saturating_sub(client.stalled() - stalled);
        match item {
            Item::Event(event) => {
                count += 1;
                if takes(&event) {
                    intake_batch.send(event, mark).await;
                }
                if Some(count) == ids {
                    break None;
                }
                if count >= max {
                    break Some("it sends more events than requested, without an end");
                }
            }
            Item::Eose { complete } => {
                is_complete = complete;
                break None;
            }
            Item::Closed(reason) => return Err(BackfillError::Refused(reason)),
        }
        if waited > REQUEST_TIMEOUT {
            break Some("it takes minutes to send a page");
        }
        if request.mismatched() > max {
            break Some("it sends events that do not match the filter");
        }
    };
    Ok(Reply { is_complete, problem, mismatched: request.mismatched() })
}
