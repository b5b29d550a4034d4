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
/// Events that one event answers, and as many that it quotes.
const MAX_TARGETS: usize = 20;
/// Longer `d` tags do not fit into a request to a neighbor.
pub const MAX_IDENTIFIER_BYTES: usize = 255;
const REPORT: u16 = 1_984;

/// A part of an event's context.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Want {
    Event(Reference),
    Answers(Reference),
}

impl Want {
    /// The whole context of an event.
    pub fn all_of(event: &Event) -> Vec<Self> {
        if !has_context(event.kind) {
            return Vec::new();
        }
        let earlier = profile(event.pubkey).into_iter().chain(answered(event)).chain(quoted(event));
        // Reactions, reposts, reports and zap receipts get no answers.
        let is_final = ANSWER_KINDS.contains(&event.kind) && !REPLY_KINDS.contains(&event.kind);
        let answers = names(event).filter(|_| !is_final).map(Self::Answers);
        earlier.map(Self::Event).chain(answers).collect()
    }

    /// The parts that this event belongs to.
    pub fn met_by(event: &Event) -> impl Iterator<Item = Self> + use<> {
        names(event).map(Self::Event).chain(answered(event).into_iter().map(Self::Answers))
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

/// Whether events of this kind are posts. Lists and requests name other events without answering them.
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
    let (kind, author) = (event.kind, event.pubkey);
    let address = event.identifier().map(|name| Address { kind, author, identifier: name.into() });
    [Reference::Id(event.id)].into_iter().chain(address.map(Reference::Address).filter(is_valid))
}

/// The events that an event of the [`ANSWER_KINDS`] answers.
pub fn answered(event: &Event) -> BTreeSet<Reference> {
    if ANSWER_KINDS.contains(&event.kind) { tagged_targets(event) } else { BTreeSet::new() }
}

/// The events that an answer of any kind names. Of too many, the marked, first and last ones count (NIP-10).
pub fn tagged_targets(event: &Event) -> BTreeSet<Reference> {
    let mut tags = Vec::new();
    for tag in &event.tags {
        let marker = tag.get(3).map(String::as_str);
        if let [name, value, ..] = tag.as_slice()
            && matches!(name.as_str(), "e" | "E" | "a" | "A")
            && (marker != Some("mention") || event.kind != 1)
        {
            tags.push((!matches!(marker, Some("root" | "reply")), value));
        }
    }
    if tags.len() > MAX_TARGETS {
        tags.sort_by_key(|(is_unmarked, _)| *is_unmarked);
        tags.drain(MAX_TARGETS / 2..tags.len() - MAX_TARGETS / 2);
    }
    tags.into_iter().filter_map(|(_, value)| Reference::from_text(value)).filter(is_valid).collect()
}

/// The person that a report is about, if it names no event (NIP-56).
pub fn reported_author(event: &Event) -> Option<PublicKey> {
    let is_about_person = event.kind == REPORT && answered(event).is_empty();
    is_about_person.then(|| event.tag_values("p").find_map(PublicKey::parse)).flatten()
}

/// The events that an event names in other ways. Hexadecimal words are left out: most are hashes of files.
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

/// Filters for these parts. They may match further events, so check with [`Want::met_by`].
pub fn filters(wants: &[Want]) -> Vec<Filter> {
    let (mut ids, mut addresses, mut targets) = (vec![], [vec![], vec![]], [vec![], vec![]]);
    for want in wants {
        match want {
            Want::Event(Reference::Id(id)) => ids.push(*id),
            Want::Event(Reference::Address(at)) => {
                addresses[usize::from(at.identifier.is_empty())].push(at);
            }
            Want::Answers(Reference::Id(id)) => targets[0].push(id.to_string()),
            Want::Answers(Reference::Address(at)) => targets[1].push(at.to_string()),
        }
    }
    let mut filters = vec![Filter { ids: Some(sorted(ids)), ..Filter::default() }];
    for addresses in addresses {
        let names = sorted(addresses.iter().map(|at| at.identifier.clone()));
        filters.push(Filter {
            kinds: Some(sorted(addresses.iter().map(|at| at.kind))),
            authors: Some(sorted(addresses.iter().map(|at| at.author))),
            tags: Vec::from_iter((names != [""]).then_some((b'd', names))),
            ..Filter::default()
        });
    }
    filters
        .extend([b'e', b'a'].into_iter().zip(targets).flat_map(|(tag, all)| answers_by(tag, all)));
    filters.retain(|filter| !filter.matches_nothing());
    filters
}

/// Filters for the answers with such a tag. Comments name their root in upper case (NIP-22).
pub fn answers_by(letter: u8, values: Vec<String>) -> [Filter; 2] {
    let values = sorted(values);
    [(letter, &ANSWER_KINDS[..]), (letter.to_ascii_uppercase(), &[1_111])].map(|(letter, kinds)| {
        Filter {
            kinds: Some(kinds.into()),
            tags: vec![(letter, values.clone())],
            ..Filter::default()
        }
    })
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
            (file, false),
            (bob.sign(1, 0, &[], ""), false),
            (bob.sign(3, 10_003, &[&["e", &id]], ""), false),
            (bob.sign(3, 1, &[&["q", &id]], ""), false),
        ] {
            let is_met = Want::met_by(&event).any(|want| wants.contains(&want));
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
