//! The filter of NIP-01: parsing, matching and serialization.

use std::fmt;

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error as _, MapAccess, Visitor},
    ser::SerializeMap,
};

use super::{Event, EventId, PublicKey, Search, hex, reason::json_fault};

/// A filter. Lists are sorted and unique. A missing condition matches everything, an empty list nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Filter {
    pub ids: Option<Vec<EventId>>,
    pub authors: Option<Vec<PublicKey>>,
    pub kinds: Option<Vec<u16>>,
    /// Conditions on single-letter tags: the letter (ASCII) and the accepted values.
    pub tags: Vec<(u8, Vec<String>)>,
    /// Inclusive, Unix seconds.
    pub since: Option<u64>,
    /// Inclusive, Unix seconds.
    pub until: Option<u64>,
    /// Maximum number of stored events to return. Does not affect live events.
    pub limit: Option<u64>,
    /// Words that the event must contain (NIP-50). Only the search index can tell; see [`Self::words`].
    pub search: Option<Search>,
}

/// Why a filter was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// Malformed (NIP-01).
    #[error("{0}")]
    Invalid(String),
    /// Well-formed, but with an element that this relay does not support (NIP-01, CLOSED).
    #[error("filter contains unknown element {0}")]
    Unsupported(String),
}

/// Precedes an unsupported element in the text of serde's errors.
const UNSUPPORTED: &str = "filter contains unknown element ";

impl Filter {
    /// Parses a filter in JSON.
    pub fn parse(json: &str) -> Result<Self, FilterError> {
        let mut deserializer = serde_json::Deserializer::from_str(json);
        let mut is_unsupported = false;
        let parsed = Self::read(&mut deserializer, &mut is_unsupported);
        parsed.and_then(|filter| deserializer.end().map(|()| filter)).map_err(|error| {
            let text = json_fault(&error);
            if is_unsupported {
                FilterError::Unsupported(text.replacen(UNSUPPORTED, "", 1))
            } else {
                FilterError::Invalid(text)
            }
        })
    }

    /// Parses a filter that a person typed: it may also have `npub1…`, `note1…` and `naddr1…`.
    pub fn from_text(json: &str) -> Result<Self, FilterError> {
        let mut value = serde_json::from_str(json).unwrap_or_default();
        let has_changed = crate::nip19::decode_filter(&mut value);
        crate::nip19::check_filter(&value).map_err(FilterError::Invalid)?;
        if has_changed { Self::parse(&value.to_string()) } else { Self::parse(json) }
    }

    /// Whether the event satisfies all conditions except `search`. `limit` is not a condition.
    pub fn matches(&self, event: &Event) -> bool {
        self.since.is_none_or(|since| event.created_at >= since)
            && self.until.is_none_or(|until| event.created_at <= until)
            && allows(&self.kinds, &event.kind)
            && allows(&self.authors, &event.pubkey)
            && allows(&self.ids, &event.id)
            && self.tags.iter().all(|(letter, values)| has_tag(event, *letter, values))
    }

    /// Whether the event satisfies all conditions, with `search` applied to its content.
    pub fn selects(&self, event: &Event) -> bool {
        self.matches(event)
            && self.search.as_ref().is_none_or(|search| search.is_in(&event.content))
    }

    /// The search, unless it has no conditions because it consists of unsupported extensions (NIP-50).
    pub fn words(&self) -> Option<&Search> {
        self.search.as_ref().filter(|search| search.is_condition())
    }

    /// The number of ids, authors, kinds and tag values, which determines the cost of the filter.
    pub fn values(&self) -> usize {
        fn count<T>(list: &Option<Vec<T>>) -> usize {
            list.as_ref().map_or(0, Vec::len)
        }
        // A long value counts as several, because it takes as much memory.
        let cost = |value: &String| 1 + value.len() / 64;
        let tags: usize = self.tags.iter().flat_map(|(_, values)| values).map(cost).sum();
        count(&self.ids) + count(&self.authors) + count(&self.kinds) + tags
    }

