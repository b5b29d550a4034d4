//! Reads filters. A client's unknown search words are ignored (NIP-50), but in a command that would select more
//! than was meant.

use std::{collections::BTreeSet, fmt, ops::Range};

use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;

use crate::Filter;

/// The years 2001 to 2096 in milliseconds, as JavaScript counts time.
const MILLISECONDS: Range<u64> = 1_000_000_000_000..4_000_000_000_000;
const DATES_AS_NUMBERS: Range<u64> = 20_000_101..21_000_101;

/// Reads a filter in JSON, which may also have dates, `npub1…`, `note1…` and `naddr1…`.
pub fn filter(json: &str) -> Result<Filter, String> {
    // Of repeated conditions, a JSON value keeps only the last.
    if let Ok(Some(name)) = serde_json::Deserializer::from_str(json).deserialize_map(RepeatedName) {
        return Err(format!("{name} occurs twice"));
    }

    let mut value = serde_json::from_str(json).unwrap_or_default();
    let json = if decode_dates(&mut value) { &value.to_string() } else { json };
    let filter = Filter::from_text(json).map_err(|error| error.to_string())?;
    check_times(&filter)?;
    Ok(filter)
}

/// Checks that the times of a filter were meant as Unix seconds.
pub fn check_times(filter: &Filter) -> Result<(), String> {
    for time in [filter.since, filter.until].iter().flatten() {
        let what = if MILLISECONDS.contains(time) {
            "in milliseconds"
        } else if DATES_AS_NUMBERS.contains(time) {
            "a date without hyphens"
        } else {
            continue;
        };
        return Err(format!(
            "{time} seems to be {what}; write Unix seconds, or a date like \"2026-12-01\""
        ));
    }
    Ok(())
}

/// Reads a filter whose matches are all deleted, exported or transferred.
pub fn selection(json: &str) -> Result<Filter, String> {
    let filter = filter(json)?;
    if filter.search.is_some() {
        let why = "`search` does not find all matches; find the events with `nostr-gateway scan`, and select \
                   them by \"ids\"";
        return Err(why.to_owned());
    }

    check_no_null(json)?;
    Ok(filter)
}

/// Refuses a condition without a value. A script writes that for a variable that is not set.
pub fn check_no_null(json: &str) -> Result<(), String> {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    if let Some((name, _)) =
        value.as_object().into_iter().flatten().find(|(_, value)| value.is_null())
    {
        return Err(format!("{name} is null; give it a value, or leave it out"));
    }
    Ok(())
}

/// Converts dates in `since` and `until` to Unix seconds. Returns whether the filter changed.
pub fn decode_dates(filter: &mut Value) -> bool {
    let mut has_changed = false;
    for name in ["since", "until"] {
        let Some(value) = filter.get_mut(name) else { continue };
        // A date of TOML without quotation marks arrives as a table with one text.
        let text = value.as_str().or_else(|| value.as_object()?.values().next()?.as_str());
        if let Some(Ok(time)) = text.map(super::date) {
            *value = time.into();
            has_changed = true;
        }
    }
    has_changed
}

/// Finds a name that occurs twice in an object.
struct RepeatedName;

impl<'de> Visitor<'de> for RepeatedName {
    type Value = Option<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut names = BTreeSet::new();
        let mut repeated = None;
        while let Some((name, IgnoredAny)) = map.next_entry::<String, _>()? {
            repeated = repeated.or(names.replace(name));
        }
        Ok(repeated)
    }
}
