//! Waits for the relays in `discover` before an author counts as having no relay list. Such authors are requested
//! from many other relays, which costs filters and tells these relays who is followed.

use std::{collections::BTreeSet, time::Duration};

use nostr_gateway_protocol::PublicKey;
use tokio::time::Instant;

use super::FollowActor;
use crate::{follow::lists::RELAY_LIST, receive::relay_query::QueryPart};

/// A search waits no longer, because a rate limit can make it take hours.
const MAX_WAIT: Duration = Duration::from_secs(1_800);
/// The same for a relay that has worked and fails now, so that one lost connection does not end the search.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

pub(super) struct ListSearch {
    /// The start of the search that is running.
    started_at: Option<Instant>,
    /// Since when all relays that it waits for have been failing.
    failing_since: Option<Instant>,
    /// The authors who were followed when the last search ended.
    pub searched: BTreeSet<PublicKey>,
}

impl ListSearch {
    pub fn new() -> Self {
        Self { started_at: Some(Instant::now()), failing_since: None, searched: BTreeSet::new() }
    }

    pub const fn is_running(&self) -> bool {
        self.started_at.is_some()
    }

    /// Starts a search, unless one is running.
    pub fn begin(&mut self) {
        self.started_at.get_or_insert_with(Instant::now);
    }
}

impl FollowActor {
    /// Ends the search when each relay in `discover` has sent its lists, or has failed.
    pub(super) async fn check_list_search(&mut self) {
        let Some(started_at) = self.list_search.started_at else { return };
        // Unsaved groups have not been requested yet.
        if !self.has_plan || !self.unsaved.is_empty() {
            return;
        }
        if self.awaits_lists() && started_at.elapsed() < MAX_WAIT {
            return;
        }
        self.list_search.started_at = None;
        self.list_search.failing_since = None;
        // The last lists may be stored, but not read. If they name new authors, the search begins again.
        self.read_new_lists().await;
        if !self.list_search.is_running() {
            self.list_search.searched.clone_from(self.author_lists.authors());
            self.apply_plan().await;
        }
    }

    fn awaits_lists(&mut self) -> bool {
        if self.author_lists.without_relays().next().is_none() {
            return false;
        }
        let open = self.discovery.iter().filter_map(|relay| self.open.get(relay));
        let relays = open.map(|open| &open.relay);
        let unfinished = Vec::from_iter(relays.filter(|relay| relay.has_unfetched(is_for_lists)));
        if unfinished.iter().any(|relay| !relay.has_problem()) {
            self.list_search.failing_since = None;
            return true;
        }
        let failing_since = self.list_search.failing_since.get_or_insert_with(Instant::now);
        unfinished.iter().any(|relay| relay.has_fetched()) && failing_since.elapsed() < MAX_OUTAGE
    }
}

fn is_for_lists(query: &QueryPart) -> bool {
    query.filter.kinds.as_ref().is_some_and(|kinds| kinds.contains(&RELAY_LIST))
}
