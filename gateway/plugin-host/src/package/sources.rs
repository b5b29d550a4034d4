//! Finds the source files in a plugin's folder, to notice a component that was built before the last edit.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::folders::DATA;

/// A folder with one of these files is a project, which `plugin build` can build.
const PROJECT_FILES: [&str; 3] = ["Cargo.toml", "package.json", "requirements.txt"];
const EXTENSIONS: [&str; 9] = ["rs", "js", "mjs", "cjs", "ts", "mts", "cts", "py", "wit"];
/// Such a file is a source if a source names it, like a list of words.
const INCLUDED_EXTENSIONS: [&str; 3] = ["json", "txt", "csv"];
/// The endings of the names that are never built in, although a comment may have them.
const NEVER_INCLUDED: [&str; 4] = ["schema.json", "lock.json", "tsconfig.json", "golden.txt"];
/// What tools write, and what is not built into the component.
const IGNORED: [&str; 6] = ["target", "node_modules", "venv", "typings", "host.d.ts", DATA];
/// More than a project has. It bounds the search in a folder such as the home directory.
const MAX_ENTRIES: usize = 10_000;
/// The files of one checkout or copy get slightly different times, in any order.
const TOLERANCE: Duration = Duration::from_millis(100);

pub fn is_project(folder: &Path) -> bool {
    PROJECT_FILES.iter().any(|name| folder.join(name).is_file())
}

/// The source files in a plugin's folder.
pub fn files(folder: &Path) -> Vec<PathBuf> {
    let has_extension =
        |file: &Path, all: &[&str]| all.iter().any(|one| file.extension() == Some(one.as_ref()));
    let (mut sources, mut others): (Vec<_>, Vec<_>) =
        files_below(folder).into_iter().partition(|file| {
            has_extension(file, &EXTENSIONS)
                || PROJECT_FILES.iter().any(|name| file.ends_with(name))
        });

    let name = |file: &Path| file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    others.retain(|file| {
        has_extension(file, &INCLUDED_EXTENSIONS)
            && NEVER_INCLUDED.iter().all(|ending| !name(file).ends_with(ending))
    });
    if !others.is_empty() {
        let text =
            String::from_iter(sources.iter().filter_map(|file| fs::read_to_string(file).ok()));
        sources.extend(others.into_iter().filter(|file| text.contains(&name(file))));
    }
    sources
}

/// The files that a plugin reads at `/data`.
pub fn data_files(folder: &Path) -> Vec<PathBuf> {
    files_below(&folder.join(DATA))
}

/// Leaves out what is hidden or [`IGNORED`], and follows no link to a folder.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    let mut entries_left = MAX_ENTRIES;

    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(next).into_iter().flatten().flatten().take(entries_left) {
            entries_left -= 1;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') || IGNORED.contains(&name.as_str()) {
                continue;
            }

            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_folder { &mut folders } else { &mut found }.push(entry.path());
        }
    }
    found
}

/// Says that a component is older than the source in its folder, if it is.
pub fn stale_build(component: &Path) -> Option<String> {
    let folder = component.parent().filter(|folder| *folder != Path::new(""));
    let folder = folder.unwrap_or(Path::new("."));
    if !is_project(folder) {
        return None;
    }

    // A time in the future says nothing about the order, and no build would end the warning.
    let now = SystemTime::now();
    let edits = files(folder).into_iter().filter_map(|file| Some((modified(&file)?, file)));
    let (edited_at, source) = edits.filter(|(at, _)| *at <= now).max()?;

    (edited_at > modified(component)? + TOLERANCE).then(|| {
        let source = source.strip_prefix(folder).unwrap_or(&source);
        format!(
            "{} is older than its source {}; run `nostr-gateway plugin build`",
            component.strip_prefix(".").unwrap_or(component).display(),
            source.display()
        )
    })
}

fn modified(file: &Path) -> Option<SystemTime> {
    fs::metadata(file).ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a file that was changed so many seconds ago.
    fn write(folder: &Path, name: &str, age_s: i64) {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let time = SystemTime::now() + Duration::from_secs(3_600)
            - Duration::from_secs((3_600 + age_s) as u64);
        fs::File::create(path).unwrap().set_modified(time).unwrap();
    }

    #[test]
    fn only_a_later_edit_of_a_source_makes_a_build_stale() {
        for (edited, age_s, is_stale) in [
            ("src/lib.rs", 10, true),
            ("src/deep/rules.rs", 10, true),
            ("Cargo.toml", 10, true),
            ("a.ts", 10, true),
            ("a.py", 10, true),
            ("requirements.txt", 10, true),
            ("wit/world.wit", 10, true),
            ("src/lib.rs", 30, false),
            ("src/lib.rs", -600, false),
            ("plugin.toml", 10, false),
            ("events.jsonl", 10, false),
            ("Cargo.lock", 10, false),
            ("_glue/host.d.ts", 10, false),
            ("target/out.rs", 10, false),
            ("node_modules/a/index.js", 10, false),
            ("venv/lib/a.py", 10, false),
            ("src/.#lib.rs", 10, false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            write(folder.path(), "Cargo.toml", 100);
            write(folder.path(), "a.wasm", 20);
            write(folder.path(), edited, age_s);

            let warning = stale_build(&folder.path().join("a.wasm"));
            assert_eq!(warning.is_some(), is_stale, "{edited} {age_s}");
        }
    }

    #[test]
    fn a_list_is_a_source_only_if_a_source_names_it() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a.js"), "import './words.json'; // config.schema.json")
            .unwrap();
        for name in ["words.json", "report.json", "config.schema.json"] {
            write(folder.path(), name, 0);
        }
        assert_eq!(
            files(folder.path()),
            ["a.js", "words.json"].map(|name| folder.path().join(name))
        );
    }

    #[test]
    fn a_folder_without_a_project_has_no_source() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path(), "a.wasm", 20);
        write(folder.path(), "other.py", 10);
        assert_eq!(stale_build(&folder.path().join("a.wasm")), None);
    }
}
