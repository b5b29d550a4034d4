//! The trait and quota for store queries of plugins. `store/read/plugin_lookup.rs` implements it.

use std::time::Instant;

use nostr_gateway_protocol::{Event, EventId, Filter, PublicKey, TopicName};

use crate::{Placement, Role, StoreError};

/// The budget of a plugin's queries: rows and time.
#[derive(Debug)]
pub struct LookupBudget {
    max: u64,
    read: u64,
    until: Instant,
}

/// Rows between two clock reads.
const ROWS_PER_CLOCK_READ: u64 = 64;

impl LookupBudget {
    /// A budget of this many rows that ends at this time.
    pub fn new(max: u64, until: Instant) -> Self {
        Self { max, read: 0, until }
    }

    /// Charges for rows before they are read, or for an equivalent amount of other work.
    ///
    /// # Errors
    /// When the budget is used up.
    pub fn spend(&mut self, rows: u64) -> Result<(), LookupError> {
        let before = self.read;
        self.read = self.read.saturating_add(rows);
        if self.read > self.max {
            self.read = self.max;
            return Err(LookupError::Cost);
        }
        let check_clock =
            before == 0 || before / ROWS_PER_CLOCK_READ != self.read / ROWS_PER_CLOCK_READ;
        if check_clock && Instant::now() >= self.until {
            return Err(LookupError::Cost);
        }
        Ok(())
    }

    /// The number of rows charged so far.
    pub fn read(&self) -> u64 {
        self.read
    }
}

/// Why a query has no result.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("the query exceeds its budget")]
    Cost,
    #[error(transparent)]
    Store(#[from] StoreError),
}

#[cfg(feature = "rusqlite")]
impl From<rusqlite::Error> for LookupError {
    fn from(error: rusqlite::Error) -> Self {
        Self::Store(error.into())
    }
}

/// What is stored of an author.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AuthorStats {
    /// Number of events, up to the requested maximum.
    pub events: u32,
    /// Kind 0 is stored.
    pub profile: bool,
    /// Kind 3 is stored.
    pub follows: bool,
}

/// Queries that run on the calling thread, a pipeline worker. They never wait for the writer. Counts cover all
/// stored events, as `wit/` promises; events and their tags only those that every client may read.
pub trait Lookup: Send + Sync + 'static {
    /// When the first event of an author was stored, in Unix seconds; 0 if that was before database format 15.
    fn first_seen(
        &self,
        author: &PublicKey,
        cost: &mut LookupBudget,
    ) -> Result<Option<u64>, LookupError> {
        let _ = (author, cost);
        Ok(None)
    }

    /// A public event. For others, a verdict would tell the sender that they are stored.
    fn event(&self, id: &EventId, cost: &mut LookupBudget) -> Result<Option<Event>, LookupError> {
        let _ = (id, cost);
        Ok(None)
    }

    /// The newest matching events that a client with this role may read, hidden ones included.
    fn find_events(
        &self,
        filter: &Filter,
        topic: Option<&TopicName>,
        role: Role,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<(Event, Placement)>, LookupError> {
        let _ = (filter, topic, role, max, cost);
        Ok(Vec::new())
    }

    /// Summarizes what is stored of an author; counting stops at `max` events.
    ///
    /// # Errors
    /// When the budget is used up, or the store fails.
    fn author(
        &self,
        author: &PublicKey,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<AuthorStats, LookupError>;

    /// Counts events of these authors and kinds that are not older than `since`; an empty list means all.
    /// Counting stops at `max`.
    ///
    /// # Errors
    /// When the budget is used up, or the store fails.
    fn count_matching(
        &self,
        authors: &[PublicKey],
        kinds: &[u16],
        since: u64,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<u32, LookupError>;

    /// The authors in the newest follow list (NIP-02) of an author, each once, in order.
    ///
    /// # Errors
    /// When the budget is used up, or the store fails.
    fn follows(
        &self,
        author: &PublicKey,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<PublicKey>, LookupError>;

    /// Whether that list contains `followee`.
    ///
    /// # Errors
    /// When the budget is used up, or the store fails.
    fn is_followed(
        &self,
        author: &PublicKey,
        followee: &PublicKey,
        cost: &mut LookupBudget,
    ) -> Result<bool, LookupError>;

    /// The tags of the newest event of this author and replaceable kind, in order.
    ///
    /// # Errors
    /// When the budget is used up, or the store fails.
    fn newest_tags(
        &self,
        author: &PublicKey,
        kind: u16,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<Vec<String>>, LookupError>;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn rows_and_time_are_limited() {
        let later = Instant::now() + Duration::from_secs(60);
        let mut cost = LookupBudget::new(100, later);
        assert!((0..100).all(|_| cost.spend(1).is_ok()));
        assert!(matches!(cost.spend(1), Err(LookupError::Cost)));
        assert!(LookupBudget::new(100, later).spend(101).is_err());
        assert!(LookupBudget::new(100, Instant::now()).spend(1).is_err(), "there is no time left");
    }
}
