//! Makes text safe for terminals. All output passes through here: of commands, the log and the audit file.
//!
//! Escapes have the form `\u202e`. In the strings of JSON and TOML that means the same character, so whole
//! documents can be escaped without a change of their values.

use std::{borrow::Cow, fmt::Write as _};

/// Whether a terminal acts on the character: it is a control character, breaks the line, or changes the
/// direction of the text around it.
pub fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes such characters, except for line feeds and tabs.
pub fn escape(text: &str) -> Cow<'_, str> {
    let needs_escape = |c: char| is_control(c) && !matches!(c, '\n' | '\t');
    let Some(first) = text.find(needs_escape) else { return text.into() };
    let mut escaped = text[..first].to_owned();
    for c in text[first..].chars() {
        if needs_escape(c) {
            // Writing to a `String` cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped.into()
}

/// Also escapes line feeds and tabs, for a value that must stay in its line and column.
pub fn escape_line(text: &str) -> String {
    escape(text).replace('\n', "\\n").replace('\t', "\\t")
}

/// Makes the console act on the escape sequences of colored logs and QR codes. The classic console window
/// prints them as text otherwise.
#[cfg(windows)]
#[allow(unsafe_code, reason = "the crates for this give up if one of the streams is redirected")]
pub fn enable_colors() {
    use std::{io, os::windows::io::AsRawHandle};

    use windows_sys::Win32::System::Console::{
        ENABLE_VIRTUAL_TERMINAL_PROCESSING, GetConsoleMode, SetConsoleMode,
    };
    for handle in [io::stdout().as_raw_handle(), io::stderr().as_raw_handle()] {
        let mut mode = 0;
        // SAFETY: `mode` outlives the call, and both calls only fail for a handle that is no console.
        unsafe {
            if GetConsoleMode(handle, &raw mut mode) != 0 {
                SetConsoleMode(handle, mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_other_text_is_not() {
        let text = "é\u{1b}[2J\r\u{7f}\u{9b}\u{202e}\u{2066}\u{200f}\u{2028}\n";
        assert_eq!(escape(text), "é\\u001b[2J\\u000d\\u007f\\u009b\\u202e\\u2066\\u200f\\u2028\n");
        assert_eq!(escape_line("a\n\tb\u{85}"), "a\\n\\tb\\u0085");
        assert!(matches!(escape("שלום\t👩\u{200d}💻 \\\n"), Cow::Borrowed(_)));
    }
}
