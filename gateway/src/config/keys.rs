//! Checks values against the forms of their keys.

use figment::value::Value;

use super::{SECTIONS, suggestion::closest};
use crate::{
    pipeline::settings::{Form, Key, Section, checks},
    protocol::{PublicKey, input, nip19},
};

pub(super) fn section(name: &str) -> Option<&'static Section> {
    SECTIONS.iter().find(|section| section.name == name)
}

/// The description and the allowed values of a key like `relay.name`.
pub fn definition_of(key: &str) -> Option<&'static Key> {
    let (first, name) = key.split_once('.')?;
    section(first)?.key(name)
}

/// Converts what people type, like `500MB`, to the value of the key. What cannot be read stays, for [`problems`].
pub(super) fn normalized(form: &Form, value: &Value) -> Value {
    let each_text = |read: fn(&str) -> Option<String>| {
        let one = |entry: &Value| {
            entry.as_str().and_then(read).map_or_else(|| entry.clone(), Value::from)
        };
        Some(Vec::from_iter(value.as_array()?.iter().map(one)).into())
    };

    let normal = match (form, value) {
        (Form::Amount(unit, ..), Value::String(_, text)) => unit.read(text).ok().map(Value::from),
        (Form::Relays, _) => each_text(|text| Some(input::with_scheme(text))),
        (Form::PublicKeys, _) => each_text(|text| match PublicKey::from_text(text) {
            Some(_) => None,
            None => input::public_key(text).ok().map(|key| key.npub()),
        }),
        (Form::Filter, _) => decoded_filter(value),
        (Form::Table(keys), Value::Dict(_, given)) => {
            let mut table = given.clone();
            for key in *keys {
                table
                    .entry(key.name.to_owned())
                    .and_modify(|value| *value = normalized(&key.form, value));
            }
            Some(table.into())
        }
        _ => None,
    };
    normal.unwrap_or_else(|| value.clone())
}

/// The filter with Unix seconds and hexadecimal keys; `None` if it has these already.
fn decoded_filter(filter: &Value) -> Option<Value> {
    let mut json = serde_json::to_value(filter).ok()?;
    let has_changed = nip19::decode_filter(&mut json) | input::decode_dates(&mut json);
    has_changed.then(|| Value::serialize(json).ok())?
}

