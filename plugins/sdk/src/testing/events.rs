//! Builds test events, or reads them from files in the format of `nostr-gateway plugin test`.

use std::{fs, path::Path};

use serde::Deserialize;

use super::NOW;
use crate::{
    Context, Direction, Event, Origin, OriginKind,
    queries::{Filter, Query, Verb},
};

/// The default client address.
const ADDRESS: &str = "127.0.0.1";

/// An event and its context, read from one line of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Line {
    /// The line number, starting at 1.
    pub number: usize,
    pub event: Event,
    pub context: Context,
}

/// Returns a fake public key that is distinct for each number.
pub fn author(number: u8) -> String {
    format!("{number:02x}").repeat(32)
}

/// Returns a kind 1 note by [`author`] 1, created at 1700000000. Its id and signature are
/// placeholders. Override any fields that the test needs.
pub fn note(content: &str) -> Event {
    Event {
        id: "00".repeat(32),
        pubkey: author(1),
        created_at: NOW,
        kind: 1,
        tags: Vec::new(),
        content: content.to_owned(),
        sig: "00".repeat(64),
    }
}

/// Returns a REQ on `/` by an unauthenticated client on another machine.
pub fn query(filters: &[Filter]) -> Query {
    Query {
        verb: Verb::Req,
        filters: filters.to_vec(),
        topic: None,
        authenticated: Vec::new(),
        address: "192.0.2.1".to_owned(),
        is_local: false,
    }
}

/// Parses a JSON event without verifying it. Missing fields default as in [`note`], except that the id is 1.
///
/// # Errors
/// Fails if the text cannot be parsed as an event.
pub fn event(json: &str) -> Result<Event, String> {
    let fields: Fields = serde_json::from_str(json).map_err(|error| error.to_string())?;
    Ok(fields.event(1))
}

/// Returns the default context: an inbound event from a client, in no topic.
pub(super) fn context() -> Context {
    Context {
        direction: Direction::In,
        origin: Origin { kind: OriginKind::Client, detail: String::new() },
        topics: Vec::new(),
        authenticated: Vec::new(),
        address: Some(ADDRESS.to_owned()),
        received_at: NOW,
    }
}

/// Reads a file with one JSON event per line. A line can also be an object with the event under `event`
/// and these context fields: `direction`, `origin`, `from` (the source topic or the
/// stream's name), `topics`, `authenticated`, `address`, `at`.
///
/// # Panics
/// Panics if the file cannot be read or a line cannot be parsed. The message names the file and line.
pub fn lines(path: impl AsRef<Path>) -> Vec<Line> {
    let path = path.as_ref();
    let text =
        fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let numbered = text.lines().enumerate().map(|(at, line)| (at + 1, line));
    let parse = |(number, line): (usize, &str)| {
        let parsed = parse(number, line);
        parsed.unwrap_or_else(|error| panic!("{}:{number}: {error}", path.display()))
    };
    numbered.filter(|(_, line)| !line.trim().is_empty()).map(parse).collect()
}

fn parse(number: usize, line: &str) -> Result<Line, String> {
    let value: serde_json::Value = serde_json::from_str(line).map_err(|error| error.to_string())?;
    let arrival = if value.get("event").is_some() {
        serde_json::from_value::<Arrival>(value).map_err(|error| error.to_string())?
    } else {
        let event = serde_json::from_value(value).map_err(|error| error.to_string())?;
        Arrival { event, ..Arrival::default() }
    };
    let context = arrival.context()?;
    Ok(Line { number, event: arrival.event.event(number), context })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    id: Option<String>,
    pubkey: Option<String>,
    created_at: Option<u64>,
    kind: Option<u16>,
    tags: Vec<Vec<String>>,
    content: String,
    sig: Option<String>,
}

impl Fields {
    /// Builds the event. A missing id is derived from the line number, so that ids are distinct.
    fn event(self, number: usize) -> Event {
        let usual = note("");
        Event {
            id: self.id.unwrap_or_else(|| format!("{number:064x}")),
            pubkey: self.pubkey.unwrap_or(usual.pubkey),
            created_at: self.created_at.unwrap_or(usual.created_at),
            kind: self.kind.unwrap_or(usual.kind),
            tags: self.tags,
            content: self.content,
            sig: self.sig.unwrap_or(usual.sig),
        }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Arrival {
    event: Fields,
    direction: Option<String>,
    origin: Option<String>,
    from: String,
    topics: Vec<String>,
    authenticated: Vec<String>,
    address: Option<String>,
    at: Option<u64>,
}

impl Arrival {
    fn context(&self) -> Result<Context, String> {
        let direction = match self.direction.as_deref() {
            None | Some("in") => Direction::In,
            Some("to-topics") => Direction::ToTopics,
            Some("to-upstream") => Direction::ToUpstream(self.from.clone()),
            Some(other) => return Err(format!("there is no direction {other:?}")),
        };
        let kind = match self.origin.as_deref() {
            None | Some("client") => OriginKind::Client,
            Some("gossip") => OriginKind::Gossip,
            Some("fetch") => OriginKind::Fetch,
            Some("import") => OriginKind::Import,
            Some("upstream") => OriginKind::Upstream,
            Some(other) => return Err(format!("there is no origin {other:?}")),
        };
        let is_client = kind == OriginKind::Client;
        let detail = if is_client { String::new() } else { self.from.clone() };
        let address = self.address.clone().or_else(|| Some(ADDRESS.to_owned()));
        Ok(Context {
            direction,
            origin: Origin { kind, detail },
            topics: self.topics.clone(),
            authenticated: self.authenticated.clone(),
            address: address.filter(|_| is_client),
            received_at: self.at.or(self.event.created_at).unwrap_or(NOW),
        })
    }
}

/// Creates the receipt with which the wallet service of this number confirms a zap of an event (NIP-57).
pub fn zap_receipt(wallet: u8, sender: &str, zapped: &Event) -> Event {
    let tag = |name: &str, value: &str| vec![name.to_owned(), value.to_owned()];
    let mut tags = vec![tag("p", &zapped.pubkey), tag("e", &zapped.id)];
    let request = serde_json::json!({
        "id": format!("{sender:.8}{:.56}", zapped.id),
        "pubkey": sender,
        "created_at": zapped.created_at,
        "kind": 9_734,
        "tags": tags,
        "content": "",
        "sig": zapped.sig,
    });
    tags.extend([tag("bolt11", "lnbc210n1"), tag("description", &request.to_string())]);
    let id = format!("{wallet:02x}{sender:.6}{:.56}", zapped.id);
    Event { id, pubkey: author(wallet), kind: crate::zaps::RECEIPT, tags, ..note("") }
}
