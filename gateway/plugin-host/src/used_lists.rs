//! Finds the stored lists that the settings of shipped plugins name, so that limits keep them.
//!
//! A plugin is recognized by the name of its component. That also covers copies under another id, and those that
//! an earlier release has installed.

use std::{collections::BTreeSet, path::Path};

use nostr_gateway_pipeline::budget::UsedLists;
use nostr_gateway_protocol::{PublicKey, kinds};
use serde_json::Value;

use crate::package::{
    folders::folders,
    grants::Grants,
    manifest::{self, Manifest},
};

const MUTE_LIST: u16 = 10_000;

impl Manifest {
    fn used_lists(&self) -> Option<UsedLists> {
        let lists = |kind: u16, setting: &str| UsedLists {
            plugin: self.id.clone(),
            kind,
            authors: self.config.get(setting).map(keys_in).unwrap_or_default(),
            ..UsedLists::default()
        };

        Some(match self.file.as_str() {
            "blocklist.wasm" => lists(MUTE_LIST, "mute_lists"),
            "moderators.wasm" => UsedLists { are_optional: true, ..lists(MUTE_LIST, "topics") },
            "web-of-trust.wasm" => UsedLists {
                includes_owners: true,
                includes_followed: self.config.get("hops").is_none_or(|hops| hops != 1),
                ..lists(kinds::FOLLOW_LIST, "roots")
            },
            _ => return None,
        })
    }
}

/// The lists that the plugins in a folder use. A disabled or broken one will need them again. Blocks.
pub fn of_installed(dir: &Path, data_dir: &Path) -> Vec<UsedLists> {
    let grants = Grants::read(data_dir).unwrap_or_default();
    let folders = folders(dir, |_, _| {}).unwrap_or_default();
    let manifests =
        folders.iter().flat_map(|folder| Manifest::read(&folder.join(manifest::FILE_NAME)));

    let mut used = Vec::from_iter(manifests.filter_map(|manifest| manifest.used_lists()));
    for lists in &mut used {
        lists.are_optional |= !grants.is_enabled(&lists.plugin);
    }
    used
}

fn keys_in(setting: &Value) -> BTreeSet<PublicKey> {
    match setting {
        Value::String(text) => PublicKey::from_text(text).into_iter().collect(),
        Value::Array(values) => values.iter().flat_map(keys_in).collect(),
        Value::Object(values) => values.values().flat_map(keys_in).collect(),
        _ => BTreeSet::new(),
    }
}
