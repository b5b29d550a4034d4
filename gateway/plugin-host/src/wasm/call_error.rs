//! Failures of calls to plugins.

use crate::sanitize::one_line;

/// Maximum length of a cause in the log, in bytes.
const CAUSE_BYTES: usize = 512;

/// Why a call returned no verdict. Shown only to the operator. The instance cannot be used afterwards.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    #[error("it ran longer than {0} ms")]
    Time(u64),
    #[error("the plugins together took longer than {0} ms")]
    Budget(u64),
    #[error("it wanted more memory than {0} MiB")]
    Memory(u64),
    #[error("its stack overflowed")]
    Stack,
    #[error("it returned more than {0} bytes")]
    Output(u64),
    #[error("it trapped: {0}")]
    Trap(String),
    #[error("its init failed: {0}")]
    Init(String),
    #[error("{0}")]
    Verdict(String),
    /// Of a program.
    #[error("{0}")]
    Program(String),
}

impl CallError {
    /// Creates the failure for an error that `init` returned.
    pub fn init(text: &str) -> Self {
        Self::Init(one_line(text, CAUSE_BYTES))
    }

    /// Creates the failure for an error of wasmtime.
    pub fn trap(text: &str) -> Self {
        Self::Trap(one_line(text, CAUSE_BYTES))
    }
}
