//! Finds the files of the system service, so that `sudo nostr-gateway status` needs no flags.

use std::path::Path;

/// The same as in `nostr-gateway.service`.
pub const DATA_DIR: &str = "/var/lib/nostr-gateway";
pub(super) const FILE: &str = "/etc/nostr-gateway/config.toml";

/// Whether the service's data directory is the default for this user: root or the directory's owner, unless
/// they have a data directory of their own, or chose a place for one.
#[cfg(unix)]
pub(super) fn is_default(own: Option<&Path>) -> bool {
    use std::os::unix::fs::MetadataExt;
    let user = rustix::process::geteuid().as_raw();
    std::fs::metadata(DATA_DIR).is_ok_and(|found| [0, found.uid()].contains(&user))
        && std::env::var_os("XDG_DATA_HOME").is_none()
        && !own.is_some_and(Path::exists)
}

#[cfg(not(unix))]
pub(super) fn is_default(_own: Option<&Path>) -> bool {
    false
}

/// Whether root is about to work in the service's data directory, which belongs to another user.
#[cfg(unix)]
pub fn is_foreign_to_root(data_dir: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    data_dir == Path::new(DATA_DIR)
        && rustix::process::geteuid().is_root()
        && std::fs::metadata(data_dir).is_ok_and(|found| found.uid() != 0)
}

#[cfg(not(unix))]
pub fn is_foreign_to_root(_data_dir: &Path) -> bool {
    false
}
