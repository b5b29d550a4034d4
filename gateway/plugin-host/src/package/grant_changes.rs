//! Changes `grants.toml`, and records all changes of it in the audit file.
//!
//! The file can also be edited directly, even while no gateway runs. So `grants.audited` keeps the grants as
//! the audit file last saw them. Its lock serializes the gateway and commands.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read as _, Seek as _, Write as _},
    path::Path,
};

use nostr_gateway_pipeline::audit::{Actor, Audit};
use nostr_gateway_sys::filesystem;
use serde_json::json;

use super::{
    grants::{self, GrantedError, Grants},
    manifest::Capability,
};

const AUDITED: &str = "grants.audited";

/// A change of one plugin's entry.
#[derive(Debug, Clone, Copy)]
pub enum GrantChange<'c> {
    /// Enables the plugin and grants it these further capabilities.
    Enable(&'c [Capability]),
    Disable,
    /// The plugin was removed.
    Forget,
}

/// Applies a change and records it. Blocks.
///
/// # Errors
/// When the grants cannot be read or written.
pub fn change(
    data_dir: &Path,
    actor: Actor,
    id: &str,
    change: GrantChange<'_>,
) -> Result<(), GrantedError> {
    let mut audited = Audited::lock(data_dir);
    let before = Grants::read(data_dir)?;
    audited.record_edits(&before);
    let mut after = before.clone();
    match change {
        GrantChange::Enable(capabilities) => {
            after.allow(id, capabilities);
            after.enable(id, true);
        }
        GrantChange::Disable => after.enable(id, false),
        GrantChange::Forget => after.forget(id),
    }
    if after != before {
        after.write(data_dir)?;
        record_capabilities(&audited.audit, actor, id, &before, &after);
        // A plugin without an entry counts as enabled, but a removed one was not enabled.
        if !matches!(change, GrantChange::Forget) {
            record_switch(&audited.audit, actor, id, &before, &after);
        }
        audited.save(&after);
    }
    Ok(())
}

/// Records what was changed by editing the file. Blocks.
pub fn record_edits(data_dir: &Path) {
    if [grants::FILE_NAME, AUDITED].iter().any(|name| data_dir.join(name).exists()) {
        let mut audited = Audited::lock(data_dir);
        // An invalid file is reported by the plugin chain.
        if let Ok(current) = Grants::read(data_dir) {
            audited.record_edits(&current);
        }
    }
}

/// The locked file `grants.audited`.
struct Audited {
    audit: Audit,
    /// `None` if it cannot be opened. Direct edits are then recorded later.
    file: Option<File>,
}

impl Audited {
    fn lock(data_dir: &Path) -> Self {
        let path = data_dir.join(AUDITED);
        let open = || -> io::Result<File> {
            let file =
                File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
            filesystem::give_to_owner_of(data_dir, &path)?;
            file.lock()?;
            Ok(file)
        };
        let file = open().inspect_err(|error| tracing::warn!(%error, "cannot open {AUDITED}"));
        Self { audit: Audit::new(data_dir), file: file.ok() }
    }

    fn record_edits(&mut self, current: &Grants) {
        let Some(file) = &mut self.file else { return };
        // If the file is damaged, all grants are recorded again.
        let mut text = String::new();
        let _ = file.read_to_string(&mut text);
        let audited: Grants = toml_edit::de::from_str(&text).unwrap_or_default();
        if audited != *current {
            for id in BTreeSet::from_iter(audited.ids().chain(current.ids())) {
                record_capabilities(&self.audit, Actor::File, id, &audited, current);
                record_switch(&self.audit, Actor::File, id, &audited, current);
            }
            self.save(current);
        }
    }

    fn save(&mut self, grants: &Grants) {
        let Some(file) = &mut self.file else { return };
        let text = grants.entries();
        let saved = file.rewind().and_then(|()| file.write_all(text.as_bytes()));
        if let Err(error) = saved.and_then(|()| file.set_len(text.len() as u64)) {
            tracing::warn!(%error, "cannot write {AUDITED}");
        }
    }
}

fn record_capabilities(audit: &Audit, actor: Actor, id: &str, before: &Grants, after: &Grants) {
    for (action, old, new) in [("plugin_revoke", after, before), ("plugin_grant", before, after)] {
        let added = new.of(id).iter().filter(|capability| !old.of(id).contains(capability));
        let names: Vec<_> = added.collect();
        if !names.is_empty() {
            audit.record(actor, action, json!({ "id": id, "capabilities": names }));
        }
    }
}

fn record_switch(audit: &Audit, actor: Actor, id: &str, before: &Grants, after: &Grants) {
    if before.is_enabled(id) != after.is_enabled(id) {
        let action = if after.is_enabled(id) { "plugin_enable" } else { "plugin_disable" };
        audit.record(actor, action, json!({ "id": id }));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::Value;

    use super::*;

    #[test]
    fn commands_and_direct_edits_are_recorded_once_each() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        record_edits(dir);
        assert_eq!(fs::read_dir(dir).unwrap().count(), 0);
        let both = [Capability::KV, Capability::LOOKUP];
        for _ in 0..2 {
            change(dir, Actor::Operator, "a", GrantChange::Enable(&both)).unwrap();
            record_edits(dir);
        }
        fs::write(dir.join(grants::FILE_NAME), "[a]\ngrant = ['kv']\n").unwrap();
        change(dir, Actor::Page, "a", GrantChange::Disable).unwrap();
        change(dir, Actor::Operator, "a", GrantChange::Forget).unwrap();
        record_edits(dir);

        let short = |line: &str| {
            let line: Value = serde_json::from_str(line).unwrap();
            json!([line["actor"], line["action"], line["details"]["capabilities"]])
        };
        let text = fs::read_to_string(dir.join(nostr_gateway_pipeline::audit::FILE_NAME)).unwrap();
        let expected = json!([
            ["operator", "plugin_grant", ["kv", "lookup"]],
            ["file", "plugin_revoke", ["lookup"]],
            ["page", "plugin_disable", null],
            ["operator", "plugin_revoke", ["kv"]],
        ]);
        assert_eq!(Value::from_iter(text.lines().map(short)), expected);
    }
}
