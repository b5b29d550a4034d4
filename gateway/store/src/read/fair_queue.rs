//! Run queue of the reader threads: round robin between clients, however many queries each has.

use std::collections::{HashMap, VecDeque};

use nostr_gateway_pipeline::QueryClient;

/// Local clients have priority, but after this many local queries in a row, one of another client runs.
const LOCAL_IN_A_ROW: u32 = 4;

/// Queries that have not started (`N`), and paused ones that can continue (`P`).
pub(crate) struct FairQueue<N, P> {
    /// The gateway itself and programs on this machine.
    local: Ring<N, P>,
    /// Other machines and web pages.
    remote: Ring<N, P>,
    local_in_a_row: u32,
}

/// The query that runs next.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next<N, P> {
    Start(QueryClient, N),
    Resume(P),
}

/// Whether a thread is free for a query that has not started. Some threads are reserved for local clients.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FreeThreads {
    pub for_local: bool,
    pub for_remote: bool,
}

struct Ring<N, P> {
    /// The clients in `pending`; the first one is next.
    order: VecDeque<QueryClient>,
    pending: HashMap<QueryClient, Pending<N, P>>,
    /// Queries that have not started.
    new: usize,
}

/// The queries of one client.
struct Pending<N, P> {
    /// They continue before another query starts, so that few are open at a time.
    paused: VecDeque<P>,
    new: VecDeque<N>,
}

impl<N, P> Default for FairQueue<N, P> {
    fn default() -> Self {
        Self { local: Ring::default(), remote: Ring::default(), local_in_a_row: 0 }
    }
}

impl<N, P> Default for Ring<N, P> {
    fn default() -> Self {
        Self { order: VecDeque::new(), pending: HashMap::new(), new: 0 }
    }
}

impl<N, P> FairQueue<N, P> {
    /// Adds a query, unless clients of the same class already have `max`.
    ///
    /// # Errors
    /// Returns the query if there are too many.
    pub fn push(&mut self, client: QueryClient, query: N, max: usize) -> Result<(), N> {
        let ring = self.ring(client);
        if ring.new >= max {
            return Err(query);
        }
        ring.new += 1;
        ring.of(client).new.push_back(query);
        Ok(())
    }

    /// Returns a query that could not start; it becomes the next one of its client.
    pub fn put_back(&mut self, client: QueryClient, query: N) {
        let ring = self.ring(client);
        ring.new += 1;
        ring.of(client).new.push_front(query);
    }

    /// Adds a query that was paused for others.
    pub fn push_paused(&mut self, client: QueryClient, query: P) {
        self.ring(client).of(client).paused.push_back(query);
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Number of clients with queries in the queue.
    pub fn len(&self) -> usize {
        self.local.order.len() + self.remote.order.len()
    }

    /// Removes the query that runs next; `None` if there is none, or no thread for it.
    pub fn next(&mut self, free: FreeThreads) -> Option<Next<N, P>> {
        if self.local_in_a_row >= LOCAL_IN_A_ROW
            && let Some(next) = self.remote.next(free.for_remote)
        {
            self.local_in_a_row = 0;
            return Some(next);
        }
        if let Some(next) = self.local.next(free.for_local) {
            self.local_in_a_row = self.local_in_a_row.saturating_add(1);
            return Some(next);
        }
        self.remote.next(free.for_remote).inspect(|_| self.local_in_a_row = 0)
    }

    fn ring(&mut self, client: QueryClient) -> &mut Ring<N, P> {
        if client.is_local() { &mut self.local } else { &mut self.remote }
    }
}

impl<N, P> Ring<N, P> {
    fn of(&mut self, client: QueryClient) -> &mut Pending<N, P> {
        let Self { order, pending, .. } = self;
        pending.entry(client).or_insert_with(|| {
            order.push_back(client);
            Pending { paused: VecDeque::new(), new: VecDeque::new() }
        })
    }

