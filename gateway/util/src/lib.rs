//! Tasks, clock and progress bars, shared by the gateway and its benchmark.

pub mod clock;
pub mod progress;
pub mod tasks;
