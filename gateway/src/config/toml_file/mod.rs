//! Changes values in a TOML file that people edit, too. All comments stay, also those of removed values.

mod storage;
#[cfg(test)]
mod tests;

use std::path::Path;

use serde::{Deserialize, Serialize, de::IntoDeserializer};
use serde_json::Value as Json;
use toml_edit::{
    Array, Decor, DocumentMut, InlineTable, Item, RawString, Table, TableLike, Value,
    ser::ValueSerializer,
};

use storage::StoredText;

/// Why a file was not changed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    /// The file, or what it would become, is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The file cannot be read or written.
    #[error("{0}")]
    Access(String),
}

/// A file with changes that are not saved yet. Other edits in its folder wait until this is dropped.
pub struct TomlFile {
    stored: StoredText,
    document: DocumentMut,
    is_changed: bool,
    /// Tables are written in the order of their positions. This is higher than all of them.
    last_position: isize,
}

impl TomlFile {
    /// Reads a file; a missing one is empty. Blocks.
    ///
    /// # Errors
    /// When it is unreadable or not TOML.
    pub fn open(path: &Path) -> Result<Self, EditError> {
        let (stored, text) = StoredText::read(path)?;
        let document = text.parse::<DocumentMut>().map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            let line = before.matches('\n').count() + 1;
            let hint = crate::text_encoding::invisible_hint(&text, error.span());
            EditError::Invalid(format!(
                "{}:{line}: not TOML: {}{hint}",
                path.display(),
                error.message()
            ))
        })?;
        Ok(Self { stored, document, is_changed: false, last_position: isize::MAX / 2 })
    }

    pub fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub fn text(&self) -> String {
        self.document.to_string()
    }

    /// Replaces the file atomically, if anything has changed. Blocks.
    ///
    /// # Errors
    /// When it is read-only, or another program has changed it since it was read.
    pub fn save(&self) -> Result<(), EditError> {
        if self.is_changed { self.stored.write(&self.text()) } else { Ok(()) }
    }

    pub fn get(&self, path: &[&str]) -> Option<Json> {
        let item = path.iter().try_fold(self.document.as_item(), |item, key| item.get(*key))?;
        to_json(item.clone().into_value().ok()?)
    }

    /// Sets a value, and creates the tables that lead to it.
    ///
    /// # Errors
    /// When the path leads through something that is no table, or TOML has no such value.
    pub fn set(&mut self, path: &[&str], value: &Json) -> Result<(), EditError> {
        let old = self.get(path);
        if old.as_ref() == Some(value) {
            return Ok(());
        }
        let new = to_toml(value)?;
        let added = match (&old, value) {
            (Some(Json::Array(old)), Json::Array(new)) => new.strip_prefix(old.as_slice()),
            _ => None,
        };
        self.is_changed = true;
        let (parent, key) = self.parent(path)?;
        let table = parent.as_table_like_mut().ok_or_else(|| no_table(path))?;
        // The comments in a list stay with their entries.
        if let Some(added) = added
            && let Some(list) = table.get_mut(key).and_then(Item::as_array_mut)
        {
            for entry in added {
                append(list, to_toml(entry)?);
            }
            return Ok(());
        }
        replace(table, key, new);
        Ok(())
    }

    /// Removes a value, if it is there.
    ///
    /// # Errors
    /// When the path is empty.
    pub fn unset(&mut self, path: &[&str]) -> Result<(), EditError> {
        if self.get(path).is_none() {
            return Ok(());
        }
        self.is_changed = true;
        let (parent, key) = self.parent(path)?;
        if let Some(table) = parent.as_inline_table_mut() {
            table.remove(key);
            return Ok(());
        }
        let table = parent.as_table_like_mut().ok_or_else(|| no_table(path))?;
        let mark = mark();
        replace(table, key, Value::from(false));
        let mut comment = String::new();
        if let Some(value) = table.get_mut(key).and_then(Item::as_value_mut) {
            collect(value.decor().suffix(), &mut comment);
            value.decor_mut().set_suffix(mark.as_str());
        }
        put_above(table, key, &comment);
        self.remove_line(&mark)
    }

    /// Adds a table like `[[name]]` at the end of the file.
    ///
    /// # Errors
    /// When `name` is not a list, or TOML has no such value.
    pub fn push_table(&mut self, name: &str, fields: &[(&str, Json)]) -> Result<(), EditError> {
        let mut inline = InlineTable::new();
        for (key, value) in fields {
            inline.insert(*key, to_toml(value)?);
        }
        self.is_changed = true;
        if let Some(list) = self.document.get_mut(name).and_then(Item::as_array_mut) {
            append(list, Value::InlineTable(inline));
            return Ok(());
        }
        let table = self.at_end(inline.into_table());
        let tables = self.document.entry(name).or_insert(toml_edit::array());
        let no_list = || EditError::Invalid(format!("{name} is not a list of tables"));
        tables.as_array_of_tables_mut().ok_or_else(no_list)?.push(table);
        Ok(())
    }

    /// Sets a value in one of the tables `[[name]]`.
    ///
    /// # Errors
    /// When there is no such table, or TOML cannot hold the value.
    pub fn set_in_table(
        &mut self,
        name: &str,
        index: usize,
        key: &str,
        value: &Json,
    ) -> Result<(), EditError> {
        let item = self.document.get_mut(name).and_then(|tables| tables.get_mut(index));
        let table = item.and_then(Item::as_table_like_mut).ok_or_else(|| no_table(&[name, key]))?;
        replace(table, key, to_toml(value)?);
        self.is_changed = true;
        Ok(())
    }

    /// Removes a table like `[[name]]`, if it is there.
    ///
    /// # Errors
    /// When the rest of the file is not TOML without it.
    pub fn remove_table(&mut self, name: &str, index: usize) -> Result<(), EditError> {
        let tables = self.document.get_mut(name).and_then(Item::as_array_of_tables_mut);
        let Some(table) = tables.and_then(|tables| tables.get_mut(index)) else {
            return match self.get(&[name]) {
                Some(Json::Array(mut list)) if index < list.len() => {
                    list.remove(index);
                    self.set(&[name], &Json::Array(list))
                }
                _ => Ok(()),
            };
        };
        let mut comments = match raw(table.decor().prefix()).trim_end() {
            "" => String::new(),
            above => format!("{above}\n"),
        };
        collect(table.decor().suffix(), &mut comments);
        collect_in_table(&*table, &mut comments);
        let mark = mark();
        table.clear();
        *table.decor_mut() = Decor::new(comments, mark.as_str());
        self.is_changed = true;
        self.remove_line(&mark)
    }

    /// Removes the line that ends with the mark. Removing its item would take the comments above it along.
    fn remove_line(&mut self, mark: &str) -> Result<(), EditError> {
        let text = self.text();
        let kept = text.split_inclusive('\n').filter(|line| !line.trim_end().ends_with(mark));
        let document = String::from_iter(kept).parse::<DocumentMut>();
        self.document = document.map_err(|error| EditError::Invalid(error.message().to_owned()))?;
        Ok(())
    }

    /// Places a new table below the last comments, which belong to the table before it.
    fn at_end(&mut self, mut table: Table) -> Table {
        let comments = raw(Some(self.document.trailing())).trim_end().to_owned();
        if !comments.is_empty() {
            self.document.set_trailing("");
            table.decor_mut().set_prefix(format!("{comments}\n\n"));
        }
        self.last_position += 1;
        table.set_position(Some(self.last_position));
        table
    }

    /// Returns what contains the last key of the path, and that key.
    fn parent<'k>(&mut self, path: &[&'k str]) -> Result<(&mut Item, &'k str), EditError> {
        let (key, parents) = path.split_last().ok_or_else(|| no_table(path))?;
        if let Some(first) = parents.first()
            && !self.document.contains_key(first)
        {
            let table = self.at_end(Table::new());
            self.document.insert(first, Item::Table(table));
        }
        let mut item = self.document.as_item_mut();
        for name in parents {
            let table = item.as_table_like_mut().ok_or_else(|| no_table(path))?;
            item = table.entry(name).or_insert(toml_edit::value(InlineTable::new()));
        }
        Ok((item, *key))
    }
}

