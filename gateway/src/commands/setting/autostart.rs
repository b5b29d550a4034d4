//! The command with which the running gateway makes itself start at login.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    autostart::{Autostart, AutostartError, State},
    commands::{Audited, Command, CommandError, Context},
    page::Role,
    tasks,
};

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetAutostart {
    on: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AutostartChanged {
    state: State,
    /// How the start at login may differ from this one.
    notes: Vec<String>,
}

impl Command for SetAutostart {
    const NAME: &str = "autostart";
    type Reply = AutostartChanged;

    async fn run(&self, gateway: &Context) -> Result<AutostartChanged, CommandError> {
        let sources = gateway.running()?.reload.current_sources();
        let (data_dir, on) = (gateway.data_dir.clone(), self.on);
        let change = move || {
            let autostart = Autostart::of_user()?;
            let notes = if on { autostart.turn_on(&sources)? } else { Vec::new() };

            // The entry of another gateway stays.
            if !on && autostart.state(&data_dir) != State::OtherGateway {
                autostart.turn_off()?;
            }
            Ok::<_, AutostartError>(AutostartChanged { state: autostart.state(&data_dir), notes })
        };
        tasks::blocking(change).await?.map_err(CommandError::refused)
    }

    fn audit(&self, _: Option<&AutostartChanged>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    /// The entry has only this program and the arguments of this start, so the page chooses neither.
    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}
