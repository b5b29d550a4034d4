//! Sets one key of the configuration file from the text of a command line.

use std::net::SocketAddr;

use serde_json::Value;

use super::{
    ConfigFile, EditError, SECTIONS, check, keys,
    toml_file::{parse_text, parse_value, split_list},
};
use crate::pipeline::settings::Form;

impl ConfigFile {
    /// Sets a key like `relay.name`, and returns its value.
    ///
    /// # Errors
    /// When there is no such key, or it cannot have this value.
    pub fn set(&mut self, key: &str, text: &str) -> Result<Value, EditError> {
        let (path, form) = find(key)?;
        let value = super::paths::to_save(key, value_of(form, text));
        // Loading does not check a value that a variable overrides.
        let tree = figment::value::Value::serialize(&value);
        let tree = tree.map_err(|error| EditError::Invalid(format!("{key}: {error}")))?;
        let tree = keys::normalized(form, &tree);
        let problems = keys::problems(form, &tree).into_iter();
        let problems = Vec::from_iter(problems.map(|(place, why)| format!("{key}{place}: {why}")));
        if !problems.is_empty() {
            return Err(EditError::Invalid(problems.join("\n")));
        }

        // Earlier releases can read this form, too.
        let value = serde_json::json!(tree);
        self.toml.set(&path, &value)?;
        Ok(value)
    }

    /// Removes a key, so that its default applies.
    ///
    /// # Errors
    /// When there is no such key.
    pub fn unset(&mut self, key: &str) -> Result<(), EditError> {
        // A misspelled key in the file can be removed, too.
        let path = Vec::from_iter(key.split('.'));
        if path.len() != 2 || self.toml.get(&path).is_none() {
            find(key)?;
        }
        self.toml.unset(&path)
    }
}

/// The section and name of a key, and the form of its values.
fn find(key: &str) -> Result<([&'static str; 2], &'static Form), EditError> {
    let invalid = |why: String| EditError::Invalid(format!("{key}: {why}"));
    let (first, name) = key.split_once('.').unwrap_or((key, ""));
    let Some(section) = keys::section(first.split('[').next().unwrap_or(first)) else {
        let holder = SECTIONS.iter().find(|section| !section.list && section.key(key).is_some());
        return Err(invalid(holder.map_or_else(
            || check::unknown_section(first),
            |section| format!("write it with its section, like {}.{key}", section.name),
        )));
    };
    if section.list {
        let commands = if section.name == "upstream" { "use `upstream add`, or " } else { "" };
        return Err(invalid(format!(
            "there can be many {}; {commands}edit the file that `config path` names",
            section.header()
        )));
    }
    let found = section.key(name).ok_or_else(|| invalid(keys::unknown_key(name, section.keys)))?;
    Ok(([section.name, found.name], &found.form))
}

/// What cannot be read stays a string, so that the check names the allowed values.
pub(super) fn value_of(form: &Form, text: &str) -> Value {
    let parsed = |text: &str| parse_value(text).unwrap_or_else(|| text.into());
    // An IPv6 address begins with a bracket too.
    let is_address =
        split_list(text).next().is_some_and(|first| first.parse::<SocketAddr>().is_ok());
    let is_list = text.trim_start().starts_with('[') && !is_address;
    match form {
        Form::Text(_) => parse_text(text),
        Form::Texts(_) | Form::Relays | Form::PublicKeys if !is_list => {
            split_list(text).map(parse_text).collect()
        }
        Form::Numbers(..) if !is_list => split_list(text).map(parsed).collect(),
        Form::WordOrTexts(..) if !is_list && text.contains(',') => {
            split_list(text).map(parse_text).collect()
        }
        Form::WordOrTexts(..) if !is_list => parse_text(text),
        _ => parsed(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::Sources;

    #[test]
    fn values_are_read_by_the_form_of_their_key_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let sources = Sources {
            file: Some(dir.path().join("config.toml")),
            data_dir: Some(dir.path().to_owned()),
            ..Sources::default()
        };
        let mut file = ConfigFile::open(&sources).unwrap();
        for (key, text, value) in [
            ("relay.name", "12", json!("12")),
            ("relay.name", "\"a, b\"", json!("a, b")),
            ("relay.listen", "[::1]:4869", json!("[::1]:4869")),
            ("relay.max_filters", "7", json!(7)),
            ("relay.page", "false", json!(false)),
            ("topics.join", "a, b", json!(["a", "b"])),
            ("topics.join", "['a,b']", json!(["a,b"])),
            ("topics.listed", "", json!([])),
            ("tls.listen", "[::1]:443", json!(["[::1]:443"])),
            ("tls.listen", "", json!([])),
        ] {
            assert_eq!(file.set(key, text).unwrap(), value);
        }
        for (key, text, expected) in [
            ("relay.max_filters", "0", "from 1 to 1000"),
            ("relay.page", "yes", "true or false"),
            ("relay.nane", "x", "did you mean name?"),
            ("max_filters", "1", "relay.max_filters"),
            ("upstream[0].auth", "true", "upstream add"),
            ("topics.join", "[a", "a list of texts"),
        ] {
            let error = file.set(key, text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        file.set("relay.default_limit", "9000").unwrap();
        assert!(file.save().unwrap_err().to_string().contains("relay.max_limit"));
        assert!(!file.path().exists());
        file.unset("relay.default_limit").unwrap();
        file.save().unwrap();
        assert_eq!(crate::config::load(&sources).unwrap().config.relay.max_filters, 7);
    }
}
