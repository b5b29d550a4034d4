//! What is known and decided about one event: its origin, what its sender asks for, and what the sender and the
//! operator are told.

pub(crate) mod decision;
pub mod hiding;
pub mod origin;
pub mod refusals;
pub(crate) mod remark;
pub(crate) mod target;
