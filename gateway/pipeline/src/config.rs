//! `[limits]`, `[topics]`, `[[private_topic]]` and `[[route]]`.

use nostr_gateway_protocol::{Filter, PublicKey, TopicName, limits::Limits};
use serde::{Deserialize, Serialize};

/// `[limits]`: limits on single events, whatever their origin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitsConfig {
    /// Maximum size of an event, in bytes of canonical JSON.
    pub max_event_bytes: usize,
    /// Maximum number of tags of an event.
    pub max_event_tags: usize,
    /// How far in the future `created_at` may be, in seconds.
    pub max_future_s: u64,
    /// How far in the past `created_at` may be, in seconds; 0 for no limit.
    pub max_past_s: u64,
    /// Required proof of work (NIP-13) of events from clients, in bits; 0 for none. Events from topics and
    /// upstream relays are exempt: they were published elsewhere, under other rules.
    pub min_pow: u32,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            max_event_bytes: 524_288,
            max_event_tags: 10_000,
            max_future_s: 900,
            max_past_s: 0,
            min_pow: 0,
        }
    }
}

impl From<&LimitsConfig> for Limits {
    fn from(config: &LimitsConfig) -> Self {
        Self {
            max_event_bytes: config.max_event_bytes,
            max_event_tags: config.max_event_tags,
            max_future_s: config.max_future_s,
            max_past_s: config.max_past_s,
            min_pow: config.min_pow,
        }
    }
}

/// `[topics]`: public topics.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicsConfig {
    /// Public topics to join.
    pub join: Vec<TopicName>,
    /// Topics of an event published on `/` when no rule and no tag selects any.
    pub default: Vec<TopicName>,
    /// Events with the tag of a joined topic also go to the default topics.
    pub tagged_also_default: bool,
    pub from: SharedAuthors,
    /// Maximum number of topics joined because a client on this machine opens their URL; 0 for none.
    pub join_on_visit: usize,
    /// Seconds after which such a topic is left when no client is on its URL.
    pub visit_idle_s: u64,
    /// Public topics that other gateways see with `topic discover`, while they are joined.
    pub listed: Vec<TopicName>,
}

/// `topics.from`: whose events on `/` are shared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SharedAuthors {
    Owners,
    /// Also those that users write, as opposed to those that clients copy.
    Clients,
    All,
}

impl Default for TopicsConfig {
    fn default() -> Self {
        let name = |text| TopicName::new(text).expect("the built-in topic names are valid");
        Self {
            join: vec![name("global"), name("announcements")],
            default: vec![name("global")],
            tagged_also_default: false,
            from: SharedAuthors::Clients,
            join_on_visit: 0,
            visit_idle_s: 3_600,
            listed: Vec::new(),
        }
    }
}

/// `[[private_topic]]`: a topic that only its readers can see. It stays on this gateway, unless `topic create
/// --private` or an invite shares it with others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrivateTopicConfig {
    pub name: TopicName,
    /// Keys that may read and write it after authenticating (NIP-42), in addition to local connections that
    /// are not foreign web pages.
    #[serde(default)]
    pub readers: Vec<PublicKey>,
    /// Its members serve one relay: all their clients may use it, and they exchange direct messages, too.
    #[serde(default)]
    pub replicas: bool,
}

/// `[[route]]`: events published on `/` that match `filter` go to `topics`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouteConfig {
    /// A NIP-01 filter.
    pub filter: Filter,
    pub topics: Vec<TopicName>,
}
