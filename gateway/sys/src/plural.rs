//! Formats a number with its noun.

/// Returns `1 event` or `2 events`, for example.
pub fn pluralize(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
