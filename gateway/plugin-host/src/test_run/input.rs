//! Parses the questions for a plugin test: one JSON object each.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use nostr_gateway_pipeline::{
    ClientQuery, Direction, Origin, PeerId, PrivateTopics, QueryVerb, Role, RotationMember,
    RotationQuery, Viewer,
    rights::viewer::ClientHeaders,
    traits::plugins::http::{HttpError, HttpResponse, parse_url},
};
use nostr_gateway_protocol::{Event, Filter, PublicKey, TopicName, VerifiedEvent, compute_id};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::package::manifest::{OriginKind, Way, World};

/// Default for `created_at`.
const CREATED_AT: u64 = 1_700_000_000;

/// Default for `pubkey`.
const AUTHOR: &str = "0101010101010101010101010101010101010101010101010101010101010101";

/// An error in a line. Lines are counted from 1.
#[derive(Debug, thiserror::Error)]
#[error("{line}: {why}")]
pub struct LineError {
    pub line: usize,
    pub why: String,
}

/// A parsed line.
pub struct TestCase {
    pub line: usize,
    /// Short name of the query: the beginning of the event's id, or a topic.
    pub name: String,
    /// Time of the query, in Unix seconds.
    pub now: u64,
    pub query: TestQuery,
}

pub enum TestQuery {
    Event {
        event: VerifiedEvent,
        arrival: Box<Arrival>,
    },
    /// For topic policies: may a client visit this topic?
    Visit(TopicName),
    /// For rotation policies.
    Rotation(RotationQuery),
    /// The response to this URL from now on.
    Http(url::Url, crate::scripted_http::Scripted),
    Timer,
    /// Only lets time pass.
    Time,
    /// For the read hook.
    Read(ClientQuery),
}

/// How an event arrives.
pub struct Arrival {
    way: Way,
    /// Name of the stream that it is about to be sent to.
    stream: String,
    pub origin: Origin,
    pub topics: Vec<TopicName>,
    pub received_at: u64,
}

impl Arrival {
    pub fn direction(&self) -> Direction<'_> {
        match self.way {
            Way::In => Direction::In,
            Way::ToTopics => Direction::ToTopics,
            Way::ToUpstream => Direction::ToUpstream(&self.stream),
        }
    }
}

impl TestCase {
    pub const fn event(&self) -> Option<&VerifiedEvent> {
        match &self.query {
            TestQuery::Event { event, .. } => Some(event),
            _ => None,
        }
    }

    /// Parses the query in a line, for a plugin of this world.
    pub fn parse(line: usize, json: &str, world: World) -> Result<Self, LineError> {
        Ok(Self { line, ..one(json, world).map_err(|why| LineError { line, why })? })
    }
}

/// Parses one query per line.
pub fn parse(text: &str, world: World) -> Result<Vec<TestCase>, LineError> {
    let lines = (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty());
    lines.map(|(line, text)| TestCase::parse(line, text, world)).collect()
}

fn one(text: &str, world: World) -> Result<TestCase, String> {
    let value: Value =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    if world == World::SecretRotation {
        return rotation(value);
    }
    if world == World::TopicPolicy && value.get("visit").is_some() {
        let Visit { visit } = read(value)?;
        let name = format!("visit:{visit}");
        return Ok(TestCase { line: 0, name, now: CREATED_AT, query: TestQuery::Visit(visit) });
    }
    if value.get("http").is_some() {
        return read::<Http>(value)?.into_case();
    }
    if value.as_object().is_some_and(|fields| fields.keys().eq(["at"])) {
        let Time { at } = read(value)?;
        return Ok(TestCase { line: 0, name: "time".to_owned(), now: at, query: TestQuery::Time });
    }
    let line = match value.get("event") {
        // Other programs wrap events with details of their own.
        Some(event)
            if event.get("sig").is_some() && DETAILS.iter().all(|key| value.get(key).is_none()) =>
        {
            Line { event: event.clone(), ..Line::default() }
        }
        Some(_) => read::<Line>(value)?,
        None if value.get("query").or(value.get("timer")).is_some() => read(value)?,
        None => Line { event: value, ..Line::default() },
    };
    line.into_case()
}

