//! Answers reconciliations of clients and other relays (NIP-77). The client is the initiator.
//!
//! Sorting and comparing runs on blocking threads, one message at a time per connection.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::QueryVerb;
use nostr_gateway_protocol::{EventId, Filter, Prefix, Reason, client_message, id_set::IdSet};
use nostr_gateway_sys::tasks::{self, OwnedTask};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{Session, SessionEnd, reconciliation_limits::IdPermit};
use crate::rate_limits::LongQuery;

/// Open reconciliations per connection.
const MAX_OPEN: usize = 5;
/// Maximum size of a response, in bytes; twice that in hexadecimal.
const MAX_RESPONSE: usize = 128 * 1024;
/// How long to wait for the client's next message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// The reconciliations of a connection.
#[derive(Default)]
pub(super) struct Reconciliations {
    open: HashMap<Arc<str>, State>,
    /// Those with a message to answer, in order.
    pending: VecDeque<Arc<str>>,
    /// A separate task: it must finish while the client does not read, because others wait for its permits.
    running: Option<(Arc<str>, OwnedTask<Answer>)>,
}

enum State {
    /// NEG-OPEN was received.
    Opened {
        filters: Vec<Filter>,
        message: Vec<u8>,
        /// Its permit among the long queries of the address.
        query: Option<LongQuery>,
    },
    /// NEG-MSG was received.
    Continued {
        set: Arc<ReconciliationSet>,
        message: Vec<u8>,
    },
    Running,
    /// The response was sent; the client must continue before `until`.
    Answered {
        set: Arc<ReconciliationSet>,
        until: Instant,
    },
}

/// Ids of the matching stored events.
pub(super) struct ReconciliationSet {
    ids: IdSet,
    _room: IdPermit,
}

/// The set and the response, or why the reconciliation ends.
type Answer = Result<(Arc<ReconciliationSet>, Vec<u8>), Reason>;

/// What happened in a reconciliation.
pub(super) enum Reconciled {
    Answer(Arc<str>, Answer),
    /// The client did not continue in time.
    Expired(Arc<str>),
}

impl Reconciliations {
    /// Waits for the next response, or until a client is late. Cancel safe.
    pub async fn next(&mut self) -> Reconciled {
        let latest = self.open.iter().filter_map(|(id, state)| match state {
            State::Answered { until, .. } => Some((*until, id)),
            _ => None,
        });
        let latest = latest.min().map(|(until, id)| (until, id.clone()));
        let expired = async {
            match latest {
                Some((until, id)) => {
                    sleep_until(until).await;
                    id
                }
                None => std::future::pending().await,
            }
        };
        let answered = async {
            match &mut self.running {
                Some((id, running)) => (id.clone(), running.await.unwrap_or_else(|| Err(failed()))),
                None => std::future::pending().await,
            }
        };
        let (id, answer) = tokio::select! {
            answered = answered => answered,
            id = expired => return Reconciled::Expired(id),
        };
        self.running = None;
        Reconciled::Answer(id, answer)
    }

    fn forget(&mut self, id: &Arc<str>) {
        self.open.remove(id);
        self.pending.retain(|pending_id| pending_id != id);
        if self.running.as_ref().is_some_and(|(running, _)| running == id) {
            self.running = None;
        }
    }
}

impl Session {
    /// Handles NEG-OPEN. An open reconciliation with the same id is replaced. The ids of subscriptions are
    /// independent of these.
    pub(super) async fn open_negentropy(
        &mut self,
        id: Arc<str>,
        mut filters: Vec<Filter>,
        message: Vec<u8>,
    ) -> Result<(), SessionEnd> {
        self.close_negentropy(&id);
        let refusal = self.check_query(QueryVerb::NegOpen, &mut filters).await;
        if let Some(reason) = refusal.or_else(|| self.refusal_to_reconcile(&filters)) {
            return self.answer(Some(reason.prefix), client_message::neg_error(&id, &reason)).await;
        }
        let query = match self.rates.as_ref().map(|rates| rates.long_query()) {
            Some(Err(limited)) => {
                let reason = self.refuse_or_close(limited)?;
                return self.send(client_message::neg_error(&id, &reason)).await;
            }
            Some(Ok(query)) => Some(query),
            None => None,
        };
        if filters.iter().any(|filter| self.needs_auth_for(filter)) {
            self.challenge().await?;
        }
        let negentropies = self.negentropies.get_or_insert_default();
        negentropies.open.insert(id.clone(), State::Opened { filters, message, query });
        negentropies.pending.push_back(id);
        Ok(())
    }

