//! Accepts authors within one or two follow hops of the roots: the owners and other trusted keys. Events from
//! other authors are rejected, shadow-rejected, held for review or need proof of work.

mod build;
mod exempt;
mod key;
mod members;
mod rules;
#[cfg(test)]
mod tests;
mod work;

use nostr_gateway_plugin::{
    Context, Event, EventFilter, OriginKind, Verdict, config, export_event_filter,
    facts::{self, AuthorClass},
    log, lookup, now, traffic,
    zaps::{self, ReceiptLimit},
};

use build::Web;
use exempt::Quota;
use key::Key;
use rules::{Rules, Settings};

/// Enough for a few hundred profiles or two long follow lists.
const EXEMPT_BYTES_PER_HOUR: u64 = 250_000;

/// Reports, mute lists and their deletion. Moderators are known authors, but need not be in the web.
const MODERATION: [u16; 3] = [1_984, 10_000, 5];

struct WebOfTrust {
    rules: Rules,
    web: Web,
    quota: Quota,
    /// Those of the settings.
    roots: Vec<Key>,
    owners: Vec<String>,
    exempts_admitted: bool,
    receipts: ReceiptLimit,
}

impl EventFilter for WebOfTrust {
    fn init() -> Result<Self, String> {
        let (rules, reach) = Settings {
            roots: config::optional("roots")?.unwrap_or_default(),
            hops: config::optional("hops")?,
            min_followers: config::optional("min_followers")?,
            max_authors: config::optional("max_authors")?,
            refresh_s: config::optional("refresh_s")?,
            exempt_kinds: config::optional("exempt_kinds")?,
            unknown: config::optional("unknown")?,
            work_bits: config::optional("work_bits")?,
            on_unready: config::optional("on_unready")?,
            reason: config::optional("reason")?,
        }
        .check()?;
        let quota = config::optional("exempt_bytes_per_hour")?.unwrap_or(EXEMPT_BYTES_PER_HOUR);
        let (quota, roots) = (Quota::new(quota), reach.roots.clone());
        let mut plugin = Self {
            rules,
            web: Web::new(reach),
            quota,
            roots,
            owners: Vec::new(),
            exempts_admitted: config::optional("exempt_admitted")?.unwrap_or(false),
            receipts: ReceiptLimit::default(),
        };
        plugin.update_roots();
        match plugin.web.is_configured() {
            true => plugin.web.begin(now(), lookup::list_follows),
            false => log::warn("every event passes without roots or an owner"),
        }
        plugin.tell();
        Ok(plugin)
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        self.update_roots();
        if !self.web.is_configured() || traffic::is_local_signer_or_wallet(&event, &context) {
            return Verdict::Accept;
        }
        // The context of a stored event has the time of its creation.
        let is_stored = facts::is_stored();
        let now = if is_stored { now() } else { context.received_at };
        self.web.go_on(now, lookup::list_follows);
        self.tell();
        self.web.heard(&event, now);
        if MODERATION.contains(&event.kind) && facts::author_class() != AuthorClass::Stranger {
            return Verdict::Accept;
        }
        if self.exempts_admitted && facts::admission().is_some() || self.is_zap_from_web(&event) {
            return Verdict::Accept;
        }
        let mut fits = || is_stored || self.quota.admits(&event, &self.owners, now);
        // Apps read this before they call a remote wallet. It is stored, so the quota applies.
        if event.kind == traffic::WALLET_INFO
            && context.origin.kind == OriginKind::Upstream
            && fits()
        {
            return Verdict::Accept;
        }
        self.rules.judge(&event, self.web.has(&event.pubkey), fits)
    }
}

impl WebOfTrust {
    fn is_zap_from_web(&mut self, event: &Event) -> bool {
        zaps::request(event).is_some_and(|request| {
            let is_welcome = self.web.has(&request.pubkey) == Some(true)
                || self.exempts_admitted && facts::admission_of(&request.pubkey).is_some();
            is_welcome && self.receipts.admits(event, &request)
        })
    }

    /// Makes the owners roots. They can change at any time.
    fn update_roots(&mut self) {
        let owners = facts::owners();
        if owners != self.owners {
            let keys = owners.iter().filter_map(|owner| key::parse(owner));
            let further = keys.filter(|key| !self.roots.contains(key));
            self.web.set_roots(self.roots.iter().copied().chain(further).collect());
            self.owners = owners;
        }
    }

    fn tell(&mut self) {
        if let Some(news) = self.web.news() {
            log::info(&news);
        }
    }
}

export_event_filter!(WebOfTrust);
