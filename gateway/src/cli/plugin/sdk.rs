//! The source of the Rust SDK, embedded in this program.
//!
//! New plugin projects get a copy, because the SDK is not published in any registry. The copy always fits
//! this gateway's interface, works without a network and stays with the project.

/// The path of the interface in this repository, and in a plugin project.
const WIT_HERE: &str = "\"../../wit/0.5.0\"";
const WIT_THERE: &str = "\"wit\"";

macro_rules! files {
    ($place:literal: $($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../../", $place, "/", $name)))),*]
    };
}

const SOURCES: &[(&str, &str)] = files!(
    "plugins/sdk":
    "Cargo.toml",
    "src/allocator.rs",
    "src/config.rs",
    "src/config/table.rs",
    "src/downloads.rs",
    "src/export.rs",
    "src/facts.rs",
    "src/hiding.rs",
    "src/host.rs",
    "src/http.rs",
    "src/jobs.rs",
    "src/known_authors.rs",
    "src/kv.rs",
    "src/lib.rs",
    "src/log.rs",
    "src/lookup.rs",
    "src/mutes.rs",
    "src/queries.rs",
    "src/references.rs",
    "src/reports.rs",
    "src/rotation.rs",
    "src/testing.rs",
    "src/testing/background.rs",
    "src/testing/events.rs",
    "src/testing/host.rs",
    "src/testing/manifest.rs",
    "src/testing/memory.rs",
    "src/testing/moderation.rs",
    "src/testing/running.rs",
    "src/testing/store.rs",
    "src/testing/tests.rs",
    "src/testing/work.rs",
    "src/tests.rs",
    "src/text.rs",
    "src/topics.rs",
    "src/traffic.rs",
    "src/words.rs",
    "src/zaps.rs",
);

const INTERFACE: &[(&str, &str)] = files!(
    "wit/0.5.0":
    "background.wit",
    "event-filter.wit",
    "host.wit",
    "queries.wit",
    "secret-rotation.wit",
    "topic-policy.wit",
    "types.wit",
);

/// The lock file of this repository's own plugins. Cargo removes the packages that a plugin does not use, and
/// adds the plugin itself.
pub const LOCK: &str = include_str!("../../../../plugins/Cargo.lock");

/// The files of the interface with their names.
pub fn interface() -> &'static [(&'static str, &'static str)] {
    INTERFACE
}

/// The files of the SDK with their paths.
pub fn files() -> impl Iterator<Item = (String, String)> {
    let source =
        |(name, text): &(&str, &str)| ((*name).to_owned(), text.replace(WIT_HERE, WIT_THERE));
    let interface = |(name, text): &(&str, &str)| (format!("wit/{name}"), (*text).to_owned());
    SOURCES.iter().map(source).chain(INTERFACE.iter().map(interface))
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        fs,
        path::{Path, PathBuf},
    };

    use super::*;

    fn below(dir: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let below = |path: PathBuf| if path.is_dir() { below(&path) } else { vec![path] };
        entries.flat_map(below).collect()
    }

    #[test]
    fn all_files_of_the_sdk_are_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for (place, listed) in [("plugins/sdk", SOURCES), ("wit/0.5.0", INTERFACE)] {
            let place = root.join(place);
            let there: BTreeSet<_> = below(&place)
                .iter()
                .map(|path| path.strip_prefix(&place).unwrap().to_str().unwrap())
                .map(|name| name.replace(std::path::MAIN_SEPARATOR, "/"))
                .collect();
            let listed: BTreeSet<_> = listed.iter().map(|(name, _)| (*name).to_owned()).collect();
            assert_eq!(listed, there, "list all files of {} in sdk.rs", place.display());
        }
        let paths = files().filter(|(_, text)| text.contains("path: \"")).count();
        let moved = files().filter(|(_, text)| text.contains("path: \"wit\"")).count();
        assert_eq!(
            (paths, moved),
            (5, 5),
            "each world finds the interface in the SDK's own folder"
        );
    }
}
