//! Defines the context of an event: its author's profile and relay list, what it answers or quotes, and what
//! answers it. Routing, streams, the outbox and members all use this definition.

use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

use crate::{
    Event, Filter, PublicKey,
    kinds::{self, Class},
    nip19::Address,
    references::{self, Reference},
};

/// The profile and the relay list.
pub const PROFILE_KINDS: [u16; 2] = [0, 10_002];
/// Notes and comments: the answers that can be answered.
pub const REPLY_KINDS: [u16; 2] = [1, 1_111];
/// Replies, deletion requests, reposts, reactions, comments (NIP-22), reports and zap receipts.
pub const ANSWER_KINDS: [u16; 8] = [1, 5, 6, 7, 16, 1_111, REPORT, 9_735];
/// Mentions: notes, reposts, reactions, comments, zaps, highlights and articles. The contact lists of followers also
/// have a `p` tag, and are large.
pub const MENTION_KINDS: [u16; 8] = [1, 6, 7, 16, 1_111, 9_735, 9_802, 30_023];
/// Answers of one kind that count as the context of one event.
pub const MAX_ANSWERS: usize = 500;
/// The limit on the events that one event answers, and separately on those that it quotes.
const MAX_TARGETS: usize = 20;
/// Longer `d` tags do not fit into a request to a neighbor.
pub const MAX_IDENTIFIER_BYTES: usize = 255;
const NOTE: u16 = 1;
const COMMENT: u16 = 1_111;
const REPORT: u16 = 1_984;

/// A part of an event's context.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Want {
    /// The event itself.
    Event(Reference),
    /// The events that answer it.
    Answers(Reference),
}

impl Want {
    /// The whole context of an event.
    pub fn all_of(event: &Event) -> Vec<Self> {
        if !has_context(event.kind) {
            return Vec::new();
        }
        let earlier = profile(event.pubkey).into_iter().chain(answered(event)).chain(quoted(event));
        let mut wants = Vec::from_iter(earlier.map(Self::Event));
        // Reactions, reposts, reports and zap receipts get no answers.
        let is_final = ANSWER_KINDS.contains(&event.kind) && !REPLY_KINDS.contains(&event.kind);
        if !is_final {
            wants.extend(names(event).map(Self::Answers));
        }
        wants
    }

    /// The wants that this event satisfies: those for itself, and those for the answers to its targets.
    pub fn met_by(event: &Event) -> impl Iterator<Item = Self> + use<> {
        names(event).map(Self::Event).chain(answered(event).into_iter().map(Self::Answers))
    }

    /// Like [`Self::met_by`], and a version also counts as an answer to its address, because a stream's filter may no
    /// longer match it. Not for neighbors, which count an event that they have not asked for as a violation.
    pub fn met_at_relay(event: &Event) -> impl Iterator<Item = Self> + use<> {
        let own_address = names(event).filter(|name| matches!(name, Reference::Address(_)));
        Self::met_by(event).chain(own_address.map(Self::Answers))
    }

    pub const fn reference(&self) -> &Reference {
        let (Self::Event(reference) | Self::Answers(reference)) = self;
        reference
    }

