//! Limits how often each author and each IP address may publish, allowing for bursts.

mod bucket;
mod rules;

use nostr_gateway_plugin::{
    Context, Event, EventFilter, Verdict, config, export_event_filter, kv, log, traffic,
};

use rules::{Charge, Rules, Settings};

struct RateLimit {
    rules: Rules,
    /// Whether the warning about a full key-value store has been logged.
    is_full: bool,
}

impl EventFilter for RateLimit {
    fn init() -> Result<Self, String> {
        let rules = Rules::new(Settings {
            per_author: config::optional("per_author")?,
            per_address: config::optional("per_address")?,
            exempt_kinds: config::optional("exempt_kinds")?.unwrap_or_default(),
            exempt_authors: config::optional("exempt_authors")?.unwrap_or_default(),
        })?;
        Ok(Self { rules, is_full: false })
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        if traffic::is_local_signer_or_wallet(&event, &context) {
            return Verdict::Accept;
        }
        let held = |key: &str| read(&self.rules, key, context.received_at);
        let charges = match self.rules.charges(&event, &context, held) {
            Ok(charges) => charges,
            Err(text) => return Verdict::Reject(text),
        };
        for charge in charges {
            match pay(charge) {
                // The store is full, so new authors and addresses are not counted. Existing limits hold.
                Ok(false) if !self.is_full => {
                    self.is_full = true;
                    log::warn("kv is full, so new senders pass; raise limits.kv_keys and kv_bytes");
                }
                Ok(_) => {}
                Err(text) => return Verdict::Reject(text),
            }
        }
        Verdict::Accept
    }
}

/// Reads a bucket, and corrects it in the store if it would stay empty for too long.
fn read(rules: &Rules, key: &str, now: u64) -> Option<Vec<u8>> {
    let held = kv::get(key)?;
    if let Some(empty) = rules.corrected(key, &held, now) {
        // If this fails, the next event tries again.
        let _ =
            kv::compare_and_set(key, Some(&held), &empty.full_at.to_be_bytes(), Some(empty.ttl));
    }
    Some(held)
}

/// Stores a charge. Returns `false` if the key-value store is full.
fn pay(mut charge: Charge) -> Result<bool, String> {
    loop {
        let Charge { key, held, value, ttl, .. } = &charge;
        match kv::compare_and_set(key, held.as_deref(), value, Some(*ttl)) {
            Ok(true) => return Ok(true),
            // Another thread changed the bucket in the meantime, so recompute the charge.
            Ok(false) => {
                let held = kv::get(key);
                charge = charge.again(held)?;
            }
            Err(_) => return Ok(false),
        }
    }
}

export_event_filter!(RateLimit);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use nostr_gateway_plugin::testing::{Gateway, note};

    use super::*;

    #[test]
    fn a_sender_waits_only_as_long_as_told_after_the_clock_was_set_back() {
        let limit = BTreeMap::from([("per_minute", 30), ("burst", 1)]);
        let gateway = Gateway::new().with_config("per_author", limit);
        let mut plugin = gateway.start::<RateLimit>().unwrap();
        assert_eq!(plugin.evaluate(&note("first")), Verdict::Accept);
        gateway.set_now(gateway.now() - 86_400);
        let refusal = "rate-limited: too many events from this author; try again in 2 s";
        assert_eq!(plugin.evaluate(&note("early")), Verdict::Reject(refusal.to_owned()));
        gateway.pass(2);
        assert_eq!(plugin.evaluate(&note("in time")), Verdict::Accept);
        assert_eq!(plugin.evaluate(&note("early")), Verdict::Reject(refusal.to_owned()));
    }
}
