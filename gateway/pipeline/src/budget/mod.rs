//! Budgets: what peers, caches and web pages may cost this gateway. `docs/reference/budgets.md` is the manual.
//!
//! Every stored event that is not kept is charged to an [`Account`], and the store evicts from the largest
//! accounts. What peers deliver of strangers is also metered, before it is verified. Nothing here does I/O.

mod account;
mod authors;
mod config;
mod cost;
mod meter;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU8, Ordering},
    },
};

use nostr_gateway_protocol::{Event, Prefix, PublicKey, Reason, TopicName, kinds, pow};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use account::{Account, Class, Pool};
pub use authors::{Authors, Follows, UsedLists};
pub use config::{BudgetConfig, BudgetLimits, TopicBudgetConfig};
pub use cost::{DISCARDED_ID_COST, cost};
pub use meter::Meter;

use crate::{
    Candidate, Origin, Outcome, Owners, PeerId, PrivateTopics, Target, Viewer,
    event::refusals::Cause, rights::owners::MAX_FRESH_AGE_S,
};

const OVER_BUDGET: &str = "over the budget for strangers (budget.strangers_bytes)";
const LOW_DISK: &str = "the disk is nearly full";
const TOO_OLD: &str = "older than the history that is kept of strangers (budget.history_days)";

/// How much a neighbor may have used, in multiples of what is left: for a new request by id, for any event,
/// and for a small one. The step to the second leaves room for the responses in flight.
const FETCH_WEIGHT: f64 = 3.2;
const LARGE_WEIGHT: f64 = 4.0;
const SMALL_WEIGHT: f64 = 6.0;
const MAX_SMALL_COST: u64 = 8_192;
/// Proof of work adds one to the weight for each four bits between these.
const MIN_WORK_BITS: u32 = 8;
const MAX_WORK_BITS: u32 = 32;
/// Neighbors in topics whose deliveries are counted. Beyond that, the half that delivered least is forgotten.
const MAX_COUNTED: usize = 4_096;

/// The senders that are refused because the disk is nearly full. Each level includes the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum DiskPressure {
    None,
    /// Peers in public topics, caches and web pages.
    Public,
    /// Peers in private topics.
    Private,
}

/// What a neighbor has delivered in a topic since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deliveries {
    pub events: u64,
    /// Size of their JSON.
    pub bytes: u64,
    /// Of these events.
    pub refused: u64,
    /// Of the refused ones.
    pub over_budget: u64,
}

/// The budgets of a gateway. Cheap to clone; all clones share one state. Unlimited until it is configured.
#[derive(Debug, Clone, Default)]
pub struct Budgets(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    owners: Owners,
    authors: Authors,
    limits: OnceLock<BudgetLimits>,
    /// By [`BudgetLimits::group`].
    meters: Mutex<HashMap<Option<TopicName>, Meter>>,
    deliveries: Mutex<HashMap<(TopicName, PeerId), Deliveries>>,
    /// The members of private topics that have delivered an event for which the disk had no room.
    unstored: Mutex<HashSet<(TopicName, PeerId)>>,
    pressure: AtomicU8,
}

/// An event of a peer, until its outcome is known.
pub(crate) struct Delivery {
    topic: TopicName,
    peer: PeerId,
    bytes: u64,
    is_public: bool,
    /// What the meter was charged in advance.
    prepaid: u64,
}

/// The decision about a candidate.
pub(crate) struct Admission {
    /// `None` for an event that is kept.
    pub account: Result<Option<Account>, (Cause, Reason)>,
    pub delivery: Option<Delivery>,
}

impl Budgets {
    /// Sets the limits, once.
    pub fn configure(&self, limits: BudgetLimits) {
        let _ = self.0.limits.set(limits);
    }

    pub fn limits(&self) -> &BudgetLimits {
        static UNLIMITED: BudgetLimits = BudgetLimits::UNLIMITED;
        self.0.limits.get().unwrap_or(&UNLIMITED)
    }

    pub fn owners(&self) -> &Owners {
        &self.0.owners
    }

    pub fn authors(&self) -> &Authors {
        &self.0.authors
    }

    /// The class that an event has at least, because of its author.
    pub fn class_of(&self, author: &PublicKey) -> Class {
        if self.0.owners.contains(author) {
            Class::Kept
        } else if self.0.authors.is_known(author) {
            Class::Known
        } else {
            Class::Stranger
        }
    }

    /// The account that an event of this author gets in place of a stranger's; `None` if it is kept.
    pub fn account_for(&self, author: &PublicKey, account: Account) -> Option<Account> {
        let is_published_here =
            matches!(account.pool, Pool::Remote | Pool::Clients | Pool::Messages);
        if is_published_here && self.authors().is_admitted(author) {
            return None;
        }
        account.for_class(self.class_of(author))
    }

