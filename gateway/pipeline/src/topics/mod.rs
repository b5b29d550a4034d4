//! The topics of this gateway, as all parts see them. The crate `gossip` runs them.

pub mod joined;
pub(crate) mod private;
