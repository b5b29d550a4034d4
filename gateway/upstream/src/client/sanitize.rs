//! Makes texts from relays safe for logs and terminals.

/// Maximum number of characters.
const MAX_CHARS: usize = 200;

/// Shortens the text, puts it on one line and removes control characters.
pub(crate) fn sanitize(text: &str) -> String {
    let visible = |c: &char| {
        !c.is_control() && !matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    text.chars()
        .map(|c| if c.is_whitespace() { ' ' } else { c })
        .filter(visible)
        .take(MAX_CHARS)
        .collect()
}
