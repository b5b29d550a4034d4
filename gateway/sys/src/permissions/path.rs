//! Resolves a path, and returns every file, directory and link on the way.

use std::{
    ffi::OsString,
    fs::{self, Metadata},
    path::{Component, Path, PathBuf},
};

/// The limit of Linux.
const MAX_LINKS: usize = 40;

/// Everything on the way to a file, from the root on. Links are included, because they can be replaced too.
pub struct Resolved {
    /// Paths without links, except in the last component.
    pub steps: Vec<(PathBuf, Metadata)>,
    /// The real path of the file; `None` if it does not exist or cannot be opened.
    pub target: Option<PathBuf>,
}

/// Follows a path. Stops where something does not exist or is not accessible, because opening the file
/// fails at the same place and reports the reason.
pub fn resolve(path: &Path) -> Resolved {
    let root = PathBuf::from("/");
    let mut resolved = Resolved { steps: Vec::new(), target: None };
    let (Ok(path), Ok(found)) = (std::path::absolute(path), fs::metadata(&root)) else {
        return resolved;
    };
    resolved.steps.push((root.clone(), found));
    let (mut at, mut links, mut rest) = (root.clone(), 0, names(&path));
    while let Some(name) = rest.pop() {
        if name == ".." {
            at.pop();
            continue;
        }
        let path = at.join(name);
        let Ok(found) = fs::symlink_metadata(&path) else { return resolved };
        if found.is_symlink() {
            links += 1;
            let Some(target) = fs::read_link(&path).ok().filter(|_| links <= MAX_LINKS) else {
                return resolved;
            };
            if target.is_absolute() {
                at.clone_from(&root);
            }
            rest.extend(names(&target));
        } else {
            at.clone_from(&path);
        }
        resolved.steps.push((path, found));
    }
    resolved.target = Some(at);
    resolved
}

/// The names in a path, the last one first.
fn names(path: &Path) -> Vec<OsString> {
    let is_name =
        |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components().rev().filter(is_name).map(|part| part.as_os_str().to_owned()).collect()
}
