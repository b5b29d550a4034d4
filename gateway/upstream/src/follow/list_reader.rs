//! Reads contact lists and relay lists from the local store. Lists from relays go through the pipeline like
//! all events, so only those that were verified and accepted are read here.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    Audience, EventReader, LocalReason, LogEntry, LogPage, Seq, StoreError,
};
use nostr_gateway_protocol::{PublicKey, kinds, nip19::Address, references::Reference};

use super::{
    author_lists::{AuthorLists, ListChange},
    lists::{FOLLOWS, RELAY_LIST},
};

/// Authors per query.
const AUTHORS_PER_SCAN: usize = 500;
/// Log entries per read.
const ENTRIES: usize = 512;

pub(super) struct ListReader {
    reader: Arc<dyn EventReader>,
    /// A stream may use lists in private topics, because they are the operator's own. A timeline does not.
    uses_private: bool,
    /// The log was read up to here.
    seq: Seq,
}

impl ListReader {
    /// Starts at the current head of the log.
    pub fn new(reader: Arc<dyn EventReader>, uses_private: bool) -> Self {
        let seq = *reader.head().borrow();
        Self { reader, uses_private, seq }
    }

    fn may_use(&self, audience: Audience) -> bool {
        self.uses_private
            || !audience.is_private() && audience != Audience::Local(LocalReason::Waiting)
    }

    /// Reads all lists that `author_lists` needs.
    ///
    /// # Errors
    /// When the store fails; lists that were read are used.
    pub async fn read_all(&self, author_lists: &mut AuthorLists) -> Result<ListChange, StoreError> {
        let roots = author_lists.roots().to_vec();
        let who = self.read(author_lists, FOLLOWS, &roots).await?;
        let authors: Vec<_> = author_lists.authors().iter().copied().collect();
        let whence = self.read(author_lists, RELAY_LIST, &authors).await?;
        Ok(who.and(whence))
    }

    /// Reads the relay lists of new authors.
    ///
    /// # Errors
    /// When the store fails; lists that were read are used.
    pub async fn read_missing(
        &self,
        author_lists: &mut AuthorLists,
    ) -> Result<ListChange, StoreError> {
        let authors: Vec<_> = author_lists.without_relays().copied().collect();
        self.read(author_lists, RELAY_LIST, &authors).await
    }

    /// Reads the lists of one kind of some authors. Removes lists that the store no longer has.
    async fn read(
        &self,
        author_lists: &mut AuthorLists,
        kind: u16,
        authors: &[PublicKey],
    ) -> Result<ListChange, StoreError> {
        let mut change = ListChange::Nothing;
        for authors in authors.chunks(AUTHORS_PER_SCAN) {
            let mut missing: BTreeSet<PublicKey> = authors.iter().copied().collect();
            let address = |author: &PublicKey| {
                Reference::Address(Address { kind, author: *author, identifier: String::new() })
            };
            let stored = self.reader.referenced(authors.iter().map(address).collect()).await?;
            for versions in stored.0.values() {
                if let Some(list) = versions.iter().find(|list| {
                    list.placement.is_from_relay || self.may_use(list.placement.audience)
                }) && let Some(event) = list.read(&*self.reader).await?
                {
                    missing.remove(&event.pubkey);
                    change = change.and(author_lists.take(&event));
                }
            }
            change = change.and(author_lists.forget(kind, missing));
        }
        Ok(change)
    }

    /// Waits until the log has grown.
    pub async fn grown(&self) {
        let mut head = self.reader.head();
        if head.wait_for(|head| *head > self.seq).await.is_err() {
            // The store is closing, and so is the stream.
            std::future::pending().await
        }
    }

    /// Reads new entries of the log.
    ///
    /// # Errors
    /// When the store fails; lists that were read are used.
    pub async fn read_new_entries(
        &mut self,
        author_lists: &mut AuthorLists,
    ) -> Result<ListChange, StoreError> {
        let mut change = ListChange::Nothing;
        let mut again = BTreeSet::new();
        loop {
            let head = *self.reader.head().borrow();
            let LogPage { entries, end } =
                LogPage::read(&*self.reader, self.seq, head, ENTRIES).await?;
            self.seq = end;
            if entries.is_empty() {
                break;
            }
            for LogEntry { event, reach, .. } in &entries {
                match event.kind {
                    // It may have deleted a list.
                    kinds::DELETION | kinds::VANISH
                        if author_lists.authors().contains(&event.pubkey) =>
                    {
                        again.insert(event.pubkey);
                    }
                    _ if self.may_use(reach.audience) => {
                        change = change.and(author_lists.take(event))
                    }
                    _ => {}
                }
            }
        }
        let again: Vec<_> = again.into_iter().collect();
        let roots: Vec<_> =
            again.iter().filter(|a| author_lists.roots().contains(a)).copied().collect();
        change = change.and(self.read(author_lists, FOLLOWS, &roots).await?);
        change = change.and(self.read(author_lists, RELAY_LIST, &again).await?);
        if change == ListChange::Authors {
            self.read_missing(author_lists).await?;
        }
        Ok(change)
    }
}