    fn next(&mut self, may_start: bool) -> Option<Next<N, P>> {
        // Go around at most once: without a free thread, only paused queries can run.
        for _ in 0..self.order.len() {
            let client = self.order.pop_front()?;
            let Some(pending) = self.pending.get_mut(&client) else { continue };
            let next = match pending.paused.pop_front() {
                Some(paused) => Some(Next::Resume(paused)),
                None if may_start => {
                    self.new -= usize::from(!pending.new.is_empty());
                    pending.new.pop_front().map(|new| Next::Start(client, new))
                }
                None => None,
            };
            if pending.paused.is_empty() && pending.new.is_empty() {
                self.pending.remove(&client);
            } else {
                self.order.push_back(client);
            }
            if next.is_some() {
                return next;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FREE: FreeThreads = FreeThreads { for_local: true, for_remote: true };

    fn remote(n: u8) -> QueryClient {
        QueryClient::Address([203, 0, 113, n].into())
    }

    type Queue = FairQueue<u32, u32>;

    fn add(queue: &mut Queue, client: QueryClient, queries: impl IntoIterator<Item = u32>) {
        queries.into_iter().for_each(|query| queue.push(client, query, 100).unwrap());
    }

    /// Everything that can run; paused queries are negative.
    fn order(queue: &mut Queue, free: FreeThreads) -> Vec<i64> {
        std::iter::from_fn(|| queue.next(free))
            .map(|next| match next {
                Next::Start(_, query) => i64::from(query),
                Next::Resume(query) => -i64::from(query),
            })
            .collect()
    }

    #[test]
    fn clients_take_turns_however_many_queries_each_has() {
        let mut queue = Queue::default();
        add(&mut queue, remote(1), 10..15);
        add(&mut queue, remote(2), [20]);
        add(&mut queue, QueryClient::WebPage(3), 30..32);
        assert_eq!(queue.len(), 3);
        assert_eq!(order(&mut queue, FREE), [10, 20, 30, 11, 31, 12, 13, 14]);
        assert!(queue.is_empty() && queue.remote.pending.is_empty());
        assert_eq!((queue.local.new, queue.remote.new), (0, 0));
    }

    #[test]
    fn local_clients_go_first_and_others_do_not_starve() {
        let mut queue = Queue::default();
        add(&mut queue, remote(1), 10..13);
        add(&mut queue, QueryClient::Connection(1), 20..26);
        add(&mut queue, QueryClient::Gateway(1), [30]);
        add(&mut queue, QueryClient::Gateway(2), [31]);
        assert_eq!(order(&mut queue, FREE), [20, 30, 31, 21, 10, 22, 23, 24, 25, 11, 12]);
    }

    #[test]
    fn a_paused_query_goes_on_before_its_client_starts_another() {
        let mut queue = Queue::default();
        add(&mut queue, remote(1), [10, 11]);
        add(&mut queue, remote(2), [20, 21]);
        queue.push_paused(remote(1), 1);
        queue.push_paused(remote(3), 3);
        assert_eq!(order(&mut queue, FREE), [-1, 20, -3, 10, 21, 11]);
    }

    #[test]
    fn without_free_threads_only_paused_queries_run() {
        let mut queue = Queue::default();
        add(&mut queue, remote(1), [10]);
        add(&mut queue, remote(2), [20]);
        queue.push_paused(remote(2), 2);
        add(&mut queue, QueryClient::Connection(1), [30]);
        let none = FreeThreads { for_local: false, for_remote: false };
        assert_eq!(order(&mut queue, none), [-2]);
        let reserved = FreeThreads { for_local: true, for_remote: false };
        assert_eq!(order(&mut queue, reserved), [30]);
        queue.put_back(remote(1), 9);
        assert_eq!(order(&mut queue, FREE), [9, 20, 10]);
    }

    #[test]
    fn remote_clients_do_not_fill_the_queue_of_local_ones() {
        let mut queue = Queue::default();
        assert!((0..3).all(|query| queue.push(remote(1), query, 3).is_ok()));
        assert_eq!(queue.push(remote(2), 4, 3), Err(4));
        queue.push(QueryClient::Connection(1), 5, 3).unwrap();
        assert!(matches!(queue.next(FREE), Some(Next::Start(_, 5))));
        assert!(queue.next(FREE).is_some() && queue.push(remote(2), 4, 3).is_ok());
    }
}
