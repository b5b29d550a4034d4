//! Makes texts from relays safe for logs and terminals.

use nostr_gateway_sys::terminal;

/// Maximum number of characters.
const MAX_CHARS: usize = 200;

/// Shortens the text, puts it on one line and removes control characters.
pub(crate) fn sanitize(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_whitespace() { ' ' } else { c })
        .filter(|c| !terminal::is_control(*c))
        .take(MAX_CHARS)
        .collect()
}
