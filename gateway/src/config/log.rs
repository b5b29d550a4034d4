//! `[log]`: the format of the log.

use serde::{Deserialize, Serialize};

use crate::pipeline::{section, settings::checks};

section! {
    /// What `run` writes to standard error. The environment variable `RUST_LOG` sets how much.
    LogConfig ["log"] {
        /// `"text"`, or `"json"` for one object per line.
        format: LogFormat = LogFormat::Text, Text(checks::word::<LogFormat>);
    }
}

/// How `run` writes to standard error.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}
