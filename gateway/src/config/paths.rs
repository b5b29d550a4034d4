//! Makes the settings that name files independent of the working directory. A gateway that starts at login has
//! another one than the shell in which it was configured.

use std::path::{Path, PathBuf, absolute};

use serde_json::Value;

use super::{Config, Provenance, SetBy};

pub(super) fn all(config: &mut Config) -> [(&'static str, &mut PathBuf); 7] {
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

/// Reads the relative paths in the configuration `file` as relative to its folder. A path that exists in the working
/// directory stays, because earlier releases looked there.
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

/// The value that `config set` saves. A path becomes absolute.
pub(super) fn to_save(key: &str, value: Value) -> Value {
    let is_path = all(&mut Config::default()).iter().any(|(name, _)| *name == key);
    if !is_path {
        return value;
    }
    let Some(text) = value.as_str() else { return value };
    let path = match text.strip_prefix("~/") {
        Some(rest) => std::env::home_dir().map(|home| home.join(rest)),
        None => absolute(text).ok(),
    };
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
