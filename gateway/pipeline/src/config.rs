//! `[limits]`, `[topics]`, `[[private_topic]]` and `[[route]]`.

use nostr_gateway_protocol::{
    Filter, PublicKey, TopicName,
    limits::{Limits, MAX_EVENT_BYTES},
};
use serde::{Deserialize, Serialize};

use crate::{
    section,
    settings::{CENTURY_S, Unit, checks},
};

section! {
    /// Limits for all events, from any source.
    LimitsConfig ["limits"] {
        /// Largest event, in bytes of JSON. Events of owners may be three times as large.
        max_event_bytes: usize = 524_288, Amount(Unit::Bytes, 256, MAX_EVENT_BYTES as i128);
        /// Tags per event. Events of owners may have twice as many.
        max_event_tags: usize = 10_000, Number(1, 100_000);
        /// How far `created_at` may be in the future, in seconds.
        max_future_s: u64 = 900, Amount(Unit::Seconds, 0, CENTURY_S);
        /// How far `created_at` may be in the past, in seconds; 0 is unlimited.
        max_past_s: u64 = 0, Amount(Unit::Seconds, 0, CENTURY_S);
        /// Proof of work that clients' events must have (NIP-13), in bits; 0 for none. Events from topics
        /// and upstream relays are exempt.
        min_pow: u32 = 0, Number(0, 256);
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

section! {
    /// The public topics of this gateway. It can be in 100 topics, however they were joined. Changes to
    /// `join`, `default` and `tagged_also_default` take effect without a restart.
    TopicsConfig ["topics"] {
        /// Topics to join, at most 100, each once. A name has 1 to 128 bytes. To leave one, remove it here;
        /// it stays joined if it was also joined by command or by a visit. `default` and `[[route]]` cannot
        /// use topics that were only joined in those ways; streams can.
        join: Vec<TopicName> = vec![name("global"), name("announcements")], Texts(checks::topic);
        /// Topics for events that no `[[route]]` and no `t` tag assigns; each must be joined or private. If
        /// this key is not set and `global` is not joined, it is the same as `join`.
        default: Vec<TopicName> = vec![name("global")], Texts(checks::topic);
        /// Send an event whose `t` tag names a joined topic to the default topics, too.
        tagged_also_default: bool = false, Switch;
        /// Whose events on `/` are shared. `"clients"`: what users write, but not what clients copy here as
        /// a cache. `"owners"`: only those of owners. `"all"`: also copies, old events and those of groups.
        from: SharedAuthors = SharedAuthors::Clients, Text(checks::word::<SharedAuthors>);
        /// How many additional topics may be joined because a local program, or a web page named in
        /// `relay.trusted_origins`, connects to their URL; 0 for none. Topics left with `topic leave` are
        /// not joined this way until the next start.
        join_on_visit: usize = 0, Number(0, 100);
        /// Seconds without a client at its URL after which a topic that `join_on_visit` joined is left.
        visit_idle_s: u64 = 3_600, Amount(Unit::Seconds, 1, 2_592_000);
        /// Joined public topics that other gateways see with `topic discover`.
        listed: Vec<TopicName> = Vec::new(), Texts(checks::topic);
    }
}

fn name(text: &str) -> TopicName {
    TopicName::new(text).expect("the built-in topic names are valid")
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

section! {
    /// Private topics. Only local programs, allowed sites and the readers can use them. Other gateways get
    /// their events only if the topic is shared with `nostr-gateway topic create NAME --private` or an
    /// invite. Publish to them on `/topic/NAME` or with a `[[route]]`.
    PrivateTopicConfig [["private_topic"]] {
        /// A name that is not in `topics.join`; each once. If you move a name from there to here, the topic
        /// becomes private at the next start. Until then, streams into it are stopped, and it is not left
        /// while routes use it.
        name: TopicName, Text(checks::topic);
        /// Public keys, as 64 hex digits or `npub1...`, whose clients may use the topic after
        /// authenticating (NIP-42).
        #[serde(default)]
        readers: Vec<PublicKey>, PublicKeys;
        /// The topic's gateways serve one relay: all their clients can use the topic, and they exchange
        /// direct messages, too.
        #[serde(default)]
        replicas: bool, Switch;
    }
    example = r#"
[[private_topic]]
name = "family"
readers = ["npub180cvv07tjdrrgpa0j7j7tmnyl2yr6yr7l8j4s3evf6u64th6gkwsyjh6w6"]
replicas = false
"#
}

section! {
    /// Routes choose the topics of events that clients publish on `/`. All routes with a matching filter
    /// apply. Changes take effect without a restart. Only routes to a new `[[private_topic]]` need a restart,
    /// because their events would be public until then.
    RouteConfig [["route"]] {
        /// A NIP-01 filter. `search` selects the events whose content has all these words.
        filter: Filter, Filter;
        /// At least one topic in `topics.join` or `[[private_topic]]`.
        topics: Vec<TopicName>, Texts(checks::topic);
    }
    example = r##"
[[route]]
filter = { kinds = [1], "#t" = ["announcement", "release"] }
topics = ["announcements"]
"##
}
