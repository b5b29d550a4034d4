//! Fetches stored events from a relay, and submits them as they come.

use nostr_gateway_protocol::{Event, Filter};

use crate::{
    receive::intake::IntakeBatch,
    relays::{Answer, Connection, Fetch, Fetched, RelayClientError},
};

/// Variants of a filter in a request that checks a result.
const MAX_PROBES: usize = 10;
/// The same at a secondary relay, where filters are counted.
const MAX_SECONDARY_PROBES: usize = 2;

/// How a relay answered a query.
#[derive(Debug)]
pub(crate) struct Reply {
    pub answer: Answer,
    pub mismatched: u64,
}

/// How many variants of this filter are sent in one request.
pub(super) fn filters_per_request(client: &Connection, filter: &Filter) -> usize {
    let max = if client.is_secondary() { MAX_SECONDARY_PROBES } else { MAX_PROBES };
    client.limits().variants_per_request(filter).min(max)
}

/// Submits the events that `takes` accepts with this mark. An event may come more than once.
pub(crate) async fn query(
    mut fetch: Fetch<'_>,
    intake_batch: &mut IntakeBatch<'_>,
    mark: u64,
    mut takes: impl FnMut(&Event) -> bool,
) -> Result<Reply, RelayClientError> {
    intake_batch.make_room().await;
    loop {
        match intake_batch.drain_while(fetch.next()).await? {
            Fetched::Event(event) if takes(&event) => intake_batch.send(event, mark).await,
            Fetched::Event(_) => {}
            Fetched::End(answer) => return Ok(Reply { answer, mismatched: fetch.mismatched() }),
        }
    }
}
