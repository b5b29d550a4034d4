//! Checks for which version of the plugin interface a component was built.

use semver::Version;
use wasmtime::{Engine, component::Component};

use super::bindings::{self, VERSIONS};
use crate::sanitize::one_line;

/// The component was built for an incompatible version of the interface.
#[derive(Debug, thiserror::Error)]
#[error("it was built for version {found} of the plugin interface; this gateway has {}", VERSIONS.join(", "))]
pub struct WrongVersion {
    found: String,
}

/// Checks the versions in the names of imports and exports. Without this, an incompatible component would
/// fail with an unhelpful error about a function or type.
///
/// # Errors
/// When one of them has an incompatible version.
pub fn check(engine: &Engine, component: &Component) -> Result<(), WrongVersion> {
    let component = component.component_type();
    let imports = component.imports(engine).map(|(name, _)| name);
    let exports = component.exports(engine).map(|(name, _)| name);
    imports.chain(exports).try_for_each(check_name)
}

/// Checks one name, written `package/interface@version`. Names of other packages are ignored.
fn check_name(name: &str) -> Result<(), WrongVersion> {
    let own = name.strip_prefix(bindings::PACKAGE).and_then(|rest| rest.strip_prefix('/'));
    let Some(interface) = own else { return Ok(()) };
    let version = interface.split_once('@').map_or("", |(_, version)| version);
    match Version::parse(version) {
        Ok(_) if VERSIONS.contains(&version) => Ok(()),
        // The name is untrusted: the component can contain anything.
        Ok(_) => Err(WrongVersion { found: one_line(version, 40) }),
        Err(_) => Err(WrongVersion { found: format!("{:?}", one_line(version, 40)) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incompatible_version_is_named_in_one_line() {
        for fits in ["nostr-gateway:plugin/log@0.1.0", "wasi:io/streams@0.2.0", "run", ""] {
            assert!(check_name(fits).is_ok(), "{fits}");
        }
        for (name, version) in [
            ("nostr-gateway:plugin/log@0.6.0", "0.6.0"),
            ("nostr-gateway:plugin/filter@1.0.0-rc.1", "1.0.0-rc.1"),
            ("nostr-gateway:plugin/filter@0.1.1", "0.1.1"),
            ("nostr-gateway:plugin/filter", "\"\""),
            ("nostr-gateway:plugin/filter@x\ny", "\"x y\""),
        ] {
            assert_eq!(
                check_name(name).unwrap_err().to_string(),
                format!(
                    "it was built for version {version} of the plugin interface; this gateway has \
                     0.1.0, 0.2.0, 0.3.0, 0.4.0, 0.5.0"
                )
            );
        }
    }
}
