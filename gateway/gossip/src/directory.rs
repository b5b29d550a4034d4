//! The topic directory: a gateway lists the public topics that its operator chose, and asks its neighbors for
//! theirs. Nothing is passed on, and nothing in an answer is proven.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use iroh::{
    Endpoint, EndpointId,
    endpoint::Connection,
    protocol::{AcceptError, ProtocolHandler},
};
use nostr_gateway_pipeline::{EventReader, ScanItem, Scope, topics::joined::MAX_TOPICS};
use nostr_gateway_protocol::{Event, Filter, TopicName};
use nostr_gateway_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Mutex,
    time::{Instant, timeout},
};

use super::{
    net::connection_limits::{CLOSE_TOO_MANY, ConnectionLimiter},
    topics::registry::TopicRegistry,
};

pub const DIRECTORY_ALPN: &[u8] = b"/nostr-gateway/directory/1";

const MAX_ANSWER_BYTES: usize = 64 << 10;
const TIMEOUT: Duration = Duration::from_secs(5);
/// Connections served at once, and neighbors asked at once.
const CONCURRENT: usize = 32;
/// An answer is reused for this long, because anyone can ask.
const CACHE_TIME: Duration = Duration::from_secs(2);

/// One topic in an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Listing {
    pub name: TopicName,
    /// A lower bound, because a gateway knows only its neighbors.
    pub members: u32,
    /// The `created_at` of its newest event.
    pub last_event: Option<u64>,
}

/// One topic in the answers of all neighbors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiscoveredTopic {
    #[serde(flatten)]
    pub listing: Listing,
    pub listed_by: u32,
    pub joined: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Directory {
    /// Those with the most members first.
    pub topics: Vec<DiscoveredTopic>,
    pub neighbors: usize,
    pub answered: usize,
}

type CachedAnswer = (Instant, Vec<u8>);

/// Answers the questions of other gateways. Cheap to clone.
#[derive(Clone)]
pub struct DirectoryServer {
    listed: Arc<[TopicName]>,
    topics: Arc<TopicRegistry>,
    reader: Arc<dyn EventReader>,
    permits: ConnectionLimiter,
    cached: Arc<Mutex<Option<CachedAnswer>>>,
}

impl DirectoryServer {
    pub fn new(
        listed: &[TopicName],
        topics: Arc<TopicRegistry>,
        reader: Arc<dyn EventReader>,
    ) -> Self {
        let permits = ConnectionLimiter::new(CONCURRENT, 2);
        Self { listed: listed.into(), topics, reader, permits, cached: Arc::default() }
    }

    async fn answer(&self) -> Vec<u8> {
        let mut cached = self.cached.lock().await;
        if let Some((_, answer)) = cached.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TIME) {
            return answer.clone();
        }
        let mut listings = Vec::new();
        for topic in self.topics.all().into_iter().map(|topic| topic.state) {
            if topic.private_topic().is_none() && self.listed.contains(topic.name()) {
                let (name, members) = (topic.name().clone(), topic.neighbors().len() as u32 + 1);
                listings.push(Listing { last_event: self.last_event(&name).await, name, members });
            }
        }
        let answer = serde_json::to_vec(&listings).expect("listings are plain data");
        *cached = Some((Instant::now(), answer.clone()));
        answer
    }

    async fn last_event(&self, topic: &TopicName) -> Option<u64> {
        let newest = Filter { limit: Some(1), until: Some(unix_now()), ..Filter::default() };
        let mut scan = self.reader.scan(vec![newest], Scope::Topic(topic.clone()), Arc::default());
        let ScanItem::Events(events) = scan.next().await? else { return None };
        Some(Event::parse(events.first()?).ok()?.created_at)
    }

    async fn serve(&self, connection: &Connection) -> Option<()> {
        let mut send = connection.open_uni().await.ok()?;
        send.write_all(&self.answer().await).await.ok()?;
        send.finish().ok()?;
        connection.closed().await;
        Some(())
    }
}

impl fmt::Debug for DirectoryServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirectoryServer")
    }
}

impl ProtocolHandler for DirectoryServer {
    async fn accept(&self, connection: Connection) -> Result<(), AcceptError> {
        match self.permits.take(connection.remote_id()) {
            Some(_permit) => drop(timeout(TIMEOUT, self.serve(&connection)).await),
            None => connection.close(CLOSE_TOO_MANY, b"busy"),
        }
        Ok(())
    }
}

/// Asks all neighbors which topics they list.
pub async fn discover(endpoint: &Endpoint, topics: &TopicRegistry) -> Directory {
    let neighbors: BTreeSet<_> = topics.handles().iter().flat_map(|(t, _)| t.neighbors()).collect();
    let queried = neighbors.len();
    let answers = stream::iter(neighbors).map(|peer| timeout(TIMEOUT, ask(endpoint, peer)));
    let answers: Vec<_> = answers.buffer_unordered(CONCURRENT).collect().await;
    let answers: Vec<_> = answers.into_iter().flatten().flatten().collect();
    let is_joined = |name: &TopicName| {
        topics.get(name).is_some_and(|topic| topic.state.private_topic().is_none())
    };
    Directory { answered: answers.len(), topics: merge(answers, is_joined), neighbors: queried }
}

async fn ask(endpoint: &Endpoint, peer: EndpointId) -> Option<Vec<Listing>> {
    let connection = endpoint.connect(peer, DIRECTORY_ALPN).await.ok()?;
    let answer = connection.accept_uni().await.ok()?.read_to_end(MAX_ANSWER_BYTES).await.ok()?;
    connection.close(0_u32.into(), b"done");
    serde_json::from_slice(&answer).ok()
}

fn merge(
    answers: Vec<Vec<Listing>>,
    is_joined: impl Fn(&TopicName) -> bool,
) -> Vec<DiscoveredTopic> {
    let mut topics = BTreeMap::<TopicName, DiscoveredTopic>::new();
    for answer in answers {
        let mut names = BTreeSet::new();
        for new in answer.into_iter().take(MAX_TOPICS).filter(|new| names.insert(new.name.clone()))
        {
            let topic = topics.entry(new.name.clone()).or_insert_with(|| DiscoveredTopic {
                listing: new.clone(),
                listed_by: 0,
                joined: is_joined(&new.name),
            });
            topic.listed_by += 1;
            topic.listing.members = topic.listing.members.max(new.members).max(topic.listed_by);
            topic.listing.last_event = topic.listing.last_event.max(new.last_event);
        }
    }
    let mut topics: Vec<_> = topics.into_values().collect();
    topics.sort_by_key(|topic| std::cmp::Reverse(topic.listing.members));
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_merged_and_each_neighbor_counts_once() {
        let parse = |text| serde_json::from_str::<Vec<Listing>>(text);
        let answers = [
            r#"[{"name":"a","members":1},{"name":"a","members":9},{"name":"b","members":3,"last_event":5}]"#,
            r#"[{"name":"a","members":1,"last_event":7,"later field":1}]"#,
        ];
        let merged = merge(answers.map(|text| parse(text).unwrap()).into(), |n| n.as_str() == "b");
        let expected = serde_json::json!([
            {"name": "b", "members": 3, "last_event": 5, "listed_by": 1, "joined": true},
            {"name": "a", "members": 2, "last_event": 7, "listed_by": 2, "joined": false},
        ]);
        assert_eq!(serde_json::json!(merged), expected);
        assert!(parse(r#"[{"name":"\u001b[2J","members":1}]"#).is_err(), "names are printed");
    }
}
