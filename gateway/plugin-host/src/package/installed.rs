//! Finds, lists and removes the plugins in the plugins folder. Needs no running gateway.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use nostr_gateway_sys::filesystem;

use super::{
    folders::{folders, previous_folder, previous_version},
    grants::Grants,
    install::{InstallError, remove_all},
    loader::{fallback_id, folder_name},
    manifest::{self, Manifest},
};
use crate::{
    ManifestSummary, PluginDetails, PluginState, PluginSummary, wasm::plugin::PluginError,
};

/// Returns the folder of a plugin.
///
/// # Errors
/// When the plugins' folder cannot be read.
pub fn find(dir: &Path, id: &str) -> Result<Option<PathBuf>, InstallError> {
    let found = folders(dir, |_, _| {});
    let found = found.map_err(|error| InstallError::Io { path: dir.to_owned(), error })?;
    Ok(found.into_iter().find(|folder| id_in(folder) == id))
}

/// The id under which a new version runs beside a plugin.
pub fn shadow_id(id: &str) -> String {
    format!("{id}-shadow")
}

pub fn has_shadow(dir: &Path, id: &str) -> bool {
    let manifest = Manifest::read(&dir.join(shadow_id(id)).join(manifest::FILE_NAME));
    manifest.is_ok_and(|manifest| manifest.shadow_of.as_deref() == Some(id))
}

/// Returns the id of the plugin in a folder.
fn id_in(folder: &Path) -> String {
    let text = Manifest::read_text(&folder.join(manifest::FILE_NAME)).unwrap_or_default();
    Manifest::parse(&text).map_or_else(|_| fallback_id(folder, &text), |manifest| manifest.id)
}

/// Removes a plugin with its configuration. Returns its former folder.
///
/// # Errors
/// When there is none with this id, or it cannot be removed.
pub fn remove(dir: &Path, id: &str) -> Result<PathBuf, InstallError> {
    let unknown = || InstallError::Unknown { id: id.to_owned(), dir: dir.to_owned() };
    let folder = find(dir, id)?.ok_or_else(unknown)?;
    let failed = |error| InstallError::Io { path: folder.clone(), error };
    // Renamed to a hidden name first, so that a scan never finds a partly deleted plugin.
    let doomed = dir.join(format!(".{}.removed", folder_name(&folder)));
    remove_all(&doomed).map_err(failed)?;
    filesystem::rename(&folder, &doomed).map_err(failed)?;
    remove_all(&doomed).map_err(failed)?;
    remove_all(&previous_folder(&folder, id)).map_err(failed)?;
    Ok(folder)
}

/// Lists the plugins in a folder from their manifests, in evaluation order. Compiles nothing.
///
/// # Errors
/// When the folder exists and cannot be read.
pub fn list(dir: &Path, granted: &Grants) -> Result<Vec<PluginDetails>, InstallError> {
    let found = match folders(dir, |_, _| {}) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found.map_err(|error| InstallError::Io { path: dir.to_owned(), error })?,
    };
    let mut plugins = Vec::from_iter(found.into_iter().map(|folder| details(folder, granted)));
    plugins.sort_by_cached_key(|plugin| {
        (plugin.manifest.as_ref().map(|manifest| manifest.order), plugin.summary.id.clone())
    });
    Ok(plugins)
}

fn details(folder: PathBuf, granted: &Grants) -> PluginDetails {
    let (id, manifest) = (id_in(&folder), Manifest::read(&folder.join(manifest::FILE_NAME)));
    let missing = manifest.as_ref().map(|manifest| granted.missing(&id, &manifest.capabilities));
    let state = match missing {
        _ if !granted.is_enabled(&id) => PluginState::Disabled {},
        Ok(missing) if missing.is_empty() => PluginState::Installed {},
        Ok(missing) => PluginState::Broken {
            cause: PluginError::NotGranted { id: id.clone(), missing }.to_string(),
        },
        Err(error) => PluginState::Broken { cause: format!("{}: {error}", manifest::FILE_NAME) },
    };
    // The owners are in the database. The text is true with them, too.
    let passes_all = manifest.as_ref().ok().and_then(|manifest| manifest.passes_all(false));
    let manifest = manifest.ok().map(|manifest| ManifestSummary::new(&manifest, granted));
    let (version, sandboxed, dry_run) =
        manifest.as_ref().map_or((String::new(), true, false), |manifest| {
            (manifest.version.clone(), manifest.sandboxed, manifest.dry_run)
        });
    let summary = PluginSummary {
        outdated: super::shipped::newer(&id, &version, !sandboxed),
        previous: previous_version(&folder, &id),
        id,
        version,
        sandboxed,
        dry_run,
        state,
        update: None,
        passes_all,
        waiting: None,
    };
    PluginDetails {
        manifest,
        summary,
        folder,
        memory_bytes: None,
        calls: BTreeMap::new(),
        mean_call_us: None,
    }
}
