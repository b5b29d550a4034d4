//! Links a component with the host interfaces that its manifest lists, and no others.

use wasmtime::{
    Engine,
    component::{Component, Linker, types::ComponentItem},
};

use super::{bindings, capabilities::Host};
use crate::package::manifest::Capability;

/// Why a component cannot be linked.
#[derive(Debug, thiserror::Error)]
pub enum LinkerError {
    #[error("it imports the interface `{0}`: add \"{1}\" to capabilities to allow it")]
    NotGranted(String, &'static str),
    #[error("it imports `{0}`, which this gateway does not provide")]
    Unknown(String),
    #[error("the host's own interfaces do not link: {0:#}")]
    Link(wasmtime::Error),
}

/// Returns a linker with exactly the granted interfaces, after checking that the component imports no others.
///
/// # Errors
/// Names the first interface that is missing.
pub fn linker(
    engine: &Engine,
    component: &Component,
    granted: &[Capability],
) -> Result<Linker<Host>, LinkerError> {
    for (name, item) in component.component_type().imports(engine) {
        check(name, matches!(item.ty, ComponentItem::ComponentInstance(_)), granted)?;
    }
    let mut linker = Linker::new(engine);
    for capability in Capability::ALL.iter().filter(|capability| granted.contains(capability)) {
        let Some(link) = capability.link else { continue };
        for version in bindings::VERSIONS {
            let name = format!("{}/{}@{version}", bindings::PACKAGE, capability.name);
            linker
                .instance(&name)
                .and_then(|mut interface| link(&mut interface))
                .map_err(LinkerError::Link)?;
        }
    }
    Ok(linker)
}

/// Checks one import, written `package/interface@version`.
fn check(import: &str, is_interface: bool, granted: &[Capability]) -> Result<(), LinkerError> {
    // The name is untrusted: the component can contain anything.
    let unknown = || LinkerError::Unknown(crate::sanitize::one_line(import, 200));
    let interface = import
        .strip_prefix(bindings::PACKAGE)
        .and_then(|rest| rest.strip_prefix('/'))
        .filter(|_| is_interface)
        .ok_or_else(unknown)?;
    // The version was checked before.
    let (interface, _) = interface.split_once('@').ok_or_else(unknown)?;
    // This interface has only types, and nothing to call.
    if interface == "types" {
        return Ok(());
    }
    let capability = Capability::parse(interface)
        .filter(|capability| capability.link.is_some())
        .ok_or_else(unknown)?;
    if !granted.contains(&capability) {
        return Err(LinkerError::NotGranted(interface.to_owned(), capability.name));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(import: &str, is_interface: bool) -> String {
        check(import, is_interface, &[Capability::LOG]).unwrap_err().to_string()
    }

    #[test]
    fn a_missing_capability_is_named() {
        let granted = [Capability::LOG];
        assert!(check("nostr-gateway:plugin/log@0.1.0", true, &granted).is_ok());
        assert!(check("nostr-gateway:plugin/log@0.1.7", true, &granted).is_ok());
        assert!(check("nostr-gateway:plugin/types@0.1.0", true, &[]).is_ok());
        assert_eq!(
            error("nostr-gateway:plugin/clock@0.1.0", true),
            "it imports the interface `clock`: add \"clock\" to capabilities to allow it"
        );
        assert_eq!(
            error("wasi:io/streams@0.2.0", true),
            "it imports `wasi:io/streams@0.2.0`, which this gateway does not provide"
        );
        assert_eq!(error("run", false), "it imports `run`, which this gateway does not provide");
    }
}
