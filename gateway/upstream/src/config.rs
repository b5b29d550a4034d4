//! Configuration of `[[upstream]]`, the streams from and to other relays, and of their connections.

use std::{fmt, path::PathBuf, str::FromStr};

use nostr_gateway_pipeline::{
    section,
    sending::SendSettings,
    settings::checks::{self, require},
    settings::{MAX_BYTES, Unit},
};
use nostr_gateway_protocol::{Filter, PublicKey, TopicName, input};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de};

/// Stream name of events from `nostr-gateway sync`, for plugins and the event log; reserved.
pub const SYNC_NAME: &str = "sync";
/// Limited, because each stream has metrics of its own.
pub const MAX_STREAMS: usize = 100;
/// Relays in `urls` of one stream.
pub const MAX_URLS: usize = 100;
/// Relays in `discover`, and in `fallback`.
pub const MAX_OWN_RELAYS: usize = 10;
/// Public keys in `follow` of one stream.
pub const MAX_FOLLOWED: usize = 1_000;

section! {
    /// Connections to `wss://` relays, of all streams and of `sync`.
    #[derive(Eq)]
    UpstreamTlsConfig ["upstream_tls"] {
        /// PEM file with additional CA certificates for your own relays; empty for none.
        ca_file: PathBuf = PathBuf::new(), Text(checks::any);
    }
}

section! {
    /// A proxy for connections to relays, of all streams, `sync` and the outbox. Topics and inboxes do not use it.
    #[derive(Eq)]
    UpstreamProxyConfig ["upstream_proxy"] {
        /// The proxy's URL, like `socks5://127.0.0.1:9050` for Tor, or `http://proxy.example.org:3128`. If
        /// empty, the variables `HTTPS_PROXY`, `HTTP_PROXY` and `ALL_PROXY` apply; `"none"` ignores them.
        url: String = String::new(), Text(crate::relays::ProxyRules::check_setting);
    }
}

