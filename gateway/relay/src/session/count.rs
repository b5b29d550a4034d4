//! COUNT requests (NIP-45). A connection runs one at a time, beside its other queries, and queues the rest.

use std::{collections::VecDeque, sync::Arc};

use nostr_gateway_pipeline::{Count, QueryVerb, StoreError};
use nostr_gateway_protocol::{Filter, Prefix, Reason, client_message};
use nostr_gateway_sys::tasks::{self, OwnedTask};

use super::{Session, SessionEnd};
use crate::rate_limits::LongQuery;

/// Unanswered COUNT requests of a connection.
#[derive(Default)]
pub(super) struct Counting {
    pending: VecDeque<PendingCount>,
    /// A separate task: others wait for it, so it must finish even while the client does not read.
    running: Option<(Arc<str>, OwnedTask<Answer>)>,
    /// Of the running request.
    refusal_if_empty: Option<Reason>,
}

/// A queued COUNT request.
struct PendingCount {
    id: Arc<str>,
    filters: Vec<Filter>,
    /// Its permit among the long queries of the address; `None` for programs on this machine.
    query: Option<LongQuery>,
    refusal_if_empty: Option<Reason>,
}

type Answer = Result<Count, StoreError>;

/// The result of a COUNT request.
pub(super) struct Counted {
    id: Arc<str>,
    /// `None` if the query panicked.
    result: Option<Answer>,
}

impl Counting {
    /// Waits for the running query. Cancel safe.
    pub async fn next(&mut self) -> Counted {
        match &mut self.running {
            Some((id, running)) => {
                let (result, id) = (running.await, id.clone());
                self.running = None;
                Counted { id, result }
            }
            None => std::future::pending().await,
        }
    }
}

impl Session {
    /// Queues a COUNT request. Its id is independent of those of REQ.
    pub(super) async fn count(
        &mut self,
        id: Arc<str>,
        mut filters: Vec<Filter>,
    ) -> Result<(), SessionEnd> {
        let refusal = self.check_query(QueryVerb::Count, &mut filters).await;
        if let Some(reason) = refusal.or_else(|| self.refusal_to_count(&filters)) {
            // NIP-45 answers a refused COUNT with CLOSED.
            return self.answer(Some(reason.prefix), client_message::closed(&id, &reason)).await;
        }
        let query = match self.rates.as_ref().map(|rates| rates.long_query()) {
            Some(Err(limited)) => {
                let reason = self.refuse_or_close(limited)?;
                return self.send(client_message::closed(&id, &reason)).await;
            }
            Some(Ok(query)) => Some(query),
            None => None,
        };
        if filters.iter().any(|filter| self.needs_auth_for(filter)) {
            self.challenge().await?;
        }
        let of_personal = self.refusal_of_personal(&filters).await.flatten();
        let refusal_if_empty = self.refusal_if_empty(&filters).or(of_personal);
        let pending = PendingCount { refusal_if_empty, id, filters, query };
        self.counting.get_or_insert_default().pending.push_back(pending);
        Ok(())
    }

    fn refusal_to_count(&self, filters: &[Filter]) -> Option<Reason> {
        let pending = self.counting.as_ref().map(|counting| &counting.pending);
        let max = self.relay.config.max_subscriptions;
        if pending.is_some_and(|pending| pending.len() >= max) {
            let text = format!(
                "more than {max} counts at once (relay.max_subscriptions); wait for their answers"
            );
            return Some(Reason::new(Prefix::RateLimited, text));
        }
        let pending = pending.into_iter().flatten().flat_map(|one| &one.filters);
        let (max, setting) = self.max_filter_values();
        let values: usize = pending.chain(filters).map(Filter::values).sum();
        (values > max).then(|| {
            let text = format!(
                "more than {max} ids, authors, kinds and tag values in all counts ({setting})"
            );
            Reason::new(Prefix::RateLimited, text)
        })
    }

    pub(super) fn start_next_count(&mut self) {
        let Some(counting) = &mut self.counting else { return };
        if counting.running.is_some() {
            return;
        }
        let Some(PendingCount { id, mut filters, query, refusal_if_empty }) =
            counting.pending.pop_front()
        else {
            self.counting = None;
            return;
        };
        let (reader, scope) = (self.relay.reader.clone(), self.scope.clone());
        let viewer = self.viewer.load_full();
        // A count ignores limits (NIP-45).
        filters.iter_mut().for_each(|filter| filter.limit = None);
        let unstored = self.relay.rooms.take_state(&scope, &mut filters).len() as u64;
        let running = tasks::spawn_owned("count", async move {
            let _turn = match &query {
                Some(query) => query.turn().await,
                None => None,
            };
            let mut counted = reader.count(filters, scope, viewer).await?;
            if unstored > 0 {
                counted.count += unstored;
                counted.hll = None;
            }
            Ok(counted)
        });
        counting.running = Some((id, running));
        counting.refusal_if_empty = refusal_if_empty;
    }

    pub(super) async fn counted(&mut self, counted: Counted) -> Result<(), SessionEnd> {
        let Counted { id, result } = counted;
        let refusal = self.counting.as_mut().and_then(|counting| counting.refusal_if_empty.take());
        let answer = match result {
            Some(Ok(Count { count: 0, .. })) if let Some(reason) = &refusal => {
                return self.answer(Some(reason.prefix), client_message::closed(&id, reason)).await;
            }
            Some(Ok(Count { count, approximate, hll })) => {
                client_message::count(&id, count, approximate, hll.as_ref())
            }
            Some(Err(error)) => {
                tracing::error!(%error, "a count failed");
                client_message::closed(&id, &failed())
            }
            None => client_message::closed(&id, &failed()),
        };
        self.send(answer).await
    }
}

fn failed() -> Reason {
    Reason::error("the query could not be answered")
}
