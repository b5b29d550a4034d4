//! Reads contact lists and relay lists from the local store. Lists from relays go through the pipeline like
//! all events, so only those that were verified and accepted are read here.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    EventReader, PrivateTopics, Role, ScanItem, Scope, Seq, StoreError, Viewer,
};
use nostr_gateway_protocol::{Event, Filter, PublicKey, kinds};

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
    private: PrivateTopics,
    /// The log was read up to here.
    seq: Seq,
}

impl ListReader {
    /// Starts at the current head of the log.
    pub fn new(reader: Arc<dyn EventReader>, private: PrivateTopics) -> Self {
        let seq = *reader.head().borrow();
        Self { reader, private, seq }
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
            let filter = Filter {
                kinds: Some(vec![kind]),
                authors: Some(missing.iter().copied().collect()),
                limit: Some(authors.len() as u64 + 1),
                ..Filter::default()
            };
            // Includes lists in private topics, because they are the operator's own.
            let viewer = Arc::new(Viewer::new(Role::Program, BTreeSet::new(), &self.private));
            let mut scan = self.reader.scan(vec![filter], Scope::All, viewer);
            let given_up =
                || StoreError::Other("reading lists from the store was interrupted".to_owned());
            loop {
                match scan.next().await.ok_or_else(given_up)? {
                    ScanItem::Events(events) => {
                        for event in events.iter().filter_map(|json| Event::parse(json).ok()) {
                            missing.remove(&event.pubkey);
                            change = change.and(author_lists.take(&event));
                        }
                    }
                    ScanItem::End { .. } => break,
                    ScanItem::Failed(error) => return Err(error),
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
            let entries = match self.reader.recent_log_after(self.seq) {
                Some(entries) => entries,
                None => self.reader.log_after(self.seq, ENTRIES).await?,
            };
            let Some(last) = entries.last() else {
                self.seq = self.seq.max(head);
                break;
            };
            self.seq = last.seq;
            for event in entries.iter().map(|entry| &entry.event) {
                match event.kind {
                    // It may have deleted a list.
                    kinds::DELETION | kinds::VANISH
                        if author_lists.authors().contains(&event.pubkey) =>
                    {
                        again.insert(event.pubkey);
                    }
                    _ => change = change.and(author_lists.take(event)),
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