fn read<T: for<'de> Deserialize<'de>>(value: Value) -> Result<T, String> {
    serde_json::from_value(value).map_err(|error| error.to_string())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Visit {
    visit: TopicName,
}

#[derive(Deserialize)]
struct Time {
    at: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Http {
    http: String,
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<Value>,
    error: Option<String>,
}

impl Http {
    fn into_case(self) -> Result<TestCase, String> {
        let body =
            self.body.map(|body| body.as_str().map_or_else(|| body.to_string(), str::to_owned));
        let response = HttpResponse {
            status: self.status.unwrap_or(200),
            headers: self
                .headers
                .into_iter()
                .map(|(name, value)| (name.to_lowercase(), value))
                .collect(),
            body: body.unwrap_or_default().into(),
        };
        let url = parse_url(&self.http).map_err(|error| format!("http: {error}"))?;
        let query =
            TestQuery::Http(url, self.error.map(HttpError::Failed).map_or(Ok(response), Err));
        Ok(TestCase { line: 0, name: "http".to_owned(), now: CREATED_AT, query })
    }
}

/// An event, a query or the timer, with details.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    #[serde(default)]
    event: Value,
    query: Option<Vec<Value>>,
    #[serde(default)]
    verb: QueryVerb,
    #[serde(default)]
    timer: bool,
    client_origin: Option<String>,
    user_agent: Option<String>,
    direction: Option<Way>,
    origin: Option<OriginKind>,
    /// The topic that brought it, or the name of the stream.
    #[serde(default)]
    from: String,
    #[serde(default)]
    topics: Vec<TopicName>,
    #[serde(default)]
    authenticated: Vec<PublicKey>,
    address: Option<IpAddr>,
    /// Time of arrival, in Unix seconds.
    at: Option<u64>,
}

const DETAILS: [&str; 9] = [
    "client_origin",
    "user_agent",
    "direction",
    "origin",
    "from",
    "topics",
    "authenticated",
    "address",
    "at",
];

impl Line {
    fn into_case(self) -> Result<TestCase, String> {
        let address = self.address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        let role = if self.query.is_some() && address.is_loopback() {
            Role::Program
        } else {
            Role::Remote
        };
        let viewer =
            Viewer::new(role, self.authenticated.into_iter().collect(), &PrivateTopics::default());
        let viewer = Arc::new(viewer.with_headers(ClientHeaders {
            origin: self.client_origin,
            user_agent: self.user_agent,
        }));
        let case = |name: &str, query| {
            Ok(TestCase {
                line: 0,
                name: name.to_owned(),
                now: self.at.unwrap_or(CREATED_AT),
                query,
            })
        };
        if self.timer {
            return case("timer", TestQuery::Timer);
        }
        if let Some(filters) = self.query {
            let filters: Result<_, _> =
                filters.iter().map(|filter| Filter::from_text(&filter.to_string())).collect();
            let (filters, topic) =
                (filters.map_err(|error| format!("query: {error}"))?, self.topics.first().cloned());
            return case(
                "query",
                TestQuery::Read(ClientQuery { verb: self.verb, filters, topic, address, viewer }),
            );
        }
        let event = event(self.event)?;
        let received_at = self.at.unwrap_or(event.created_at);
        let topic = || TopicName::new(&self.from).map_err(|error| format!("from: {error}"));
        let peer = PeerId([7; 32]);
        let origin = match self.origin.unwrap_or(OriginKind::Client) {
            OriginKind::Client => Origin::Client { connection: 1, address, viewer },
            OriginKind::Gossip => Origin::Gossip { topic: topic()?, peer },
            OriginKind::Fetch => Origin::Fetch { topic: topic()?, peer },
            OriginKind::Import => Origin::Import,
            OriginKind::Upstream => {
                Origin::Upstream { stream: self.from.as_str().into(), url: "wss://invalid".into() }
            }
        };
        let way = self.direction.unwrap_or(Way::In);
        let arrival = Arrival { way, stream: self.from, origin, topics: self.topics, received_at };
        Ok(TestCase {
            line: 0,
            name: event.id.to_string()[..8].to_owned(),
            now: received_at,
            query: TestQuery::Event { event, arrival: Box::new(arrival) },
        })
    }
}

/// Parses an event. Verifies id and signature if it has a signature. Otherwise fills in missing fields.
fn event(mut value: Value) -> Result<VerifiedEvent, String> {
    let fields = value.as_object_mut().ok_or("an event is a JSON object")?;
    if fields.contains_key("sig") {
        let event = Event::parse(&value.to_string()).map_err(|error| error.to_string())?;
        return VerifiedEvent::verify(event).map_err(|error| error.to_string());
    }
    for (name, usual) in [
        ("pubkey", json!(AUTHOR)),
        ("created_at", json!(CREATED_AT)),
        ("kind", json!(1)),
        ("tags", json!([])),
        ("content", json!("")),
        ("sig", json!("00".repeat(64))),
    ] {
        fields.entry(name).or_insert(usual);
    }
    if let Some(unknown) = fields.keys().find(|name| !FIELDS.contains(&name.as_str())) {
        return Err(format!("unknown event field {unknown:?}"));
    }
    // Replaces any id, which would not match the completed event.
    value["id"] = json!("00".repeat(32));
    let draft = Event::parse(&value.to_string()).map_err(|error| error.to_string())?;
    value["id"] = json!(compute_id(&draft).to_string());
    VerifiedEvent::from_store(&value.to_string()).map_err(|error| error.to_string())
}

const FIELDS: [&str; 7] = ["id", "pubkey", "created_at", "kind", "tags", "content", "sig"];

/// A private topic, for a rotation policy.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Private {
    topic: TopicName,
    #[serde(default = "first")]
    epoch: u64,
    since: u64,
    now: u64,
    #[serde(default)]
    members: Vec<Member>,
}

