//! `nostr-gateway autostart`: starts the gateway when the user logs in.

use clap::Subcommand;

use super::{Failure, GlobalArgs, Outcome, Overrides, config_editor::ConfigEditor, print};
use crate::{
    autostart::{Autostart, AutostartError, State},
    config::Sources,
};

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum AutostartCommand {
    /// Start this program at each login, as the gateway runs now
    ///
    /// Keeps the data directory, the configuration file and the flags of the running gateway, or of its last start.
    On,
    /// Do not start the gateway at login any more
    Off,
}

impl From<AutostartError> for Failure {
    fn from(error: AutostartError) -> Self {
        match error {
            AutostartError::Invalid(why) => Self::usage(why),
            AutostartError::Failed(why) => Self::other(why),
        }
    }
}

pub(super) fn run(command: AutostartCommand, global: &GlobalArgs) -> Outcome {
    let autostart = Autostart::of_user()?;
    let data_dir = super::session::data_dir(global)?;
    if autostart.state(&data_dir) == State::OtherGateway {
        eprintln!(
            "warning: autostart has one entry; the gateway of another data directory had it, and loses it"
        );
    }

    let entry = &autostart.entry;
    match command {
        AutostartCommand::On => {
            for note in autostart.turn_on(&sources(global)?)? {
                eprintln!("{note}");
            }

            let effect = if autostart.state(&data_dir) == State::WithoutSystemd {
                "systemd is not running here; without it, this has no effect".to_owned()
            } else {
                format!("the gateway starts at login; to start it now, {}", entry.how_to_start())
            };
            print(&format!("wrote {}\n{effect}\n", entry.file.display()))
        }
        AutostartCommand::Off => {
            if !autostart.turn_off()? {
                return print("autostart is off already\n");
            }
            let stop = entry.how_to_stop();
            print(&format!("the gateway no longer starts at login; if it is running, {stop}\n"))
        }
    }
}

/// Those of this command, completed by those of the running gateway or of its last start.
fn sources(global: &GlobalArgs) -> Outcome<Sources> {
    let own = global.sources(Overrides::default());
    let ran = ConfigEditor::find(global)?.as_it_ran();
    Ok(Sources {
        file: own.named_file().or(ran.path().filter(|file| file.is_file())),
        environment: [ran.environment, own.environment].concat(),
        flags: ran.flags,
        ..own
    })
}
