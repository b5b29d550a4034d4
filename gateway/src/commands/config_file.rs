//! What commands that change the configuration file share. The command line writes the file itself, because a
//! system service may not; for the page, the gateway does.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Audited, Command, CommandError, Context, Entry, entry};
use crate::{
    config::{EditError, Flags, Sources},
    tasks,
};

pub const ALL: &[Entry] = &[entry::<ConfigSources>("")];

impl From<EditError> for CommandError {
    fn from(error: EditError) -> Self {
        match error {
            EditError::Invalid(_) => Self::invalid(error),
            EditError::Access(_) => Self::refused(error),
        }
    }
}

/// Tells where the running gateway gets its configuration.
#[derive(Clone, Serialize, Deserialize)]
pub struct ConfigSources {}

#[derive(Serialize, Deserialize)]
pub struct GatewaySources {
    /// It may not exist yet.
    pub file: Option<PathBuf>,
    pub flags: Flags,
    pub variables: Vec<(String, String)>,
    /// Why the file must not be edited now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
}

impl Command for ConfigSources {
    const NAME: &str = "config_sources";
    type Reply = GatewaySources;

    async fn run(&self, gateway: &Context) -> Result<GatewaySources, CommandError> {
        let reload = &gateway.running()?.reload;
        let sources = reload.current_sources();
        let file = sources.path().map(std::path::absolute).transpose()?;
        let refusal = reload.refusal_of_edit().await.map(str::to_owned);
        Ok(GatewaySources { file, variables: sources.variables(), flags: sources.flags, refusal })
    }

    fn audit(&self, _: Option<&GatewaySources>) -> Audited {
        None
    }
}

/// Changes the file of the running gateway, and applies it.
pub(super) async fn change<T: Send + 'static>(
    gateway: &Context,
    edit: impl FnOnce(&Sources) -> Result<T, CommandError> + Send + 'static,
) -> Result<T, CommandError> {
    let reload = &gateway.running()?.reload;
    if let Some(why) = reload.refusal_of_edit().await {
        return Err(CommandError::refused(why));
    }

    let sources = reload.current_sources();
    let data_dir = gateway.data_dir.clone();
    let edited = tasks::blocking(move || {
        if let Some(warning) = sources.sharing_warning(&data_dir) {
            tracing::warn!("{warning}");
        }
        edit(&sources)
    });
    let edited = edited.await??;
    reload.reload().await.map_err(|errors| not_applied(&errors.join("\n")))?;
    Ok(edited)
}

pub fn not_applied(why: &str) -> CommandError {
    CommandError::failed(format!("the file was changed, but the gateway did not apply it: {why}"))
}

/// Says when a change takes effect that needs no restart.
pub fn effect(file: &Path, is_running: bool) -> String {
    let when = if is_running { "in effect now" } else { "takes effect at the next start" };
    format!("saved in {}; {when}\n", file.display())
}