section! {
    /// Streams from and to other relays, at most 100. Each needs either `urls` or `follow`. Changes take
    /// effect without a restart, and interrupt only the changed streams.
    UpstreamConfig [["upstream"]] {
        /// A unique name: 1 to 64 of a-z, 0-9, `.`, `_` and `-`; not `sync`.
        name: String, Text(upstream_name);
        /// Up to 100 `ws://` or `wss://` URLs, without user and password.
        #[serde(default)]
        urls: Vec<String>, Relays;
        /// Instead of `urls`, up to 1000 public keys, as 64 hex digits or `npub1...`. The events of
        /// everyone they follow are read from the relays on those authors' relay lists (NIP-65). Down only.
        #[serde(default)]
        follow: Vec<PublicKey>, PublicKeys;
        /// `"down"` (from the relays), `"up"` (to them) or `"both"`.
        #[serde(default)]
        direction: Direction, Text(checks::word::<Direction>);
        /// A NIP-01 filter without `limit`; empty for all events. `search` works down only.
        #[serde(default)]
        filter: Filter, Filter;
        /// Down, the topics that get the events. Up, only events in these topics are sent; if empty, all
        /// public ones. Private topics work down only. The stream waits until all are joined. Direct
        /// messages, protected events (NIP-70), authentication events and private events are never sent.
        #[serde(default)]
        topics: Vec<TopicName>, Texts(checks::topic);
        /// How much of the past to transfer: `"all"`, `"none"`, or like `"30d"` or `"6mo"`. Down, how
        /// far back missing events are fetched; `"all"` if not set. Up, which earlier events are sent to a
        /// relay that is new in the stream; `"none"` if not set.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        history: Option<History>, Text(checks::word::<History>);
        /// Also transfer the context of the events: profiles, what they answer or quote, and their answers.
        #[serde(default)]
        context: bool, Switch;
        /// Store the events as local copies, within the budgets. Down only, without `topics`. With `follow`
        /// this is a timeline, which also has all events of these keys, and their mentions.
        #[serde(default)]
        local: bool, Switch;
        /// Only these plugins, at least one, check the stream's events. If not set, all plugins whose scope
        /// includes these events.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        plugins: Option<Vec<String>>, Texts(checks::plugin_id);
        /// Refuse the events that plugins hide on arrival, so that other members of the topics do not get them.
        #[serde(default)]
        drop_hidden: bool, Switch;
        /// Authenticate to the relays with the gateway's key (NIP-42).
        #[serde(default)]
        auth: bool, Switch;
        /// Rate limits.
        #[serde(default)]
        rates: UpstreamRates, Table(UpstreamRates::SECTION.keys);
        /// With `follow`: relays that are connected at a time, plus those of `discover`.
        #[serde(default = "default_max_relays")]
        max_relays: usize, Number(1, 1_000);
        /// With `follow`: relays that are kept open for each author. Their other relays are visited daily.
        #[serde(default = "default_relays_per_author")]
        relays_per_author: usize, Number(1, 5);
        /// With `follow`: up to 10 relays to search for contact and relay lists (kinds 3 and 10002). Best
        /// are those that store only profiles and lists, like `wss://purplepag.es`.
        #[serde(default)]
        discover: Vec<String>, Relays;
        /// With `follow`: up to 10 relays for authors without a usable relay. If empty, the relays that
        /// most of the other authors use.
        #[serde(default)]
        fallback: Vec<String>, Relays;
        /// With `follow`: also use listed relays with private and loopback addresses, on any port.
        #[serde(default)]
        allow_private_relays: bool, Switch;
        /// With `follow`: also use listed hidden services (`.onion`, `.i2p`), which need a proxy: see
        /// `upstream_proxy.url`.
        #[serde(default)]
        allow_onion_relays: bool, Switch;
    }
    example = r#"
[[upstream]]
name = "notes"
urls = ["wss://relay.example.org", "wss://relay.example.net"]
direction = "down"
filter = { kinds = [0, 1, 3] }
topics = ["global"]
history = "30d"

[[upstream]]
name = "town"
urls = ["wss://town.example.org"]
direction = "both"
topics = ["announcements"]
auth = true
rates = { up_events_per_s = 20 }

[[upstream]]
name = "friends"
follow = ["npub180cvv07tjdrrgpa0j7j7tmnyl2yr6yr7l8j4s3evf6u64th6gkwsyjh6w6"]
topics = ["global"]
history = "7d"
max_relays = 20
discover = ["wss://purplepag.es"]
"#
}

fn upstream_name(text: &str) -> Result<(), String> {
    require((1..=64).contains(&text.len()) && text.bytes().all(in_upstream_name), || {
        format!(
            "{text:?} is not a stream name: 1 to 64 of the characters a-z, 0-9, \".\", \"_\" and \
             \"-\""
        )
    })?;
    require(text != SYNC_NAME, || {
        format!("{text:?} is reserved for `nostr-gateway sync`; choose another name")
    })
}

pub fn in_upstream_name(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte)
}

const fn default_max_relays() -> usize {
    30
}

const fn default_relays_per_author() -> usize {
    2
}

impl UpstreamConfig {
    pub const fn is_timeline(&self) -> bool {
        self.local && !self.follow.is_empty()
    }

    /// How far back the backfill goes; everything by default.
    pub fn history_down(&self) -> History {
        self.history.unwrap_or(History::All)
    }

    /// How much of what is already stored is sent to a new relay; nothing by default.
    pub fn history_up(&self) -> History {
        self.history.unwrap_or(History::None)
    }

    pub fn send_settings(&self) -> SendSettings {
        let history_s = match self.history_up() {
            History::All => u64::MAX,
            History::Seconds(seconds) => seconds,
            History::None => 0,
        };
        SendSettings {
            filter: self.filter.clone(),
            topics: self.topics.clone(),
            context: self.context,
            history_s,
        }
    }
}

/// Which way events flow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From the relay to the gateway.
    #[default]
    Down,
    /// From the gateway to the relay.
    Up,
    Both,
}

