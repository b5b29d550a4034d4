//! Checks that no other user can change the files that the gateway trusts, as sshd does with StrictModes.
//!
//! The data directory holds programs, grants and keys. A user who can write there, or put another directory
//! in its place, controls the gateway.

#[cfg(unix)]
mod accounts;
#[cfg(unix)]
mod path;
#[cfg(windows)]
mod windows;

use std::path::Path;
#[cfg(unix)]
use std::{
    fs::{self, Metadata},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
};

#[cfg(unix)]
use accounts::Accounts;
#[cfg(unix)]
use path::resolve;
#[cfg(windows)]
pub use windows::{advice_on_owner, check_writable, create_private_dir, tighten};

/// A file or directory that another user can change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{found}; {advice}")]
pub struct Insecure {
    pub found: String,
    /// The command that fixes it.
    pub advice: String,
}

/// Decides by owners, modes and the accounts of this system whether other users can change a file.
pub struct Trust {
    #[cfg(unix)]
    accounts: Accounts,
    /// The security identifier of this process's user.
    #[cfg(windows)]
    user: String,
}

/// Permission bits for all other users. Those for the group are three bits higher.
#[cfg(unix)]
const WRITE: u32 = 0o002;
#[cfg(unix)]
const SEARCH: u32 = 0o001;
/// Only the owner of a directory entry can remove or rename it.
#[cfg(unix)]
const STICKY: u32 = 0o1000;

#[cfg(unix)]
impl Trust {
    /// Trusts root and the user of this process.
    pub fn of_process() -> Self {
        Self { accounts: Accounts::new(rustix::process::geteuid().as_raw()) }
    }

    /// Like [`Self::of_process`], but root also trusts the owner of the directory. This allows an
    /// administrator to run commands for a gateway that runs as another user.
    pub fn in_directory(data_dir: &Path) -> Self {
        let mut trust = Self::of_process();
        if rustix::process::geteuid().is_root()
            && let Ok(found) = fs::metadata(data_dir)
        {
            trust.accounts.trust(found.uid());
        }
        trust
    }

    /// Checks a file or directory, and everything on the path to it. A missing one is safe if no other user
    /// can create it.
    ///
    /// # Errors
    /// With the first of them that another user can change.
    pub fn check(&self, path: &Path) -> Result<(), Insecure> {
        let resolved = resolve(path);
        resolved.steps.iter().try_for_each(|(path, found)| {
            self.check_path(path, found, resolved.target.as_ref() == Some(path))
        })
    }

