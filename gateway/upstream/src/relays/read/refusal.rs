//! Reads why a relay has not answered a request whole.

use std::time::Duration;

/// How relays word a rate limit. Few use the prefix of NIP-01, and nostream sends the NOTICE "rate limited".
const RATE_WORDS: [&str; 8] = [
    "rate-limit",
    "rate limit",
    "ratelimit",
    "rate_limit",
    "slow down",
    "too fast",
    "too many requests",
    "try again later",
];

/// A relay that names a smaller read budget would stop all reading.
const MIN_NAMED_BUDGET: usize = 16 * 1_024;

/// Why a request has no whole answer. The texts are the relay's, shortened and printable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestFailure {
    #[error("the relay refused the request: {0}")]
    RateLimited(String),
    #[error("the relay refused the request: {0}")]
    Closed(String),
    /// A NOTICE came in place of an answer, or before an EOSE without events for one of the filters.
    #[error("the relay answered the request with a notice: {0}")]
    Notice(String),
    #[error("the relay did not answer within {} s", .0.as_secs())]
    Silent(Duration),
    #[error("it sends no EOSE after the stored events")]
    NoEose,
    #[error("it sends more events than requested, without an end")]
    Endless,
    #[error("it takes minutes to send a page")]
    Slow,
    #[error("it sends events that do not match the filter")]
    Mismatched,
    /// Right after an answer, the relay has not returned events that it has.
    #[error("it cuts its answers short without saying so")]
    Cut,
}

impl RequestFailure {
    /// The relay's own words, if it has given any.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::RateLimited(text) | Self::Closed(text) | Self::Notice(text) => Some(text),
            Self::Silent(_)
            | Self::NoEose
            | Self::Endless
            | Self::Slow
            | Self::Mismatched
            | Self::Cut => None,
        }
    }

    /// Whether the relay has closed the request by a rule, and not because it has failed.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Closed(text) if !reason(text).starts_with("error:"))
    }

    /// Whether the relay serves only members, or those who have authenticated.
    pub fn demands_access(&self) -> bool {
        matches!(self, Self::Closed(text) if has_prefix(text, &["restricted:", "auth-required:"]))
    }

    /// Whether the relay says that too many subscriptions are open.
    pub(in crate::relays) fn names_subscriptions(&self) -> bool {
        self.text().is_some_and(names_subscriptions)
    }

    /// Whether a limit on subscriptions may be the reason, although the relay does not say so.
    pub(in crate::relays) fn may_be_subscriptions(&self) -> bool {
        let prefixes = ["error:", "auth-required:", "restricted:", "banned:"];
        self.text().is_some_and(|text| !has_prefix(text, &prefixes))
    }
}

/// A refusal without the word that strfry puts before some of them.
fn reason(text: &str) -> &str {
    text.strip_prefix("ERROR: ").unwrap_or(text)
}

fn has_prefix(text: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| reason(text).starts_with(prefix))
}

/// Whether a refusal says that this address has read too much.
pub(in crate::relays) fn is_over_read_budget(text: &str) -> bool {
    text.contains("bandwidth") && contains_any(text, &["exhausted", "exceeded"])
}

/// The bytes per minute in such a refusal.
pub(in crate::relays) fn named_read_budget(text: &str) -> Option<usize> {
    let (before, _) = text.split_once(" bytes/min")?;
    let digits = before.rsplit(|character: char| !character.is_ascii_digit()).next()?;
    digits.parse().ok().filter(|bytes| *bytes >= MIN_NAMED_BUDGET)
}

/// Whether a refusal or a NOTICE is about the rate of messages.
pub fn is_rate_limit(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    contains_any(&text, &RATE_WORDS) && !text.contains("concurrent")
}

fn names_subscriptions(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    contains_any(&text, &["subscription", "concurrent", " subs", " reqs"])
        && contains_any(&text, &["too many", "max", "limit", "more than"])
        && !contains_any(&text, &["filter", "subscription id"])
}

fn contains_any(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.contains(word))
}

/// A relay's text without its numbers, which may differ each time.
pub(in crate::relays) fn wording(text: &str) -> String {
    text.chars().filter(|character| !character.is_ascii_digit()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_budget_is_read_from_the_refusal() {
        let exhausted = "ERROR: read bandwidth budget exhausted";
        for (rest, expected) in [
            (" (1048570 bytes/min per IP) (retry in 30ms)", Some(1_048_570)),
            (" (0 bytes/min per IP)", None),
            (" (99999999999999999999999 bytes/min)", None),
            ("", None),
        ] {
            let text = format!("{exhausted}{rest}");
            assert_eq!((is_over_read_budget(&text), named_read_budget(&text)), (true, expected));
        }
    }

    #[test]
    fn rate_limits_and_limits_on_subscriptions_are_told_apart() {
        for (text, is_rate, is_subscriptions) in [
            ("rate-limited: too many requests", true, false),
            ("rate limited", true, false),
            ("banned: too many rate-limit violations, try again later", true, false),
            ("ERROR: too many concurrent REQs", false, true),
            ("rate-limited: too many concurrent subscriptions", false, true),
            ("Subscription error: Maximum concurrent subscription count reached", false, true),
            ("Subscription rejected: Too many subscriptions: at most 10", false, true),
            ("Subscription rejected: Too many filters: at most 10", false, false),
            ("too many kinds", false, false),
            ("ERROR: bad req: filter item too large", false, false),
        ] {
            let found = (is_rate_limit(text), names_subscriptions(text));
            assert_eq!(found, (is_rate, is_subscriptions), "{text}");
        }
    }
}
