//! Enables and disables a plugin in the running gateway, like `plugin enable` and `plugin disable`.

use std::path::Path;

use serde_json::{Value, json};

use crate::{
    admin::api::{CommandError, CommandErrorKind},
    audit::{Actor, Audit},
    plugins::{
        PluginChain,
        package::{
            grant_changes::{self, GrantChange},
            install,
        },
    },
};

/// Changes the plugin's grants and waits until the chain has them. Enabling also ends a quarantine. Returns
/// the plugin's new state. Blocks.
pub(super) fn switch(
    plugins: &PluginChain,
    data_dir: &Path,
    actor: Actor,
    id: &str,
    enable: bool,
) -> Result<Value, CommandError> {
    let failed = |why: &dyn ToString| CommandError::new(CommandErrorKind::Failed, why.to_string());
    if install::find(plugins.dir(), id).map_err(|error| failed(&error))?.is_none() {
        let why = format!("there is no plugin {id} in {}", plugins.dir().display());
        return Err(CommandError::new(CommandErrorKind::Unknown, why));
    }
    let change = if enable { GrantChange::Enable(&[]) } else { GrantChange::Disable };
    grant_changes::change(data_dir, actor, id, change).map_err(|error| failed(&error))?;
    if !plugins.rescan(None) {
        return Err(failed(&"the gateway does not watch the plugins folder; restart the gateway"));
    }
    let lifted = enable && plugins.end_quarantine(id) == Some(true);
    if lifted {
        Audit::new(data_dir).record(actor, "plugin_lift", json!({ "id": id }));
    }
    let summary = plugins.summary().into_iter().find(|plugin| plugin.id == id);
    Ok(json!({ "id": id, "lifted": lifted, "state": summary.map(|plugin| plugin.state) }))
}
