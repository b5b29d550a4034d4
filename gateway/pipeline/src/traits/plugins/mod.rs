//! What the crate `plugin-host` provides, and how its plugins reach the network.

pub mod http;
pub(crate) mod policy;
pub(crate) mod rotation;
pub(crate) mod scopes;
