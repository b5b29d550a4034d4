//! Commands for the settings that the page has. Other settings name files or decide who has access, so only the
//! command line changes them, by writing the file itself.

mod autostart;
mod change;
mod forecast;
mod preview;

use std::path::{PathBuf, absolute};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use autostart::SetAutostart;
pub use change::SettingChange;
pub use forecast::forecast;
pub use preview::{Database, evictions};

use super::{
    Audited, Command, CommandError, Context, Entry, backup, config_file, entry,
    preview::{Counter, Irreversible, Previewed},
    proxy::ANY_RELAY,
};
use crate::{
    autostart::{Autostart, State},
    config::{self, Sources},
    page::Role,
    pipeline::SecretLocation,
    secrets, tasks,
};

pub const ALL: &[Entry] = &[
    entry::<ShowSettings>(""),
    entry::<ConfigSet>("`key`: one of the page's settings [`value`: as `config set` takes it]"),
    entry::<SetAutostart>("`on`: true or false"),
];

const OUTBOX: &str = "outbox.enabled";
const PAGE_KEYS: [&str; 5] =
    ["relay.name", "relay.page_pictures", OUTBOX, "storage.max_bytes", "storage.daily_backups"];

#[derive(Clone, Serialize, Deserialize)]
pub struct ShowSettings {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PageSettings {
    name: String,
    /// The name that an admin has set over NIP-86, which overrides the setting.
    admins_name: Option<String>,
    pictures: bool,
    outbox: bool,
    /// `storage.max_bytes` as it is in effect, and as the next start will have it.
    max_bytes: u64,
    next_max_bytes: u64,
    /// `access.write`.
    writers: String,
    autostart: State,
    daily_backups: u64,
    backup_folder: PathBuf,
    /// The names of the daily backups, newest first.
    daily_files: Vec<String>,
    /// The file that a backup without the key needs. `None` if the secrets are not in a file.
    key_file: Option<PathBuf>,
}

impl Command for ShowSettings {
    const NAME: &str = "settings";
    type Reply = PageSettings;

    async fn run(&self, gateway: &Context) -> Result<PageSettings, CommandError> {
        let reload = &gateway.running()?.reload;
        let config = reload.in_effect();
        let sources = reload.current_sources();
        let data_dir = absolute(&gateway.data_dir)?;
        let admins_name =
            gateway.rule_editor()?.moderation.rules().relay.get("name").map(ToString::to_string);
        let has_key_file = gateway.secrets()?.location() == SecretLocation::File;

        let read = move || {
            let backup_folder = backup::folder(&data_dir)?;
            let next = config::load(&sources).map(|loaded| loaded.config.storage.max_bytes);
            let key_file = absolute(secrets::key_file(&config.secrets, &data_dir))?;
            Ok(PageSettings {
                name: config.relay.name.clone(),
                admins_name,
                pictures: config.relay.page_pictures,
                outbox: config.outbox.enabled,
                max_bytes: config.storage.max_bytes,
                next_max_bytes: next.unwrap_or(config.storage.max_bytes),
                writers: super::format::plain(config.access.write),
                autostart: Autostart::of_user().map_or(State::Off, |user| user.state(&data_dir)),
                daily_backups: config.storage.daily_backups,
                daily_files: backup::daily_files(&backup_folder).unwrap_or_default(),
                backup_folder,
                key_file: has_key_file.then_some(key_file),
            })
        };
        tasks::blocking(read).await?
    }

    fn audit(&self, _: Option<&PageSettings>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigSet {
    key: String,
    /// Without one, the key is removed.
    value: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SettingSaved {
    needs_restart: bool,
    /// The flag or variable because of which the saved value has no effect.
    overridden_by: Option<String>,
}

impl ConfigSet {
    fn prepare(&self, sources: &Sources) -> Result<SettingChange<'_>, CommandError> {
        if !PAGE_KEYS.contains(&self.key.as_str()) {
            return Err(CommandError::refused("only `nostr-gateway config set` changes that key"));
        }
        Ok(SettingChange::prepare(sources, &self.key, self.value.as_deref())?)
    }
}

impl Command for ConfigSet {
    const NAME: &str = "config_set";
    type Reply = SettingSaved;

    fn new_relays(&self) -> Vec<String> {
        let turns_outbox_on =
            self.key == OUTBOX && self.value.as_deref().is_some_and(|value| value != "false");
        Vec::from_iter(turns_outbox_on.then(|| ANY_RELAY.to_owned()))
    }

    async fn run(&self, gateway: &Context) -> Result<SettingSaved, CommandError> {
        let command = self.clone();
        let save = move |sources: &Sources| {
            let change = command.prepare(sources)?;
            change.file.save()?;
            Ok(change.overridden_by.map(|source| source.to_string()))
        };
        let overridden_by = config_file::change(gateway, save).await?;

        let needs_restart = gateway.running()?.reload.state().needs_restart.contains(&self.key);
        Ok(SettingSaved { needs_restart, overridden_by })
    }

    fn audit(&self, _: Option<&SettingSaved>) -> Audited {
        Some((SettingChange::action(self.value.is_some()), json!({ "key": self.key })))
    }

    fn page_role(&self) -> Option<Role> {
        PAGE_KEYS.contains(&self.key.as_str()).then_some(Role::Operator)
    }
}

impl Irreversible for ConfigSet {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let sources = counter.running()?.reload.current_sources();
        let command = self.clone();
        tasks::blocking(move || Ok(command.prepare(&sources)?.preview(Database::Readable))).await?
    }
}
