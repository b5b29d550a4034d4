//! What is wrong with the gateway, in the form in which every part reports it.
//!
//! A part implements [`ProblemSource`], and describes its current state whenever it is asked. So a problem ends
//! with its cause, and nothing has to withdraw it. The main crate merges the reports into the one list that
//! commands, the page, metrics and health checks show.

mod code;

use std::fmt;

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use code::ProblemCode;

use crate::StoreError;

/// How much a problem matters.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Events are lost, stuck or refused. Strict health checks fail.
    Serious,
    /// Something works only in part, or will fail later.
    Warning,
}

impl Severity {
    pub const ALL: [Self; 2] = [Self::Serious, Self::Warning];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Serious => "serious",
            Self::Warning => "warning",
        }
    }
}

/// One entry of the list. The admin listener shows it to every local program, so it names no person and no event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub code: ProblemCode,
    /// The name of the topic, stream, plugin or relay. Empty if it is about the whole gateway.
    pub subject: String,
    pub severity: Severity,
    /// Unix seconds.
    pub since: u64,
    /// What users notice, and why.
    pub effect: String,
    /// What the operator can do. It leads up to `command`.
    pub remedy: String,
    /// A command line that ends the problem, or helps to.
    pub command: String,
    /// It is about the past, and `problem dismiss` ends it.
    pub is_dismissible: bool,
    /// A machine without a network would have it, too.
    #[serde(skip)]
    pub follows_from_offline: bool,
    /// It will not end by itself, so it is listed without the delay of its code.
    #[serde(skip)]
    pub is_certain: bool,
    /// The relays behind it to which no connection can be made. Several are a sign of being offline.
    #[serde(skip)]
    pub unreachable_relays: Vec<String>,
}

impl Problem {
    /// A problem of the usual severity, which has begun now, as far as its source knows.
    pub fn new(code: ProblemCode, subject: impl Into<String>, effect: impl Into<String>) -> Self {
        Self {
            code,
            subject: subject.into(),
            severity: code.severity(),
            since: unix_now(),
            effect: effect.into(),
            remedy: "look for the cause".to_owned(),
            command: "nostr-gateway doctor".to_owned(),
            is_dismissible: false,
            is_certain: false,
            follows_from_offline: false,
            unreachable_relays: Vec::new(),
        }
    }

    /// Sets the remedy. `arguments` are those of `nostr-gateway`, quoted for a shell.
    #[must_use]
    pub fn remedy(self, remedy: impl Into<String>, arguments: impl fmt::Display) -> Self {
        Self { remedy: remedy.into(), command: format!("nostr-gateway {arguments}"), ..self }
    }

    #[must_use]
    pub fn since(self, since: u64) -> Self {
        Self { since, ..self }
    }

    #[must_use]
    pub fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    #[must_use]
    pub fn dismissible(self) -> Self {
        Self { is_dismissible: true, ..self }
    }

    #[must_use]
    pub fn needs_network(self) -> Self {
        Self { follows_from_offline: true, ..self }
    }

    /// Names the relays behind it that cannot be reached. If there are none, the network is not its cause.
    #[must_use]
    pub fn unreachable(self, relays: Vec<String>) -> Self {
        Self { follows_from_offline: !relays.is_empty(), unreachable_relays: relays, ..self }
    }

    pub fn is_serious(&self) -> bool {
        self.severity == Severity::Serious
    }
}

/// The effect and the remedy in one line.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}: `{}`", self.effect, self.remedy, self.command)
    }
}

/// What the operator does about a problem of the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resolution {
    Retry,
    Dismiss,
}

/// A part of the gateway that can have problems.
pub trait ProblemSource: Send + Sync {
    /// The problem that keeps the whole gateway from working, which `/health` reports. Must not block.
    fn outage(&self) -> Option<Problem> {
        None
    }

    /// Whether it has yet to find out if something works, as right after the start. Must not block.
    fn is_checking(&self) -> bool {
        false
    }

    /// Its other current problems, at most one for each code and subject.
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>>;

    /// Retries or dismisses a problem. Returns false if it is not one of this part, or does not allow that.
    fn resolve<'a>(
        &'a self,
        _: &'a Problem,
        _: Resolution,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        std::future::ready(Ok(false)).boxed()
    }
}

/// The result of [`ProblemSource::problems`] for a part that has its state in memory.
pub fn known(problems: Vec<Problem>) -> BoxFuture<'static, Result<Vec<Problem>, StoreError>> {
    std::future::ready(Ok(problems)).boxed()
}

/// A name as the last argument of a command line. It is quoted only if a shell needs that.
pub fn argument(name: &str) -> String {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/".contains(c));
    let word =
        if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) };
    if name.starts_with('-') { format!("-- {word}") } else { word }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_stays_one_argument() {
        for (name, expected) in [
            ("family", "family"),
            ("wss://relay.example/a", "wss://relay.example/a"),
            ("wss://relay.example/?a&$(b)", "'wss://relay.example/?a&$(b)'"),
            ("ada's; id", r"'ada'\''s; id'"),
            ("--force", "-- --force"),
        ] {
            assert_eq!(super::argument(name), expected);
        }
    }
}
