//! Plugins on disk: their folders, manifests and settings, the capabilities granted to them, and how they are
//! installed and loaded.

pub mod choices;
pub(super) mod fingerprint;
pub mod folders;
pub mod grant_changes;
pub mod grants;
pub mod install;
pub mod installed;
pub(super) mod loader;
pub mod manifest;
pub(super) mod schema;
pub mod shipped;
pub mod sources;
