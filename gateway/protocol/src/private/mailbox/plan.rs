//! Derives from the cards and the roster which pairs there are, which relays are read, and which boxes are written
//! or blanked.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Card, Mailbox,
    backoff::Backoff,
    has_passed,
    incoming::Incoming,
    keys::{BoxKeys, Identity, LIFETIME_S},
    outgoing::Outgoing,
    relay_box::RelayBox,
    saved::{BoxAddress, UsedBox},
};
use crate::{PublicKey, private::MemberId};

/// Beyond this, the oldest boxes that are no longer needed are left to expire.
const MAX_USED_BOXES: usize = 256;

/// The mail with one other member.
pub(super) struct Pair {
    pub key: PublicKey,
    /// The member's relays.
    pub relays: Vec<String>,
    pub inbound_keys: BoxKeys,
    pub incoming: Incoming,
    /// A letter that this gateway wrote in a state that it has lost.
    pub rescued: Incoming,
    pub outgoing: Outgoing,
    /// In this run, the member was met, or its head was at one of this gateway's relays.
    pub is_heard: bool,
}

impl Pair {
    fn new(identity: &Identity, card: &Card) -> Option<Self> {
        Some(Self {
            key: card.key,
            relays: Vec::new(),
            inbound_keys: identity.box_keys(card.key, card.member, identity.member())?,
            incoming: Incoming::default(),
            rescued: Incoming::default(),
            outgoing: Outgoing::default(),
            is_heard: false,
        })
    }

    /// The member's letter and the rescued one, each with whether it is the latter.
    pub fn letters(&self) -> [(&Incoming, bool); 2] {
        [(&self.rescued, true), (&self.incoming, false)]
    }

    pub fn letter_mut(&mut self, is_rescued: bool) -> &mut Incoming {
        if is_rescued { &mut self.rescued } else { &mut self.incoming }
    }

    /// Whether something in a head has not taken effect yet.
    pub fn has_unapplied_head(&self) -> bool {
        self.incoming.is_unapplied() || self.rescued.is_unapplied()
    }

    pub fn address(&self, member: MemberId, relay: &str, is_outbound: bool) -> BoxAddress {
        BoxAddress { relay: relay.to_owned(), member, key: self.key, is_outbound }
    }

    /// The boxes to which this gateway writes.
    pub fn outbound_addresses(&self, member: MemberId) -> impl Iterator<Item = BoxAddress> {
        self.relays.iter().map(move |relay| self.address(member, relay, true))
    }
}

/// A relay at which the heads of other members are read.
#[derive(Default)]
pub(super) struct OwnRelay {
    /// When all heads there were last known.
    pub read_at: Option<u64>,
    /// When they are requested again in any case, because an answer may be stale and a subscription dead.
    pub check_at: Option<u64>,
    /// Since when a request to it has no answer.
    pub asked_at: Option<u64>,
    pub backoff: Backoff,
    /// It is not on the present card, so nothing waits for it.
    pub is_former: bool,
}

impl Mailbox {
    /// Must follow each change of the cards, the members or the relays.
    pub(super) fn plan(&mut self, now: u64) {
        self.saved.cards.prune(self.me, &self.situation.epochs);
        self.plan_pairs();
        self.plan_own_relays();
        self.plan_boxes(now);
    }

    pub(super) fn cards_of_partners(&self) -> Vec<Card> {
        if !self.is_active() && !self.is_closing {
            return Vec::new();
        }
        let active = self.saved.cards.active(&self.situation.epochs);
        active.into_iter().filter(|card| card.member != self.me).cloned().collect()
    }

    fn plan_pairs(&mut self) {
        let mut cards = self.cards_of_partners();
        cards.retain(|card| !self.situation.banned.contains(&card.member));
        self.pairs.retain(|member, pair| {
            cards.iter().any(|card| card.member == *member && card.key == pair.key)
        });
        for card in cards {
            if !self.pairs.contains_key(&card.member) {
                self.add_pair(&card);
            }
            if let Some(pair) = self.pairs.get_mut(&card.member) {
                pair.relays = card.relays;
            }
        }
        self.saved.progress.retain(|member, _| self.pairs.contains_key(member));
        if self.pairs.is_empty() {
            self.log = None;
        }
    }

