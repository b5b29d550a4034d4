//! `nostr-gateway plugin config` and `set`: show and change the settings of a plugin. Its schema decides how the text
//! of a value is read.

use std::{collections::HashSet, path::Path};

use clap::Args;
use serde_json::{Value, json};
use toml_edit::Key;

use super::{CommandOutput, Plugin, PluginDirs};
use crate::{
    audit::{Actor, Audit},
    cli::{Failure, Outcome},
    commands::{
        format::escaped,
        format::joined,
        plugin::settings::{Settings, SettingsFile, field_schema},
    },
    config::{
        EditError,
        toml_file::{format_value, parse_text, parse_value, split_list},
    },
    plugins::package::installed,
    protocol::PublicKey,
};

#[derive(Debug, Args)]
pub struct ConfigArgs {
    #[command(flatten)]
    pub plugin: Plugin,
    /// Like reason=spam, per_author.burst=5 or words=one,two. For lists, KEY+=VALUE adds entries and
    /// KEY-=VALUE removes them. Lists and tables can also be written as in TOML
    #[arg(value_name = "KEY=VALUE")]
    changes: Vec<String>,
    /// Remove this key, so that the plugin's default applies. Repeatable
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    #[command(flatten)]
    pub plugin: Plugin,
    /// The keys topics, kinds, origins and directions take a list, like topics=cats,dogs; topics= means all
    /// topics. The other keys are order,
    /// on_failure (stop or pass), shadow (true or false), time_ms, memory_mib, output_bytes, kv_bytes, kv_keys,
    /// timer_s, download_interval_s
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = choice)]
    changes: Vec<(String, Value)>,
}

fn choice(text: &str) -> Result<(String, Value), &'static str> {
    let (key, text) = text.split_once('=').ok_or("write it like KEY=VALUE")?;
    let value = match key.trim_start_matches("applies_to.") {
        "topics" => read_list(&json!({ "items": { "type": "string" } }), text),
        "kinds" | "origins" | "directions" => read_list(&Value::Null, text),
        _ => read(&Value::Null, text),
    };
    Ok((key.to_owned(), value?))
}

pub(super) fn choose(args: &SetArgs, dirs: &PluginDirs) -> Outcome {
    let (Plugin { id, output }, values) = (&args.plugin, args.changes.iter().cloned().collect());
    let failed = |failure: super::CommandFailure| Failure::other(failure.0);
    let folder = dirs.details(id).map_err(failed)?.folder;
    crate::commands::plugin::choices::set(&folder, &dirs.data_dir, &values)?;
    Audit::new(&dirs.data_dir).record(
        Actor::Operator,
        "plugin_set",
        json!({ "id": id, "set": values }),
    );
    let CommandOutput { json, text } = dirs
        .after(
            id,
            Some(&folder),
            format!("saved for new events; `plugin apply {id}` judges the stored ones\n"),
        )
        .map_err(failed)?;
    output.print(json, || text)
}

/// `KEY=VALUE` replaces a list, which surprises those who meant `KEY+=VALUE`.
fn mention_dropped(before: &Value, after: &Value) {
    for (key, old) in before.as_object().into_iter().flatten() {
        let Some((old, new)) = old.as_array().zip(after[key].as_array()) else { continue };
        let kept: HashSet<&Value> = new.iter().collect();
        let dropped = Vec::from_iter(old.iter().filter(|entry| !kept.contains(entry)));
        if !dropped.is_empty() {
            eprintln!("no longer in {key}: {}", joined(dropped));
        }
    }
}

pub(super) fn run(args: &ConfigArgs, dirs: &PluginDirs) -> Outcome {
    let Plugin { id, output } = &args.plugin;
    let folder = installed::find(&dirs.dir, id).ok().flatten();
    let folder = folder.ok_or_else(|| Failure::other(dirs.unknown(id).0))?;
    let Settings { values, schema } = Settings::read(&folder)?;
    if args.changes.is_empty() && args.unset.is_empty() {
        let reply = json!({ "id": id, "values": values, "schema": schema });
        return output.print(reply, || shown(id, &values, &schema));
    }
    let (changed, message) = change(args, &folder, &dirs.data_dir, &schema)?;
    if let Some(keys) = changed {
        let details = json!({ "id": id, "keys": keys });
        Audit::new(&dirs.data_dir).record(Actor::Operator, "plugin_configure", details);
    }
    let message = message + "saved; no restart is needed\n";
    let CommandOutput { mut json, text } =
        dirs.after(id, Some(&folder), message).map_err(|failure| Failure::other(failure.0))?;
    json["values"] = Settings::read(&folder)?.values;
    json["needs_restart"] = false.into();
    if !output.json {
        mention_dropped(&values, &json["values"]);
    }
    output.print(json, || text)
}

/// Saves the changes. Returns their keys, unless the file is as before, and the new values as text.
fn change(
    args: &ConfigArgs,
    folder: &Path,
    data_dir: &Path,
    schema: &Value,
) -> Result<(Option<Vec<String>>, String), EditError> {
    let mut file = SettingsFile::open(folder, data_dir)?;
    let (mut keys, mut message) = (Vec::new(), String::new());
    for key in &args.unset {
        let names = names_in(key)?;
        file.set(&Vec::from_iter(names.iter().map(String::as_str)), None)?;
        message += &format!("{key} is not set\n");
        keys.push(key.clone());
    }
    for assignment in &args.changes {
        let why = || EditError::Invalid("write each setting like KEY=VALUE".to_owned());
        let (left, text) = assignment.split_once('=').ok_or_else(why)?;
        let key = left.strip_suffix(['+', '-']).unwrap_or(left);
        let names = names_in(key)?;
        let path = Vec::from_iter(names.iter().map(String::as_str));
        let schema = path.iter().fold(schema, |table, name| field_schema(table, name));
        let value = new_value(schema, file.get(&path), &left[key.len()..], text);
        let value = value.map_err(|why| EditError::Invalid(format!("{key}: {why}")))?;
        file.set(&path, Some(&value))?;
        message += &format!("{key} = {}\n", escaped(&format_value(&value)));
        keys.push(key.to_owned());
    }
    Ok((file.save()?.then_some(keys), message))
}

