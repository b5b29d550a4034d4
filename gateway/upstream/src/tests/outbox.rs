//! Uses a relay as the owners' outbox does: in short visits, repeated when the results say so.

use std::{future::ready, sync::Arc, time::Duration};

use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::tasks::Tasks;
use nostr_sdk::Event;
use tokio::time::{Instant, timeout};

use super::{Gateway, Relay, events};
use crate::{
    Relays,
    relays::{Access, Answer, Connection, Outgoing, Priority, Purpose, SendResult, Unavailable},
};

/// Keeps a result without a delay from stopping paused time.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Outbox {
    relays: Relays,
    url: String,
    access: Access,
    tasks: Tasks,
}

/// What became of the events of one delivery.
#[derive(Debug, Default)]
pub struct Delivery {
    pub accepted: Vec<Event>,
    pub refused: Vec<Event>,
    pub pending: Vec<Event>,
    /// The last reason for a refusal or a delay.
    pub problem: Option<String>,
}

/// The result of one lookup.
#[derive(Debug, Default)]
pub struct Lookup {
    pub ids: Vec<String>,
    /// Why the answer is not complete.
    pub problem: Option<String>,
}

impl Outbox {
    pub fn new(gateway: &Gateway, relay: &Relay) -> Self {
        let access = Access { is_secondary: true, ..Access::new(gateway.setup.options.clone()) };
        Self { relays: gateway.setup.relays.clone(), url: relay.url(), access, tasks: Tasks::new() }
    }

    pub async fn visit(&self, purpose: Purpose) -> Result<Connection, Unavailable> {
        self.relays.get(&self.url).connect(&self.access, purpose, &self.tasks).await
    }

    /// Sends the events until each is accepted or refused, or the deadline has passed.
    pub async fn deliver(&self, all: &[Event], deadline: Instant) -> Delivery {
        let mut reached = self.relays.reached();
        let mut delivery = Delivery { pending: all.to_vec(), ..Delivery::default() };
        loop {
            let retry_after = self.send_pending(&mut delivery).await;
            if delivery.pending.is_empty() || Instant::now() >= deadline {
                return delivery;
            }
            let is_reached = async {
                while reached.recv().await.is_ok_and(|reached| !reached.includes(&self.url)) {}
            };
            // Either way the events are due.
            let _ = timeout(retry_after.max(MIN_RETRY_DELAY), is_reached).await;
        }
    }

    /// Sends each pending event once. Returns when the first of those that remain is due.
    async fn send_pending(&self, delivery: &mut Delivery) -> Duration {
        let connection = match self.visit(Purpose::Delivery).await {
            Ok(connection) => connection,
            Err(Unavailable { error, retry_after, .. }) => {
                delivery.problem = Some(error.to_string());
                return retry_after;
            }
        };
        let mut next = Duration::MAX;
        for event in std::mem::take(&mut delivery.pending) {
            match send(&connection, &event).await {
                SendResult::Accepted { .. } | SendResult::Superseded => {
                    delivery.accepted.push(event)
                }
                SendResult::Refused { text, .. } => {
                    delivery.problem = Some(text);
                    delivery.refused.push(event);
                }
                SendResult::Later { text, retry_after, .. } => {
                    next = next.min(retry_after);
                    delivery.problem = Some(text);
                    delivery.pending.push(event);
                }
                SendResult::Withheld(why) => panic!("a public event was withheld: {why:?}"),
            }
        }
        next
    }

    /// Requests stored events once.
    pub async fn look_up(&self, filter: &Filter) -> Lookup {
        let connection = match self.visit(Purpose::Lookup).await {
            Ok(connection) => connection,
            Err(why) => return Lookup { ids: Vec::new(), problem: Some(why.error.to_string()) },
        };
        let mut ids = Vec::new();
        let fetch = connection.fetch(std::slice::from_ref(filter), Priority::Owner);
        let problem = match fetch.for_each(|event| ids.push(event.id.to_string())).await {
            Ok(Answer::Complete { .. }) if connection.refused_values(filter) == 0 => None,
            Ok(Answer::Complete { .. }) => Some("the relay refuses a value".to_owned()),
            incomplete => Some(format!("{incomplete:?}")),
        };
        Lookup { ids, problem }
    }
}

/// Sends an owner's event once.
pub async fn send(connection: &Connection, event: &Event) -> SendResult {
    let outgoing = Outgoing {
        is_of_owner: true,
        event: Arc::new(nostr_gateway_protocol::Event::parse(&events::json(event)).unwrap()),
        stream: "@outbox".into(),
        topics: Vec::new(),
        origin: "client".into(),
        priority: Priority::Owner,
    };
    connection.send(&outgoing, ready(Ok(None))).await
}
