//! JSON: an array of texts or objects, or an object that has such arrays.

use serde_json::{Map, Value};

use super::{Entries, lines::is_adblock_heading, table::column_of};

/// Parts of the names of arrays that list what to block, and of those that list exceptions.
const BLOCKING: [&str; 12] = [
    "block", "black", "deny", "ban", "spam", "scam", "mute", "bad", "entries", "items", "data",
    "results",
];
const ALLOWING: [&str; 6] = ["white", "allow", "fuzzy", "except", "unblock", "safe"];

pub fn is_json(text: &str) -> bool {
    let is_link = text.lines().next().is_some_and(|line| line.contains("]("));
    text.starts_with(['{', '[']) && !is_adblock_heading(text) && !is_link
}

pub fn read(text: &str) -> Result<Entries, String> {
    let json: Value =
        serde_json::from_str(text).map_err(|error| format!("the file is damaged JSON: {error}"))?;
    let mut entries = Entries::default();
    let has_list = add_lists(&mut entries, &json);
    if !has_list && entries.is_empty() {
        // Probably the error message of a server.
        return Err("the file is JSON without a list of keys, domains or words".to_owned());
    }
    Ok(entries.without_stray_words())
}

/// Returns whether the value has a list, even an empty one.
fn add_lists(entries: &mut Entries, json: &Value) -> bool {
    match json {
        Value::Array(items) => {
            items.iter().for_each(|item| add_item(entries, item));
            true
        }
        Value::Object(fields) => add_fields(entries, fields),
        _ => false,
    }
}

fn add_fields(entries: &mut Entries, fields: &Map<String, Value>) -> bool {
    let mut has_list = false;
    for (name, value) in fields {
        let has_part = |parts: &[&str]| parts.iter().any(|part| name.to_lowercase().contains(part));
        let is_list = value.is_array() || value.is_object();
        if entries.add_name(name) {
            // A map from keys or hosts to remarks.
        } else if !is_list || has_part(&ALLOWING) {
            // The list's version, or its exceptions.
        } else if has_part(&BLOCKING) || column_of([name.as_str()].into_iter()).is_some() {
            has_list |= add_lists(entries, value);
        } else {
            entries.skip(&format!("\"{name}\": …"));
        }
    }
    has_list
}

fn add_item(entries: &mut Entries, item: &Value) {
    let text = match item {
        Value::Object(fields) => column_of(fields.keys().map(String::as_str))
            .and_then(|column| fields.values().nth(column)?.as_str()),
        item => item.as_str(),
    };
    match text {
        // In this field, a star means that the letter before it may be repeated.
        Some(text) if item["match"] == text => {
            text.replace('*', "").split('|').for_each(|one| entries.add(one));
        }
        // Some lists join the spellings of a word.
        Some(text) if item.is_object() => text.split('|').for_each(|one| entries.add(one)),
        Some(text) => entries.add(text),
        None => entries.skip(&item.to_string()),
    }
}
