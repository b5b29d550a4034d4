//! Hides in each topic what its moderators mute (NIP-51) or report (NIP-56).
//!
//! The store is the truth: an event is hidden while a stored list or report applies to it. So the order of
//! arrival does not matter, and a moderator's event only has to name what must be evaluated again.

mod mutes;
mod reports;
mod targets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_plugin::{
    Context, Event, EventFilter, Verdict, config, export_event_filter, facts, hiding,
    known_authors, lookup,
    mutes::{MUTE_LIST, Mute, MuteList},
    now, references,
    reports::REPORT,
};

use mutes::CachedList;
use targets::Targets;

/// Requests to delete (NIP-09) and to vanish (NIP-62). They take moderation back, and are never hidden.
const DELETIONS: [u16; 2] = [5, 62];
const EPHEMERAL: std::ops::Range<u16> = 20_000..30_000;

struct Moderators {
    /// The moderators by topic.
    topics: BTreeMap<String, Vec<String>>,
    /// By moderator.
    lists: BTreeMap<String, CachedList>,
}

impl EventFilter for Moderators {
    fn init() -> Result<Self, String> {
        let topics: BTreeMap<String, Vec<String>> = config::optional("topics")?.unwrap_or_default();
        let keys = Vec::from_iter(BTreeSet::from_iter(topics.values().flatten().cloned()));
        known_authors::set(&keys)
            .map_err(|_| "config.topics: want at most 1000 public keys in all".to_owned())?;
        let mut plugin = Self { topics, lists: BTreeMap::new() };
        // A dropped moderator may have hidden some.
        let mut targets = Targets { hidden: true, ..Targets::default() };
        for moderator in &keys {
            let mut cached = CachedList::default();
            let list = cached.current(moderator);
            targets.add_list(list);
            if list.has_words_beyond(&MuteList::default()) {
                targets.topics.extend(plugin.topics_of(moderator));
            }
            plugin.lists.insert(moderator.clone(), cached);
        }
        keys.iter().for_each(|moderator| reports::index_stored(moderator, &mut targets));
        targets.reevaluate();
        Ok(plugin)
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        // The context of a stored event has the time of its creation.
        let now = now();
        if !DELETIONS.contains(&event.kind)
            && context.topics.iter().any(|topic| self.topics.contains_key(topic))
        {
            self.hide(&event, &context.topics, now);
        }
        // Plugins have no timer, so the next event that gets stored ends a timed mute.
        if !EPHEMERAL.contains(&event.kind)
            && !facts::is_stored()
            && self.lists.values_mut().any(|list| list.take_ended(now))
        {
            Targets { hidden: true, ..Targets::default() }.reevaluate();
        }
        if self.lists.contains_key(&event.pubkey) && !facts::is_stored() {
            self.targets_of(&event).reevaluate();
        }
        Verdict::Accept
    }
}

impl Moderators {
    /// Hides the event in each topic in which a moderator objects to it, or to what it reposts.
    fn hide(&mut self, event: &Event, topics: &[String], now: u64) {
        // The event itself comes first, because an objection to a repost outlasts an `unhide` of its original.
        let originals = originals(event);
        let mut parts = vec![Part { event, reports: reports::about(event), is_original: false }];
        if references::REPOSTS.contains(&event.kind) {
            parts.push(Part { event, reports: reports::about_reposted(event), is_original: true });
        }
        for original in &originals {
            let mut reports = reports::about_reposted(original);
            reports.extend(reports::about(original));
            parts.push(Part { event: original, reports, is_original: true });
        }

        for (topic, moderators) in topics.iter().filter_map(|name| self.topics.get_key_value(name))
        {
            let objection = parts.iter().find_map(|part| {
                // Otherwise a moderator who mutes a word could not explain why.
                let authors = [&event.pubkey, &part.event.pubkey];
                moderators.iter().filter(|key| !authors.contains(key)).find_map(|moderator| {
                    let list = self.lists.get_mut(moderator)?.current(moderator);
                    Some((moderator, part.objection(moderator, list, now)?))
                })
            });
            if let Some((moderator, reason)) = objection {
                hiding::hide_in(topic, &reason, Some(moderator));
            }
        }
    }

    /// Returns the stored events that an arriving event of a moderator may hide or show.
    fn targets_of(&mut self, event: &Event) -> Targets {
        let mut targets = Targets::default();
        match event.kind {
            REPORT => reports::index(event, &mut targets),
            MUTE_LIST => {
                let (list, moderator) = (MuteList::new(&event.tags), &event.pubkey);
                targets.hidden = true;
                targets.add_list(&list);
                let stored = self.lists.get_mut(moderator).map(|list| list.current(moderator));
                // No index finds words, so they cost a scan.
                if stored.is_some_and(|stored| list.has_words_beyond(stored)) {
                    targets.topics.extend(self.topics_of(moderator));
                }
            }
            kind => targets.hidden = DELETIONS.contains(&kind),
        }
        targets
    }

    fn topics_of(&self, moderator: &str) -> Vec<String> {
        let topics = self.topics.iter().filter(|(_, keys)| keys.iter().any(|key| key == moderator));
        topics.map(|(name, _)| name.clone()).collect()
    }
}

/// An event, or what it reposts.
struct Part<'e> {
    event: &'e Event,
    /// The reasons, by moderator.
    reports: BTreeMap<String, String>,
    is_original: bool,
}

impl Part<'_> {
    /// Returns why a moderator objects to it. The gateway tells by the prefix what `unhide` of the original ends.
    fn objection(&self, moderator: &str, list: &MuteList, now: u64) -> Option<String> {
        // A repost is in a thread only by its original.
        let is_repost = !self.is_original && references::REPOSTS.contains(&self.event.kind);
        let applies = |mute: &Mute| !(is_repost && matches!(mute, Mute::Thread));
        let muted = || list.find_direct(self.event, now).filter(applies).map(mutes::reason);

        let reason = self.reports.get(moderator).cloned().or_else(muted)?;
        Some(if self.is_original { format!("repost of a hidden event: {reason}") } else { reason })
    }
}

/// Returns the events that clients show for a repost, except those of owners, which are never hidden.
fn originals(event: &Event) -> Vec<Event> {
    let mut originals = references::embedded(event);
    if let Some(id) = references::reposted(event)
        && originals.iter().all(|inner| inner.id != id)
    {
        originals.extend(lookup::event(id).ok().flatten());
    }
    originals.retain(|original| !facts::owners().contains(&original.pubkey));
    originals
}

export_event_filter!(Moderators);
