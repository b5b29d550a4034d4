//! Reads reports (NIP-56).

use crate::{
    Event,
    facts::{self, Admission},
    mutes::MUTE_LIST,
    references::{author_of, is_id, values},
};

/// The kind of reports.
pub const REPORT: u16 = 1_984;

/// Returns whether an event is a report, a mute list or a deletion request of a chosen moderator. A filter
/// that refuses these keeps the moderator from working. Requires the `facts` capability.
pub fn is_by_moderator(event: &Event) -> bool {
    const DELETION: u16 = 5;
    matches!(event.kind, REPORT | MUTE_LIST | DELETION)
        && facts::admission() == Some(Admission::Moderator)
}

/// What a report is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    Event(&'a str),
    /// All versions of an event; see [`address`](crate::references::address).
    Address(&'a str),
    Author(&'a str),
}

/// Returns what a report is about. A report about an event or a file also names the author, but is not about the
/// author. That holds even if the author's tag has a type of report, as Amethyst writes it.
pub fn subjects(report: &Event) -> Vec<Subject<'_>> {
    if ["e", "a", "x"].into_iter().all(|name| values(report, name).next().is_none()) {
        return values(report, "p").filter(|key| is_id(key)).map(Subject::Author).collect();
    }
    let events = values(report, "e").filter(|id| is_id(id)).map(Subject::Event);
    let addresses = values(report, "a").filter(|address| author_of(address).is_some());
    events.chain(addresses.map(Subject::Address)).collect()
}

/// Returns the type of a report, such as `spam`, unless it is `other` or unknown.
pub fn report_type(report: &Event) -> Option<&str> {
    const TYPES: [&str; 6] = ["nudity", "malware", "profanity", "illegal", "spam", "impersonation"];
    // A relay hint may come before it.
    let fields = report.tags.iter().flat_map(|tag| tag.iter().skip(2));
    fields.map(String::as_str).find(|name| TYPES.contains(name))
}
