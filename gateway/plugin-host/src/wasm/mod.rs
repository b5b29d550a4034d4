//! Runs plugins that are WebAssembly components, in the wasmtime sandbox.

pub(super) mod bindings;
pub(super) mod call_error;
pub(super) mod capabilities;
pub(super) mod compile_cache;
pub(super) mod convert;
pub(super) mod custom_section;
pub(super) mod deadline;
mod download;
pub(super) mod engine;
pub mod exports;
mod function_cache;
pub(super) mod instance;
pub(super) mod linker;
pub(super) mod memory;
pub(super) mod plugin;
pub(super) mod query;
pub(super) mod version_check;