/// Splits a key at its dots. A name with a dot needs quotation marks, as in TOML.
fn names_in(key: &str) -> Result<Vec<String>, EditError> {
    let names: Option<Vec<String>> = if key.contains(['"', '\'']) {
        Key::parse(key).ok().map(|names| names.iter().map(|name| name.get().to_owned()).collect())
    } else {
        let is_name = |name: &str| !name.is_empty() && !name.contains('[');
        key.split('.').map(|name| is_name(name.trim()).then(|| name.trim().to_owned())).collect()
    };
    let why = format!("{key:?} is not a key; write it like words or per_author.burst");
    names.ok_or(EditError::Invalid(why))
}

/// `operator` is what stands before the equals sign: `+`, `-` or nothing.
fn new_value(
    schema: &Value,
    old: Option<Value>,
    operator: &str,
    text: &str,
) -> Result<Value, &'static str> {
    if operator.is_empty() {
        return read(schema, text);
    }
    let old = old.or_else(|| schema.get("default").cloned()).unwrap_or_else(|| json!([]));
    let (Value::Array(mut list), Value::Array(entries)) = (old, read_list(schema, text)?) else {
        return Err("+= and -= work only for lists");
    };
    // A public key is the same as an npub and in hex.
    let key = |value: &Value| value.as_str().and_then(PublicKey::from_text);
    let is_same = |a: &Value, b: &Value| a == b || key(a).is_some_and(|a| Some(a) == key(b));
    for entry in entries {
        match (operator, list.iter().any(|other| is_same(other, &entry))) {
            ("+", false) => list.push(entry),
            ("+", true) => {}
            (_, true) => list.retain(|other| !is_same(other, &entry)),
            (_, false) => return Err("the list has no such entry"),
        }
    }
    Ok(list.into())
}

fn read(schema: &Value, text: &str) -> Result<Value, &'static str> {
    match schema["type"].as_str() {
        Some("string") => Ok(parse_text(text)),
        Some("array") => read_list(schema, text),
        _ if text.trim_start().starts_with(['[', '{']) => read_toml(text),
        _ => Ok(parse_value(text).unwrap_or_else(|| text.into())),
    }
}

fn read_list(schema: &Value, text: &str) -> Result<Value, &'static str> {
    match text.trim_start().chars().next() {
        Some('[') => read_toml(text),
        Some('{') => read_toml(&format!("[{text}]")),
        _ => split_list(text).map(|entry| read(&schema["items"], entry)).collect(),
    }
}

fn read_toml(text: &str) -> Result<Value, &'static str> {
    parse_value(text).ok_or(
        "not a list or table as in TOML; text in it needs quotation marks that the shell keeps, like \
         '[\"one\", \"two\"]'",
    )
}

/// The settings as TOML. Those that are not set are comments, with their defaults.
fn shown(id: &str, values: &Value, schema: &Value) -> String {
    let tables = [values, &schema["properties"]].into_iter().filter_map(Value::as_object);
    let names = std::collections::BTreeSet::from_iter(tables.flat_map(|table| table.keys()));
    if names.is_empty() {
        return format!("{id} has no settings\n");
    }
    let mut lines = Vec::new();
    for name in names {
        let (key, field) = (Key::new(name.as_str()), field_schema(schema, name));
        lines.extend(field["description"].as_str().map(|text| format!("# {text}")));
        lines.push(match (values.get(name), field.get("default")) {
            (Some(value), _) => format!("{key} = {}", format_value(value)),
            (None, Some(default)) => format!("# {key} = {} (default)", format_value(default)),
            (None, None) => format!("# {key} is not set"),
        });
    }
    String::from_iter(lines.iter().map(|line| escaped(line) + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_by_the_type_of_their_key() {
        let list = |of: &str| json!({ "type": "array", "items": { "type": of } });
        for (schema, operator, text, expected) in [
            (json!({ "type": "string" }), "", "12", Some(json!("12"))),
            (json!({ "type": "integer" }), "", "12", Some(json!(12))),
            (json!(null), "", "two words", Some(json!("two words"))),
            (json!(null), "", r#"{"a": 1}"#, Some(json!({ "a": 1 }))),
            (list("string"), "", "1, b", Some(json!(["1", "b"]))),
            (list("string"), "", "", Some(json!([]))),
            (list("string"), "", "[a, b]", None),
            (list("object"), "", "{ a = 1, b = 2 }", Some(json!([{ "a": 1, "b": 2 }]))),
            (list("integer"), "+", "1,2", Some(json!([1, 2]))),
            (list("integer"), "-", "1", Some(json!([]))),
            (list("integer"), "-", "2", None),
        ] {
            assert_eq!(
                new_value(&schema, Some(json!([1])), operator, text).ok(),
                expected,
                "{text}"
            );
        }
        assert_eq!(names_in(r#"topics."a.b""#).unwrap(), ["topics", "a.b"]);
        assert_eq!(names_in("topics.città").unwrap(), ["topics", "città"]);
        assert!(names_in("").is_err() && names_in("rules[0]").is_err());
    }
}