/// Reads a value that is written as in TOML or JSON. Dates are not read, because JSON has none.
pub fn parse_value(text: &str) -> Option<Json> {
    match text.trim().parse::<Value>() {
        Ok(Value::Datetime(_)) => None,
        Ok(value) => to_json(value),
        Err(_) => serde_json::from_str::<Json>(text).ok().filter(|v| v.is_array() || v.is_object()),
    }
}

/// Reads a string, which needs no quotation marks.
pub fn parse_text(text: &str) -> Json {
    let unquoted = text.starts_with('"').then(|| parse_value(text)).flatten();
    unquoted.unwrap_or_else(|| text.into())
}

/// The entries of a list that is written like `one,two`.
pub fn split_list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

/// A value as the file would have it.
pub fn format_value(value: &Json) -> String {
    to_toml(value).map_or_else(|_| value.to_string(), |value| value.to_string())
}

fn to_json(value: Value) -> Option<Json> {
    let deserializer = IntoDeserializer::<toml_edit::de::Error>::into_deserializer(value);
    Json::deserialize(deserializer).ok()
}

fn to_toml(value: &Json) -> Result<Value, EditError> {
    let converted = value.serialize(ValueSerializer::new());
    converted.map_err(|error| EditError::Invalid(format!("TOML has no such value: {error}")))
}