    /// Whether a client that has authenticated with an admitted key sends a gift wrap.
    fn is_wrap_of_admitted(&self, Candidate { event, origin, .. }: &Candidate) -> bool {
        // What an outsider sends always counts in a budget.
        if origin.viewer().is_some_and(Viewer::is_outsider) {
            return false;
        }
        origin.wrap_senders(event).iter().any(|key| self.authors().is_admitted(key))
    }

    /// Returns the previous level.
    pub fn set_disk_pressure(&self, pressure: DiskPressure) -> DiskPressure {
        pressure_of(self.0.pressure.swap(pressure as u8, Ordering::Relaxed))
    }

    pub fn disk_pressure(&self) -> DiskPressure {
        pressure_of(self.0.pressure.load(Ordering::Relaxed))
    }

    /// Whether the disk has room for the events of peers in such a topic.
    pub fn has_disk_for_peers(&self, is_public: bool) -> bool {
        self.disk_pressure() < if is_public { DiskPressure::Public } else { DiskPressure::Private }
    }

    /// Whether events may be requested from this neighbor without knowing their authors.
    pub fn may_fetch(&self, topic: &TopicName, peer: PeerId, is_public: bool) -> bool {
        self.has_disk_for_peers(is_public)
            && (!is_public || self.take(topic, peer, 0, FETCH_WEIGHT))
    }

    /// Charges bytes other than events that a neighbor has sent in a public topic. Returns whether they fit.
    pub fn spend(&self, topic: &TopicName, peer: PeerId, bytes: usize) -> bool {
        self.take(topic, peer, bytes as u64, LARGE_WEIGHT)
    }

    /// The `created_at` from which on the events of strangers are wanted in a public topic. It moves once a day,
    /// so that gateways agree on it.
    pub fn history_since(&self, topic: &TopicName, now: u64) -> u64 {
        const DAY_S: u64 = 86_400;
        let days = self.limits().history_days(topic);
        days.map_or(0, |days| (now / DAY_S).saturating_sub(days) * DAY_S)
    }

    /// The used and the whole burst of the budget that this topic belongs to, or of the shared one; `None` if
    /// it is lifted.
    pub fn burst(&self, topic: Option<&TopicName>) -> Option<(u64, u64)> {
        self.meter(topic, |meter| (meter.used(Instant::now()), meter.burst()))
    }

    pub fn deliveries(&self) -> HashMap<(TopicName, PeerId), Deliveries> {
        self.0.deliveries.lock().clone()
    }

    /// Whether this member of a private topic has delivered an event that could not be stored, since the last call.
    pub fn take_unstored(&self, topic: &TopicName, peer: PeerId) -> bool {
        self.0.unstored.lock().remove(&(topic.clone(), peer))
    }

    /// Decides who pays for a candidate, and charges a stranger's event in advance.
    pub(crate) fn admit(&self, candidate: &Candidate, private: &PrivateTopics) -> Admission {
        let Candidate { event, origin, target } = candidate;
        let mut delivery = origin.peer().filter(|_| !target.is_decided()).map(|(topic, peer)| {
            let (bytes, is_public) = (event.json().len() as u64, !private.contains(topic));
            Delivery { topic: topic.clone(), peer, bytes, is_public, prepaid: 0 }
        });
        let class = self.class_of(&event.pubkey);
        let account = if self.is_wrap_of_admitted(candidate) {
            None
        } else {
            Account::of(candidate, private, self.owners(), unix_now)
                .and_then(|account| self.account_for(&event.pubkey, account))
        };
        let is_stopped = match (&delivery, &account) {
            _ if class == Class::Kept || event.class() == kinds::Class::Ephemeral => false,
            (Some(delivery), _) => !self.has_disk_for_peers(delivery.is_public),
            (None, Some(account)) => {
                account.pool == Pool::Clients && !self.has_disk_for_peers(true)
            }
            (None, None) => false,
        };
        let refusal = match (&mut delivery, &account) {
            _ if is_stopped => Some((Cause::Budget, Reason::new(Prefix::RateLimited, LOW_DISK))),
            (Some(delivery), Some(Account { pool: Pool::Strangers, .. })) if delivery.is_public => {
                self.prepay(event, target, delivery).err()
            }
            _ => None,
        };
        Admission { account: refusal.map_or(Ok(account), Err), delivery }
    }

    /// Decides who pays for a stream's copy. Requests count in no topic, because most of them enter none.
    pub(crate) fn admit_copy(
        &self,
        Candidate { event, target, .. }: &Candidate,
        private: &PrivateTopics,
    ) -> Admission {
        let topic = match target {
            Target::Topics(topics) if !kinds::is_request(event.kind) => {
                topics.iter().find(|topic| !private.contains(topic)).cloned()
            }
            _ => None,
        };
        let key = kinds::is_request(event.kind).into();
        let account = Account { pool: Pool::Strangers, topic, peer: None, key };
        let account = match self.account_for(&event.pubkey, account) {
            Some(_) if !self.has_disk_for_peers(true) && !kinds::is_request(event.kind) => {
                Err((Cause::Budget, Reason::new(Prefix::RateLimited, LOW_DISK)))
            }
            account => Ok(account),
        };
        Admission { account, delivery: None }
    }