    fn add_pair(&mut self, card: &Card) {
        let Some(pair) = Pair::new(&self.identity, card) else { return };
        self.pairs.insert(card.member, pair);
        self.saved.progress.entry(card.member).or_default();
        self.update_backlog(card.member);
        // The new box is unread.
        for relay in self.own_relays.values_mut() {
            relay.read_at = None;
        }
    }

    fn plan_own_relays(&mut self) {
        let mut before = std::mem::take(&mut self.own_relays);
        if self.pairs.is_empty() {
            return;
        }
        let present = self.relays().iter().map(|url| (url.clone(), false));
        let former = self.saved.former_relays.keys().map(|url| (url.clone(), true));
        for (url, is_former) in Vec::from_iter(present.chain(former)) {
            let relay = before.remove(&url).unwrap_or_default();
            self.own_relays.insert(url, OwnRelay { is_former, ..relay });
        }
    }

    fn plan_boxes(&mut self, now: u64) {
        let mut used_boxes = std::mem::take(&mut self.saved.used_boxes);
        for used in &mut used_boxes {
            let is_needed = self.is_needed(&used.address);
            used.retired_at = if is_needed { None } else { used.retired_at.or(Some(now)) };
        }
        used_boxes.retain(|used| used.retired_at.is_none_or(|at| !has_passed(LIFETIME_S, at, now)));
        while used_boxes.len() > MAX_USED_BOXES
            && let Some(oldest) = used_boxes.iter().position(|used| used.retired_at.is_some())
        {
            used_boxes.remove(oldest);
        }
        self.saved.used_boxes = used_boxes;

        let mut addresses = BTreeSet::new();
        for (member, pair) in &self.pairs {
            addresses.extend(pair.outbound_addresses(*member));
        }
        let retired = self.saved.used_boxes.iter().filter(|used| used.retired_at.is_some());
        addresses.extend(retired.map(|used| used.address.clone()));
        let mut before = std::mem::take(&mut self.boxes);
        let planned = addresses.into_iter().filter_map(|address| {
            let relay_box = before.remove(&address).or_else(|| self.new_box(&address))?;
            Some((address, relay_box))
        });
        self.boxes = BTreeMap::from_iter(planned);

        let in_use = self.relays_in_plan();
        self.saved.chosen_relays.retain(|relay| in_use.contains(relay));
    }

    fn new_box(&self, address: &BoxAddress) -> Option<RelayBox> {
        let keys = if address.is_outbound {
            self.identity.box_keys(address.key, self.me, address.member)
        } else {
            self.identity.box_keys(address.key, address.member, self.me)
        };
        keys.map(RelayBox::new)
    }

    /// Whether a box belongs to a present pair, and is at a relay that its reader reads.
    pub(super) fn is_needed(&self, address: &BoxAddress) -> bool {
        let pair = self.pairs.get(&address.member).filter(|pair| pair.key == address.key);
        match pair {
            Some(pair) if address.is_outbound => pair.relays.contains(&address.relay),
            Some(_) => self.own_relays.contains_key(&address.relay),
            None => false,
        }
    }

    /// Records that a box may have mail.
    pub(super) fn mark_used(&mut self, address: &BoxAddress) {
        if self.saved.used_boxes.iter().all(|used| used.address != *address) {
            self.saved.used_boxes.push(UsedBox { address: address.clone(), retired_at: None });
        }
    }

    fn relays_in_plan(&self) -> BTreeSet<String> {
        let of_boxes = self.boxes.keys().map(|address| &address.relay);
        let own = self.relays().iter().chain(self.saved.former_relays.keys());
        of_boxes.chain(own).cloned().collect()
    }

    /// The relays for which [`Self::next_request`] may have work.
    pub fn relays_in_use(&self) -> BTreeSet<String> {
        if self.may_use_relays() { self.relays_in_plan() } else { BTreeSet::new() }
    }

    /// Whether the operator has named this relay. Others are from the cards of members, and need the address checks.
    pub fn is_chosen(&self, relay: &str) -> bool {
        self.saved.chosen_relays.contains(relay)
    }
}
