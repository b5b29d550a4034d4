//! Answers REQ messages, with stored and live events.

use std::sync::Arc;

use futures_util::SinkExt;
use nostr_sdk::{Filter, JsonUtil, filter::MatchEventOptions};
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_tungstenite::tungstenite::Message;

use super::{
    super::{Failure, Habits, OnReq, Script, Stored, UNCLEAR_REFUSAL},
    Disconnected, Session,
};
use crate::events;

impl Session {
    pub(super) async fn req(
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
        if let Some(reason) = filters.iter().find_map(|filter| script.habits.closes(filter)) {
            return self.disturb(&json!(["CLOSED", name, reason])).await;
        }
        if script.habits.max_filters.is_some_and(|max| filters.len() > max) {
            return self.disturb(&json!(["CLOSED", name, UNCLEAR_REFUSAL])).await;
        }
        if !self.shared.usage().admit_filters(&script.habits, filters.len() as u64) {
            return self.disturb(&json!(["CLOSED", name, "rate-limited: too many requests"])).await;
        }
        if let Some(budget) = script.habits.read_budget
            && script.habits.names_read_budget
            && self.shared.usage().bytes_left(&script.habits) < 512.0
        {
            let reason = format!(
                "ERROR: read bandwidth budget exhausted ({budget} bytes/min per IP) (retry in 30ms)"
            );
            return self.disturb(&json!(["CLOSED", name, reason])).await;
        }
        match script.req {
            OnReq::Serve => self.serve(&name, filters, script.max_limit).await,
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
                self.serve(&name, newest, script.max_limit).await
            }
            OnReq::Binary => {
                self.send(Message::binary(vec![0; 1_000])).await?;
                self.serve(&name, filters, script.max_limit).await
            }
            OnReq::Oversize(bytes) => {
                let text = format!(r#"["EVENT","{name}",{{"content":"{}"}}]"#, "x".repeat(bytes));
                self.send(Message::text(text)).await
            }
            OnReq::Garbage(text) => self.send(Message::text(text)).await,
        }
    }

    /// Sends stored events and EOSE, then live events, unless the answer stalls.
    async fn serve(
        &mut self,
        name: &str,
        filters: Vec<Filter>,
        limit: usize,
    ) -> Result<(), Disconnected> {
        let habits = self.shared.script().habits;
        if filters.iter().any(|filter| habits.ignores(filter)) {
            return self.send_json(&json!(["EOSE", name])).await;
        }
        for text in filters.iter().filter_map(|filter| habits.skips(filter)) {
            if habits.skips_silently {
                self.shared.count_disturbance();
            } else {
                self.disturb(&json!(["NOTICE", text])).await?;
            }
        }
        let found = self.cut(self.find(&filters, limit), &habits);
        if self.stalls(&found, &habits) {
            self.shared.count_disturbance();
            return self.send_stored(name, &found[..found.len().min(1)]).await;
        }
        self.send_stored(name, &found).await?;
        if habits.closes_ids && filters.iter().all(|filter| filter.ids.is_some()) {
            return self.send_json(&json!(["CLOSED", name, ""])).await;
        }
        self.subscriptions.insert(name.to_owned(), filters);
        let open = self.subscriptions.len();
        self.shared.counts.add(|counts| counts.subscriptions = counts.subscriptions.max(open));
        self.send_json(&json!(["EOSE", name])).await
    }

    /// Leaves out the events that the relay does not send now, without a word.
    fn cut(&self, found: Vec<Arc<Stored>>, habits: &Habits) -> Vec<Arc<Stored>> {
        let mut usage = self.shared.usage();
        let is_blank = usage.failures(habits).contains(&Failure::Blank);
        let mut fits =
            |stored: &&Arc<Stored>| !is_blank && usage.admit_bytes(habits, stored.json.len());

        let mut sent = Vec::new();
        for batch in found.chunks(habits.batch_events.unwrap_or(usize::MAX)) {
            sent.extend(batch.iter().take_while(&mut fits).cloned());
        }
        if sent.len() < found.len() {
            self.shared.count_disturbance();
        }
        sent
    }

    fn stalls(&self, found: &[Arc<Stored>], habits: &Habits) -> bool {
        let is_of_kind =
            |stored: &&Arc<Stored>| Some(stored.event.kind.as_u16()) == habits.stalls_on_kind;
        let mut usage = self.shared.usage();
        usage.failures(habits).contains(&Failure::Stalling)
            || found.iter().filter(is_of_kind).count() > 1 && usage.stall_answer()
    }

    fn find(&self, filters: &[Filter], limit: usize) -> Vec<Arc<Stored>> {
        let habits = self.shared.script().habits;
        let store = self.shared.store.lock().unwrap();
        filters
            .iter()
            .filter(|filter| habits.skips(filter).is_none())
            .flat_map(|filter| store.matching(&habits.looked_up(filter), limit, &habits))
            .filter(|stored| Some(stored.event.kind.as_u16()) != habits.hidden_kind)
            .collect()
    }

    async fn stored(
        &mut self,
        name: &str,
        filters: &[Filter],
        limit: usize,
    ) -> Result<(), Disconnected> {
        let found = self.find(filters, limit);
        self.send_stored(name, &found).await
    }

    async fn send_stored(&mut self, name: &str, found: &[Arc<Stored>]) -> Result<(), Disconnected> {
        for stored in found {
            let frame = format!(r#"["EVENT","{name}",{}]"#, stored.json);
            self.socket.feed(Message::text(frame)).await.map_err(|_| Disconnected)?;
            self.shared.counts.add(|counts| counts.record_sent(&stored.json));
        }
        self.socket.flush().await.map_err(|_| Disconnected)
    }

    pub(super) async fn live(&mut self, stored: &Stored) -> Result<(), Disconnected> {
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
            let habits = self.shared.script().habits;
            if self.shared.usage().admit_bytes(&habits, stored.json.len()) {
                self.send_event(&name, &stored.json).await?;
            }
        }
        Ok(())
    }

    /// Sends one generated event to each endless subscription, each older than the previous one.
    pub(super) async fn send_generated(&mut self) -> Result<(), Disconnected> {
        let names: Vec<String> = self.endless.keys().cloned().collect();
        for name in names {
            self.generated += 1;
            let at = events::now() - self.generated;
            let event = events::event(&self.keys, 1, "and another one", &[], at);
            self.send_event(&name, &events::json(&event)).await?;
        }
        Ok(())
    }
}
