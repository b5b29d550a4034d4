//! Finds the moderators' reports (NIP-56) about an event, its address or its author.
//!
//! A query by tag would cost a lookup for every event, and anyone could make it too expensive by publishing
//! reports. So `kv` has an index from each target to its reports. An entry is only a hint: it counts while
//! the store has the report, so nothing has to be removed when a report is refused or deleted.

use std::collections::BTreeMap;

use nostr_gateway_plugin::{
    Event, kv, log,
    lookup::{self, Filter},
    references,
    reports::{REPORT, Subject, report_type, subjects},
};

use crate::targets::Targets;

const MAX_TARGETS: usize = 100;
/// The latest hints of a target are kept.
const MAX_HINTS: usize = 40;
/// Attempts to change a target's hints while other instances do.
const MAX_ATTEMPTS: usize = 8;
/// Limits of what a start reads of each moderator.
const PAGE_REPORTS: u32 = 500;
const MAX_PAGES: usize = 20;
const MAX_COMMENT_CHARS: usize = 200;

/// Returns the `kv` key of a subject's hints.
fn key(subject: Subject<'_>) -> String {
    match subject {
        Subject::Event(id) => format!("e{id}"),
        Subject::Author(author) => format!("p{author}"),
        // Hashed (FNV-1a), because an address may be longer than a key. Collisions stay within one author.
        Subject::Address(address) => {
            let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
            let hash = address.bytes().fold(0xcbf2_9ce4_8422_2325, step);
            format!("a{}{hash:x}", references::author_of(address).unwrap_or_default())
        }
    }
}

/// Adds a report to the index, and what it is about to `targets`.
pub fn index(report: &Event, targets: &mut Targets) {
    let hint = format!("{} {}", report.id, report.pubkey);
    for subject in subjects(report).into_iter().take(MAX_TARGETS) {
        if add_hint(&key(subject), &hint).is_err() {
            log::warn("kv is full, so a report is ignored; raise limits.kv_keys and kv_bytes");
        }
        let (set, value) = match subject {
            Subject::Event(id) => (&mut targets.ids, Some(id)),
            Subject::Author(author) => (&mut targets.authors, Some(author)),
            Subject::Address(address) => (&mut targets.authors, references::author_of(address)),
        };
        set.extend(value.map(str::to_owned));
    }
}

/// Adds a line to a value, unless it is there.
fn add_hint(key: &str, hint: &str) -> Result<(), kv::Error> {
    for _ in 0..MAX_ATTEMPTS {
        let old = kv::get(key);
        let text = String::from_utf8_lossy(old.as_deref().unwrap_or_default());
        if text.lines().any(|line| line == hint) {
            break;
        }
        let lines = Vec::from_iter([hint].into_iter().chain(text.lines()).take(MAX_HINTS));
        if kv::compare_and_set(key, old.as_deref(), lines.join("\n").as_bytes(), None)? {
            break;
        }
    }
    Ok(())
}

/// Indexes the stored reports of a moderator, newest first.
pub fn index_stored(moderator: &str, targets: &mut Targets) {
    let authors = vec![moderator.to_owned()];
    let mut filter = Filter { authors, kinds: vec![REPORT], ..Filter::default() };
    for _ in 0..MAX_PAGES {
        let Ok(page) = lookup::find(&filter, PAGE_REPORTS) else { break };
        page.iter().for_each(|stored| index(&stored.event, targets));
        let Some(last) = page.get(PAGE_REPORTS as usize - 1) else { return };
        // The next page begins with the same second, unless that filled this one.
        let at = last.event.created_at;
        filter.until = Some(if filter.until == Some(at) { at.saturating_sub(1) } else { at });
    }
    log::warn(&format!("the oldest reports of {moderator} were not read"));
}

/// Returns the reasons of the reports about an event or its author, by moderator.
pub fn about(event: &Event) -> BTreeMap<String, String> {
    let address = references::address(event);
    find([
        Some(Subject::Event(&event.id)),
        Some(Subject::Author(&event.pubkey)),
        address.as_deref().map(Subject::Address),
    ])
}

/// Like [`about`], for the event that the tags of a repost name. That event need not be stored.
pub fn about_reposted(event: &Event) -> BTreeMap<String, String> {
    if !references::REPOSTS.contains(&event.kind) {
        return BTreeMap::new();
    }
    let address = references::values(event, "a").next_back();
    find([references::reposted(event).map(Subject::Event), address.map(Subject::Address)])
}

fn find<'e>(subjects: impl IntoIterator<Item = Option<Subject<'e>>>) -> BTreeMap<String, String> {
    let values = subjects.into_iter().flatten().filter_map(|subject| kv::get(&key(subject)));
    let texts = Vec::from_iter(values.filter_map(|value| String::from_utf8(value).ok()));
    let lines = texts.iter().flat_map(|text| text.lines());
    let hints = Vec::from_iter(lines.filter_map(|line| line.split_once(' ')));
    if hints.is_empty() {
        return BTreeMap::new();
    }
    let ids = hints.iter().map(|(id, _)| (*id).to_owned()).collect();
    match lookup::find(&Filter { ids, ..Filter::default() }, hints.len() as u32) {
        Ok(found) => found
            .iter()
            .map(|report| (report.event.pubkey.clone(), reason(&report.event)))
            .collect(),
        // Few reports are taken back, so the hints are the best guess.
        Err(_) => hints.iter().map(|(_, by)| ((*by).to_owned(), "reported".to_owned())).collect(),
    }
}

/// Like `author reported as spam: the moderator's comment`.
fn reason(report: &Event) -> String {
    let is_author = matches!(subjects(report).first(), Some(Subject::Author(_)));
    let mut text = if is_author { "author reported" } else { "reported" }.to_owned();
    if let Some(name) = report_type(report) {
        text = format!("{text} as {name}");
    }
    if !report.content.trim().is_empty() {
        text.push_str(": ");
        text.extend(report.content.trim().chars().take(MAX_COMMENT_CHARS));
    }
    text
}