    fn refusal_to_reconcile(&self, filters: &[Filter]) -> Option<Reason> {
        let open = self.negentropies.as_ref().map_or(0, |negentropies| negentropies.open.len());
        if open >= MAX_OPEN {
            let text = format!("more than {MAX_OPEN} reconciliations at once; close one first");
            return Some(Reason::new(Prefix::RateLimited, text));
        }
        let values: usize = filters.iter().map(Filter::values).sum();
        let (max, setting) = self.max_filter_values();
        (values > max).then(|| {
            let text = format!("more than {max} ids, authors, kinds and tag values ({setting})");
            Reason::new(Prefix::RateLimited, text)
        })
    }

    /// Handles NEG-MSG.
    pub(super) async fn continue_negentropy(
        &mut self,
        id: Arc<str>,
        message: Vec<u8>,
    ) -> Result<(), SessionEnd> {
        let negentropies = self.negentropies.as_mut();
        let Some(negentropies) = negentropies.filter(|all| all.open.contains_key(&id)) else {
            let why = "closed: unknown subscription id; start with NEG-OPEN";
            return self.send(client_message::neg_error(&id, &why)).await;
        };
        // A client that sends a message before the last one was answered ends the reconciliation.
        let Some(State::Answered { set, .. }) = negentropies.open.remove(&id) else {
            self.close_negentropy(&id);
            let reason = Reason::invalid("NEG-MSG before the last one was answered");
            return self.send(client_message::neg_error(&id, &reason)).await;
        };
        negentropies.open.insert(id.clone(), State::Continued { set, message });
        negentropies.pending.push_back(id);
        Ok(())
    }

    /// Handles NEG-CLOSE.
    pub(super) fn close_negentropy(&mut self, id: &Arc<str>) {
        let Some(negentropies) = &mut self.negentropies else { return };
        negentropies.forget(id);
        if negentropies.open.is_empty() {
            self.negentropies = None;
        }
    }

    pub(super) fn start_next_reconciliation(&mut self) {
        let Some(negentropies) = &mut self.negentropies else { return };
        if negentropies.running.is_some() {
            return;
        }
        let Some(id) = negentropies.pending.pop_front() else { return };
        let Some(state) = negentropies.open.get_mut(&id) else { return };
        let turns = self.relay.syncs.turns.clone();
        let running = match std::mem::replace(state, State::Running) {
            State::Opened { filters, message, query } => {
                let (reader, scope) = (self.relay.reader.clone(), self.scope.clone());
                let viewer = self.viewer.load_full();
                let capacity = self.relay.syncs.capacity_for(self.rates.as_deref());
                let max = self.relay.syncs.max;
                tasks::spawn_owned("reconciliation", async move {
                    let limit = |filter: &Filter| {
                        filter.limit.map_or(max, |limit| usize::try_from(limit).unwrap_or(max))
                    };
                    let needed = filters.iter().map(limit).fold(0, usize::saturating_add).min(max);
                    let room = capacity.take(needed).await?;
                    let turn = match &query {
                        Some(query) => query.turn().await,
                        None => None,
                    };
                    let mut ids = Vec::new();
                    for filter in filters {
                        match reader.ids(filter, scope.clone(), viewer.clone(), max).await {
                            Ok(nostr_gateway_pipeline::IdSet::All(more)) => {
                                ids = union(ids, more).await?
                            }
                            Ok(nostr_gateway_pipeline::IdSet::TooMany) => {
                                return Err(too_many(max));
                            }
                            Err(error) => {
                                tracing::error!(%error, "the ids to reconcile could not be read");
                                return Err(Reason::error("the query could not be answered"));
                            }
                        }
                        if ids.len() > max {
                            return Err(too_many(max));
                        }
                    }
                    drop((turn, query));
                    answer_first(turns, room, ids, message).await
                })
            }
            State::Continued { set, message } => {
                tasks::spawn_owned("reconciliation", answer(turns, set, message))
            }
            State::Running | State::Answered { .. } => return,
        };
        negentropies.running = Some((id, running));
    }

    pub(super) async fn reconciled(&mut self, reconciled: Reconciled) -> Result<(), SessionEnd> {
        let Some(negentropies) = &mut self.negentropies else { return Ok(()) };
        let text = match reconciled {
            Reconciled::Answer(id, Ok((set, answer))) => {
                let until = Instant::now() + MESSAGE_TIMEOUT;
                negentropies.open.insert(id.clone(), State::Answered { set, until });
                client_message::neg_message(&id, &answer)
            }
            Reconciled::Answer(id, Err(reason)) => {
                self.close_negentropy(&id);
                client_message::neg_error(&id, &reason)
            }
            Reconciled::Expired(id) => {
                self.close_negentropy(&id);
                client_message::neg_error(&id, &"closed: the reconciliation was idle for too long")
            }
        };
        self.send(text).await
    }
}

