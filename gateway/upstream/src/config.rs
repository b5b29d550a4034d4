//! Configuration of `[[upstream]]`, the streams from and to other relays, and of `[upstream_tls]`.

use std::{fmt, path::PathBuf, str::FromStr};

use nostr_gateway_protocol::{Filter, PublicKey, TopicName};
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

/// `[upstream_tls]`: connections to `wss://` relays.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamTlsConfig {
    /// PEM file with additional CA certificates for your own relays, beside those that browsers trust; empty
    /// for none.
    pub ca_file: PathBuf,
}

/// One stream from or to other relays.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpstreamConfig {
    /// Unique; used in logs, metrics and status.
    pub name: String,
    /// `ws://` or `wss://` URLs of the relays. Either these or `follow`.
    #[serde(default)]
    pub urls: Vec<String>,
    /// Public keys whose contact lists are followed: their authors are read from their own relays (NIP-65).
    #[serde(default)]
    pub follow: Vec<PublicKey>,
    #[serde(default)]
    pub direction: Direction,
    /// NIP-01 filter for events in both directions; empty allows everything.
    #[serde(default)]
    pub filter: Filter,
    /// Down: topics that receive the events; each must be joined. Up: only events of these topics are sent;
    /// if empty, all public events.
    #[serde(default)]
    pub topics: Vec<TopicName>,
    /// How far back events are exchanged; see [`Self::history_down`] and [`Self::history_up`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
    /// Only these plugins decide about the events of the stream; if absent, all with a matching scope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugins: Option<Vec<String>>,
    /// Whether to authenticate to the relays with the gateway's key (NIP-42).
    #[serde(default)]
    pub auth: bool,
    #[serde(default)]
    pub rates: UpstreamRates,
    /// With `follow`: maximum number of connected relays.
    #[serde(default = "default_max_relays")]
    pub max_relays: usize,
    /// With `follow`: how many of their own relays authors are read from.
    #[serde(default = "default_relays_per_author")]
    pub relays_per_author: usize,
    /// With `follow`: relays to search for contact and relay lists, in addition to the local store.
    #[serde(default)]
    pub discover: Vec<String>,
    /// With `follow`: relays for authors who have no usable relay of their own.
    #[serde(default)]
    pub fallback: Vec<String>,
    /// With `follow`: also use listed relays with private and loopback addresses.
    #[serde(default)]
    pub allow_private_relays: bool,
    /// With `follow`: also use listed hidden services (`.onion`, `.i2p`).
    #[serde(default)]
    pub allow_onion_relays: bool,
}

const fn default_max_relays() -> usize {
    30
}

const fn default_relays_per_author() -> usize {
    2
}

impl UpstreamConfig {
    /// How far back the backfill goes; everything by default.
    pub fn history_down(&self) -> History {
        self.history.unwrap_or(History::All)
    }

    /// How much of what is already stored is sent to a new relay; nothing by default.
    pub fn history_up(&self) -> History {
        self.history.unwrap_or(History::None)
    }
}

/// Which way events flow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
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

/// Units of a duration and their seconds, longest first.
const UNITS: [(&str, u64); 5] = [("w", 604_800), ("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

/// A hundred years; more is a typing mistake.
const MAX_SECONDS: u64 = 3_153_600_000;

/// The text is not a valid [`History`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid history; use \"all\", \"none\" or a span like \"30d\" (s, m, h, d or w)"
)]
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
        let (number, unit) = UNITS
            .iter()
            .find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, *seconds)))
            .ok_or_else(invalid)?;
        // Digits only: `parse()` would accept a plus sign.
        let is_number = !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit());
        let number: u64 = number.parse().ok().filter(|_| is_number).ok_or_else(invalid)?;
        let seconds = number.checked_mul(unit).filter(|s| (1..=MAX_SECONDS).contains(s));
        seconds.map(Self::Seconds).ok_or_else(invalid)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("all"),
            Self::None => f.write_str("none"),
            Self::Seconds(seconds) => {
                let (unit, each) = UNITS
                    .iter()
                    .find(|(_, each)| seconds.is_multiple_of(*each))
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

/// Rate limits for each relay; 0 is unlimited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpstreamRates {
    /// Events per second that are read from a relay.
    pub down_events_per_s: u32,
    /// Events per second that are sent to a relay.
    pub up_events_per_s: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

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
        for wrong in ["", "d", "30", "0d", "-1d", "+1d", " 1d", "1 d", "1.5h", "30y", "ALL"] {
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
