//! Writes to the gateway's log. Requires the `log` capability.

use crate::{bindings::nostr_gateway::plugin::log::Level, host::log::write};

/// Logs a message at trace level, for detailed debugging.
pub fn trace(message: &str) {
    write(Level::Trace, message);
}

/// Logs a message at debug level, for debugging the plugin.
pub fn debug(message: &str) {
    write(Level::Debug, message);
}

/// Logs a message at info level, for information that is useful to the operator.
pub fn info(message: &str) {
    write(Level::Info, message);
}

/// Logs a message at warn level, for problems that the operator should investigate.
pub fn warn(message: &str) {
    write(Level::Warn, message);
}

/// Logs a message at error level, for failures that keep the plugin from working.
pub fn error(message: &str) {
    write(Level::Error, message);
}

/// In `init`: adds a warning to the gateway's list of problems, for a flaw with which the plugin still runs.
pub fn report_problem(message: &str) {
    crate::host::log::report_problem(message);
}
