//! Clients that publish events of all sorts until the gateway stops.

use futures_util::{SinkExt, StreamExt};
use nostr_gateway_tests::{REPLY_TIMEOUT, RawClient, events};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tokio_tungstenite::{
    connect_async,
    tungstenite::{ClientRequestBuilder, Message},
};

use crate::{
    ledger::{Accepted, Fate, Ledger},
    random::Random,
};

/// Maximum number of events sent before waiting for the answers.
const MAX_BATCH: u64 = 24;

/// A client's key and its published events.
pub struct Author {
    keys: Keys,
    random: Random,
    /// Increases with each event, so that the order of versions is known.
    created_at: u64,
    /// Percentage of events with up to 20,000 characters, which take many database pages.
    pub long: u64,
    /// Notes that can still be deleted.
    notes: Vec<String>,
    /// Events sent without an answer. They are sent again on the next connection, as clients do.
    pending: Vec<Event>,
}

impl Author {
    pub fn new(random: Random) -> Self {
        let created_at = events::now() - 500_000;
        let (notes, pending) = (Vec::new(), Vec::new());
        Self { keys: Keys::generate(), random, created_at, long: 3, notes, pending }
    }

    /// Signs a random event and enters it into the ledger.
    pub fn sign(&mut self, ledger: &Ledger) -> Event {
        let author = self.keys.public_key().to_hex();
        match self.random.within(0..100) {
            0..40 => self.note(ledger),
            40..55 => self.event(ledger, 7, &[&["e", &"ab".repeat(32)]], Fate::Reaction),
            55..63 => {
                let address = format!("0:{author}:");
                self.event(ledger, 0, &[], Fate::Version(address))
            }
            63..73 => {
                let name = *self.random.pick(&["a", "b"]);
                let address = format!("30023:{author}:{name}");
                self.event(ledger, 30_023, &[&["d", name]], Fate::Version(address))
            }
            73..75 => {
                let address = format!("30023:{author}:b");
                self.event(ledger, 5, &[&["a", &address]], Fate::AddressDeletion(address.clone()))
            }
            75..83 if !self.notes.is_empty() => {
                let chosen = self.random.within(0..self.notes.len() as u64) as usize;
                let note = self.notes.swap_remove(chosen);
                self.event(ledger, 5, &[&["e", &note]], Fate::Deletion(note.clone()))
            }
            83..90 => self.event(ledger, 20_001, &[], Fate::Ephemeral),
            _ => {
                let at = events::now() + self.random.within(2..40);
                self.event(ledger, 1, &[&["expiration", &at.to_string()]], Fate::Expiring(at))
            }
        }
    }

    /// Signs a note, which is kept unless it is deleted.
    pub fn note(&mut self, ledger: &Ledger) -> Event {
        let topic = *self.random.pick(&["one", "two", "three"]);
        let note = self.event(ledger, 1, &[&["t", topic], &["r", "x"]], Fate::Note);
        self.notes.push(note.id.to_hex());
        note
    }

    fn event(&mut self, ledger: &Ledger, kind: u16, tags: &[&[&str]], fate: Fate) -> Event {
        self.created_at += 1;
        let longest = if self.random.percent(self.long) { 20_000 } else { 600 };
        let length = self.random.within(1..longest) as usize;
        let text = format!("{} {}", self.created_at, "word ".repeat(length / 5));
        let event = events::event(&self.keys, kind, &text, tags, self.created_at);
        ledger.sent(event.id.to_hex(), self.created_at, fate);
        event
    }

    /// Publishes batches of events until the connection ends. Can be cancelled at any time.
    pub async fn publish(&mut self, url: &str, ledger: &Ledger, accepted: &Accepted) {
        // Without a name, all would count as the client of the private topic, and events on `/` would be held.
        let request =
            ClientRequestBuilder::new(url.parse().unwrap()).with_header("User-Agent", url);
        let connected = timeout(REPLY_TIMEOUT, connect_async(request)).await;
        let Ok((mut socket, _)) = connected.expect("the gateway accepts connections") else {
            return;
        };
        loop {
            for _ in 0..self.random.within(1..MAX_BATCH + 1) {
                let event = self.sign(ledger);
                self.pending.push(event);
            }
            for event in &self.pending {
                let frame = Message::text(format!(r#"["EVENT",{}]"#, events::json(event)));
                if socket.feed(frame).await.is_err() {
                    return;
                }
            }
            if socket.flush().await.is_err() {
                return;
            }
            while !self.pending.is_empty() {
                let answer =
                    timeout(REPLY_TIMEOUT, socket.next()).await.expect("the gateway answers");
                let Some(Ok(message)) = answer else { return };
                let Message::Text(text) = message else { continue };
                let answer: Value = serde_json::from_str(&text).unwrap();
                if answer[0] != "OK" {
                    continue;
                }
                let id = answer[1].as_str().unwrap().to_owned();
                self.pending.retain(|event| event.id.to_hex() != id);
                if answer[2] == true {
                    accepted.add(id);
                }
            }
            sleep(self.random.millis(0..30)).await;
        }
    }
}

/// Checks that a gateway finds these notes of [`Author::note`] by their ids, and also by a tag that all of them have.
pub async fn assert_served(client: &mut RawClient, notes: &[String]) {
    client.assert_stored(notes).await;
    for ids in notes.chunks(200) {
        let tagged = client.count(&[json!({"ids": ids, "#r": ["x"]})]).await;
        assert_eq!(tagged, ids.len() as u64, "the tag index lacks some of {ids:?}");
    }
}
