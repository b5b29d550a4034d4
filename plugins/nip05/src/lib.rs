//! Accepts only authors whose profile has a verified name (NIP-05).
//!
//! A profile waits for the job `PUBKEY NAME`, and other events for the job `PUBKEY`, which also refreshes
//! a result. The jobs are separate, because a run sees only its oldest events, and could miss the profile.

mod name;
mod state;
#[cfg(test)]
mod tests;

use nostr_gateway_plugin::{
    Background, Context, Direction, Event, EventFilter, Verdict, config, export_event_filter,
    facts, jobs, kv,
    lookup::{self, Filter},
    now, traffic,
};

use name::Answer;
use state::{Claim, RETRY_INTERVAL_S, Verified, Wait};

const PROFILE: u16 = 0;

struct Nip05 {
    domains: Vec<String>,
    exempt_kinds: Vec<u16>,
    refresh_s: u64,
    grace_s: u64,
}

impl EventFilter for Nip05 {
    fn init() -> Result<Self, String> {
        let domains: Vec<String> = config::optional("domains")?.unwrap_or_default();
        if let Some(index) = domains.iter().position(|domain| !name::is_domain(domain)) {
            return Err(format!("config.domains[{index}]: want a domain such as example.com"));
        }
        Ok(Self {
            domains,
            exempt_kinds: config::optional("exempt_kinds")?.unwrap_or(vec![5, 62, 1_059]),
            refresh_s: config::optional("refresh_s")?.unwrap_or(86_400),
            grace_s: config::optional("grace_s")?.unwrap_or(604_800),
        })
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        if self.exempt_kinds.contains(&event.kind)
            || traffic::is_local_signer_or_wallet(&event, &context)
        {
            return Verdict::Accept;
        }
        let pubkey = event.pubkey.as_str();
        // Empty for a profile without an allowed name.
        let own_name = (event.kind == PROFILE).then(|| self.name_of(&event).unwrap_or_default());
        let applies = |name: &str| own_name.as_ref().is_none_or(|own| own == name);
        if let Some(verified) = self.verified(pubkey).filter(|verified| applies(&verified.name)) {
            if verified.due <= now() {
                // If the queue is full, the next event tries again.
                let _ = jobs::queue(pubkey);
            }
            return Verdict::Accept;
        }
        if Claim::load(pubkey).is_some_and(|claim| claim.has_failed && applies(&claim.name)) {
            return Verdict::Reject(self.reason());
        }
        // These cannot wait, and a name that was never checked is no reason to remove them.
        if facts::is_stored() || context.direction != Direction::In {
            return match self.stored_name(pubkey) {
                Ok(None) => Verdict::Reject(self.reason()),
                Ok(Some(_)) => Verdict::Accept,
                Err(error) => {
                    Verdict::Reject(format!("error: no profile lookup: {}", error.name()))
                }
            };
        }
        let Some(name) = own_name else { return jobs::wait_for(pubkey) };
        Claim::save(pubkey, &name, name.is_empty());
        if name.is_empty() {
            return Verdict::Reject(self.reason());
        }
        if Wait::of(pubkey, false).since().is_some() {
            // Spares earlier events the rest of their backoff.
            let _ = jobs::queue(pubkey);
        }
        jobs::wait_for(&format!("{pubkey} {name}"))
    }
}

impl Background for Nip05 {
    fn run(&mut self, job: Option<String>) -> Result<(), String> {
        let Some(job) = job else { return Ok(()) };
        let (pubkey, result) = match job.split_once(' ') {
            Some((pubkey, name)) => (pubkey, self.check_name(pubkey, name)),
            None => (job.as_str(), self.check_author(&job)),
        };
        let wait = Wait::of(pubkey, job.contains(' '));
        if result.is_none() && !wait.is_over() {
            return Ok(());
        }
        wait.end();
        let decide = |event: &Event| match result {
            Some(true) => jobs::release(&event.id),
            _ => jobs::reject(&event.id, &self.reason()),
        };
        jobs::waiting().iter().try_for_each(decide).map_err(|error| error.to_string())
    }
}

impl Nip05 {
    /// Returns whether an author is verified, or `None` if that is not known yet.
    fn check_author(&self, pubkey: &str) -> Option<bool> {
        match (self.verified(pubkey), Claim::load(pubkey)) {
            (Some(verified), _) => Some(verified.due > now() || self.refresh(pubkey, verified)),
            (None, Some(claim)) if claim.has_failed => Some(false),
            (None, Some(claim)) => self.check_name(pubkey, &claim.name),
            (None, None) => self.check_name(pubkey, &self.stored_name(pubkey).ok()??),
        }
    }

    /// Returns whether a name belongs to an author, or `None` if its server is unreachable.
    fn check_name(&self, pubkey: &str, name: &str) -> Option<bool> {
        if self.verified(pubkey).is_some_and(|verified| verified.name == name) {
            return Some(true);
        }
        // The settings may have changed since the job was queued.
        match self.allows(name).then(|| name::verify(name, pubkey)) {
            Some(Answer::Confirmed) => {
                self.confirm(pubkey, name.to_owned());
                let _ = jobs::retry_refused(&by(pubkey));
                Some(true)
            }
            Some(Answer::Unreachable) => None,
            _ => {
                // The author may have corrected the name since.
                if Claim::load(pubkey).is_none_or(|claim| claim.name == name) {
                    Claim::save(pubkey, name, true);
                }
                Some(false)
            }
        }
    }

    /// Checks a verified author again. Returns whether the author stays verified.
    fn refresh(&self, pubkey: &str, old: Verified) -> bool {
        // The saved name may be that of a superseded profile which arrived late.
        let name = self.stored_name(pubkey).ok().flatten().unwrap_or_else(|| old.name.clone());
        let since = old.failing_since.unwrap_or_else(now);
        match name::verify(&name, pubkey) {
            Answer::Confirmed => self.confirm(pubkey, name),
            Answer::Unusable | Answer::Unreachable if now() < since + self.grace_s => {
                Verified { due: now() + RETRY_INTERVAL_S, failing_since: Some(since), ..old }
                    .save(pubkey);
            }
            _ => {
                kv::delete(pubkey);
                Claim::save(pubkey, &name, true);
                return false;
            }
        }
        true
    }

    fn confirm(&self, pubkey: &str, name: String) {
        Verified { name, due: now() + self.refresh_s, failing_since: None }.save(pubkey);
    }

    fn verified(&self, pubkey: &str) -> Option<Verified> {
        kv::get_json::<Verified>(pubkey).filter(|verified| self.allows(&verified.name))
    }

    fn stored_name(&self, pubkey: &str) -> Result<Option<String>, lookup::Error> {
        let found = lookup::find(&Filter { kinds: vec![PROFILE], ..by(pubkey) }, 1)?;
        Ok(found.first().and_then(|stored| self.name_of(&stored.event)))
    }

    fn name_of(&self, profile: &Event) -> Option<String> {
        name::of(profile).filter(|name| self.allows(name))
    }

    fn allows(&self, name: &str) -> bool {
        let (_, domain) = name.split_once('@').unwrap_or_default();
        self.domains.is_empty()
            || self.domains.iter().any(|listed| listed.eq_ignore_ascii_case(domain))
    }

    fn reason(&self) -> String {
        let at = if self.domains.is_empty() { "" } else { " at " };
        format!(
            "restricted: your profile needs a verified name (NIP-05){at}{}",
            self.domains.join(" or ")
        )
    }
}

fn by(pubkey: &str) -> Filter {
    Filter { authors: vec![pubkey.to_owned()], ..Filter::default() }
}

export_event_filter!(Nip05, background);
