//! Opens, closes and visits relays, with at most `max_relays` at a time.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::clock::unix_now;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::FollowActor;
use crate::{
    follow::{Trust, lookups::Surroundings, relay_address::RelayAddress, visits::Errand},
    receive::{
        UpstreamRelay, VisitError,
        relay_query::{QueryPart, RelayQuery},
    },
};

/// Visits in flight.
pub(super) const MAX_VISITS: usize = 10;

pub(super) struct Open {
    pub relay: Arc<UpstreamRelay>,
    demand: watch::Sender<RelayQuery>,
    token: CancellationToken,
}

/// A visit in flight.
pub(super) struct Visit {
    relay: Arc<UpstreamRelay>,
    token: CancellationToken,
}

pub(super) struct VisitEnd {
    address: RelayAddress,
    relay: Arc<UpstreamRelay>,
    result: Result<(), VisitError>,
}

impl FollowActor {
    fn stays_open(&self, relay: &RelayAddress) -> bool {
        self.is_always_open(relay)
            || self.plan.relays.contains_key(relay) && self.suspended.as_ref() != Some(relay)
    }

    fn is_always_open(&self, relay: &RelayAddress) -> bool {
        self.discovery.contains(relay) || self.asked.get(relay).is_some_and(|asked| asked.is_own())
    }

    /// Opens and closes relays, and updates their queries.
    pub(super) fn update_open_relays(&mut self) {
        let closing =
            Vec::from_iter(self.open.keys().filter(|relay| !self.stays_open(relay)).cloned());
        for relay in closing {
            let Some(open) = self.open.remove(&relay) else { continue };
            self.visits.closed(&relay, open.relay.status().is_complete(), unix_now());
            self.healths.closed(&relay);
            open.token.cancel();
            tracing::debug!(%relay, "relay no longer stays open");
        }
        let staying = self.asked.iter().filter(|(relay, _)| self.stays_open(relay));
        let demands =
            staying.map(|(relay, asked)| (relay.clone(), asked.demand(&self.start.config)));
        for (relay, demand) in Vec::from_iter(demands) {
            match self.open.get(&relay) {
                Some(open) => {
                    open.demand.send_if_modified(|now| {
                        let differs = *now != demand;
                        *now = demand;
                        differs
                    });
                }
                None => self.open_relay(relay, demand),
            }
        }
        for relay in Vec::from_iter(self.in_flight.keys().skip(self.max_visits()).cloned()) {
            self.cancel_visit(&relay);
        }
        self.follow.show_relays(self.open.values().map(|open| open.relay.clone()).collect());
    }

    fn trust(&self, relay: &RelayAddress) -> Trust {
        let is_own_choice = self.discovery.contains(relay) || self.fallback.contains(relay);
        if is_own_choice || self.start.rules.private { Trust::Operator } else { Trust::Stranger }
    }

    fn open_relay(&mut self, address: RelayAddress, demand: RelayQuery) {
        tracing::debug!(relay = %address, "relay stays open from now on");
        self.cancel_visit(&address);
        let (sender, receiver) = watch::channel(demand);
        let relay = (self.start.open)(&address.shared(), receiver, self.trust(&address), true);
        relay.look_up(self.visits.opened(&address));
        let token = self.start.tasks.token().child_token();
        self.start.tasks.spawn("upstream relay", relay.clone().run(token.clone()));
        self.open.insert(address, Open { relay, demand: sender, token });
    }

    /// Starts the visits that are due, as far as connections are free.
    pub(super) fn start_visits(&mut self) {
        if !self.has_plan || !self.unsaved.is_empty() || self.healths.is_offline() {
            return;
        }
        let last = if self.rounds.is_running() { Errand::Lookup } else { Errand::Deletions };
        let due = self.visits.due(last, unix_now());
        self.share_last_connection(!due.is_empty() || !self.in_flight.is_empty());
        let room = self.max_visits();
        for (relay, errand) in due {
            if self.in_flight.len() >= room {
                break;
            }
            let of_host =
                self.in_flight.keys().filter(|other| other.host() == relay.host()).count();
            if of_host < self.limits.per_host && !self.open.contains_key(&relay) {
                self.start_visit(relay, errand);
            }
        }
    }

    /// One may always run, even if the owners' relays take all connections.
    fn max_visits(&self) -> usize {
        self.free_connections().clamp(1, MAX_VISITS)
    }

    fn cancel_visit(&mut self, relay: &RelayAddress) {
        if let Some(visit) = self.in_flight.remove(relay) {
            visit.token.cancel();
            self.visits.cancel(relay);
            self.follow.count_visit(&visit.relay);
        }
    }

    /// A relay that is away is not connected.
    fn free_connections(&self) -> usize {
        let counted = self
            .open
            .iter()
            .filter(|(relay, open)| !self.discovery.contains(*relay) && !open.relay.is_away());
        self.limits.relays.saturating_sub(counted.count())
    }

