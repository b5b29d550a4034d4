//! Treats the lists of a filter alike, to cut filters into narrower ones.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
};

use nostr_gateway_protocol::{Event, Filter};

/// One list of a filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::relays) enum List {
    Kinds,
    Ids,
    Authors,
    /// By its position among the tags.
    Tag(usize),
}

impl List {
    /// The lists of this filter that have values.
    pub fn all_of(filter: &Filter) -> Vec<Self> {
        let tags = (0..filter.tags.len()).map(Self::Tag);
        let lists = [Self::Kinds, Self::Ids, Self::Authors].into_iter().chain(tags);
        lists.filter(|list| list.len(filter) > 0).collect()
    }

    pub fn len(self, filter: &Filter) -> usize {
        match self {
            Self::Kinds => filter.kinds.as_ref().map_or(0, Vec::len),
            Self::Ids => filter.ids.as_ref().map_or(0, Vec::len),
            Self::Authors => filter.authors.as_ref().map_or(0, Vec::len),
            Self::Tag(tag) => filter.tags[tag].1.len(),
        }
    }

    /// A copy of the filter with only those values of this list whose position passes the test.
    pub fn retained(self, filter: &Filter, keeps: impl Fn(usize) -> bool) -> Filter {
        fn retain<T>(values: Option<&mut Vec<T>>, keeps: impl Fn(usize) -> bool) {
            let mut positions = 0..;
            if let Some(values) = values {
                values.retain(|_| positions.next().is_some_and(&keeps));
            }
        }
        let mut filter = filter.clone();
        match self {
            Self::Kinds => retain(filter.kinds.as_mut(), keeps),
            Self::Ids => retain(filter.ids.as_mut(), keeps),
            Self::Authors => retain(filter.authors.as_mut(), keeps),
            Self::Tag(tag) => retain(Some(&mut filter.tags[tag].1), keeps),
        }
        filter
    }

    pub fn slice(self, filter: &Filter, range: Range<usize>) -> Filter {
        self.retained(filter, |at| range.contains(&at))
    }

    /// Removes this condition from the filter.
    pub fn remove(self, filter: &mut Filter) {
        match self {
            Self::Kinds => filter.kinds = None,
            Self::Ids => filter.ids = None,
            Self::Authors => filter.authors = None,
            Self::Tag(tag) => drop(filter.tags.remove(tag)),
        }
    }

    /// Cuts this list to `len` values, one of which is the event's, if that has such a tag.
    pub fn include(self, filter: &mut Filter, event: &Event, len: usize) {
        fn include<T: Ord>(values: Option<&mut Vec<T>>, value: Option<T>, len: usize) {
            if let (Some(values), Some(value)) = (values, value) {
                values.retain(|other| *other != value);
                values.truncate(len - 1);
                values.push(value);
                values.sort_unstable();
            }
        }
        match self {
            Self::Kinds => include(filter.kinds.as_mut(), Some(event.kind), len),
            Self::Ids => include(filter.ids.as_mut(), Some(event.id), len),
            Self::Authors => include(filter.authors.as_mut(), Some(event.pubkey), len),
            Self::Tag(tag) => {
                let (letter, values) = &mut filter.tags[tag];
                let name = char::from(*letter).to_string();
                include(Some(values), event.tag_values(&name).next().map(str::to_owned), len);
            }
        }
    }

    /// Cuts this list into as few parts of about equal length as have at most `max` values each.
    pub fn chunks(self, filter: &Filter, max: usize) -> Vec<Filter> {
        let len = self.len(filter);
        let count = len.div_ceil(max.max(1));
        (0..count).map(|n| self.slice(filter, n * len / count..(n + 1) * len / count)).collect()
    }

    /// Identifies a value, together with the lists beside it: a relay may refuse a kind only without authors.
    pub fn value_key(self, filter: &Filter, at: usize) -> u64 {
        let mut hasher = DefaultHasher::new();
        [Self::Kinds, Self::Ids, Self::Authors].map(|list| list.len(filter) > 0).hash(&mut hasher);
        filter.tags.iter().for_each(|(letter, _)| letter.hash(&mut hasher));
        match self {
            Self::Kinds => ("kind", filter.kinds.as_ref().map(|all| all[at])).hash(&mut hasher),
            Self::Ids => ("id", filter.ids.as_ref().map(|all| all[at])).hash(&mut hasher),
            Self::Authors => ("key", filter.authors.as_ref().map(|all| all[at])).hash(&mut hasher),
            Self::Tag(tag) => (tag, &filter.tags[tag].1[at]).hash(&mut hasher),
        }
        hasher.finish()
    }

    /// The length of a value of a tag, in bytes; 0 in other lists, whose values have a fixed length.
    pub fn value_bytes(self, filter: &Filter, at: usize) -> usize {
        match self {
            Self::Tag(tag) => filter.tags[tag].1[at].len(),
            Self::Kinds | Self::Ids | Self::Authors => 0,
        }
    }
}

/// The length of a filter in a message, in bytes. Bounds and limit do not count, so that all pages of a filter
/// are cut alike.
pub(in crate::relays) fn length(filter: &Filter) -> usize {
    let bare = Filter { since: None, until: None, limit: None, ..filter.clone() };
    serde_json::to_string(&bare).map_or(usize::MAX, |text| text.len())
}