type Ids = Vec<(u64, EventId)>;

/// Merges two lists of ids and removes duplicates, which negentropy does not allow.
async fn union(mut ids: Ids, mut more: Ids) -> Result<Ids, Reason> {
    if ids.is_empty() {
        return Ok(more);
    }
    let both = tasks::blocking(move || {
        ids.append(&mut more);
        ids.sort_unstable();
        ids.dedup();
        ids
    });
    both.await.map_err(|_| failed())
}

/// Sorts the ids, releases unused capacity, and answers the first message.
async fn answer_first(
    turns: Arc<Semaphore>,
    mut room: IdPermit,
    ids: Ids,
    message: Vec<u8>,
) -> Answer {
    let answered = tasks::blocking_with_permit(&turns, move || {
        let sorted = IdSet::new(&ids, MAX_RESPONSE).map_err(broken)?;
        room.shrink(ids.len());
        respond(Arc::new(ReconciliationSet { ids: sorted, _room: room }), &message)
    });
    answered.await.unwrap_or_else(|_| Err(failed()))
}

async fn answer(turns: Arc<Semaphore>, set: Arc<ReconciliationSet>, message: Vec<u8>) -> Answer {
    let answered = tasks::blocking_with_permit(&turns, move || respond(set, &message));
    answered.await.unwrap_or_else(|_| Err(failed()))
}

fn respond(set: Arc<ReconciliationSet>, message: &[u8]) -> Answer {
    let response = set.ids.respond(message).map_err(broken)?;
    Ok((set, response))
}

/// The ids are valid, so the client's message must be wrong.
fn broken(error: ::negentropy::Error) -> Reason {
    Reason::invalid(format!("the negentropy message: {error}"))
}

/// NIP-77 asks for this prefix and for the maximum.
fn too_many(max: usize) -> Reason {
    Reason::blocked(format!(
        "this query is too big: more than {max} events (relay.max_negentropy_events)"
    ))
}

fn failed() -> Reason {
    Reason::error("the reconciliation failed")
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::timeout;

    use super::*;
    use crate::session::reconciliation_limits::{ReconciliationLimits, permits};

    const MAX: usize = 300_000;

    #[tokio::test]
    async fn capacity_is_released_when_a_client_times_out() {
        let syncs = ReconciliationLimits::new(MAX);
        let all = syncs.room.available_permits();
        let set = || {
            let mut room = syncs.capacity_for(None).take(MAX).now_or_never().unwrap().unwrap();
            room.shrink(1_000);
            Arc::new(ReconciliationSet { ids: IdSet::new(&[], MAX_RESPONSE).unwrap(), _room: room })
        };
        let taken = permits(1_000) as usize;
        let mut negentropies = Reconciliations::default();
        let in_time = State::Answered { set: set(), until: Instant::now() + MESSAGE_TIMEOUT };
        negentropies.open.insert("in time".into(), in_time);
        assert!(negentropies.next().now_or_never().is_none());
        let late = State::Answered { set: set(), until: Instant::now() };
        negentropies.open.insert("late".into(), late);
        assert_eq!(syncs.room.available_permits(), all - 2 * taken);
        let Reconciled::Expired(id) = negentropies.next().await else { panic!() };
        assert_eq!(&*id, "late");
        negentropies.forget(&id);
        assert_eq!(syncs.room.available_permits(), all - taken);
        assert!(negentropies.next().now_or_never().is_none());
    }

    /// A session does not poll its reconciliation while its client does not read.
    #[tokio::test]
    async fn a_frozen_client_does_not_block_others() {
        let turns = Arc::new(Semaphore::new(1));
        let work = || {
            let turns = turns.clone();
            async move { tasks::blocking_with_permit(&turns, || ()).await }
        };
        let permit = turns.clone().acquire_owned().await.unwrap();
        let frozen = tasks::spawn_owned("reconciliation", work());
        tokio::time::sleep(Duration::from_millis(50)).await;
        drop(permit);
        let other = timeout(Duration::from_secs(10), work()).await;
        assert!(other.expect("a permit is free").is_ok());
        assert!(frozen.await.unwrap().is_ok());
        // A client that left does not stay in the queue.
        let permit = turns.clone().acquire_owned().await.unwrap();
        let left = tasks::spawn_owned("reconciliation", work());
        tokio::time::sleep(Duration::from_millis(50)).await;
        drop(left);
        drop(permit);
        let other = timeout(Duration::from_secs(10), work()).await;
        assert!(other.is_ok());
    }
}