fn first() -> u64 {
    1
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Member {
    id: String,
    #[serde(default)]
    is_self: bool,
    since: Option<u64>,
    last_seen: Option<u64>,
}

fn rotation(value: Value) -> Result<TestCase, String> {
    let Private { topic: name, epoch, since, now, members } = read(value)?;
    let members = members.into_iter().map(|Member { id, is_self, since, last_seen }| {
        // The line gives the times as the plugin gets them.
        let absent_s = now.saturating_sub(last_seen.or(since).unwrap_or(now));
        RotationMember { id, name: None, is_self, since, last_seen, absent_s }
    });
    let members = members.collect();
    Ok(TestCase {
        line: 0,
        name: name.to_string(),
        now,
        query: TestQuery::Rotation(RotationQuery { name, epoch, since, now, members }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str, world: World) -> String {
        parse(text, world).err().unwrap().to_string()
    }

    #[test]
    fn missing_fields_are_filled_in() {
        let text = "{\"content\":\"a\"}\n\n{\"event\":{\"kind\":7,\"created_at\":5},\"at\":9,\
                    \"origin\":\"gossip\",\"from\":\"cats\",\"topics\":[\"cats\"]}";
        let cases = parse(text, World::EventFilter).unwrap();
        assert_eq!(cases.iter().map(|case| case.line).collect::<Vec<_>>(), [1, 3]);
        let TestQuery::Event { event, arrival } = &cases[1].query else { panic!() };
        assert_eq!((event.kind, event.created_at, arrival.received_at), (7, 5, 9));
        assert_eq!(arrival.origin.kind(), "gossip");
        assert_eq!(cases[1].now, 9);
        assert_eq!(compute_id(event), event.id);
        assert_ne!(cases[0].name, cases[1].name);
    }

    #[test]
    fn an_error_names_its_line() {
        let filter = World::EventFilter;
        assert!(error("{}\n{", filter).starts_with("2: invalid JSON: "));
        assert_eq!(error("\n[]", filter), "2: an event is a JSON object");
        assert_eq!(error("{\"note\":1}", filter), "1: unknown event field \"note\"");
        assert!(error("{\"event\":{},\"way\":1}", filter).contains("unknown field `way`"));
        assert!(error("{\"event\":{},\"origin\":\"me\"}", filter).contains("unknown variant `me`"));
        assert!(error("{\"event\":{},\"origin\":\"gossip\"}", filter).starts_with("1: from: "));
        assert!(error("{\"topic\":\"t\"}", World::SecretRotation).contains("missing field"));
        // An existing signature must be valid.
        let author = nostr_gateway_protocol::test_events::Author::new(1);
        let signed = author.sign(5, 1, &[], "right");
        assert!(parse(signed.json(), filter).is_ok());
        let forged = signed.json().replace("right", "wrong");
        assert_eq!(error(&forged, filter), "1: the event id does not match");
    }
}
