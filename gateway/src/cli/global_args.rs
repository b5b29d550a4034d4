//! The flags of all commands, and the configuration that they choose.

use std::path::PathBuf;

use clap::Args;

use super::{Failure, Outcome, Overrides};
use crate::config::{self, Loaded, Sources};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// The configuration file [default: config.toml in the user's configuration directory, if there
    /// is one] [env: NOSTR_GATEWAY_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Directory of the database, keys and control socket [default: the user's data directory] [env:
    /// NOSTR_GATEWAY_DATA_DIR]
    #[arg(long, global = true, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
}

impl GlobalArgs {
    pub(super) fn sources(&self, overrides: Overrides) -> Sources {
        Sources::of_process(self.config.clone(), self.data_dir.clone(), overrides.into())
    }

    /// The sources for a command on the data of a stopped gateway. They are those of its last start, so that the
    /// command routes and removes events as the running gateway would.
    pub(super) fn stopped_sources(&self) -> Sources {
        let own = self.sources(Overrides::default());
        let Ok((data_dir, _)) = config::data_dir(&own) else { return own };

        let last = own.as_last_started(&data_dir);
        let is_gone =
            last.file != own.file && last.file.as_ref().is_some_and(|file| !file.is_file());
        if is_gone { own } else { last }
    }

    /// The sources for a command that edits the file of a stopped gateway. If the standard file is another gateway's,
    /// that of this one's last start replaces it.
    pub(super) fn edited_sources(&self) -> Sources {
        let own = self.sources(Overrides::default());
        let Ok((data_dir, _)) = config::data_dir(&own) else { return own };
        let last = own.as_last_started(&data_dir).file.filter(|file| file.is_file());

        if own.named_file().is_none() && last.is_some() && own.sharing_warning(&data_dir).is_some()
        {
            return Sources { file: last, ..own };
        }
        own
    }

    pub(super) fn load_stopped(&self) -> Outcome<Loaded> {
        config::load(&self.stopped_sources()).map_err(Failure::usage)
    }

    pub(super) fn load(&self, overrides: Overrides) -> Outcome<Loaded> {
        config::load(&self.sources(overrides)).map_err(Failure::usage)
    }
}
