//! Puts the configuration of a restored backup in place. The first process that opens the restored data does so,
//! because without it the data would be served, and its rights confirmed, under other rules.

use std::{fs, io, path::Path};

use anyhow::{Context, anyhow, ensure};

use crate::{
    app::gateway_core::private_topics,
    config::{self, Config, ConfigFile, Flags, Loaded, Sources, portable, toml_file::TomlFile},
    filesystem,
    pipeline::rights::RestoredConfigs,
    secrets::{self, SecretsError, config::StoreChoice},
};

/// A file in a restored data directory, until [`finish`] is done. It names the folder with the configuration.
pub(super) const MARKER: &str = "restored-config-pending";
/// An empty file from the time that a configuration is written until its rights wait for a confirmation.
const PLACED_MARKER: &str = "restored-config-placed";
pub(super) const FOLDER_PREFIX: &str = "restored-config-";

#[derive(PartialEq, Eq)]
pub enum Placed {
    /// The gateway has these settings already.
    Same,
    Written,
}

/// Places the configuration if a restore has left that to do. Returns it if the file was written.
///
/// # Errors
/// When that file is invalid here.
pub async fn finish(sources: &Sources, data_dir: &Path) -> anyhow::Result<Option<Loaded>> {
    let marker = data_dir.join(MARKER);
    let Ok(folder) = fs::read_to_string(&marker) else { return Ok(None) };
    let copy = data_dir.join(folder).join(portable::FILE);

    match place(&copy, sources, data_dir).await {
        Ok(Placed::Written) => Ok(Some(config::load(sources)?)),
        Ok(Placed::Same) => Ok(None),
        Err(why) => {
            tracing::warn!(
                "the backup's configuration, {}, is not in use: {why:#}",
                copy.display()
            );
            Ok(None)
        }
    }
}

/// Copies the file to where the gateway looks for it, if that changes neither a file nor another gateway. It can
/// be repeated.
///
/// # Errors
/// With the reason why the gateway does not use it.
pub async fn place(copy: &Path, sources: &Sources, data_dir: &Path) -> anyhow::Result<Placed> {
    let placed = try_to_place(copy, sources, data_dir).await;
    // It is gone if another process has been here first.
    let _ = fs::remove_file(data_dir.join(MARKER));
    placed
}

async fn try_to_place(copy: &Path, sources: &Sources, data_dir: &Path) -> anyhow::Result<Placed> {
    portable::adapt(copy, data_dir.join("secrets.key").exists())?;
    let target = sources.path().context("name a file for it with --config")?;

    // A file that --config names must exist for a start.
    let can_start = target.is_file() || sources.standard_file.as_ref() == Some(&target);
    let is_copy = target.is_file() && fs::read(&target).ok() == Some(fs::read(copy)?);
    if is_copy
        || can_start && load(sources).is_some_and(|config| Some(config) == load_copy(copy, sources))
    {
        return Ok(Placed::Same);
    }

    let shown = target.display();
    ensure!(fs::symlink_metadata(&target).is_err(), "{shown} exists, and is never overwritten");
    let is_shared = sources.sharing_warning(data_dir).is_some();
    ensure!(!is_shared, "another gateway would use {shown} too; start this one with --config");

    drop_missing_keyring(copy, sources, data_dir).await?;
    filesystem::write(&data_dir.join(PLACED_MARKER), &[])?;
    create(&target, copy).map_err(|error| anyhow!("cannot write {shown}: {error}"))?;
    Ok(Placed::Written)
}

/// Takes the choice of the keyring out of the copy if this machine has none.
async fn drop_missing_keyring(
    copy: &Path,
    sources: &Sources,
    data_dir: &Path,
) -> anyhow::Result<()> {
    let config = load_copy(copy, sources).unwrap_or_default().secrets;
    if config.store != StoreChoice::Keyring {
        return Ok(());
    }

    if let Err(SecretsError::KeyringChosen { reason }) = secrets::probe(&config, data_dir).await {
        tracing::warn!(
            "{reason}; secrets.store is left out, so the secrets stay in the encrypted file"
        );
        let mut file = TomlFile::open(copy)?;
        file.unset(&["secrets", "store"])?;
        file.save()?;
    }
    Ok(())
}

/// The file appears only when it is complete, and replaces none.
fn create(target: &Path, source: &Path) -> io::Result<()> {
    let target = std::path::absolute(target)?;
    let folder = target.parent().ok_or(io::ErrorKind::InvalidInput)?;
    fs::create_dir_all(folder)?;

    let mut draft = tempfile::NamedTempFile::new_in(folder)?;
    io::copy(&mut fs::File::open(source)?, &mut draft)?;
    filesystem::flush(draft.as_file())?;
    filesystem::give_to_owner_of(source, draft.path())?;
    draft.persist_noclobber(&target)?;
    filesystem::flush_name(&target)
}

/// Reads the rights in all configurations that restores have left in the data directory.
pub(super) fn restored(data_dir: &Path) -> io::Result<RestoredConfigs> {
    let sources = Sources { data_dir: Some(data_dir.to_owned()), ..Sources::default() };
    let mut copies = Vec::new();
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let copy = entry.path().join(portable::FILE);
        if entry.file_name().to_string_lossy().starts_with(FOLDER_PREFIX) && copy.is_file() {
            let config = load_copy(&copy, &sources);
            copies.extend(config.map(|config| private_topics(&config).rights().snapshot()));
        }
    }
    Ok(RestoredConfigs { copies, is_one_placed: data_dir.join(PLACED_MARKER).exists() })
}

/// From now on, the written configuration counts as the user's own.
pub(super) fn forget_placing(data_dir: &Path) {
    // If it stays, the next restore only asks for more confirmations.
    let _ = fs::remove_file(data_dir.join(PLACED_MARKER));
}

pub fn load(sources: &Sources) -> Option<Config> {
    Some(ConfigFile::open(sources).ok()?.load().ok()?.config)
}

pub fn load_copy(copy: &Path, sources: &Sources) -> Option<Config> {
    load(&Sources { file: Some(copy.to_owned()), flags: Flags::default(), ..sources.clone() })
}
