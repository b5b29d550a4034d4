//! Machine-readable reasons in OK and CLOSED messages (NIP-01).

use std::{borrow::Cow, fmt};

/// The word before the colon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Prefix {
    Duplicate,
    Pow,
    Blocked,
    RateLimited,
    Invalid,
    Restricted,
    AuthRequired,
    Mute,
    Error,
    Unsupported,
    /// A newer version of a replaceable event is stored. Not in NIP-01, but strfry uses it too.
    Replaced,
}

impl Prefix {
    pub const ALL: [Self; 11] = [
        Self::Duplicate,
        Self::Pow,
        Self::Blocked,
        Self::RateLimited,
        Self::Invalid,
        Self::Restricted,
        Self::AuthRequired,
        Self::Mute,
        Self::Error,
        Self::Unsupported,
        Self::Replaced,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Duplicate => "duplicate",
            Self::Pow => "pow",
            Self::Blocked => "blocked",
            Self::RateLimited => "rate-limited",
            Self::Invalid => "invalid",
            Self::Restricted => "restricted",
            Self::AuthRequired => "auth-required",
            Self::Mute => "mute",
            Self::Error => "error",
            Self::Unsupported => "unsupported",
            Self::Replaced => "replaced",
        }
    }

    /// The prefix with this name, if it is known.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|prefix| prefix.as_str() == word)
    }
}

/// Why something was refused, formatted as `prefix: text`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reason {
    pub prefix: Prefix,
    pub text: Cow<'static, str>,
}

impl Reason {
    pub fn new(prefix: Prefix, text: impl Into<Cow<'static, str>>) -> Self {
        Self { prefix, text: text.into() }
    }

    pub fn invalid(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Invalid, text)
    }

    pub fn blocked(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Blocked, text)
    }

    pub fn restricted(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Restricted, text)
    }

    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Prefix::Error, text)
    }
}

/// Maximum length of a JSON error text, in characters.
const MAX_FAULT: usize = 200;

/// Describes a JSON error to the sender of the text. Removes serde_json's position, which is misleading for
/// nested values, and shortens the text, because serde repeats values of any length.
pub(super) fn json_fault(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let text = text.rfind(" at line ").map_or(&*text, |end| &text[..end]);
    match text.char_indices().nth(MAX_FAULT) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.prefix.as_str(), self.text)
    }
}
