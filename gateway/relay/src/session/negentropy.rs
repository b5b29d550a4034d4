//! Answers reconciliations of clients and other relays (NIP-77). The client is the initiator.
//!
//! Sorting and comparing runs on blocking threads, and a connection's reconciliations take turns.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{QueryVerb, Viewer};
use nostr_gateway_protocol::{
    EventId, Filter, Prefix, Reason, TopicName, client_message, id_set::IdSet,
};
use nostr_gateway_sys::tasks::{self, OwnedTask};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};

use super::{Session, SessionEnd, reconciliation_limits::IdPermit};
use crate::rate_limits::LongQuery;

/// Open reconciliations per connection.
const MAX_OPEN: usize = 100;
/// The pending requests of a connection may take the memory of this many messages of the maximum size.
const MAX_PENDING_MESSAGES: usize = 5;
/// Maximum size of a response, in bytes; twice that in hexadecimal.
const MAX_RESPONSE: usize = 128 * 1024;
/// How long to wait for the client's next message.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(300);

/// The reconciliations of a connection.
#[derive(Default)]
pub(super) struct Reconciliations {
    open: HashMap<Arc<str>, State>,
    first_messages: Queue,
    /// Separate, because a first message may wait for the capacity that the end of another one releases.
    further_messages: Queue,
    /// The private topics whose ids the sets may have.
    topics: BTreeSet<TopicName>,
}

/// Reconciliations with a message to answer, in order.
#[derive(Default)]
struct Queue {
    pending: VecDeque<Arc<str>>,
    /// A separate task: it must finish while the client does not read, because others wait for its permits.
    running: Option<(Arc<str>, OwnedTask<Answer>)>,
}

enum State {
    /// NEG-OPEN was received.
    Opened(Request),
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

struct Request {
    filters: Vec<Filter>,
    message: Vec<u8>,
    /// The memory that these take, roughly.
    bytes: usize,
    /// Its permit among the long queries of the address.
    query: Option<LongQuery>,
}

/// Ids of the matching events.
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
        tokio::select! {
            answered = self.first_messages.next() => answered,
            answered = self.further_messages.next() => answered,
            id = expired => Reconciled::Expired(id),
        }
    }

    fn pending_bytes(&self) -> usize {
        let bytes =
            |state: &State| if let State::Opened(request) = state { request.bytes } else { 0 };
        self.open.values().map(bytes).sum()
    }

    fn forget(&mut self, id: &Arc<str>) {
        self.open.remove(id);
        self.first_messages.forget(id);
        self.further_messages.forget(id);
    }
}

impl Queue {
    /// Waits for the running one. Cancel safe.
    async fn next(&mut self) -> Reconciled {
        let Some((id, running)) = &mut self.running else { return std::future::pending().await };
        let answer = running.await.unwrap_or_else(|| Err(failed()));
        let id = id.clone();
        self.running = None;
        Reconciled::Answer(id, answer)
    }

    fn forget(&mut self, id: &Arc<str>) {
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
        let bytes = message.len() + filters.iter().map(size_of_values).sum::<usize>();
        let negentropies = self.negentropies.get_or_insert_default();
        negentropies
            .open
            .insert(id.clone(), State::Opened(Request { filters, message, bytes, query }));
        negentropies.first_messages.pending.push_back(id);
        Ok(())
    }

    fn refusal_to_reconcile(&self, filters: &[Filter]) -> Option<Reason> {
        let open = self.negentropies.as_ref().map_or(0, |negentropies| negentropies.open.len());
        if open >= MAX_OPEN {
            let text = format!("more than {MAX_OPEN} reconciliations at once; close one first");
            return Some(Reason::new(Prefix::RateLimited, text));
        }
        let pending = self.negentropies.as_deref().map_or(0, Reconciliations::pending_bytes);
        if pending >= MAX_PENDING_MESSAGES * self.relay.config.max_message_bytes {
            let text = "the pending reconciliations are too large; wait for their answers";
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
        negentropies.further_messages.pending.push_back(id);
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
        let Some(mut negentropies) = self.negentropies.take() else { return };
        let Reconciliations { open, first_messages, further_messages, topics } = &mut *negentropies;
        for queue in [first_messages, further_messages] {
            if queue.running.is_none()
                && let Some(id) = queue.pending.pop_front()
                && let Some(state) = open.get_mut(&id)
            {
                let running = match std::mem::replace(state, State::Running) {
                    State::Opened(request) => {
                        let viewer = self.viewer.load_full();
                        topics.extend(viewer.readable_topics().iter().cloned());
                        self.spawn_first_answer(request, viewer)
                    }
                    State::Continued { set, message } => {
                        let turns = self.relay.syncs.turns.clone();
                        tasks::spawn_owned("reconciliation", answer(turns, set, message))
                    }
                    State::Running | State::Answered { .. } => continue,
                };
                queue.running = Some((id, running));
            }
        }
        self.negentropies = Some(negentropies);
    }

    /// Reads the ids for a request, and answers its message.
    fn spawn_first_answer(&self, request: Request, viewer: Arc<Viewer>) -> OwnedTask<Answer> {
        let Request { mut filters, message, query, .. } = request;
        let relay = self.relay.clone();
        let scope = self.scope.clone();
        let capacity = relay.syncs.capacity_for(self.rates.as_deref());
        let max = relay.syncs.max;
        tasks::spawn_owned("reconciliation", async move {
            let limit = |filter: &Filter| {
                filter.limit.map_or(max, |limit| usize::try_from(limit).unwrap_or(max))
            };
            let needed = filters.iter().map(limit).fold(0, usize::saturating_add).min(max);
            let permit = capacity.take(needed).await?;
            let turn = match &query {
                Some(query) => query.turn().await,
                None => None,
            };
            let state = relay.rooms.take_state(&scope, &mut filters);
            let mut ids = Ids::from_iter(state.iter().map(|event| (event.created_at, event.id)));
            for filter in filters {
                match relay.reader.ids(filter, scope.clone(), viewer.clone(), max).await {
                    Ok(nostr_gateway_pipeline::IdSet::All(more)) => ids = union(ids, more).await?,
                    Ok(nostr_gateway_pipeline::IdSet::TooMany) => return Err(too_many(max)),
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
            answer_first(relay.syncs.turns.clone(), permit, ids, message).await
        })
    }

    pub(super) async fn reconciled(&mut self, reconciled: Reconciled) -> Result<(), SessionEnd> {
        let Some(negentropies) = &mut self.negentropies else { return Ok(()) };

        // A site that has lost a private topic keeps its connection to `/`, but must not get the rest of these ids.
        if !negentropies.topics.is_subset(self.viewer.load().readable_topics()) {
            let ids = Vec::from_iter(negentropies.open.keys().cloned());
            self.negentropies = None;
            for id in ids {
                let why = "closed: your access has changed; start again";
                self.send(client_message::neg_error(&id, &why)).await?;
            }
            return Ok(());
        }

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

fn size_of_values(filter: &Filter) -> usize {
    let texts = filter.tags.iter().flat_map(|(_, values)| values);
    filter.values() * size_of::<EventId>() + texts.map(String::len).sum::<usize>()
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