fn no_table(path: &[&str]) -> EditError {
    EditError::Invalid(format!("{}: the key before it is not a table", path.join(".")))
}

/// A comment that no file has.
fn mark() -> String {
    format!("# {:032x}", rand::random::<u128>())
}

/// Sets a key of the table. The comments in its old value move above it.
fn replace(table: &mut dyn TableLike, key: &str, mut new: Value) {
    let mut comments = String::new();
    match table.get_mut(key) {
        Some(Item::Value(old)) => {
            *new.decor_mut() = std::mem::take(old.decor_mut());
            collect_in_value(old, &mut comments);
            *old = new;
        }
        old => {
            if let Some(old) = old {
                collect_in_item(old, &mut comments);
            }
            table.insert(key, Item::Value(new));
        }
    }
    put_above(table, key, &comments);
}

fn put_above(table: &mut dyn TableLike, key: &str, comments: &str) {
    if let Some(mut key) = table.key_mut(key).filter(|_| !comments.is_empty()) {
        let decor = key.leaf_decor_mut();
        let above = format!("{}{comments}", raw(decor.prefix()).trim_end_matches([' ', '\t']));
        decor.set_prefix(above);
    }
}

/// Adds an entry to a list; on its own line, if the list has several.
fn append(list: &mut Array, mut entry: Value) {
    let mut gap = String::new();
    if let Some(last) = list.iter_mut().last() {
        gap.push_str(raw(last.decor().suffix()));
        last.decor_mut().set_suffix("");
    }
    gap.push_str(raw(Some(list.trailing())));
    if gap.contains('\n') {
        entry.decor_mut().set_prefix(format!("{}\n  ", gap.trim_end()));
        list.set_trailing("\n");
        list.set_trailing_comma(true);
    }
    list.push_formatted(entry);
}

fn raw(text: Option<&RawString>) -> &str {
    text.and_then(RawString::as_str).unwrap_or_default()
}

/// Adds the comments among white space, one in each line.
fn collect(space: Option<&RawString>, comments: &mut String) {
    for line in raw(space).lines().map(str::trim).filter(|line| !line.is_empty()) {
        comments.push_str(line);
        comments.push('\n');
    }
}

fn collect_in_item(item: &Item, comments: &mut String) {
    let mut with_header = |table: &Table| {
        collect(table.decor().prefix(), comments);
        collect(table.decor().suffix(), comments);
        collect_in_table(table, comments);
    };
    match item {
        Item::Table(table) => with_header(table),
        Item::ArrayOfTables(tables) => tables.iter().for_each(with_header),
        Item::Value(value) => collect_in_value(value, comments),
        Item::None => {}
    }
}

fn collect_in_table(table: &dyn TableLike, comments: &mut String) {
    for (name, item) in table.iter() {
        collect(table.key(name).and_then(|key| key.leaf_decor().prefix()), comments);
        collect_in_item(item, comments);
    }
}

fn collect_in_value(value: &Value, comments: &mut String) {
    collect(value.decor().prefix(), comments);
    match value {
        Value::Array(list) => {
            list.iter().for_each(|entry| collect_in_value(entry, comments));
            collect(Some(list.trailing()), comments);
        }
        Value::InlineTable(table) => {
            collect_in_table(table, comments);
            collect(Some(table.trailing()), comments);
        }
        _ => {}
    }
    collect(value.decor().suffix(), comments);
}
