//! Links a component with WASI and the host interfaces that its manifest lists.

use wasmtime::{
    Engine,
    component::{Component, Linker, LinkerInstance, ResourceType, types::ComponentItem},
};

use super::{
    bindings,
    capabilities::{Host, wasi},
};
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
    let (mut linker, imports, mut resources) =
        (Linker::new(engine), component.component_type(), Vec::new());
    // Interpreters import a whole world, whatever their program uses.
    let imports_all =
        Capability::ALL.iter().filter(|capability| capability.link.is_some()).all(|capability| {
            let prefix = format!("{}/{}@", bindings::PACKAGE, capability.name);
            imports.imports(engine).any(|(name, _)| name.starts_with(&prefix))
        });
    for (name, item) in imports.imports(engine) {
        let denial =
            match check(name, matches!(item.ty, ComponentItem::ComponentInstance(_)), granted) {
                Ok(()) => None,
                Err(_) if wasi::PACKAGES.iter().any(|package| name.starts_with(package)) => None,
                Err(LinkerError::Unknown(name)) if name.starts_with("wasi:") => {
                    Some(format!("`{name}` is denied"))
                }
                Err(error @ LinkerError::NotGranted(..)) if imports_all => Some(error.to_string()),
                Err(error) => return Err(error),
            };
        let ComponentItem::ComponentInstance(interface) = item.ty else { continue };
        let mut denied = denial
            .as_ref()
            .map(|_| linker.instance(name))
            .transpose()
            .map_err(LinkerError::Link)?;
        for (name, item) in interface.exports(engine) {
            // Only the first interface that has a resource defines it.
            if let ComponentItem::Resource(resource) = item.ty {
                if resources.contains(&resource) {
                    continue;
                }
                resources.push(resource);
            }
            if let Some((denied, why)) = denied.as_mut().zip(denial.clone()) {
                deny(denied, name, &item.ty, why).map_err(LinkerError::Link)?;
            }
        }
    }
    if imports.imports(engine).any(|(name, _)| name.starts_with("wasi:")) {
        wasi::link(&mut linker).map_err(LinkerError::Link)?;
    }
    for capability in Capability::ALL.iter().filter(|capability| capability.is_among(granted)) {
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

/// Defines an item of an interface so that its use ends the call.
fn deny(
    linker: &mut LinkerInstance<'_, Host>,
    name: &str,
    item: &ComponentItem,
    why: String,
) -> wasmtime::Result<()> {
    match item {
        ComponentItem::ComponentFunc(_) => {
            linker.func_new(name, move |_, _, _, _| Err(wasmtime::format_err!("{why}")))
        }
        ComponentItem::Resource(_) => {
            linker.resource(name, ResourceType::host::<()>(), |_, _| Ok(()))
        }
        _ => Ok(()),
    }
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
    if !capability.is_among(granted) {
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