    /// Like [`Self::check`], for a folder and all files in it. If it contains a link to another folder,
    /// only that folder itself is checked.
    ///
    /// # Errors
    /// With the first of them that another user can change.
    pub fn check_tree(&self, folder: &Path) -> Result<(), Insecure> {
        self.check(folder)?;
        let mut folders: Vec<_> = fs::canonicalize(folder).into_iter().collect();
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
                let (path, Ok(found)) = (entry.path(), entry.metadata()) else { continue };
                if found.is_symlink() {
                    self.check(&path)?;
                    continue;
                }
                self.check_path(&path, &found, true)?;
                if found.is_dir() {
                    folders.push(path);
                }
            }
        }
        Ok(())
    }

    /// The first directory above `path` that belongs to another user, who can therefore replace its
    /// contents. [`Self::check`] accepts it if no one else can write there. Only root can have put our
    /// files there, so it must be intentional.
    pub fn foreign_parent(&self, path: &Path) -> Option<Insecure> {
        let resolved = resolve(path);
        let is_parent = |path| resolved.target.as_ref() != Some(path);
        let mut parents = resolved.steps.iter().filter(|(path, _)| is_parent(path));
        let (parent, found) = parents.find(|(_, found)| !self.accounts.trusts(found.uid()))?;
        Some(self.foreign(parent, found, false))
    }

    /// `path` has no links in it. `is_target` means that its content matters, not only its location.
    fn check_path(&self, path: &Path, found: &Metadata, is_target: bool) -> Result<(), Insecure> {
        let is_open = self.is_open(path, found);
        if !self.accounts.trusts(found.uid()) {
            let is_deliberate = found.is_dir() && !is_target && !is_open;
            return if is_deliberate { Ok(()) } else { Err(self.foreign(path, found, is_target)) };
        }
        // The next entry of the path belongs to a trusted user, or is refused.
        let is_protected = found.mode() & STICKY != 0 && !is_target;
        if is_open && !is_protected { Err(open(path, found, is_target)) } else { Ok(()) }
    }

    /// Whether other users can write to it: by its mode, the directories above it and its mount.
    fn is_open(&self, path: &Path, found: &Metadata) -> bool {
        let others_enter = |dir: &Path| {
            let found = fs::metadata(dir);
            found.is_ok_and(|found| {
                self.others_may(SEARCH, &found) || !self.accounts.trusts(found.uid())
            })
        };
        !found.is_symlink()
            && self.others_may(WRITE, found)
            && path.ancestors().skip(1).all(others_enter)
            && !is_read_only(path)
    }

    /// Whether users other than the owner and the trusted ones have a permission.
    fn others_may(&self, right: u32, found: &Metadata) -> bool {
        let of_group = || self.accounts.is_shared(found.gid(), found.uid());
        found.mode() & right != 0 || found.mode() & (right << 3) != 0 && of_group()
    }

    fn foreign(&self, path: &Path, found: &Metadata, is_target: bool) -> Insecure {
        let owner = self.accounts.name(found.uid());
        if !is_target {
            return Insecure {
                found: format!(
                    "{} belongs to {owner}, who can replace what is in it",
                    path.display()
                ),
                advice: "choose a place that only this user and root can change".to_owned(),
            };
        }
        let own = self.accounts.login(rustix::process::geteuid().as_raw());
        let all = if found.is_dir() { "-R " } else { "" };
        Insecure {
            found: format!("{} belongs to {owner}, who can change it", path.display()),
            advice: format!(
                "run this as that user, or check what is in it and then run as root: chown {all}{own} {}",
                quoted(path)
            ),
        }
    }
}

#[cfg(unix)]
fn open(path: &Path, found: &Metadata, is_target: bool) -> Insecure {
    let (quoted, mode) = (quoted(path), found.mode() & 0o7777);
    let problem = format!("other users can write to {} (mode {mode:04o})", path.display());
    if !is_target {
        return Insecure {
            found: format!("{problem} and replace what is in it"),
            advice: format!(
                "to fix it, run: chmod go-w {quoted} (or chmod +t {quoted} if they need to write there)"
            ),
        };
    }
    let all = if found.is_dir() { "-R " } else { "" };
    let user = rustix::process::geteuid().as_raw();
    let as_root = if [0, found.uid()].contains(&user) { "" } else { " as root" };
    let advice = format!("check what is in it, then run{as_root}: chmod {all}go-w {quoted}");
    Insecure { found: problem, advice }
}

/// No user can write to a read-only mount, whatever the modes say. Kubernetes mounts plugins like that.
#[cfg(unix)]
fn is_read_only(path: &Path) -> bool {
    rustix::fs::statvfs(path)
        .is_ok_and(|mount| mount.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY))
}

/// Creates a directory and its parents, private to this user.
///
/// # Errors
/// When it cannot be created.
#[cfg(unix)]
pub fn create_private_dir(path: &Path) -> std::io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Removes other users' write permission from a file of this process's user. Only for files that
/// [`Trust::check`] accepts, where this permission has no effect.
#[cfg(unix)]
pub fn tighten(path: &Path) {
    let Ok(found) = fs::symlink_metadata(path) else { return };
    let is_ours = found.uid() == rustix::process::geteuid().as_raw() && !found.is_symlink();
    if is_ours && found.mode() & 0o022 != 0 {
        // Some file systems have no modes.
        let _ = fs::set_permissions(path, PermissionsExt::from_mode(found.mode() & 0o7755));
    }
}

