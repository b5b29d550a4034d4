//! Accepts only authors whose profile has a verified name (NIP-05).
//!
//! `evaluate` decides from what is saved, and lets other events wait for a [`Job`], which asks the name's server.
//! Trouble is no verdict: while the server or the gateway's rate limit is in the way, an event waits, or is
//! refused in such a way that it is fetched again.

mod cause;
mod check;
mod job;
mod name;
mod outages;
mod state;
#[cfg(test)]
mod tests;

use nostr_gateway_plugin::{
    Background, Context, Direction, Event, EventFilter, Verdict, config, export_event_filter,
    facts, jobs, kv,
    lookup::{self, Filter},
    now, reports, traffic,
    zaps::{self, ReceiptLimit},
};

use cause::Cause;
use job::{Job, Source};
use state::{Claim, ProfileWait, Verified};

const PROFILE: u16 = 0;

struct Nip05 {
    /// In lowercase.
    domains: Vec<String>,
    exempt_kinds: Vec<u16>,
    exempts_admitted: bool,
    refresh_s: u64,
    grace_s: u64,
    /// Separate from `other_receipts`, so that zap requests by new keys cannot displace those of verified authors.
    verified_receipts: ReceiptLimit,
    other_receipts: ReceiptLimit,
}

impl EventFilter for Nip05 {
    fn init() -> Result<Self, String> {
        let domains: Vec<String> = config::optional("domains")?.unwrap_or_default();
        if let Some(index) = domains.iter().position(|domain| !name::is_domain(domain)) {
            return Err(format!("config.domains[{index}]: want a domain such as example.com"));
        }
        Ok(Self {
            domains: domains.iter().map(|domain| domain.to_lowercase()).collect(),
            exempt_kinds: config::optional("exempt_kinds")?.unwrap_or(vec![5, 62, 1_059]),
            exempts_admitted: config::optional("exempt_admitted")?.unwrap_or(false),
            refresh_s: config::optional("refresh_s")?.unwrap_or(86_400),
            grace_s: config::optional("grace_s")?.unwrap_or(604_800),
            verified_receipts: ReceiptLimit::default(),
            other_receipts: ReceiptLimit::default(),
        })
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        if self.exempt_kinds.contains(&event.kind)
            || traffic::is_local_signer_or_wallet(&event, &context)
            || reports::is_by_moderator(&event)
            || self.exempts_admitted && facts::admission().is_some()
        {
            return Verdict::Accept;
        }
        if event.kind == PROFILE {
            return self.evaluate_profile(&event, &context);
        }
        match self.zap_sender(&event) {
            Some(sender) if self.is_exempt(&sender) => Verdict::Accept,
            Some(sender) => self.evaluate_author(&sender, &context),
            None => self.evaluate_author(&event.pubkey, &context),
        }
    }
}

impl Background for Nip05 {
    fn run(&mut self, job: Option<String>) -> Result<(), String> {
        let Some(job) = job else {
            outages::probe();
            return self.require_own_domains();
        };
        let Some(result) = self.check(Job::parse(&job)) else { return Ok(()) };
        let decide = |event: &Event| match result {
            Ok(()) => jobs::release(&event.id),
            Err(cause) => jobs::reject(&event.id, &cause.reason(&self.domains)),
        };
        jobs::waiting().iter().try_for_each(decide).map_err(|error| error.to_string())
    }
}

impl Nip05 {
    /// Fails while a domain in `domains` is down, so that the gateway lists a problem. Outages of other domains are
    /// not reported, because strangers choose those domains.
    fn require_own_domains(&self) -> Result<(), String> {
        match self.domains.iter().find(|domain| outages::has_begun(domain)) {
            Some(domain) => Err(format!("{domain} does not answer, so no new name is verified")),
            None => Ok(()),
        }
    }

    fn is_exempt(&self, pubkey: &str) -> bool {
        facts::owners().iter().any(|owner| owner == pubkey)
            || self.exempts_admitted && facts::admission_of(pubkey).is_some()
    }

    /// Returns the key that a zap receipt stands for, unless its own signer is verified.
    fn zap_sender(&mut self, event: &Event) -> Option<String> {
        if event.kind != zaps::RECEIPT || self.verified(&event.pubkey).is_some() {
            return None;
        }
        let request = zaps::request(event)?;
        let is_verified =
            self.verified(&request.pubkey).is_some() || self.is_exempt(&request.pubkey);
        let limit =
            if is_verified { &mut self.verified_receipts } else { &mut self.other_receipts };
        limit.admits(event, &request).then_some(request.pubkey)
    }

