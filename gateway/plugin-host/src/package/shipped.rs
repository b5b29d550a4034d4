//! The shipped plugins, embedded in this program so that every installation has them.

/// The files of a shipped plugin.
pub struct Shipped {
    pub id: &'static str,
    pub manifest: &'static str,
    pub component: &'static [u8],
    pub schema: &'static [u8],
}

macro_rules! shipped {
    ($($id:literal),*) => {
        &[$(Shipped {
            id: $id,
            manifest: include_str!(concat!("../../../../plugins/", $id, "/plugin.toml")),
            component: include_bytes!(concat!("../../../../plugins/", $id, "/", $id, ".wasm")),
            schema: include_bytes!(concat!("../../../../plugins/", $id, "/config.schema.json")),
        }),*]
    };
}

pub static ALL: &[Shipped] = shipped!(
    "blocklist",
    "moderators",
    "nip05",
    "rate-limit",
    "rotate-by-age",
    "spam",
    "topic-router",
    "web-of-trust"
);

/// The shipped version of a plugin, if it is newer than this one.
pub fn newer(id: &str, version: &str, is_program: bool) -> Option<String> {
    let shipped = ALL.iter().find(|plugin| plugin.id == id && !is_program)?;
    let newest = super::manifest::Manifest::parse(shipped.manifest).ok()?.version;
    (semver::Version::parse(version).ok()? < newest.parse().ok()?).then_some(newest)
}

/// The ids, separated by commas.
pub fn listed() -> String {
    ALL.iter().map(|plugin| plugin.id).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_plugins_of_the_repository_are_embedded() {
        let folders =
            std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../plugins")).unwrap();
        let mut ids: Vec<_> = folders
            .map(Result::unwrap)
            .filter(|folder| folder.path().join("plugin.toml").exists())
            .map(|folder| folder.file_name().into_string().unwrap())
            .collect();
        ids.sort();
        assert_eq!(ids.join(", "), listed());
    }
}
