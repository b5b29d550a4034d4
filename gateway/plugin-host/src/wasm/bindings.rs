//! Rust bindings, generated from the interface definitions in `wit/`.

#![allow(unsafe_code, reason = "generated: lifting and lowering")]

wasmtime::component::bindgen!({
    path: "../../wit/0.5.0",
    world: "event-filter",
    // Passes events without copying them first.
    ownership: Borrowing { duplicate_if_necessary: true },
    imports: {
        // Lets these end the call when they exceed the call's time limit.
        "nostr-gateway:plugin/lookup": trappable,
        "nostr-gateway:plugin/http": trappable,
    },
});

/// The world `secret-rotation`, with the same capabilities.
pub mod rotation {
    wasmtime::component::bindgen!({
        path: "../../wit/0.5.0",
        world: "secret-rotation",
        with: {
            "nostr-gateway:plugin/log": super::nostr_gateway::plugin::log,
            "nostr-gateway:plugin/config": super::nostr_gateway::plugin::config,
        },
    });
}

/// The types of the read hook, which own their values.
pub mod queries {
    wasmtime::component::bindgen!({
        path: "../../wit/0.5.0",
        interfaces: "export nostr-gateway:plugin/queries@0.5.0;",
    });

    pub use exports::nostr_gateway::plugin::queries::{Query, QueryFilter, QueryVerdict, Verb};
}

/// Name of the WIT package, as used in the names of imports.
pub const PACKAGE: &str = "nostr-gateway:plugin";

/// All released versions of the package. The bindings are for the last one, which only adds to the others.
pub const VERSIONS: [&str; 5] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"];