    /// Whether the conditions exclude every possible event.
    pub fn matches_nothing(&self) -> bool {
        self.ids.as_ref().is_some_and(Vec::is_empty)
            || self.authors.as_ref().is_some_and(Vec::is_empty)
            || self.kinds.as_ref().is_some_and(Vec::is_empty)
            || self.tags.iter().any(|(_, values)| values.is_empty())
            || matches!((self.since, self.until), (Some(since), Some(until)) if since > until)
    }
}

fn allows<T: Ord>(list: &Option<Vec<T>>, value: &T) -> bool {
    list.as_ref().is_none_or(|list| list.binary_search(value).is_ok())
}

fn has_tag(event: &Event, letter: u8, values: &[String]) -> bool {
    event.tags.iter().any(|tag| {
        matches!(tag.as_slice(), [name, value, ..]
            if name.as_bytes() == [letter] && values.binary_search(value).is_ok())
    })
}

impl Serialize for Filter {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        fn texts<T: ToString>(list: &[T]) -> Vec<String> {
            list.iter().map(T::to_string).collect()
        }

        let mut map = serializer.serialize_map(None)?;
        if let Some(ids) = &self.ids {
            map.serialize_entry("ids", &texts(ids))?;
        }
        if let Some(authors) = &self.authors {
            map.serialize_entry("authors", &texts(authors))?;
        }
        if let Some(kinds) = &self.kinds {
            map.serialize_entry("kinds", kinds)?;
        }
        for (letter, values) in &self.tags {
            map.serialize_entry(&format!("#{}", char::from(*letter)), values)?;
        }
        if let Some(search) = &self.search {
            map.serialize_entry("search", search.as_str())?;
        }
        for (key, value) in [("since", self.since), ("until", self.until), ("limit", self.limit)] {
            if let Some(value) = value {
                map.serialize_entry(key, &value)?;
            }
        }
        map.end()
    }
}

/// A list of 32-byte values in hexadecimal. Parsed without a string for each: home feeds name hundreds.
struct Hexes(Vec<[u8; 32]>);

impl Hexes {
    fn of<T>(self, make: fn([u8; 32]) -> T) -> Vec<T> {
        self.0.into_iter().map(make).collect()
    }
}

impl<'de> Deserialize<'de> for Hexes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Hex([u8; 32]);

        impl<'de> Deserialize<'de> for Hex {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserializer.deserialize_str(HexVisitor)
            }
        }

        struct HexVisitor;

        impl Visitor<'_> for HexVisitor {
            type Value = Hex;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Hex, E> {
                let bytes = hex::decode(text).map(Hex);
                bytes.ok_or_else(|| E::custom("want 64 lowercase hex digits each"))
            }
        }

        let list = Vec::<Hex>::deserialize(deserializer)?;
        Ok(Self(list.into_iter().map(|hex| hex.0).collect()))
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::read(deserializer, &mut false)
    }
}

impl Filter {
    /// Deserializes a filter. Sets `is_unsupported` on an unknown element, because serde's errors carry only text.
    fn read<'de, D: Deserializer<'de>>(
        deserializer: D,
        is_unsupported: &mut bool,
    ) -> Result<Self, D::Error> {
        struct FilterVisitor<'a> {
            is_unsupported: &'a mut bool,
        }

