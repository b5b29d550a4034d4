//! Interprets a relay's OK message to a published event.

use crate::relays::is_rate_limit;

/// What an OK says about an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relays) enum OkMeaning {
    Accepted,
    /// The relay already had it. Some also say that of a version which they prefer.
    Duplicate,
    /// The relay has a newer version.
    Superseded,
    RateLimited,
    /// It may be about the event, or about the gateway, or a passing failure.
    Unclear(PublishRefusal),
    /// It is about the event.
    Refused(PublishRefusal),
}

/// Why an event was not delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PublishRefusal {
    /// The relay does not let us write.
    Restricted,
    /// The relay demands authentication, which is disabled or did not help.
    AuthRequired,
    Blocked,
    Invalid,
    Pow,
    /// Larger than the relay announces, or so large that it closes the connection.
    TooLong,
    /// The relay would keep it after its expiry (NIP-40); not sent.
    Expiring,
    /// A plugin of this gateway withheld it.
    Plugin,
    /// The relay failed too often.
    Error,
    /// The relay did not answer, too often.
    Silent,
    Other,
}

impl PublishRefusal {
    /// Whether the relay has failed, rather than decided.
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::Error | Self::Silent)
    }

    pub const NAMES: [&str; 11] = [
        "restricted",
        "auth-required",
        "blocked",
        "invalid",
        "pow",
        "too-long",
        "expiring",
        "plugin",
        "error",
        "silent",
        "other",
    ];

    /// Name in metrics and status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Restricted => "restricted",
            Self::AuthRequired => "auth-required",
            Self::Blocked => "blocked",
            Self::Invalid => "invalid",
            Self::Pow => "pow",
            Self::TooLong => "too-long",
            Self::Expiring => "expiring",
            Self::Plugin => "plugin",
            Self::Error => "error",
            Self::Silent => "silent",
            Self::Other => "other",
        }
    }
}

/// Interprets an OK by the prefix of its message (NIP-01, NIP-42).
pub(in crate::relays) fn read(accepted: bool, message: &str) -> OkMeaning {
    let prefix = message.split_once(':').map(|(prefix, _)| prefix.trim().to_ascii_lowercase());
    match prefix.as_deref().unwrap_or_default() {
        // Relays answer a known event with true or with false.
        "duplicate" => OkMeaning::Duplicate,
        // The word of strfry, and ours.
        "replaced" => OkMeaning::Superseded,
        _ if accepted => OkMeaning::Accepted,
        // The words of chorus for an older version.
        "error" if message.contains("previously replaced") => OkMeaning::Superseded,
        "rate-limited" => OkMeaning::RateLimited,
        _ if is_rate_limit(message) => OkMeaning::RateLimited,
        "invalid" => OkMeaning::Refused(PublishRefusal::Invalid),
        "pow" => OkMeaning::Refused(PublishRefusal::Pow),
        "deleted" | "mute" => OkMeaning::Refused(PublishRefusal::Blocked),
        // The second is strfry's, for example with a full database.
        "error" | "write error" => OkMeaning::Unclear(PublishRefusal::Error),
        "restricted" => OkMeaning::Unclear(PublishRefusal::Restricted),
        "auth-required" => OkMeaning::Unclear(PublishRefusal::AuthRequired),
        "blocked" | "banned" => OkMeaning::Unclear(PublishRefusal::Blocked),
        _ => OkMeaning::Unclear(PublishRefusal::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_by_their_prefix() {
        use OkMeaning::*;
        for (accepted, message, answer) in [
            (true, "", Accepted),
            (true, "duplicate: already have this event", Duplicate),
            (false, "duplicate: have this event", Duplicate),
            (false, "Replaced: have newer event", Superseded),
            (false, "error: Event was previously replaced", Superseded),
            (false, "rate-limited: slow there chief", RateLimited),
            (false, "error: could not connect to the database", Unclear(PublishRefusal::Error)),
            (false, "Write error: mdb_put: MDB_MAP_FULL", Unclear(PublishRefusal::Error)),
            (false, "banned: too many rate-limit violations, try again later", RateLimited),
            (false, "restricted: not allowed to write", Unclear(PublishRefusal::Restricted)),
            (
                false,
                "auth-required: we only accept events from registered users",
                Unclear(PublishRefusal::AuthRequired),
            ),
            (false, "blocked: you are banned", Unclear(PublishRefusal::Blocked)),
            (false, "deleted: user requested deletion", Refused(PublishRefusal::Blocked)),
            (
                false,
                "invalid: event creation date is too far off",
                Refused(PublishRefusal::Invalid),
            ),
            (false, "pow: difficulty 25>=24", Refused(PublishRefusal::Pow)),
            (false, "no", Unclear(PublishRefusal::Other)),
            (false, "", Unclear(PublishRefusal::Other)),
            (true, "pow: difficulty 25>=24", Accepted),
        ] {
            assert_eq!(read(accepted, message), answer, "{accepted} {message}");
        }
    }
}
