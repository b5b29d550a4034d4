//! The settings that name files. A gateway that starts at login has another working directory.

use std::path::{Path, PathBuf, absolute};

use serde_json::Value;

use super::{Config, Provenance, SetBy};

fn all(config: &mut Config) -> [(&'static str, &mut PathBuf); 7] {
    [
        ("tls.certificate", &mut config.tls.certificate),
        ("tls.key", &mut config.tls.key),
        ("tls.acme_ca_file", &mut config.tls.acme_ca_file),
        ("endpoint.ca_file", &mut config.endpoint.ca_file),
        ("upstream_tls.ca_file", &mut config.upstream_tls.ca_file),
        ("secrets.key_file", &mut config.secrets.key_file),
        ("plugins.dir", &mut config.plugins.dir),
    ]
}

/// Takes the relative paths in the `file` from its folder, unless they exist in the working directory.
pub(super) fn resolve(config: &mut Config, provenance: &Provenance, file: &Path) {
    for (key, path) in all(config) {
        if matches!(provenance.of(key), SetBy::File { .. })
            && !path.as_os_str().is_empty()
            && !path.exists()
        {
            *path = file.with_file_name(&path);
        }
    }
}

/// The value that `config set` saves.
pub(super) fn to_save(key: &str, value: Value) -> Value {
    let is_path = all(&mut Config::default()).iter().any(|(name, _)| *name == key);
    let path = value.as_str().filter(|_| is_path).and_then(|path| match path.strip_prefix("~/") {
        Some(rest) => Some(std::env::home_dir()?.join(rest)),
        None => absolute(path).ok(),
    });
    path.as_deref().and_then(Path::to_str).map_or(value, Value::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Sources, load};

    #[test]
    fn paths_do_not_depend_on_a_later_working_directory() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config.toml");
        std::fs::write(
            &file,
            "tls = { certificate = 'a.pem', key = 'Cargo.toml', acme_ca_file = '' }",
        )
        .unwrap();
        let sources =
            Sources { file: Some(file), data_dir: Some("data".into()), ..Sources::default() };
        let tls = load(&sources).unwrap().config.tls;
        assert_eq!(
            [tls.certificate, tls.key, tls.acme_ca_file],
            [folder.path().join("a.pem"), "Cargo.toml".into(), "".into()]
        );
        let whole = std::env::current_dir().unwrap().join("a");
        for (key, text, saved) in [
            ("plugins.dir", "a", whole.to_str().unwrap()),
            ("tls.key", "", ""),
            ("relay.name", "a", "a"),
        ] {
            assert_eq!(to_save(key, text.into()), saved);
        }
    }
}
