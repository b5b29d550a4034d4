//! Requests that stored events are evaluated again, within the host's limits.

use std::collections::BTreeSet;

use nostr_gateway_plugin::{hiding, log, lookup::Filter, mutes::MuteList, references::REPOSTS};

/// The host's limits for one call and for one filter.
const MAX_REQUESTS: usize = 64;
const MAX_VALUES: usize = 1_000 - REPOSTS.len();

/// The stored events whose verdict may have changed.
#[derive(Default)]
pub struct Targets {
    /// All that this plugin hides.
    pub hidden: bool,
    pub ids: BTreeSet<String>,
    pub authors: BTreeSet<String>,
    /// The replies to these events.
    pub threads: BTreeSet<String>,
    pub hashtags: BTreeSet<String>,
    /// All events in these topics.
    pub topics: BTreeSet<String>,
}

impl Targets {
    /// Adds what an index can find: all but the words.
    pub fn add_list(&mut self, list: &MuteList) {
        self.authors.extend(list.authors.keys().cloned());
        self.ids.extend(list.threads.keys().cloned());
        self.threads.extend(list.threads.keys().cloned());
        self.hashtags.extend(list.hashtags.keys().cloned());
    }

    pub fn reevaluate(self) {
        let all = Filter::default;
        let tagged = |name: &str, mut values: Vec<String>| {
            values.insert(0, name.to_owned());
            Filter { tags: vec![values], ..all() }
        };
        let mut filters = Vec::new();
        filters.extend(chunks(&self.ids).map(|ids| Filter { ids, ..all() }));
        filters.extend(chunks(&self.authors).map(|authors| Filter { authors, ..all() }));
        filters.extend(chunks(&self.threads).map(|ids| tagged("e", ids)));
        filters.extend(chunks(&self.threads).map(|ids| tagged("E", ids)));
        filters.extend(chunks(&self.hashtags).map(|hashtags| tagged("t", hashtags)));
        let reposts = |filter: Filter| Filter { kinds: REPOSTS.to_vec(), ..filter };
        if self.threads.is_empty() && self.hashtags.is_empty() {
            filters.extend(chunks(&self.ids).map(|ids| reposts(tagged("e", ids))));
            filters.extend(chunks(&self.authors).map(|keys| reposts(tagged("p", keys))));
        } else {
            // No index has the tags inside a repost.
            filters.push(reposts(all()));
        }
        filters.extend(self.topics.into_iter().map(|name| Filter { topic: Some(name), ..all() }));
        if filters.len() >= MAX_REQUESTS {
            filters = vec![all()];
        }
        let hidden = self.hidden.then(|| hiding::reevaluate_hidden(&all()));
        let results = hidden.into_iter().chain(filters.iter().map(hiding::reevaluate));
        for error in results.filter_map(Result::err) {
            log::warn(&format!("stored events are not evaluated again: {error:?}"));
        }
    }
}

fn chunks(values: &BTreeSet<String>) -> impl Iterator<Item = Vec<String>> {
    let mut values = values.iter().cloned();
    let chunks = std::iter::repeat_with(move || Vec::from_iter(values.by_ref().take(MAX_VALUES)));
    chunks.take_while(|chunk| !chunk.is_empty())
}
