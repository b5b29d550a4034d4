//! One websocket connection to a scripted relay.

mod count;
mod reconciliation;
mod requests;
mod writes;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use negentropy::{Negentropy, NegentropyStorageVector};
use nostr_sdk::{Filter, Keys};
use serde_json::{Value, json};
use tokio::{sync::broadcast, time::Instant};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use super::{Failure, Habits, Shared, Stored, Stream};

/// The connection has ended.
struct Disconnected;

pub(super) struct Session {
    socket: WebSocketStream<Stream>,
    shared: Arc<Shared>,
    live: broadcast::Receiver<Arc<Stored>>,
    /// Reasons with which all subscriptions are to be closed.
    closing: broadcast::Receiver<Option<String>>,
    subscriptions: BTreeMap<String, Vec<Filter>>,
    negentropies: HashMap<String, Negentropy<'static, NegentropyStorageVector>>,
    /// Subscriptions with [`super::OnReq::Endless`], and their interval.
    endless: BTreeMap<String, Duration>,
    /// Number of events generated for them.
    generated: u64,
    keys: Keys,
    challenge: String,
    is_authenticated: bool,
    /// When the next REQ is accepted.
    next_req_at: Instant,
}

impl Session {
    pub fn new(socket: WebSocketStream<Stream>, shared: Arc<Shared>) -> Self {
        let keys = Keys::generate();
        Self {
            socket,
            live: shared.live.subscribe(),
            closing: shared.closing.subscribe(),
            shared,
            subscriptions: BTreeMap::new(),
            negentropies: HashMap::new(),
            endless: BTreeMap::new(),
            generated: 0,
            challenge: keys.public_key().to_hex(),
            keys,
            is_authenticated: false,
            next_req_at: Instant::now(),
        }
    }

    pub async fn run(mut self) {
        if self.shared.script().auth.is_required()
            && self.send_json(&json!(["AUTH", self.challenge])).await.is_err()
        {
            return;
        }
        if let Some(greeting) = self.shared.script().habits.greeting
            && self.disturb(&json!(["NOTICE", greeting])).await.is_err()
        {
            return;
        }
        while self.step().await.is_ok() {}
        // Closes properly if the client is still connected.
        let _ = tokio::time::timeout(Duration::from_secs(1), self.socket.close(None)).await;
    }

    async fn step(&mut self) -> Result<(), Disconnected> {
        let interval = self.endless.values().min().copied();
        tokio::select! {
            frame = self.socket.next() => match frame {
                Some(Ok(Message::Text(text))) => self.message(text.as_str()).await,
                Some(Ok(Message::Close(_)) | Err(_)) | None => Err(Disconnected),
                Some(Ok(_)) => Ok(()),
            },
            stored = self.live.recv() => match stored {
                Ok(stored) => self.live(&stored).await,
                Err(_) => Err(Disconnected),
            },
            Ok(reason) = self.closing.recv() => {
                for name in std::mem::take(&mut self.subscriptions).into_keys() {
                    if let Some(reason) = &reason {
                        self.send_json(&json!(["CLOSED", name, reason])).await?;
                    }
                }
                Ok(())
            }
            () = tokio::time::sleep(interval.unwrap_or_default()), if interval.is_some() => {
                self.send_generated().await
            }
        }
    }

    async fn message(&mut self, text: &str) -> Result<(), Disconnected> {
        let Ok(message) = serde_json::from_str::<Value>(text) else {
            self.shared.counts.add(|counts| counts.malformed += 1);
            return self.send_json(&json!(["NOTICE", "error: not JSON"])).await;
        };
        self.shared.counts.message(&message, text.len());
        let script = self.shared.script();
        if script.habits.max_message.is_some_and(|max| text.len() > max) {
            return Err(Disconnected);
        }
        if !script.delay.is_zero() {
            tokio::time::sleep(script.delay).await;
        }
        if !self.admit(&message, &script.habits).await? {
            return Ok(());
        }
        let name = message[1].as_str().unwrap_or_default().to_owned();
        match message[0].as_str() {
            Some("REQ") => self.req(name, &message, script).await,
            Some("COUNT") => self.count(&name, &message, script).await,
            Some("CLOSE") => {
                self.subscriptions.remove(&name);
                self.endless.remove(&name);
                Ok(())
            }
            Some("EVENT") => self.event(&message[1], script).await,
            Some("AUTH") => self.auth(&message[1]).await,
            Some("NEG-OPEN") => self.neg_open(name, &message, script).await,
            Some("NEG-MSG") => self.neg_message(name, &message, script).await,
            Some("NEG-CLOSE") => {
                self.negentropies.remove(&name);
                Ok(())
            }
            _ => self.send_json(&json!(["NOTICE", "error: unknown message"])).await,
        }
    }

    /// Applies the habits that affect every message. Returns whether the relay handles the message.
    async fn admit(&mut self, message: &Value, habits: &Habits) -> Result<bool, Disconnected> {
        let failures = self.shared.usage().failures(habits);
        let is_within_rate = self.shared.usage().admit_message(habits);
        if failures.contains(&Failure::Away) {
            self.shared.count_disturbance();
            // This connection is a receiver.
            let _ = self.shared.hang_up.send(());
            return Err(Disconnected);
        }
        if failures.contains(&Failure::Silence) {
            self.shared.count_disturbance();
            return Ok(false);
        }
        if failures.contains(&Failure::Throttling) || !is_within_rate {
            self.disturb(&json!(["NOTICE", "rate limited"])).await?;
            return Ok(false);
        }
        if let Some(text) = &habits.notice_before_answers
            && matches!(message[0].as_str(), Some("REQ" | "EVENT"))
        {
            self.disturb(&json!(["NOTICE", text])).await?;
        }
        Ok(true)
    }

    /// Sends an event for a subscription.
    async fn send_event(&mut self, name: &str, json: &str) -> Result<(), Disconnected> {
        self.send(Message::text(format!(r#"["EVENT","{name}",{json}]"#))).await?;
        self.shared.counts.add(|counts| counts.record_sent(json));
        Ok(())
    }

    /// Sends a message that a relay without habits would not send.
    async fn disturb(&mut self, message: &Value) -> Result<(), Disconnected> {
        self.shared.count_disturbance();
        self.send_json(message).await
    }

    async fn send_json(&mut self, message: &Value) -> Result<(), Disconnected> {
        self.send(Message::text(message.to_string())).await
    }

    async fn send(&mut self, message: Message) -> Result<(), Disconnected> {
        self.socket.send(message).await.map_err(|_| Disconnected)
    }
}