    /// If no connection is free, closes the relay with the fewest authors while visits need one.
    fn share_last_connection(&mut self, has_visits: bool) {
        let suspended = if !has_visits {
            None
        } else if self.suspended.is_some() || self.free_connections() > 0 {
            return;
        } else {
            let is_connected = |relay: &RelayAddress| {
                self.open.get(relay).is_some_and(|open| !open.relay.is_away())
            };
            let relays = self.plan.relays.iter();
            let relays =
                relays.filter(|(relay, _)| is_connected(relay) && !self.is_always_open(relay));
            let smallest =
                relays.min_by_key(|(_, planned)| planned.homes.len() + planned.stand_ins.len());
            smallest.map(|(relay, _)| relay.clone())
        };
        if self.suspended != suspended {
            self.suspended = suspended;
            self.update_open_relays();
        }
    }

    fn start_visit(&mut self, address: RelayAddress, errand: Errand) {
        tracing::debug!(relay = %address, ?errand, "visit started");
        let config = &self.start.config;
        let all = self.asked.get(&address).map(|asked| asked.demand(config)).unwrap_or_default();
        let mut demand =
            RelayQuery { events_per_s: config.rates.down_events_per_s, ..RelayQuery::default() };
        match errand {
            Errand::Notes | Errand::Deletions => demand.wanted = all.wanted,
            Errand::Answers => {
                let notes = all.wanted.into_iter().filter(QueryPart::has_posts);
                demand.answered = notes.chain(all.answered).collect();
            }
            Errand::Lookup => {}
        }
        let (_, demand) = watch::channel(demand);
        let has_context = matches!(errand, Errand::Lookup | Errand::Answers);
        let relay = (self.start.open)(&address.shared(), demand, self.trust(&address), has_context);
        relay.look_up(self.visits.start(&address, errand));
        let token = self.start.tasks.token().child_token();
        self.in_flight
            .insert(address.clone(), Visit { relay: relay.clone(), token: token.clone() });
        let ends = self.visit_ends.0.clone();
        self.start.tasks.spawn("upstream visit", async move {
            let visiting = async {
                let result = Box::pin(relay.visit().instrument(relay.span())).await;
                // Fails if the stream has stopped.
                let _ = ends.send(VisitEnd { address, relay, result }).await;
            };
            token.run_until_cancelled(visiting).await;
        });
    }

    pub(super) fn finish_visit(&mut self, VisitEnd { address, relay, result }: VisitEnd) {
        // Otherwise the relay was opened in between.
        if self.in_flight.get(&address).is_some_and(|visit| Arc::ptr_eq(&visit.relay, &relay)) {
            self.in_flight.remove(&address);
            if let Err(error) = &result {
                tracing::debug!(stream = self.stream(), url = address.as_str(), %error, "visit failed");
            }
            self.follow.count_visit(&relay);
            self.visits.finish(&address, &result, unix_now());
        }
    }

    /// Requests the named events whose next attempt is due.
    pub(super) async fn look_up(&mut self) {
        if !self.lookups.as_mut().is_some_and(|lookups| lookups.is_due()) {
            return;
        }
        let input = self.assignment_input();
        let common = input.owner_relays().into_iter().chain(input.most_used()).collect();
        let around = Surroundings {
            followed: self.author_lists.authors(),
            asked: self.asked.keys().collect(),
            common,
        };
        let Some(lookups) = &mut self.lookups else { return };
        // The store logs why it fails.
        let wants = lookups.attempt(&self.start, &around).await.unwrap_or_default();

        let new_relays = wants.keys().filter(|relay| !self.asked.contains_key(*relay));
        self.unsaved.extend(self.suggested.add(new_relays));
        self.save_groups().await;

        for (relay, wants) in wants {
            match self.open.get(&relay) {
                Some(open) => open.relay.look_up(wants),
                None => self.visits.look_up(&relay, wants),
            }
        }
    }

    /// The authors with a live subscription at a relay where their posts can be expected.
    pub(super) fn live_authors(&self) -> BTreeSet<PublicKey> {
        let mut live = BTreeSet::new();
        for (address, open) in &self.open {
            let Some(asked) = self.asked.get(address) else { continue };
            if open.relay.serves() != Some(true) {
                continue;
            }
            for author in asked.live_authors(&self.start.config, &open.relay.polled()) {
                if !live.contains(&author) && self.may_post_at(&author, address) {
                    live.insert(author);
                }
            }
        }
        live
    }

    fn may_post_at(&self, author: &PublicKey, relay: &RelayAddress) -> bool {
        let list = self.author_lists.list(author);
        if list.relays().contains(relay) {
            return self.rounds.lagging.get(author).is_none_or(|lagging| !lagging.contains(relay));
        }
        // Copies of single notes reach any relay, so it counts only if their own have nothing.
        let has_posts = |relay: &RelayAddress| self.follow.latest_posts.at(relay, author).is_some();
        list.relays().is_empty() || has_posts(relay) && !list.relays().iter().any(has_posts)
    }
}
