//! One websocket connection to a scripted relay.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use futures_util::{SinkExt, StreamExt};
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use nostr_sdk::{Event, Filter, JsonUtil, Keys, filter::MatchEventOptions};
use serde_json::{Value, json};
use tokio::{sync::broadcast, time::Instant};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use super::{OnEvent, OnNeg, OnReq, Script, Shared, Stored, Stream};
use crate::events;

/// Frame size limit for reconciliation, similar to that of NIP-77 relays.
const MAX_NEG_FRAME: u64 = 60_000;
/// Maximum age of an authentication event (NIP-42), in seconds.
const MAX_AUTH_AGE: u64 = 600;

/// The connection has ended.
struct Disconnected;

pub(super) struct Session {
    socket: WebSocketStream<Stream>,
    shared: Arc<Shared>,
    live: broadcast::Receiver<Arc<Stored>>,
    /// Reasons with which all subscriptions are to be closed.
    closing: broadcast::Receiver<String>,
    subscriptions: BTreeMap<String, Vec<Filter>>,
    negentropies: HashMap<String, Negentropy<'static, NegentropyStorageVector>>,
    /// Subscriptions with [`OnReq::Endless`], and their interval.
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
                    self.send_json(&json!(["CLOSED", name, reason])).await?;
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
        let name = message[1].as_str().unwrap_or_default().to_owned();
        match message[0].as_str() {
            Some("REQ") => self.req(name, &message, script).await,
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

    async fn req(
        &mut self,
        name: String,
        message: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        if script.auth.to_read && !self.is_authenticated {
            if script.habits.hides_auth {
                return self.send_json(&json!(["EOSE", name])).await;
            }
            return self.send_json(&json!(["CLOSED", name, "auth-required: who are you?"])).await;
        }
        if Instant::now() < self.next_req_at {
            return self.send_json(&json!(["CLOSED", name, "rate-limited: slow down"])).await;
        }
        self.next_req_at = Instant::now() + script.habits.req_interval;
        let filters = &message.as_array().map_or(&[][..], Vec::as_slice)[2..];
        let lists = filters
            .iter()
            .filter_map(Value::as_object)
            .flatten()
            .filter_map(|(_, value)| value.as_array());
        if script.habits.max_values.is_some_and(|max| lists.map(Vec::len).max() > Some(max))
            || script.habits.max_subscriptions.is_some_and(|max| self.subscriptions.len() >= max)
        {
            return self.send_json(&json!(["CLOSED", name, "ERROR: bad req"])).await;
        }
        let filters: Result<Vec<Filter>, _> =
            filters.iter().map(|filter| Filter::from_json(filter.to_string())).collect();
        let Ok(filters) = filters else {
            return self.send_json(&json!(["CLOSED", name, "invalid: no filter"])).await;
        };
        match script.req {
            OnReq::Serve => self.serve(&name, filters, script.max_limit, true).await,
            OnReq::Silence => Ok(()),
            OnReq::Closed(reason) => self.send_json(&json!(["CLOSED", name, reason])).await,
            OnReq::Notice(text) => self.send_json(&json!(["NOTICE", text])).await,
            OnReq::NoEose => self.stored(&name, &filters, script.max_limit).await,
            OnReq::LiveNoEose => {
                self.stored(&name, &filters, script.max_limit).await?;
                self.subscriptions.insert(name, filters);
                Ok(())
            }
            OnReq::Forged(count) => {
                for n in 0..count {
                    let event = events::note(&self.keys, &format!("signed {n}"));
                    let forged = events::json(&event).replace("signed", "forged");
                    self.send_event(&name, &forged).await?;
                }
                self.send_json(&json!(["EOSE", name])).await
            }
            OnReq::Unsolicited(count) => {
                for n in 0..count {
                    let event =
                        events::event(&self.keys, 4_242, &n.to_string(), &[], events::now());
                    self.send_event(&name, &events::json(&event)).await?;
                }
                self.send_json(&json!(["EOSE", name])).await
            }
            OnReq::Endless(interval) => {
                self.endless.insert(name, interval);
                Ok(())
            }
            OnReq::WrongSubscription => {
                self.stored("another", &filters, script.max_limit).await?;
                self.send_json(&json!(["EOSE", "another"])).await
            }
            OnReq::SamePage => {
                let newest = filters.into_iter().map(|filter| filter.remove_until()).collect();
                self.serve(&name, newest, script.max_limit, true).await
            }
            OnReq::Binary => {
                self.send(Message::binary(vec![0; 1_000])).await?;
                self.serve(&name, filters, script.max_limit, true).await
            }
            OnReq::Oversize(bytes) => {
                let text = format!(r#"["EVENT","{name}",{{"content":"{}"}}]"#, "x".repeat(bytes));
                self.send(Message::text(text)).await
            }
            OnReq::Garbage(text) => self.send(Message::text(text)).await,
        }
    }

    /// Sends stored events and EOSE, then live events.
    async fn serve(
        &mut self,
        name: &str,
        filters: Vec<Filter>,
        limit: usize,
        live: bool,
    ) -> Result<(), Disconnected> {
        self.stored(name, &filters, limit).await?;
        if live {
            self.subscriptions.insert(name.to_owned(), filters);
            let open = self.subscriptions.len();
            self.shared.counts.add(|counts| counts.subscriptions = counts.subscriptions.max(open));
        }
        self.send_json(&json!(["EOSE", name])).await
    }

    async fn stored(
        &mut self,
        name: &str,
        filters: &[Filter],
        limit: usize,
    ) -> Result<(), Disconnected> {
        let habits = self.shared.script().habits;
        let mut found: Vec<Arc<Stored>> = {
            let store = self.shared.store.lock().unwrap();
            filters.iter().flat_map(|filter| store.matching(filter, limit, &habits)).collect()
        };
        found.retain(|stored| Some(stored.event.kind.as_u16()) != habits.hidden_kind);
        for stored in found {
            let frame = format!(r#"["EVENT","{name}",{}]"#, stored.json);
            self.socket.feed(Message::text(frame)).await.map_err(|_| Disconnected)?;
            self.shared.counts.add(|counts| counts.events_sent += 1);
        }
        self.socket.flush().await.map_err(|_| Disconnected)
    }

    async fn live(&mut self, stored: &Stored) -> Result<(), Disconnected> {
        let matches = |filters: &Vec<Filter>| {
            filters.iter().any(|f| f.match_event(&stored.event, MatchEventOptions::new()))
        };
        let names: Vec<String> = self
            .subscriptions
            .iter()
            .filter(|(_, filters)| matches(filters))
            .map(|(name, _)| name.clone())
            .collect();
        for name in names {
            self.send_event(&name, &stored.json).await?;
        }
        Ok(())
    }

    /// Sends one generated event to each endless subscription, each older than the previous one.
    async fn send_generated(&mut self) -> Result<(), Disconnected> {
        let names: Vec<String> = self.endless.keys().cloned().collect();
        for name in names {
            self.generated += 1;
            let at = events::now() - self.generated;
            let event = events::event(&self.keys, 1, "and another one", &[], at);
            self.send_event(&name, &events::json(&event)).await?;
        }
        Ok(())
    }

    async fn event(&mut self, event: &Value, script: Script) -> Result<(), Disconnected> {
        let Ok(event) = Event::from_json(event.to_string()) else {
            return self.send_json(&json!(["NOTICE", "invalid: no event"])).await;
        };
        let id = event.id.to_hex();
        if script.auth.to_write && !self.is_authenticated {
            let prefix = if script.habits.hides_auth { "restricted" } else { "auth-required" };
            return self
                .send_json(&json!(["OK", id, false, format!("{prefix}: who are you?")]))
                .await;
        }
        if event.verify().is_err() {
            return self.send_json(&json!(["OK", id, false, "invalid: forged"])).await;
        }
        let refusal = match &script.event {
            OnEvent::Refuse(reason) => Some(reason.clone()),
            OnEvent::RateLimitedUntil(end) if Instant::now().into_std() < *end => {
                Some("rate-limited: slow down".to_owned())
            }
            _ => None,
        };
        if let Some(reason) = refusal {
            return self.send_json(&json!(["OK", id, false, reason])).await;
        }
        if matches!(script.event, OnEvent::Duplicate) {
            return self.send_json(&json!(["OK", id, true, "duplicate: have it"])).await;
        }
        let is_new = self.shared.publish(&event);
        let message = if is_new { "" } else { "duplicate: have it" };
        let times = match script.event {
            OnEvent::Silence => 0,
            OnEvent::Thrice => 3,
            _ => 1,
        };
        for _ in 0..times {
            self.send_json(&json!(["OK", id, true, message])).await?;
        }
        Ok(())
    }

    async fn auth(&mut self, event: &Value) -> Result<(), Disconnected> {
        let id = event["id"].clone();
        match self.is_authentic(event) {
            Ok(key) => {
                self.is_authenticated = true;
                self.shared.counts.add(|counts| counts.authenticated.push(key));
                self.send_json(&json!(["OK", id, true, ""])).await
            }
            Err(why) => {
                self.shared.counts.add(|counts| counts.auth_failures.push(why.to_owned()));
                self.send_json(&json!(["OK", id, false, format!("invalid: {why}")])).await
            }
        }
    }

    /// Checks kind, signature, challenge, relay and time, as NIP-42 requires.
    fn is_authentic(&self, event: &Value) -> Result<String, &'static str> {
        let event = Event::from_json(event.to_string()).map_err(|_| "no event")?;
        event.verify().map_err(|_| "forged")?;
        let tag = |name: &str| {
            let mut tags = event.tags.iter().map(|tag| tag.as_slice());
            tags.find(|tag| tag[0] == name).and_then(|tag| tag.get(1).cloned()).unwrap_or_default()
        };
        if event.kind.as_u16() != 22_242 {
            return Err("wrong kind");
        }
        if tag("challenge") != self.challenge {
            return Err("wrong challenge");
        }
        if tag("relay").trim_end_matches('/') != self.shared.url() {
            return Err("wrong relay");
        }
        if events::now().abs_diff(event.created_at.as_secs()) > MAX_AUTH_AGE {
            return Err("wrong time");
        }
        Ok(event.pubkey.to_hex())
    }

    async fn neg_open(
        &mut self,
        name: String,
        message: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        if script.auth.to_read && !self.is_authenticated {
            return self.send_json(&json!(["NEG-ERR", name, "auth-required: who are you?"])).await;
        }
        match script.neg {
            OnNeg::Serve => {}
            OnNeg::Silence => return Ok(()),
            OnNeg::Notice(text) => return self.send_json(&json!(["NOTICE", text])).await,
            OnNeg::Error(reason) => return self.send_json(&json!(["NEG-ERR", name, reason])).await,
            OnNeg::Closed(reason) => return self.send_json(&json!(["CLOSED", name, reason])).await,
            OnNeg::Garbage(text) => return self.send_json(&json!(["NEG-MSG", name, text])).await,
            OnNeg::Echo => return self.send_json(&json!(["NEG-MSG", name, message[3]])).await,
        }
        let Ok(filter) = Filter::from_json(message[2].to_string()) else {
            return self.send_json(&json!(["NEG-ERR", name, "invalid: no filter"])).await;
        };
        let mut storage = NegentropyStorageVector::new();
        let limit = if script.habits.caps_negentropy { script.max_limit } else { usize::MAX };
        for stored in self.shared.store.lock().unwrap().matching(&filter, limit, &script.habits) {
            let id = Id::from_byte_array(stored.event.id.to_bytes());
            storage.insert(stored.event.created_at.as_secs(), id).unwrap();
        }
        storage.seal().unwrap();
        self.negentropies.insert(name.clone(), Negentropy::owned(storage, MAX_NEG_FRAME).unwrap());
        self.reconcile(name, message[3].as_str().unwrap_or_default()).await
    }

    async fn neg_message(
        &mut self,
        name: String,
        message: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        match script.neg {
            OnNeg::Serve => self.reconcile(name, message[2].as_str().unwrap_or_default()).await,
            OnNeg::Echo => self.send_json(&json!(["NEG-MSG", name, message[2]])).await,
            _ => Ok(()),
        }
    }

    async fn reconcile(&mut self, name: String, payload: &str) -> Result<(), Disconnected> {
        let Some(negentropy) = self.negentropies.get_mut(&name) else {
            return self.send_json(&json!(["NEG-ERR", name, "closed: not open"])).await;
        };
        match negentropy.reconcile(&HEX.decode(payload.as_bytes()).unwrap()) {
            Ok(answer) => self.send_json(&json!(["NEG-MSG", name, HEX.encode(&answer)])).await,
            Err(error) => {
                self.send_json(&json!(["NEG-ERR", name, format!("invalid: {error}")])).await
            }
        }
    }

    /// Sends an event for a subscription.
    async fn send_event(&mut self, name: &str, json: &str) -> Result<(), Disconnected> {
        self.send(Message::text(format!(r#"["EVENT","{name}",{json}]"#))).await?;
        self.shared.counts.add(|counts| counts.events_sent += 1);
        Ok(())
    }

    async fn send_json(&mut self, message: &Value) -> Result<(), Disconnected> {
        self.send(Message::text(message.to_string())).await
    }

    async fn send(&mut self, message: Message) -> Result<(), Disconnected> {
        self.socket.send(message).await.map_err(|_| Disconnected)
    }
}
