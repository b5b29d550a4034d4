//! Remembers the relays to which other people's lists or notes have led. Only these are visited for deletions alone: a
//! relay that the user has named and then removed is not contacted again.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{SavedGroup, traits::store::follows::GroupPurpose};

use super::{author_lists::AuthorLists, relay_address::RelayAddress};

/// Each method that changes them returns the relays that must be saved.
#[derive(Default)]
pub(super) struct SuggestedRelays(BTreeSet<RelayAddress>);

impl SuggestedRelays {
    pub fn iter(&self) -> impl Iterator<Item = &RelayAddress> {
        self.0.iter()
    }

    pub fn add<'r>(
        &mut self,
        relays: impl IntoIterator<Item = &'r RelayAddress>,
    ) -> Vec<RelayAddress> {
        relays.into_iter().filter(|relay| self.0.insert((*relay).clone())).cloned().collect()
    }

    /// Adds the relays that followed people list, or that a follow list names for them, as far as they are asked. Removes
    /// those that the user names now.
    pub fn update(
        &mut self,
        lists: &AuthorLists,
        is_asked: impl Fn(&RelayAddress) -> bool,
        named: &BTreeSet<&RelayAddress>,
    ) -> Vec<RelayAddress> {
        let listed = lists.write_relays().chain(lists.read_relays()).flat_map(|(_, relays)| relays);
        let hints = lists.without_usable_relays().filter_map(|author| lists.hint(author));
        let added =
            self.add(listed.chain(hints).filter(|relay| is_asked(relay) && !named.contains(relay)));

        [added, self.retain(|relay| !named.contains(relay))].concat()
    }

    pub fn retain(&mut self, is_needed: impl Fn(&RelayAddress) -> bool) -> Vec<RelayAddress> {
        self.0.extract_if(.., |relay| !is_needed(relay)).collect()
    }

    /// Format for the store.
    pub fn saved(&self, relay: &RelayAddress) -> Option<SavedGroup> {
        self.0.contains(relay).then(|| SavedGroup {
            url: relay.shared(),
            purpose: GroupPurpose::Suggested,
            open: false,
            id: 0,
            authors: BTreeSet::new(),
        })
    }
}