    fn prepay(
        &self,
        event: &Event,
        target: &Target,
        delivery: &mut Delivery,
    ) -> Result<(), (Cause, Reason)> {
        let Delivery { topic, peer, .. } = delivery;
        if !matches!(target, Target::Found(_))
            && event.created_at < self.history_since(topic, unix_now())
        {
            return Err((Cause::Limit, Reason::restricted(TOO_OLD)));
        }
        let cost = cost(event);
        if !self.take(topic, *peer, cost, weight(event, cost)) {
            return Err((Cause::Budget, Reason::new(Prefix::RateLimited, OVER_BUDGET)));
        }
        delivery.prepaid = cost;
        Ok(())
    }

    /// Counts a delivery. An event that was not stored costs its download and a discarded id, whichever
    /// author it names.
    pub(crate) fn settle(&self, delivery: Delivery, outcome: &Outcome) {
        let Delivery { topic, peer, bytes, is_public, prepaid } = delivery;
        let is_refused = outcome.refusal().is_some() || *outcome == Outcome::Shadowed;
        let due = bytes + DISCARDED_ID_COST;
        if prepaid > 0 && !matches!(outcome, Outcome::Stored(_)) {
            self.meter(Some(&topic), |meter| {
                meter.refund(&topic, peer, prepaid.saturating_sub(due))
            });
        } else if prepaid == 0 && is_public && is_refused {
            // Charged even if it was over budget. Otherwise it would be fetched again and again.
            self.meter(Some(&topic), |meter| {
                meter.take_part(&topic, peer, due, LARGE_WEIGHT, Instant::now())
            });
        }

        if !is_public
            && !outcome.is_settled()
            && matches!(outcome, Outcome::Refused(Cause::Store | Cause::Budget, _))
        {
            self.0.unstored.lock().insert((topic.clone(), peer));
        }

        let mut all = self.0.deliveries.lock();
        if all.len() >= MAX_COUNTED {
            let mut sizes: Vec<u64> = all.values().map(|counted| counted.bytes).collect();
            let median = *sizes.select_nth_unstable(MAX_COUNTED / 2).1;
            all.retain(|_, counted| counted.bytes > median);
        }
        let counted = all.entry((topic, peer)).or_default();
        counted.events += 1;
        counted.bytes += bytes;
        counted.refused += u64::from(is_refused);
        counted.over_budget += u64::from(outcome.is_over_budget());
    }

    fn take(&self, topic: &TopicName, peer: PeerId, cost: u64, weight: f64) -> bool {
        let take = |meter: &mut Meter| meter.take(topic, peer, cost, weight, Instant::now());
        self.meter(Some(topic), take).unwrap_or(true)
    }

    fn meter<T>(&self, topic: Option<&TopicName>, with: impl FnOnce(&mut Meter) -> T) -> Option<T> {
        let group = self.limits().group(topic);
        let per_day = self.limits().max_bytes(Pool::Strangers, group)?;
        let mut meters = self.0.meters.lock();
        let new = || Meter::new(per_day, Instant::now());
        Some(with(meters.entry(group.cloned()).or_insert_with(new)))
    }
}

/// The weight with which [`Meter::take`] admits an event of this cost.
pub fn weight(event: &Event, cost: u64) -> f64 {
    // The id may be forged. Then the event is refused, and has used up the share of its neighbor.
    let work = pow::difficulty(&event.id).clamp(MIN_WORK_BITS, MAX_WORK_BITS) - MIN_WORK_BITS;
    let by_size = if cost <= MAX_SMALL_COST { SMALL_WEIGHT } else { LARGE_WEIGHT };
    by_size + f64::from(work) / 4.0
}

const fn pressure_of(level: u8) -> DiskPressure {
    match level {
        0 => DiskPressure::None,
        1 => DiskPressure::Public,
        _ => DiskPressure::Private,
    }
}

/// Whether a user of a local program has written this event. `is_shared` tells that it is not taken for a copy.
pub(crate) fn is_by_local_user(event: &Event, origin: &Origin, is_shared: bool, now: u64) -> bool {
    let is_own = |viewer: &crate::Viewer| {
        viewer.is_author(event) || is_shared && event.created_at.abs_diff(now) <= MAX_FRESH_AGE_S
    };
    event.kind != kinds::GIFT_WRAP
        && origin.viewer().is_some_and(|viewer| viewer.is_local_user() && is_own(viewer))
}
