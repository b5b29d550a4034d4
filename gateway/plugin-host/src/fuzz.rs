//! Fuzz target for plugin manifests and the schemas of their settings.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use nostr_gateway_pipeline::settings::checks::is_plugin_id;

use super::package::{
    manifest::{MAX_BYTES, Manifest},
    schema::Schema,
};

/// Maximum length of an error message, in bytes.
const MAX_ERROR: usize = 4_096;

/// Parses a manifest. The schema of its `[config]` may precede it, separated by a zero byte.
pub fn manifest(input: &[u8]) {
    let (schema, text) = match input.iter().position(|byte| *byte == 0) {
        Some(end) => (Some(&input[..end]), &input[end + 1..]),
        None => (None, input),
    };
    let schema = schema.and_then(|schema| match Schema::parse(schema) {
        Ok(schema) => Some(schema),
        Err(error) => {
            assert!(error.to_string().len() <= MAX_ERROR, "{} bytes", error.to_string().len());
            None
        }
    });
    let Ok(text) = str::from_utf8(text) else { return };
    assert!(text.len() as u64 <= MAX_BYTES);
    let manifest = match Manifest::parse(text) {
        Ok(manifest) => manifest,
        Err(error) => {
            let error = error.to_string();
            assert!(error.len() <= MAX_ERROR && !error.contains('\n'), "{error}");
            return;
        }
    };
    assert!(is_plugin_id(&manifest.id) && !manifest.file.contains('/'));
    assert_eq!(manifest.is_program(), manifest.file.is_empty());
    // The plugin gets JSON.
    for value in manifest.config_json().values() {
        serde_json::from_str::<serde_json::Value>(value).unwrap();
    }
    if let Some(Err(error)) = schema.map(|schema| schema.check(&manifest.config_values())) {
        assert!(error.to_string().len() <= MAX_ERROR, "{} bytes", error.to_string().len());
    }
}