/// Lists the errors in a normalized value: the position in it, like `[0]` or `.key`, and the text after the key
/// and a colon.
pub(super) fn problems(form: &Form, value: &Value) -> Vec<(String, String)> {
    match (form, value) {
        (Form::Amount(unit, ..), Value::String(_, text)) => {
            let why = unit.read(text).err().unwrap_or_default();
            vec![(String::new(), format!("{} is not understood; {why}", shown(value)))]
        }
        (Form::Amount(_, min, max), _) => problems(&Form::Number(*min, *max), value),
        (Form::Relays, _) => problems(&Form::Texts(checks::upstream_url), value),
        (Form::PublicKeys, _) => problems(&Form::Texts(checks::public_key), value),
        (Form::Switch, Value::Bool(..)) => Vec::new(),
        (Form::Switch, other) => one(other, "true or false"),
        (Form::Number(min, max), Value::Num(..)) => match whole(value) {
            Some(number) if (*min..=*max).contains(&number) => Vec::new(),
            _ => one(value, &format!("a whole number from {min} to {max}")),
        },
        (Form::Number(min, max), other) => {
            one(other, &format!("a whole number from {min} to {max}"))
        }
        (Form::Numbers(min, max), Value::Array(_, list)) => list
            .iter()
            .enumerate()
            .filter(|(_, element)| !whole(element).is_some_and(|n| (*min..=*max).contains(&n)))
            .map(|(index, element)| {
                let wanted = format!("a whole number from {min} to {max}");
                (format!("[{index}]"), is_not(element, &wanted))
            })
            .collect(),
        (Form::Numbers(..), other) => one(other, "a list of numbers, like [1, 30023]"),
        (Form::Text(check) | Form::WordOrTexts([], check), Value::String(_, text)) => {
            check(text).err().map(|error| (String::new(), error)).into_iter().collect()
        }
        (Form::Text(_), other) => one(other, "a text in quotation marks"),
        (Form::WordOrTexts(words, _), Value::String(_, text)) if words.contains(&text.as_str()) => {
            Vec::new()
        }
        (Form::WordOrTexts(words, check), Value::String(_, text)) => check(text)
            .err()
            .map(|error| {
                let words: Vec<String> = words.iter().map(|word| format!("\"{word}\"")).collect();
                let text = format!("{error}; or one of the words {}", words.join(" and "));
                (String::new(), text)
            })
            .into_iter()
            .collect(),
        (Form::Texts(check) | Form::WordOrTexts(_, check), Value::Array(_, list)) => list
            .iter()
            .enumerate()
            .filter_map(|(index, element)| {
                let error = match element {
                    Value::String(_, text) => check(text).err()?,
                    other => is_not(other, "a text in quotation marks"),
                };
                Some((format!("[{index}]"), error))
            })
            .collect(),
        (Form::Texts(_), other) => one(other, "a list of texts, like [\"one\", \"two\"]"),
        (Form::WordOrTexts([], _), other) => one(other, "a text in quotation marks"),
        (Form::WordOrTexts(..), other) => one(other, "a text or a list of texts"),
        (Form::Filter, Value::Dict(..)) => match value.deserialize::<crate::protocol::Filter>() {
            Ok(filter) => {
                let checked = nip19::check_filter(&serde_json::json!(filter));
                Vec::from_iter(checked.err().map(|why| (String::new(), why)))
            }
            Err(error) => {
                vec![(String::new(), format!("not a NIP-01 filter: {}", error.kind))]
            }
        },
        (Form::Filter, other) => one(other, "a NIP-01 filter, like { kinds = [1] }"),
        (Form::Table(keys), Value::Dict(_, given)) => given
            .iter()
            .flat_map(|(name, value)| {
                match keys.iter().find(|key| key.name == name) {
                    Some(key) => problems(&key.form, value),
                    None => vec![(String::new(), unknown_key(name, keys))],
                }
                .into_iter()
                .map(move |(place, text)| (format!(".{name}{place}"), text))
            })
            .collect(),
        (Form::Table(keys), other) => {
            let names: Vec<&str> = keys.iter().map(|key| key.name).collect();
            one(other, &format!("a table of {}", names.join(", ")))
        }
    }
}

fn one(value: &Value, wanted: &str) -> Vec<(String, String)> {
    vec![(String::new(), is_not(value, wanted))]
}

/// The error text for a key that does not exist.
pub(super) fn unknown_key(name: &str, keys: &[Key]) -> String {
    let names: Vec<&str> = keys.iter().map(|key| key.name).collect();
    match closest(name, &names) {
        Some(close) => format!("unknown key; did you mean {close}?"),
        None => format!("unknown key; allowed: {}", names.join(", ")),
    }
}

fn is_not(value: &Value, wanted: &str) -> String {
    format!("{} is not {wanted}", shown(value))
}

/// The value as in TOML, or only its type if it may be long.
pub(super) fn shown(value: &Value) -> String {
    match value {
        Value::Dict(..) => "a table".to_owned(),
        Value::Array(..) => "a list".to_owned(),
        Value::String(_, text) => checks::quoted(text),
        Value::Char(_, letter) => format!("{:?}", letter.to_string()),
        Value::Bool(_, on) => on.to_string(),
        Value::Num(..) => match (whole(value), value.to_f64()) {
            (Some(number), _) => number.to_string(),
            (None, Some(number)) => number.to_string(),
            (None, None) => "the number".to_owned(),
        },
        Value::Empty(..) => "nothing".to_owned(),
    }
}

/// The value as a whole number, signed or not.
pub(super) fn whole(value: &Value) -> Option<i128> {
    value.to_i128().or_else(|| i128::try_from(value.to_u128()?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::settings::Unit;

    #[test]
    fn each_size_and_time_has_the_unit_of_its_name() {
        for Key { name, form, .. } in SECTIONS.iter().flat_map(|section| section.keys) {
            let expected = match name.rsplit('_').next().unwrap() {
                _ if name.contains("bytes") => Some(Unit::Bytes),
                "s" if !name.contains("_per_") => Some(Unit::Seconds),
                "ms" => Some(Unit::Milliseconds),
                "days" => Some(Unit::Days),
                _ => None,
            };
            let unit = if let Form::Amount(unit, ..) = form { Some(*unit) } else { None };
            assert_eq!(unit, expected, "{name}");
        }
    }
}
