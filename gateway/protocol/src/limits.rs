//! Limits for single events: size, tags, timestamps and proof of work.

use super::{Event, Reason, kinds, pow};

/// Upper bound for the configured maximum size of an event, in bytes of canonical JSON.
pub const MAX_EVENT_BYTES: usize = 16 << 20;

/// Limits for single events. The NIP-11 document announces those for which it has a field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Size of the canonical JSON, in bytes.
    pub max_event_bytes: usize,
    pub max_event_tags: usize,
    /// How far `created_at` may be in the future, in seconds.
    pub max_future_s: u64,
    /// How far `created_at` may be in the past, in seconds; 0 is unlimited.
    pub max_past_s: u64,
    /// Proof of work required from clients (NIP-13), in leading zero bits; 0 is none.
    pub min_pow: u32,
}

impl Limits {
    /// The limits for events of owners. With the defaults, a list of 10,000 follows with relay hints and names
    /// fits.
    pub fn for_owners(&self) -> Self {
        Self {
            max_event_bytes: self.max_event_bytes.saturating_mul(3).min(MAX_EVENT_BYTES),
            max_event_tags: self.max_event_tags.saturating_mul(2),
            ..*self
        }
    }

    /// The earliest `created_at` that is accepted, in Unix seconds; 0 is unlimited.
    pub const fn earliest(&self, now: u64) -> u64 {
        match self.max_past_s {
            0 => 0,
            seconds => now.saturating_sub(seconds),
        }
    }

    /// Why the event is refused, or `None`. `now` is in Unix seconds.
    pub fn refusal(&self, event: &Event, now: u64) -> Option<Reason> {
        let refusal = self.refusal_apart_from_expiry(event, now);
        if refusal.is_none() && event.is_expired(now) {
            return Some(Reason::invalid(kinds::EXPIRED));
        }
        refusal
    }

    /// Like [`Self::refusal`], for an event that may have expired.
    pub fn refusal_apart_from_expiry(&self, event: &Event, now: u64) -> Option<Reason> {
        if event.json().len() > self.max_event_bytes {
            let max = self.max_event_bytes;
            return Some(Reason::invalid(format!(
                "the event is larger than {max} bytes (limits.max_event_bytes)"
            )));
        }
        if event.tags.len() > self.max_event_tags {
            let max = self.max_event_tags;
            return Some(Reason::invalid(format!(
                "the event has more than {max} tags (limits.max_event_tags)"
            )));
        }
        if event.created_at > now.saturating_add(self.max_future_s) {
            let max = self.max_future_s;
            return Some(Reason::invalid(format!(
                "created_at is more than {max} seconds in the future (limits.max_future_s)"
            )));
        }
        if event.created_at < self.earliest(now) {
            let max = self.max_past_s;
            return Some(Reason::invalid(format!(
                "created_at is more than {max} seconds in the past (limits.max_past_s)"
            )));
        }
        if kinds::is_authentication(event.kind) {
            return Some(Reason::invalid("authentication events are not published (NIP-42)"));
        }
        None
    }

    /// Why a client's event has too little proof of work, or `None` (NIP-13). Requests to vanish need none,
    /// because they must always be accepted (NIP-62).
    pub fn refusal_of_work(&self, event: &Event) -> Option<Reason> {
        let Reason { prefix, text } =
            pow::refusal(event, self.min_pow).filter(|_| event.kind != kinds::VANISH)?;
        Some(Reason::new(prefix, format!("{text} (limits.min_pow)")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::Author;

    #[test]
    fn every_refusal_names_its_setting() {
        let limits = Limits {
            max_event_bytes: 1_000,
            max_event_tags: 1,
            max_future_s: 10,
            max_past_s: 10,
            min_pow: 256,
        };
        let author = Author::new(1);
        for (event, setting) in [
            (author.sign(100, 1, &[], &"x".repeat(1_000)), "max_event_bytes"),
            (author.sign(100, 1, &[&["a"], &["b"]], ""), "max_event_tags"),
            (author.sign(111, 1, &[], ""), "max_future_s"),
            (author.sign(89, 1, &[], ""), "max_past_s"),
            (author.sign(100, 1, &[], ""), "min_pow"),
        ] {
            let reason = limits.refusal(&event, 100).or(limits.refusal_of_work(&event)).unwrap();
            assert!(reason.text.ends_with(&format!("(limits.{setting})")), "{reason}");
        }
    }
}