        impl<'de> Visitor<'de> for FilterVisitor<'_> {
            type Value = Filter;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a filter object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Filter, A::Error> {
                let mut filter = Filter::default();
                while let Some(key) = map.next_key::<String>()? {
                    let named = |error: A::Error| A::Error::custom(format_args!("{key}: {error}"));
                    match key.as_str() {
                        "ids" => {
                            let list = map.next_value::<Hexes>().map_err(named)?;
                            set(&mut filter.ids, &key, sorted(list.of(EventId)))?;
                        }
                        "authors" => {
                            let list = map.next_value::<Hexes>().map_err(named)?;
                            set(&mut filter.authors, &key, sorted(list.of(PublicKey)))?;
                        }
                        "kinds" => {
                            // No event has a kind above 65535, so such a value cannot match.
                            let kinds: Vec<u64> = map.next_value().map_err(named)?;
                            let kinds =
                                kinds.into_iter().filter_map(|k| u16::try_from(k).ok()).collect();
                            set(&mut filter.kinds, &key, sorted(kinds))?;
                        }
                        "since" | "until" | "limit" => {
                            let slot = match key.as_str() {
                                "since" => &mut filter.since,
                                "until" => &mut filter.until,
                                _ => &mut filter.limit,
                            };
                            // Some libraries write `null` for what is not set.
                            if let Some(value) = map.next_value().map_err(named)? {
                                set(slot, &key, value)?;
                            }
                        }
                        "search" => {
                            let text: String = map.next_value().map_err(named)?;
                            let search = Search::parse(text).map_err(|error| {
                                A::Error::custom(format_args!("search: {error}"))
                            })?;
                            set(&mut filter.search, &key, search)?;
                        }
                        _ => match *key.as_bytes() {
                            [b'#', letter] if letter.is_ascii_alphabetic() => {
                                let values: Vec<String> = map.next_value().map_err(named)?;
                                if filter.tags.iter().any(|(known, _)| *known == letter) {
                                    return Err(twice(&key));
                                }
                                filter.tags.push((letter, sorted(values)));
                            }
                            _ => {
                                *self.is_unsupported = true;
                                let short: String = key.chars().take(32).collect();
                                return Err(A::Error::custom(format_args!(
                                    "{UNSUPPORTED}{short:?}"
                                )));
                            }
                        },
                    }
                }
                filter.tags.sort();
                // Clients search for profiles while the user types a name.
                if filter.kinds.as_deref() == Some(&[0]) {
                    filter.search = filter.search.map(Search::with_last_word_as_prefix);
                }
                Ok(filter)
            }
        }

        fn twice<E: serde::de::Error>(key: &str) -> E {
            E::custom(format_args!("{key} occurs twice"))
        }

        fn set<T, E: serde::de::Error>(slot: &mut Option<T>, key: &str, value: T) -> Result<(), E> {
            if slot.replace(value).is_some() { Err(twice(key)) } else { Ok(()) }
        }

        fn sorted<T: Ord>(mut list: Vec<T>) -> Vec<T> {
            list.sort_unstable();
            list.dedup();
            list
        }

        deserializer.deserialize_map(FilterVisitor { is_unsupported })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_and_malformed_filters_are_distinguished() {
        assert!(matches!(Filter::parse(r##"{"#emoji":["x"]}"##), Err(FilterError::Unsupported(_))));
        let filter = Filter::parse(r#"{"search":"x"}"#).unwrap();
        assert_eq!(filter.search.as_ref().map(Search::as_str), Some("x"));
        assert_eq!(serde_json::to_string(&filter).unwrap(), r#"{"search":"x"}"#);
        assert!(filter.words().is_some());
        assert!(Filter::parse(r#"{"search":"language:en"}"#).unwrap().words().is_none());
        for bad in [
            r#"{"kinds":"1"}"#,
            r#"{"kinds":[-1]}"#,
            r#"{"ids":["abc"]}"#,
            r#"{"since":1.5}"#,
            r#"{"limit":1,"limit":2}"#,
            r#"{"search":7}"#,
            r#"{"search":"-x"}"#,
            "[]",
            "{} x",
        ] {
            assert!(matches!(Filter::parse(bad), Err(FilterError::Invalid(_))), "{bad}");
        }
    }

    #[test]
    fn an_empty_list_matches_nothing_and_an_empty_filter_everything() {
        assert!(Filter::parse(r#"{"ids":[]}"#).unwrap().matches_nothing());
        assert!(Filter::parse(r#"{"kinds":[70000]}"#).unwrap().matches_nothing());
        assert!(Filter::parse(r#"{"since":2,"until":1}"#).unwrap().matches_nothing());
        assert!(!Filter::parse("{}").unwrap().matches_nothing());
    }
}
