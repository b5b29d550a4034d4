//! Why an author is refused.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Deserialize, Serialize)]
pub enum Cause {
    NoProfile,
    NoName,
    Malformed,
    OtherDomain,
    NotListed,
    OtherKey,
    NotHex,
    NoNames,
    TooLarge,
    Redirect,
    Status(u16),
    Denied,
    /// No verdict: the event is fetched again when the server answers.
    Outage,
}

impl Cause {
    /// Returns the refusal. `domains` are those that count.
    pub fn reason(self, domains: &[String]) -> String {
        let cause = match self {
            Self::Outage => {
                return "error: the server of your name (NIP-05) does not answer".to_owned();
            }
            Self::NoProfile => "this relay has no profile of yours",
            Self::NoName => "it has none",
            Self::Malformed => "its name is not like alice@example.org",
            Self::OtherDomain => "its name is at another domain",
            Self::NotListed => "its server does not list the name",
            Self::OtherKey => "its server lists another key for the name",
            Self::NotHex => "its server lists an npub, but the key must be in hex",
            Self::NoNames => "its server sends no JSON with names",
            Self::TooLarge => "its server sends more than 1 MiB",
            Self::Redirect => "its server redirects, which NIP-05 forbids",
            Self::Status(status) => &format!("its server answers with status {status}"),
            Self::Denied => "this relay may not contact its server",
        };
        // Long reasons are cut, so the domains come last.
        let mut reason =
            format!("restricted: your profile needs a verified name (NIP-05): {cause}");
        if !domains.is_empty() {
            reason += &format!("; use a name at {}", domains.join(" or "));
        }
        reason
    }
}