    fn evaluate_author(&self, pubkey: &str, context: &Context) -> Verdict {
        if let Some(verified) = self.verified(pubkey) {
            return accept(pubkey, &verified);
        }
        let source = Source::of(context);
        // Only what a job refuses is fetched again from a stream.
        let needs_job = source == Source::Refetchable && can_wait(context);
        match Claim::load(pubkey).and_then(|claim| claim.failure) {
            Some(cause) if !needs_job => self.refuse(cause),
            _ if !can_wait(context) => self.evaluate_unchecked(pubkey),
            _ => jobs::wait_for(&Job { pubkey, name: None, source }.to_string()),
        }
    }

    fn evaluate_profile(&self, profile: &Event, context: &Context) -> Verdict {
        let pubkey = profile.pubkey.as_str();
        let name = self.name_of(profile);
        let is_its_name =
            |other: &str| name.as_ref().is_ok_and(|name| name.eq_ignore_ascii_case(other));
        if let Some(verified) = self.verified(pubkey).filter(|saved| is_its_name(&saved.name)) {
            return accept(pubkey, &verified);
        }
        let claim = Claim::load(pubkey).filter(|claim| is_its_name(&claim.name));
        if let Some(cause) = claim.and_then(|claim| claim.failure) {
            return self.refuse(cause);
        }
        if !can_wait(context) {
            return self.evaluate_unchecked(pubkey);
        }
        Claim::save(pubkey, name.as_deref().unwrap_or_default(), name.as_ref().err().copied());
        // Queues the jobs of the events that wait for this profile, so that they need not wait until their backoff
        // ends.
        for source in Source::ALL {
            if ProfileWait::of(pubkey, source).has_begun() {
                let _ = jobs::queue(&Job { pubkey, name: None, source }.to_string());
            }
        }
        match &name {
            Ok(name) => {
                let job = Job { pubkey, name: Some(name), source: Source::of(context) };
                jobs::wait_for(&job.to_string())
            }
            Err(cause) => self.refuse(*cause),
        }
    }

    /// For events that cannot wait. A name that was never checked is no reason to remove them.
    fn evaluate_unchecked(&self, pubkey: &str) -> Verdict {
        match self.stored_name(pubkey) {
            Ok(Ok(_)) => Verdict::Accept,
            Ok(Err(cause)) => self.refuse(cause),
            Err(error) => Verdict::Reject(format!("error: no profile lookup: {}", error.name())),
        }
    }

    fn refuse(&self, cause: Cause) -> Verdict {
        Verdict::Reject(cause.reason(&self.domains))
    }

    fn verified(&self, pubkey: &str) -> Option<Verified> {
        kv::get_json::<Verified>(pubkey).filter(|verified| self.allows(&verified.name))
    }

    /// Returns the name in the stored profile, or why there is none that counts.
    fn stored_name(&self, pubkey: &str) -> Result<Result<String, Cause>, lookup::Error> {
        let found = lookup::find(&Filter { kinds: vec![PROFILE], ..by(pubkey) }, 1)?;
        Ok(found.first().map_or(Err(Cause::NoProfile), |stored| self.name_of(&stored.event)))
    }

    fn name_of(&self, profile: &Event) -> Result<String, Cause> {
        let name = name::of(profile)?;
        if self.allows(&name) { Ok(name) } else { Err(Cause::OtherDomain) }
    }

    fn allows(&self, name: &str) -> bool {
        self.domains.is_empty() || self.domains.iter().any(|listed| listed == name::domain(name))
    }
}

/// Accepts the event of a verified author, and starts the next check if that is due.
fn accept(pubkey: &str, verified: &Verified) -> Verdict {
    if verified.due <= now() {
        // If the queue is full, the next event tries again.
        let _ = jobs::queue(&Job { pubkey, name: None, source: Source::OneTime }.to_string());
    }
    Verdict::Accept
}

fn can_wait(context: &Context) -> bool {
    context.direction == Direction::In && !facts::is_stored()
}

fn by(pubkey: &str) -> Filter {
    Filter { authors: vec![pubkey.to_owned()], ..Filter::default() }
}

export_event_filter!(Nip05, background);
