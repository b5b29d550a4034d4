//! One open websocket to a relay, and what is in flight on it.

use std::time::Duration;

use nostr_gateway_protocol::Filter;
use parking_lot::Mutex;
use tokio::{sync::RwLock, time::Instant};

use super::{
    Access, Purpose, RelayClientError, RemoteLimits,
    client::{RelayClient, pool::PooledRelay},
    read::known_events::LongestAnswer,
};

/// The client that serves a websocket.
pub(super) enum Client {
    Own(RelayClient),
    /// That of nostr-sdk, for a short visit.
    Pooled(Box<PooledRelay>),
}

pub(super) struct Link {
    pub id: u64,
    pub client: Client,
    /// Those of the part that has opened it.
    pub access: Access,
    pub purpose: Purpose,
    pub announced: RemoteLimits,
    pub opened_at: Instant,
    pub usage: Mutex<Usage>,
    pub longest_answer: Mutex<LongestAnswer>,
    /// Held for a short request, if the relay has shown a limit on subscriptions.
    pub spare_subscription: tokio::sync::Mutex<()>,
    /// Held while a refusal is diagnosed, because a NOTICE does not say which probe it is about.
    pub diagnosing: tokio::sync::Mutex<()>,
    /// Held for writing by an event that must be sent alone.
    pub sending: RwLock<()>,
    /// Events queue for it during their last check, so that they leave in order.
    pub send_order: tokio::sync::Mutex<()>,
}

pub(super) struct Usage {
    /// The parts that hold a [`Connection`](super::Connection) to it, and when the last one has let go.
    pub users: usize,
    pub released_at: Instant,
    /// Those users that end by themselves: visits and commands.
    pub brief_users: usize,
    pub subscriptions: usize,
    /// Subscriptions without any answer yet.
    pub new_requests: usize,
    /// The length of the longest such request when the connection ended.
    pub lost_request_bytes: Option<usize>,
    pub events_in_flight: usize,
    pub has_answered: bool,
    /// The bytes of all stored events that were read.
    pub stored_bytes: u64,
    /// The most events that the relay has returned for one page.
    pub longest_page: u64,
    /// A filter that the relay has answered on this link. It shows whether a refusal concerns all requests.
    pub accepted_filter: Option<Filter>,
    /// It was closed for other work, because the relay allows only so many connections.
    pub gave_way_at_limit: Option<usize>,
}

impl Usage {
    /// The streams that use the link, or 1 for that of context.
    pub const fn lasting_users(&self) -> usize {
        self.users - self.brief_users
    }
}

impl Link {
    pub fn new(client: Client, access: Access, purpose: Purpose, announced: RemoteLimits) -> Self {
        let now = Instant::now();
        let usage = Usage {
            users: 0,
            released_at: now,
            brief_users: 0,
            subscriptions: 0,
            new_requests: 0,
            lost_request_bytes: None,
            events_in_flight: 0,
            has_answered: false,
            stored_bytes: 0,
            longest_page: 0,
            accepted_filter: None,
            gave_way_at_limit: None,
        };
        Self {
            id: rand::random(),
            client,
            access,
            purpose,
            announced,
            opened_at: now,
            usage: Mutex::new(usage),
            longest_answer: Mutex::default(),
            spare_subscription: tokio::sync::Mutex::default(),
            diagnosing: tokio::sync::Mutex::default(),
            sending: RwLock::default(),
            send_order: tokio::sync::Mutex::default(),
        }
    }

    /// For how long no part has used it; `None` while one does.
    pub fn idle_for(&self) -> Option<Duration> {
        let usage = self.usage.lock();
        (usage.users == 0).then(|| usage.released_at.elapsed())
    }

    /// Why it has ended, if it has.
    pub fn end_reason(&self) -> Option<RelayClientError> {
        let why = match &self.client {
            Client::Own(client) => client.end_reason(),
            Client::Pooled(relay) => relay.end_reason(),
        };
        match self.usage.lock().gave_way_at_limit {
            Some(max) if why.is_some() => Some(RelayClientError::TakingTurns { max }),
            _ => why,
        }
    }

    /// Whether the relay, or the network, has ended it.
    pub fn is_cut(&self) -> bool {
        matches!(self.end_reason(), Some(RelayClientError::Ended(_)))
    }

    /// Waits until it has ended, and returns why.
    pub async fn closed(&self) -> RelayClientError {
        let why = match &self.client {
            Client::Own(client) => client.closed().await,
            Client::Pooled(relay) => relay.closed().await,
        };
        self.end_reason().unwrap_or(why)
    }

    pub fn close(&self) {
        match &self.client {
            Client::Own(client) => client.close(),
            Client::Pooled(relay) => relay.close(),
        }
    }

    /// Ends it soon if it is dead. A visit is cheaper to open again than to test.
    pub fn check_alive(&self) {
        match &self.client {
            Client::Own(client) => client.ping(),
            Client::Pooled(relay) => relay.close(),
        }
    }
}
