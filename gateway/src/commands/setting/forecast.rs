//! Counts what the limits of a configuration would remove. It reads the database itself, because that configuration
//! need not be the one of the running gateway.

use crate::{
    commands::topic::all_moderators,
    config::Loaded,
    data_dir::{DataDir, DataDirError, replace},
    plugins,
    store::{RetentionForecast, RetentionSettings, forecast_retention},
};

/// Blocks.
///
/// # Errors
/// When there is no database, or it cannot be read.
pub fn forecast(loaded: &Loaded, now: u64) -> Result<RetentionForecast, String> {
    let Loaded { config, data_dir, .. } = loaded;
    let database = data_dir.join("gateway.db");
    if !database.exists() && !replace::is_begun(data_dir) {
        return Err(format!(
            "there is no database in {}; name another data directory with --data-dir",
            data_dir.display()
        ));
    }
    // Without a running gateway, the lock keeps one from starting and migrating the database.
    let _lock = match DataDir::open(data_dir) {
        Ok(locked) => Some(locked),
        Err(DataDirError::InUse(_)) => None,
        Err(error) => return Err(error.to_string()),
    };
    let (plugins_dir, _) = plugins::dir(&config.plugins, data_dir);
    let mut admitted = config.access.pubkeys.clone();
    admitted.extend(all_moderators(&plugins_dir).into_iter().map(|(_, key)| key));
    let settings = RetentionSettings {
        rules: &config.retention,
        storage: &config.storage,
        owners: &config.relay.owners,
        admitted: &admitted,
        used_lists: &plugins::used_lists::of_installed(&plugins_dir, data_dir),
    };
    forecast_retention(data_dir, &settings, now)
        .map_err(|error| format!("cannot read the database {}: {error}", database.display()))
}