/// Checks that this process may write a file, if it exists, without opening it.
///
/// # Errors
/// When the permission is missing.
#[cfg(unix)]
pub fn check_writable(path: &Path) -> std::io::Result<()> {
    match rustix::fs::access(path, rustix::fs::Access::WRITE_OK) {
        Err(error @ rustix::io::Errno::ACCESS) => Err(error.into()),
        _ => Ok(()),
    }
}

/// Tells how to give a directory to this process's user, if it or a file in it belongs to another one. Uses
/// numbers, because the host of a container does not know the user's name.
#[cfg(unix)]
pub fn advice_on_owner(dir: &Path) -> Option<String> {
    let (user, group) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let entries = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let (path, owner) = std::iter::once(dir.to_owned()).chain(entries).find_map(|path| {
        let owner = fs::metadata(&path).ok()?.uid();
        (owner != user).then_some((path, owner))
    })?;
    Some(format!(
        "{} belongs to {}; run as root: chown -R {user}:{group} {} (for a container: on the host, with \
         the folder that is mounted there)",
        path.display(),
        Accounts::new(user).name(owner),
        quoted(dir)
    ))
}

/// Quotes a path for a shell.
pub fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    if cfg!(windows) {
        return format!("\"{text}\"");
    }

    let is_plain = |c: char| c.is_alphanumeric() || "/._-+:,@%".contains(c);
    if text.chars().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use std::{os::unix::fs::symlink, path::PathBuf};

    use tempfile::TempDir;

    use super::*;

    fn chmod(path: &Path, mode: u32) {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    /// Trusts this user. Knows one more user, and a group with both.
    fn trust() -> Trust {
        let own = rustix::process::geteuid().as_raw();
        let users = format!("me:x:{own}:{own}::/:/bin/sh\nalice:x:4321:4321::/:/bin/sh\n");
        let accounts = Accounts::parse(own, &users, "both:x:4322:me,alice\n", "");
        Trust { accounts }
    }

    /// A directory that other users can open, with `data/plugins/a/run` in it.
    fn place() -> (TempDir, PathBuf) {
        // `TMPDIR` may be private, as on macOS.
        let place = tempfile::tempdir_in("/tmp").unwrap();
        chmod(place.path(), 0o755);
        let data = fs::canonicalize(place.path()).unwrap().join("data");
        fs::create_dir_all(data.join("plugins/a")).unwrap();
        fs::write(data.join("plugins/a/run"), "").unwrap();
        for path in ["", "plugins", "plugins/a", "plugins/a/run"] {
            chmod(&data.join(path), 0o755);
        }
        (place, data)
    }

    #[test]
    fn a_directory_that_others_can_write_is_refused_with_the_command_that_fixes_it() {
        let (_place, data) = place();
        let trust = trust();
        for fine in [0o700, 0o750, 0o755, 0o2755] {
            chmod(&data, fine);
            assert_eq!(trust.check(&data), Ok(()), "{fine:o}");
        }
        // The sticky bit protects existing files, but others could add a plugin.
        for wrong in [0o777, 0o757, 0o1777] {
            chmod(&data, wrong);
            let insecure = trust.check(&data).unwrap_err();
            assert!(insecure.found.contains(&format!("(mode {wrong:04o})")), "{insecure}");
            let command = format!("chmod -R go-w {}", data.display());
            assert!(insecure.advice.ends_with(&command), "{insecure}");
        }
        tighten(&data);
        assert_eq!(mode(&data), 0o1755);
    }

    #[test]
    fn a_parent_that_others_can_write_is_refused_unless_it_is_sticky() {
        let (_place, data) = place();
        let (trust, inner) = (trust(), data.join("plugins"));
        chmod(&data, 0o777);
        let insecure = trust.check(&inner).unwrap_err().to_string();
        assert!(insecure.contains("replace what is in it"), "{insecure}");
        assert!(insecure.contains("chmod +t"), "{insecure}");
        assert!(trust.check(&data.join("new/er")).is_err(), "before anything is created");
        chmod(&data, 0o1777);
        assert_eq!(trust.check(&inner), Ok(()));
        assert_eq!(trust.check(&data.join("new/er")), Ok(()));
        // Other users cannot open the directory above.
        chmod(&data, 0o777);
        chmod(data.parent().unwrap(), 0o700);
        assert_eq!(trust.check(&data), Ok(()));
        assert_eq!(trust.check_tree(&inner), Ok(()));
    }

    #[test]
    fn links_are_followed_and_trees_are_checked_to_their_leaves() {
        let (_place, data) = place();
        let (trust, program) = (trust(), data.join("plugins/a/run"));
        let link = data.join("link");
        symlink("plugins/../plugins/a", &link).unwrap();
        assert_eq!(trust.check_tree(&link), Ok(()));
        chmod(&program, 0o666);
        assert_eq!(trust.check(&link), Ok(()), "the folder itself is safe");
        let insecure = trust.check_tree(&link).unwrap_err();
        let command = format!("chmod go-w {}", program.display());
        assert!(insecure.advice.ends_with(&command), "{insecure}");
        // A link in a folder leads to a file elsewhere.
        fs::create_dir(data.join("b")).unwrap();
        symlink(&program, data.join("b/run")).unwrap();
        assert!(trust.check_tree(&data.join("b")).is_err());
        chmod(&program, 0o755);
        assert_eq!(trust.check_tree(&data.join("b")), Ok(()));
        chmod(&data.join("plugins"), 0o777);
        assert!(trust.check(&link).is_err(), "the target can be replaced");
        // Links without a target or in a loop cannot be opened either.
        symlink("circle", data.join("circle")).unwrap();
        symlink("nowhere", data.join("gone")).unwrap();
        assert_eq!(trust.check(&data.join("circle")), Ok(()));
        assert_eq!(trust.check(&data.join("gone")), Ok(()));
    }

    #[test]
    #[ignore = "needs root"]
    fn files_of_other_users_are_refused() {
        use std::os::unix::fs::chown;
        let (_place, data) = place();
        let (trust, plugins) = (trust(), data.join("plugins"));
        chown(&data, Some(4321), Some(4321)).unwrap();
        let insecure = trust.check(&data).unwrap_err().to_string();
        assert!(insecure.contains("belongs to the user alice"), "{insecure}");
        assert!(insecure.contains("chown -R me "), "{insecure}");
        assert_eq!(trust.check(&plugins), Ok(()), "it is only above");
        let above = trust.foreign_parent(&plugins).unwrap().to_string();
        assert!(above.contains("alice, who can replace"), "{above}");
        assert_eq!(trust.foreign_parent(&data), None);
        chmod(&data, 0o1777);
        assert!(trust.check(&plugins).is_err(), "its owner can remove from a sticky directory");
        chmod(&data, 0o775);
        assert_eq!(trust.check(&plugins), Ok(()), "alice's group has no other member");
        // A volume of a user without an account here.
        chown(&data, Some(4400), Some(4400)).unwrap();
        chmod(&data, 0o775);
        assert_eq!(trust.check(&data), Ok(()));
        // A group with another user in it.
        chown(&data, Some(0), Some(4322)).unwrap();
        assert!(trust.check(&data).is_err());
        chmod(&data, 0o750);
        assert_eq!(trust.check(&data), Ok(()));
    }

    #[test]
    #[ignore = "needs root"]
    fn the_advice_names_what_another_user_owns_and_the_command_that_fixes_it() {
        let (_place, data) = place();
        assert_eq!(advice_on_owner(&data), None);

        let group = rustix::process::getegid().as_raw();
        for foreign in [data.join("plugins"), data.clone()] {
            std::os::unix::fs::chown(&foreign, Some(4321), None).unwrap();
            let advice = advice_on_owner(&data).unwrap();
            let expected = format!(
                "{} belongs to the user 4321; run as root: chown -R 0:{group} {} (",
                foreign.display(),
                data.display()
            );
            assert!(advice.starts_with(&expected), "{advice}");
        }
    }

    #[test]
    fn paths_are_quoted_for_the_shell() {
        assert_eq!(quoted(Path::new("/home/me/.local/data-1")), "/home/me/.local/data-1");
        assert_eq!(quoted(Path::new("/my data/it's")), r"'/my data/it'\''s'");
    }
}
