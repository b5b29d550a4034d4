//! Why a command of the command line failed, and its exit code.

use std::path::{Path, PathBuf};

use crate::{
    commands::{CommandError, CommandErrorKind},
    config, service_manager,
};

/// The exit code for an invalid command line or configuration, the same as clap's.
pub const USAGE: u8 = 2;
/// The exit code after Ctrl-C. Shells use it for SIGINT.
pub const INTERRUPTED: u8 = 130;

pub type Outcome<T = ()> = Result<T, Failure>;

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(
        "no gateway is running in {}; start it with `nostr-gateway run`, or name another data \
         directory with --data-dir{}",
        .0.display(),
        service_hint(.0)
    )]
    NotRunning(PathBuf),
    #[error(
        "the data directory {} is in use by a gateway that is starting, stopping or has no control \
         socket, or by another command; try again later",
        .0.display()
    )]
    NotListening(PathBuf),
    #[error("{}", .0.error)]
    Refused(CommandError),
    #[error("cannot talk to the gateway in {}: {why}", path.display())]
    Broken { path: PathBuf, why: String },
    #[error("interrupted; completed work was kept")]
    Interrupted,
    /// The exit code, when the reason has been printed.
    #[error("")]
    Reported(u8),
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::Refused(error)
    }
}

impl From<config::EditError> for Failure {
    fn from(error: config::EditError) -> Self {
        Self::Refused(error.into())
    }
}

/// Mentions the system service where it is installed.
fn service_hint(data_dir: &Path) -> String {
    let service = Path::new(config::system::DATA_DIR);
    if !service.exists() || !service_manager::is_systemd_running() {
        String::new()
    } else if data_dir == service {
        "; to start the system service: sudo systemctl start nostr-gateway".to_owned()
    } else {
        format!("; for the system service: sudo nostr-gateway --data-dir {} …", service.display())
    }
}

impl Failure {
    pub fn usage(why: impl ToString) -> Self {
        Self::Refused(CommandError::invalid(why))
    }

    pub fn other(why: impl ToString) -> Self {
        Self::Refused(CommandError::failed(why))
    }

    /// Prints the reason to standard error and returns the exit code.
    pub fn report(&self) -> u8 {
        let code = match self {
            Self::Reported(code) => return *code,
            Self::Refused(CommandError { cause: CommandErrorKind::InvalidArgument, .. }) => USAGE,
            Self::Interrupted => INTERRUPTED,
            _ => 1,
        };
        eprintln!("{self}");
        code
    }
}
