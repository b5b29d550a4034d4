//! Reads the configuration file and records the line of each key.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use figment::{providers::Format, value::Dict};
use serde::de::DeserializeOwned;
use toml_edit::{Document, Item, TableLike, Value};

use super::errors::ConfigError;

/// TOML for figment, whose own provider would bring a second, older parser.
pub(super) struct Toml;

impl Format for Toml {
    type Error = toml_edit::de::Error;
    const NAME: &'static str = "TOML";

    fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, Self::Error> {
        toml_edit::de::from_str(text)
    }
}

/// A file that is valid TOML.
#[derive(Debug, Clone)]
pub(super) struct File {
    pub path: PathBuf,
    pub tree: Dict,
    /// Line numbers, counted from 1, by keys like `upstream[0].urls`.
    lines: BTreeMap<String, usize>,
}

impl File {
    /// Reads the file. Returns `Ok(None)` if it is optional and missing.
    pub fn read(path: &Path, optional: bool) -> Result<Option<Self>, ConfigError> {
        let invalid = |message: String| ConfigError::new(path.display().to_string(), message);
        match std::fs::read(path) {
            Ok(bytes) => {
                let text = crate::text_encoding::decode(&bytes).ok_or_else(|| {
                    invalid("the configuration file is not UTF-8 text".to_owned())
                })?;
                Self::parse(path, &text).map(Some)
            }
            Err(error) if optional && error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(invalid(format!("cannot read the configuration file: {error}"))),
        }
    }

    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let place = || path.display().to_string();
        let document = Document::parse(text).map_err(|error| {
            let span = error.span().unwrap_or_default();
            let (line, column) = position(text, span.start);
            let message = match (error.message(), text.get(span)) {
                ("duplicate key", Some(key)) => format!("duplicate key `{key}`"),
                // Usually an address or a version.
                ("invalid float, expected nothing", _) => "text must be in quotes".to_owned(),
                // Usually a path of Windows.
                (message, _)
                    if message.contains("escaped value") || message.contains("unicode") =>
                {
                    "invalid escape; write text with backslashes in single quotes, like 'C:\\Users'"
                        .to_owned()
                }
                (message, _) => message.to_owned(),
            };
            let hint = crate::text_encoding::invisible_hint(text, error.span());
            ConfigError::new(
                format!("{}:{line}:{column}", place()),
                format!("not TOML: {message}{hint}"),
            )
        })?;
        let mut offsets = BTreeMap::new();
        walk_table(document.as_table(), "", &mut offsets);
        let breaks: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
        let line = |offset| breaks.partition_point(|line_break| *line_break < offset) + 1;
        let lines = offsets.into_iter().map(|(key, offset)| (key, line(offset))).collect();
        let tree = Toml::from_str::<Dict>(text)
            .map_err(|error| ConfigError::new(place(), format!("not TOML: {}", error.message())))?;
        Ok(Self { path: path.to_owned(), tree, lines })
    }

    /// The line of the key, or of the nearest one that contains it; 0 if there is none.
    pub fn line(&self, key: &str) -> usize {
        ancestors(key).find_map(|key| self.lines.get(key)).copied().unwrap_or(0)
    }
}

/// The key, the key that contains it, and so on.
pub(super) fn ancestors(key: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(key), |key| key.rfind(['.', '[']).map(|end| &key[..end]))
}

/// Records the byte offset of each key and element.
fn walk_table(table: &dyn TableLike, prefix: &str, offsets: &mut BTreeMap<String, usize>) {
    for (name, item) in table.iter() {
        let path = if prefix.is_empty() { name.to_owned() } else { format!("{prefix}.{name}") };
        // An implicit table ([a.b] without [a]) has no position.
        if let Some(span) = table.key(name).and_then(toml_edit::Key::span).or_else(|| item.span()) {
            offsets.insert(path.clone(), span.start);
        }
        match item {
            Item::ArrayOfTables(tables) => {
                for (index, table) in tables.iter().enumerate() {
                    let path = format!("{path}[{index}]");
                    if let Some(span) = table.span() {
                        offsets.insert(path.clone(), span.start);
                    }
                    walk_table(table, &path, offsets);
                }
            }
            Item::Table(table) => walk_table(table, &path, offsets),
            Item::Value(value) => walk_value(value, &path, offsets),
            Item::None => {}
        }
    }
}

fn walk_value(value: &Value, path: &str, offsets: &mut BTreeMap<String, usize>) {
    match value {
        Value::InlineTable(table) => walk_table(table, path, offsets),
        Value::Array(list) => {
            for (index, element) in list.iter().enumerate() {
                let path = format!("{path}[{index}]");
                if let Some(span) = element.span() {
                    offsets.insert(path.clone(), span.start);
                }
                walk_value(element, &path, offsets);
            }
        }
        _ => {}
    }
}

/// Line and column of a byte offset, counted from 1.
fn position(text: &str, offset: usize) -> (usize, usize) {
    let before = &text.as_bytes()[..offset.min(text.len())];
    let line_start = before.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
    let column = String::from_utf8_lossy(&before[line_start..]).chars().count() + 1;
    (line, column)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_and_element_has_its_line() {
        let text = "[topics]\njoin = [\n  \"a\",\n  \"b\",\n]\n\n[[upstream]]\nname = \"x\"\n\n\
                    [[upstream]]\nfilter = { kinds = [1] }\n";
        let file = File::parse(Path::new("c.toml"), text).unwrap();
        for (key, line) in [
            ("topics.join", 2),
            ("topics.join[1]", 4),
            ("topics.join[7]", 2),
            ("upstream[0]", 7),
            ("upstream[0].name", 8),
            ("upstream[0].urls", 7),
            ("upstream[1].filter.kinds[0]", 11),
        ] {
            assert_eq!(file.line(key), line, "{key}");
        }
    }
}