impl Direction {
    pub const fn is_down(self) -> bool {
        matches!(self, Self::Down | Self::Both)
    }

    pub const fn is_up(self) -> bool {
        matches!(self, Self::Up | Self::Both)
    }
}

/// How far back in time events are exchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum History {
    All,
    /// Events that are at most this many seconds old.
    Seconds(u64),
    None,
}

impl History {
    /// The earliest `created_at` that is included, in Unix seconds.
    pub const fn since(self, now: u64) -> u64 {
        match self {
            Self::All => 0,
            Self::Seconds(seconds) => now.saturating_sub(seconds),
            Self::None => now,
        }
    }
}

/// A hundred years; more is a typing mistake.
const MAX_SECONDS: u64 = 3_153_600_000;

/// The text is not a valid [`History`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid history; use \"all\", \"none\" or a span like \"30d\" or \"6mo\"")]
pub struct HistoryError(String);

impl FromStr for History {
    type Err = HistoryError;

    fn from_str(text: &str) -> Result<Self, HistoryError> {
        let invalid = || HistoryError(text.chars().take(40).collect());
        match text {
            "all" => return Ok(Self::All),
            "none" => return Ok(Self::None),
            _ => {}
        }
        let seconds =
            input::seconds(text).ok().filter(|seconds| (1..=MAX_SECONDS).contains(seconds));
        seconds.map(Self::Seconds).ok_or_else(invalid)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::None => f.write_str("none"),
            Self::Seconds(seconds) => {
                let (unit, _, each) = input::DURATION_UNITS
                    .iter()
                    .find(|(.., each)| seconds.is_multiple_of(*each))
                    .expect("every duration is a whole number of seconds");
                write!(f, "{}{unit}", seconds / each)
            }
        }
    }
}

impl Serialize for History {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for History {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

section! {
    /// The rate limits of a stream.
    #[derive(Eq)]
    UpstreamRates ["upstream.rates"] {
        /// Events per second that are read from each relay; 0 is unlimited.
        down_events_per_s: u32 = 0, Number(0, 1_000_000);
        /// Events per second that are sent to each relay; 0 is unlimited.
        up_events_per_s: u32 = 0, Number(0, 1_000_000);
        /// Bytes of context per day, with all indexes; 0 is unlimited. The limit applies to what all relays together
        /// deliver, and separately to what is sent to each relay.
        context_bytes_per_day: u64 = 250_000_000, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Bytes per day for finding events that reached a relay late, and answers to older notes; 0 is
        /// unlimited.
        look_back_bytes_per_day: u64 = 250_000_000, Amount(Unit::Bytes, 0, MAX_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_sync_is_reserved() {
        assert_eq!(upstream_name("sync-2"), Ok(()));
        assert!(upstream_name("sync").unwrap_err().contains("another name"));
    }

    #[test]
    fn history_is_written_with_its_unit() {
        for (text, seconds) in
            [("30d", 2_592_000), ("1w", 604_800), ("90m", 5_400), ("2h", 7_200), ("59s", 59)]
        {
            assert_eq!(text.parse(), Ok(History::Seconds(seconds)), "{text}");
            assert_eq!(History::Seconds(seconds).to_string(), text);
        }
        assert_eq!("all".parse(), Ok(History::All));
        assert_eq!("none".parse(), Ok(History::None));
        for wrong in ["", "d", "30", "0d", "-1d", "1ms", "1,5h", "101y", "ALL"] {
            assert!(wrong.parse::<History>().is_err(), "{wrong}");
        }
        for long in ["99999999999999999999d", "18446744073709551615w", "40000d"] {
            assert!(long.parse::<History>().is_err(), "{long}");
        }
    }

    #[test]
    fn history_reaches_back_from_now() {
        assert_eq!(History::All.since(1_000), 0);
        assert_eq!(History::Seconds(400).since(1_000), 600);
        assert_eq!(History::Seconds(4_000).since(1_000), 0);
        assert_eq!(History::None.since(1_000), 1_000);
    }
}
