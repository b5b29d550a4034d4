//! The read hook, which decides about each REQ, COUNT and NEG-OPEN. Requires the `queries` capability.

#[doc(inline)]
pub use bindings::exports::nostr_gateway::plugin::queries::{
    Query, QueryFilter as Filter, QueryVerdict, Verb,
};

#[doc(hidden)]
pub mod bindings {
    wit_bindgen::generate!({
        path: "../../wit/0.5.0",
        inline: "package nostr-gateway:sdk-queries;
            world with-queries { export nostr-gateway:plugin/queries@0.5.0; }",
        world: "nostr-gateway:sdk-queries/with-queries",
        generate_all,
        additional_derives: [Clone, PartialEq],
        pub_export_macro: true,
        export_macro_name: "export_queries",
        default_bindings_module: "nostr_gateway_plugin::queries::bindings",
    });
}

/// An event filter with a read hook: `export_event_filter!(Type, queries)`.
pub trait QueryFilter: crate::EventFilter {
    /// Accepts, refuses or narrows a query, within the same limits as `evaluate`, in another instance.
    fn check(&mut self, query: Query) -> QueryVerdict;
}

impl Default for Filter {
    /// Has no condition.
    fn default() -> Self {
        Self {
            ids: Vec::new(),
            authors: Vec::new(),
            kinds: Vec::new(),
            tags: Vec::new(),
            since: None,
            until: None,
            limit: None,
            has_search: false,
        }
    }
}
