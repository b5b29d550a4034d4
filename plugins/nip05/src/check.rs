//! What a job does: asks the server of a name, and saves the result.

use nostr_gateway_plugin::{jobs, kv, now};

use crate::{
    Nip05, by,
    cause::Cause,
    job::{Job, Source},
    name::{self, Answer},
    outages,
    state::{Claim, ProfileWait, RETRY_INTERVAL_S, Verified},
};

/// Whether an author is verified. `None` means that the events go on waiting.
type Checked = Option<Result<(), Cause>>;

impl Nip05 {
    pub fn check(&self, Job { pubkey, name, source }: Job<'_>) -> Checked {
        // The operator may have let the author in since.
        if self.is_exempt(pubkey) {
            return Some(Ok(()));
        }
        if let Some(name) = name {
            return self.check_name(pubkey, name, source);
        }
        let wait = ProfileWait::of(pubkey, source);
        let checked = match (self.verified(pubkey), Claim::load(pubkey)) {
            (Some(verified), _) if verified.due > now() => Some(Ok(())),
            (Some(verified), _) => Some(self.refresh(pubkey, verified)),
            (None, Some(Claim { failure: Some(cause), .. })) => Some(Err(cause)),
            (None, Some(claim)) => self.check_name(pubkey, &claim.name, source),
            (None, None) => match self.stored_name(pubkey).ok()? {
                Ok(name) => self.check_name(pubkey, &name, source),
                // A newer profile may be on its way.
                Err(cause) => wait.is_over().then_some(Err(cause)),
            },
        };
        if checked.is_some() {
            wait.end();
        }
        checked
    }

    fn check_name(&self, pubkey: &str, name: &str, source: Source) -> Checked {
        if self.verified(pubkey).is_some_and(|saved| saved.name.eq_ignore_ascii_case(name)) {
            return Some(Ok(()));
        }
        // The settings may have changed since the job was queued.
        if !self.allows(name) {
            return Some(Err(Cause::OtherDomain));
        }
        let domain = name::domain(name);
        let gives_up = || source == Source::Refetchable && outages::is_lasting(domain);
        let answer = if gives_up() { Answer::Unreachable } else { self.ask(pubkey, name) };
        match answer {
            Answer::Confirmed => {
                self.confirm(pubkey, name.to_owned());
                Claim::delete(pubkey, name);
                let _ = jobs::retry_refused(&by(pubkey));
                Some(Ok(()))
            }
            Answer::Refuted(cause) | Answer::Unusable(cause) => {
                // The author may have corrected the name since.
                if Claim::load(pubkey).is_none_or(|claim| claim.name == name) {
                    Claim::save(pubkey, name, Some(cause));
                }
                Some(Err(cause))
            }
            Answer::Unreachable if gives_up() => {
                outages::add_author(domain, pubkey);
                Some(Err(Cause::Outage))
            }
            Answer::Unreachable | Answer::NotAsked => None,
        }
    }

    /// Asks the server, and records whether it has answered.
    fn ask(&self, pubkey: &str, name: &str) -> Answer {
        let answer = match name::verify(name, pubkey) {
            // The operator has chosen this domain, and can grant what is missing.
            Answer::Unusable(Cause::Denied) if !self.domains.is_empty() => Answer::Unreachable,
            answer => answer,
        };
        match answer {
            Answer::Unreachable => outages::record_failure(name::domain(name)),
            Answer::NotAsked => {}
            _ => outages::end(name::domain(name)),
        }
        answer
    }

    /// Checks a verified author again.
    fn refresh(&self, pubkey: &str, old: Verified) -> Result<(), Cause> {
        // The saved name may be that of a superseded profile which arrived late.
        let stored = self.stored_name(pubkey).ok().and_then(Result::ok);
        let name = stored.unwrap_or_else(|| old.name.clone());
        let since = old.failing_since.unwrap_or_else(now);
        match name::verify(&name, pubkey) {
            Answer::Confirmed => self.confirm(pubkey, name),
            // The next event tries again.
            Answer::NotAsked => {}
            Answer::Unusable(_) | Answer::Unreachable if now() < since + self.grace_s => {
                Verified { due: now() + RETRY_INTERVAL_S, failing_since: Some(since), ..old }
                    .save(pubkey);
            }
            Answer::Unreachable => {
                kv::delete(pubkey);
                Claim::save(pubkey, &name, None);
                return Err(Cause::Outage);
            }
            Answer::Refuted(cause) | Answer::Unusable(cause) => {
                kv::delete(pubkey);
                Claim::save(pubkey, &name, Some(cause));
                return Err(cause);
            }
        }
        Ok(())
    }

    fn confirm(&self, pubkey: &str, name: String) {
        Verified { name, due: now() + self.refresh_s, failing_since: None }.save(pubkey);
    }
}
