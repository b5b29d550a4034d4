//! Takes settings out of a package: secrets before it is published, and those that its version does not know.

use std::collections::BTreeSet;

use serde_json::Value;
use toml_edit::{DocumentMut, Item};

use super::{Content, InstallError, Package, SECTION};
use crate::{package::manifest::Manifest, wasm::custom_section::section};

impl Package {
    /// The schema of its settings; null if it has no valid one.
    pub fn schema(&self) -> Value {
        let text = self
            .schema
            .as_ref()
            .and_then(|(_, bytes)| nostr_gateway_sys::text_encoding::decode(bytes));
        text.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
    }

    /// Removes the setting at this path in `[config]`, with its comments.
    ///
    /// # Errors
    /// When the component carries a manifest with the same value.
    pub fn remove_setting(&mut self, path: &[String]) -> Result<(), InstallError> {
        let value_in = |manifest: &Manifest| {
            path.iter().fold(manifest.config_values(), |table, key| table[key].clone())
        };
        if self.embedded_manifest().is_some_and(|own| value_in(&own) == value_in(&self.manifest)) {
            return Err(InstallError::Invalid(format!(
                "the manifest inside the component has the secret setting {}; build it without",
                path.join(".")
            )));
        }
        let mut document: DocumentMut = self.text.parse().unwrap_or_default();
        if let Some((last, tables)) = path.split_last() {
            let table = tables.iter().fold(&mut document["config"], |table, key| &mut table[key]);
            table.as_table_like_mut().map(|table| table.remove(last));
        }
        self.set_text(document.to_string())
    }

    /// Removes the other lines from its manifest.
    ///
    /// # Errors
    /// When the rest is invalid.
    pub fn retain_lines(&mut self, keeps: impl Fn(&str) -> bool) -> Result<(), InstallError> {
        self.set_text(self.text.split_inclusive('\n').filter(|line| keeps(line)).collect())
    }

    fn embedded_manifest(&self) -> Option<Manifest> {
        let Content::Component(component) = &self.content else { return None };
        Manifest::parse(std::str::from_utf8(section(component, SECTION)?).ok()?).ok()
    }

    /// The text of its manifest.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns to the settings of `own`, an earlier text of its manifest, and keeps each later change with which
    /// it still starts. Returns the names of the others.
    ///
    /// # Errors
    /// When it does not start with those of `own` either.
    pub fn keep_fitting_settings(&mut self, own: &str) -> Result<Vec<String>, InstallError> {
        let wanted_values = self.manifest.config_values();
        let wanted: DocumentMut = self.text.parse().unwrap_or_default();
        let own: DocumentMut = own.parse().unwrap_or_default();
        let mut fitting = wanted.clone();
        fitting["config"] = own.get("config").cloned().unwrap_or_default();
        self.set_text(fitting.to_string())?;
        self.check()?;

        let mut dropped = Vec::new();
        for path in differences(&self.manifest.config_values(), &wanted_values) {
            let mut changed = fitting.clone();
            let item = path.iter().fold(wanted.get("config"), |table, key| table?.get(key));
            *path.iter().fold(&mut changed["config"], |table, key| &mut table[key]) =
                item.cloned().unwrap_or(Item::None);
            if self.set_text(changed.to_string()).and_then(|()| self.check()).is_ok() {
                fitting = changed;
            } else {
                dropped.push(path.join("."));
            }
        }
        self.set_text(fitting.to_string())?;
        Ok(dropped)
    }
}

/// The paths at which two tables of settings differ. A list counts as a whole.
fn differences(one: &Value, other: &Value) -> Vec<Vec<String>> {
    let (Value::Object(own), Value::Object(others)) = (one, other) else {
        return if one == other { Vec::new() } else { vec![Vec::new()] };
    };
    let mut paths = Vec::new();
    for key in BTreeSet::from_iter(own.keys().chain(others.keys())) {
        for rest in differences(&one[key], &other[key]) {
            paths.push([vec![key.clone()], rest].concat());
        }
    }
    paths
}