    /// A hash, for large sets in memory.
    pub fn key(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// Whether events of this kind are posts. Lists and deletion requests name other events without answering them.
pub const fn has_context(kind: u16) -> bool {
    !kinds::is_list_or_profile(kind)
        && !kinds::is_confidential(kind)
        && !kinds::is_personal(kind)
        && !kinds::is_request(kind)
        && !matches!(kinds::class(kind), Class::Ephemeral)
}

/// The addresses of an author's profile and relay list.
pub fn profile(author: PublicKey) -> [Reference; 2] {
    PROFILE_KINDS
        .map(|kind| Reference::Address(Address { kind, author, identifier: String::new() }))
}

/// The id of an event, and its address if it has one.
pub fn names(event: &Event) -> impl Iterator<Item = Reference> + use<> {
    let kind = event.kind;
    let author = event.pubkey;
    let address = event.identifier().map(|name| Address { kind, author, identifier: name.into() });
    [Reference::Id(event.id)].into_iter().chain(address.map(Reference::Address).filter(is_valid))
}

/// The events that an event of the [`ANSWER_KINDS`] answers.
pub fn answered(event: &Event) -> BTreeSet<Reference> {
    if ANSWER_KINDS.contains(&event.kind) { tagged_targets(event) } else { BTreeSet::new() }
}

/// The events that an answer of any kind names. Above [`MAX_TARGETS`] tags, keeps those marked `root` or `reply`
/// (NIP-10), and the first and last of the others.
pub fn tagged_targets(event: &Event) -> BTreeSet<Reference> {
    let mut tags = Vec::new();
    for tag in &event.tags {
        let [name, value, ..] = tag.as_slice() else { continue };
        let marker = tag.get(3).map(String::as_str);
        let is_quote = event.kind == NOTE && marker == Some("mention");
        if matches!(name.as_str(), "e" | "E" | "a" | "A") && !is_quote {
            let is_unmarked = !matches!(marker, Some("root" | "reply"));
            tags.push((is_unmarked, value));
        }
    }
    if tags.len() > MAX_TARGETS {
        // Moves the marked tags to the front, and drops the middle.
        tags.sort_by_key(|(is_unmarked, _)| *is_unmarked);
        tags.drain(MAX_TARGETS / 2..tags.len() - MAX_TARGETS / 2);
    }
    tags.into_iter().filter_map(|(_, value)| Reference::from_text(value)).filter(is_valid).collect()
}

/// The person that a report is about, if it names no event (NIP-56).
pub fn reported_author(event: &Event) -> Option<PublicKey> {
    if event.kind != REPORT || !answered(event).is_empty() {
        return None;
    }
    event.tag_values("p").find_map(PublicKey::parse)
}

/// The events that an event names in tags, or in its text as `note1…`, `nevent1…` or `naddr1…`. Hexadecimal words
/// are left out, because most are hashes of files.
fn quoted(event: &Event) -> impl Iterator<Item = Reference> {
    let words = references::words(event).filter(|word| word.starts_with(['n', 'N']));
    let names = words.chain(references::tagged(event));
    names.filter_map(Reference::from_text).filter(is_valid).take(MAX_TARGETS)
}

/// The public entries of a list that name events (NIP-51), in its order.
pub fn listed(list: &Event) -> impl DoubleEndedIterator<Item = Reference> {
    references::tagged(list).filter_map(Reference::from_text).filter(is_valid)
}

pub(crate) fn is_valid(reference: &Reference) -> bool {
    let Reference::Address(at) = reference else { return true };
    match kinds::class(at.kind) {
        Class::Replaceable => at.identifier.is_empty(),
        Class::Addressable => at.identifier.len() <= MAX_IDENTIFIER_BYTES,
        Class::Regular | Class::Ephemeral => false,
    }
}

/// Filters for these parts. They may match further events, so check with [`Want::met_at_relay`].
pub fn filters(wants: &[Want]) -> Vec<Filter> {
    let mut ids = Vec::new();
    let mut with_identifier = Vec::new();
    let mut without_identifier = Vec::new();
    let mut answered_ids = Vec::new();
    let mut answered_addresses = Vec::new();
    for want in wants {
        match want {
            Want::Event(Reference::Id(id)) => ids.push(*id),
            Want::Event(Reference::Address(at)) if at.identifier.is_empty() => {
                without_identifier.push(at)
            }
            Want::Event(Reference::Address(at)) => with_identifier.push(at),
            Want::Answers(Reference::Id(id)) => answered_ids.push(id.to_string()),
            Want::Answers(Reference::Address(at)) => {
                answered_addresses.push(at.to_string());
                let versions = if at.identifier.is_empty() {
                    &mut without_identifier
                } else {
                    &mut with_identifier
                };
                versions.push(at);
            }
        }
    }
    let identifiers = sorted(with_identifier.iter().map(|at| at.identifier.clone()));
    let mut filters = vec![
        Filter { ids: Some(sorted(ids)), ..Filter::default() },
        Filter { tags: vec![(b'd', identifiers)], ..by_kind_and_author(&with_identifier) },
        // These events need not have a `d` tag.
        by_kind_and_author(&without_identifier),
    ];
    filters.extend(answers_by(b'e', answered_ids));
    filters.extend(answers_by(b'a', answered_addresses));
    filters.retain(|filter| !filter.matches_nothing());
    filters
}

fn by_kind_and_author(addresses: &[&Address]) -> Filter {
    Filter {
        kinds: Some(sorted(addresses.iter().map(|at| at.kind))),
        authors: Some(sorted(addresses.iter().map(|at| at.author))),
        ..Filter::default()
    }
}

/// Filters for the answers with such a tag. Comments name their root in upper case (NIP-22).
pub fn answers_by(letter: u8, values: Vec<String>) -> [Filter; 2] {
    let values = sorted(values);
    let filter = |letter, kinds: &[u16]| Filter {
        kinds: Some(kinds.into()),
        tags: vec![(letter, values.clone())],
        ..Filter::default()
    };
    [filter(letter, &ANSWER_KINDS), filter(letter.to_ascii_uppercase(), &[COMMENT])]
}

fn sorted<T: Ord>(values: impl IntoIterator<Item = T>) -> Vec<T> {
    Vec::from_iter(BTreeSet::from_iter(values))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EventId, nip19::tests::encode, test_events::Author};

    #[test]
    fn filters_and_wants_agree_on_the_context_of_an_article() {
        let (ann, bob) = (Author::new(1), Author::new(2));
        let (quoted, file) = (bob.sign(1, 1, &[], "quoted"), bob.sign(1, 1, &[], "a hash"));
        let text = format!("nostr:{} /{}.png", encode("nevent", &[(0, &quoted.id.0)]), file.id);
        let article = ann.sign(2, 30_023, &[&["d", "a:b"]], &text);
        let (id, address) = (article.id.to_string(), format!("30023:{}:a:b", ann.pubkey()));
        let wants = Want::all_of(&article);
        for (event, belongs) in [
            (ann.sign(1, 0, &[], ""), true),
            (ann.sign(1, 10_002, &[], ""), true),
            (quoted, true),
            (bob.sign(3, 7, &[&["e", &id]], ""), true),
            (bob.sign(3, 9_735, &[&["a", &address]], ""), true),
            (bob.sign(3, 1_111, &[&["A", &address]], ""), true),
            (bob.sign(3, 1_111, &[&["E", &id]], ""), true),
            (ann.sign(3, 30_023, &[&["d", "a:b"]], "a later version"), true),
            (ann.sign(3, 30_023, &[&["d", "other"]], ""), false),
            (file, false),
            (bob.sign(1, 0, &[], ""), false),
            (bob.sign(3, 10_003, &[&["e", &id]], ""), false),
            (bob.sign(3, 1, &[&["q", &id]], ""), false),
        ] {
            let is_met = Want::met_at_relay(&event).any(|want| wants.contains(&want));
            let matches = filters(&wants).iter().any(|filter| filter.matches(&event));
            assert_eq!((is_met, matches), (belongs, belongs), "{}", event.json());
        }
    }

    #[test]
    fn of_2000_tags_the_marked_first_and_last_ones_count() {
        let ids = Vec::from_iter((0..2_000).map(|n| format!("{n:064x}")));
        let mut tags = Vec::from_iter(ids.iter().map(|id| ["e", id, "", ""]));
        tags[1_000][3] = "root";
        let note = Author::new(1).sign(1, 1, &Vec::from_iter(tags.iter().map(|t| &t[..])), "");
        let expected = (0..9).chain([1_000]).chain(1_990..2_000);
        let expected = expected.map(|n| Reference::Id(EventId::parse(&ids[n]).unwrap()));
        assert_eq!(answered(&note), expected.collect());
        assert_eq!(Want::all_of(&note).len(), 2 + 2 * MAX_TARGETS + 1);
    }
}
