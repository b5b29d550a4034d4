//! Chooses how a part of the gateway gets its connection.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;

use super::{State, Unavailable};
use crate::relays::{Access, Purpose, RelayClientError, RemoteRelay, link::Link};

/// How long a stream keeps a connection for which another stream waits.
const STREAM_TURN: Duration = Duration::from_secs(60);
/// The same if a visit or a command waits.
const SHORT_TURN: Duration = Duration::from_secs(3);
/// Work that would have to take turns tries a further connection this often: other devices may have left.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_secs(900);

pub(super) enum Choice {
    Share(Arc<Link>),
    Open,
    /// Close this link, and open a new one.
    Replace(Arc<Link>),
    /// Choose again in a moment.
    Wait,
    Fail(Unavailable),
}

impl RemoteRelay {
    pub(super) fn choose(&self, access: &Access, purpose: Purpose) -> Choice {
        let max_connections = self.max_connections();
        let treatment = self.treatment(&access.identity());
        let mut state = self.connections.state.lock();
        state.drop_ended();
        state.used_at = Instant::now();
        let full_at = max_connections.filter(|max| state.links.len() >= *max);

        let may_share = |link: &&Arc<Link>| {
            let limits = treatment.lock().limits.with_announced(&link.announced);
            // A stream that reads needs a sole subscription itself.
            let has_spare_subscription = limits.subscriptions != Some(1)
                || link.purpose.is_visit()
                || link.usage.lock().accepted_filter.is_none();
            let is_needed = full_at.is_some() && !link.purpose.is_visit();
            access.may_share(&link.access)
                && match purpose {
                    Purpose::Delivery => true,
                    // A command ends its connection when it is done, which would cut the lookup short.
                    Purpose::Lookup => {
                        has_spare_subscription && (is_needed || link.purpose != Purpose::Command)
                    }
                    Purpose::Command => is_needed && has_spare_subscription,
                    Purpose::Stream => {
                        is_needed
                            && link.usage.lock().lasting_users() < limits.lasting_subscriptions()
                    }
                    Purpose::Context => false,
                }
        };
        if let Some(link) = state.links.iter().find(may_share) {
            return Choice::Share(link.clone());
        }

        if let Some(unavailable) = state.backoff_for(purpose) {
            return Choice::Fail(unavailable);
        }
        // Later visits can share the new connection.
        let is_needless = |link: &&Arc<Link>| {
            link.purpose.is_visit()
                && link.idle_for().is_some()
                && (full_at.is_some() || link.access.may_share(access))
        };
        if let Some(visit) = state.links.iter().find(is_needless) {
            return Choice::Replace(visit.clone());
        }
        match full_at {
            None => Choice::Open,
            Some(max) if purpose == Purpose::Context => Choice::Fail(Unavailable {
                error: RelayClientError::TakingTurns { max },
                retry_after: ROOM_CHECK_INTERVAL,
                failures: 0,
            }),
            Some(_) => state.take_turns(purpose),
        }
    }
}

impl State {
    fn backoff_for(&self, purpose: Purpose) -> Option<Unavailable> {
        let (error, until) = self.not_before.as_ref()?;
        let retry_after = until.saturating_duration_since(Instant::now());
        if retry_after.is_zero() || purpose == Purpose::Command {
            return None;
        }
        Some(Unavailable { error: error.clone(), retry_after, failures: self.backoff.failures() })
    }

    /// Finds the link that gives way. Context does so at once, because it can poll on its stream's connection.
    /// Commands and visits end by themselves, also on a link that they share.
    fn take_turns(&self, purpose: Purpose) -> Choice {
        if self.turned_away_at.is_none_or(|at| at.elapsed() >= ROOM_CHECK_INTERVAL) {
            return Choice::Open;
        }
        let turn = if purpose == Purpose::Stream { STREAM_TURN } else { SHORT_TURN };
        let mut links = self.links.iter().filter(|link| link.usage.lock().brief_users == 0);
        let context = links.clone().find(|link| link.purpose == Purpose::Context);
        let stream =
            links.find(|link| link.purpose == Purpose::Stream && link.opened_at.elapsed() >= turn);
        context.or(stream).map_or(Choice::Wait, |link| Choice::Replace(link.clone()))
    }
}
