//! Derives from the cards and the roster which pairs there are, which relays are read, and which boxes are written
//! or blanked.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Card, Mailbox,
    backoff::Backoff,
    has_passed,
    incoming::{Incoming, Received},
    keys::{BoxKeys, LIFETIME_S},
    outgoing::Outgoing,
    relay_box::RelayBox,
    saved::{BoxAddress, UsedBox},
    target::Target,
};
use crate::{PublicKey, private::MemberId};

/// Beyond this, the oldest boxes that are no longer needed are left to expire.
const MAX_USED_BOXES: usize = 256;

/// The mail with one other member.
pub(super) struct Pair {
    pub key: PublicKey,
    /// The member's relays. If it has none any more, its box is still read, but it gets no letters.
    pub relays: Vec<String>,
    /// This gateway's own relays, while the member may not know its card. The member may name one of them by now.
    pub meeting_relays: Vec<String>,
    pub inbound_keys: BoxKeys,
    pub incoming: Incoming,
    /// The letters that this gateway wrote in a state that it has lost, by the relays that have them.
    pub rescued: BTreeMap<String, Received>,
    pub outgoing: Outgoing,
    /// In this run, the member was met, or its head was at one of this gateway's relays.
    pub is_heard: bool,
}

impl Pair {
    pub fn is_active(&self) -> bool {
        !self.relays.is_empty()
    }

    /// The rescued letters and those of the member, each with whether it is rescued.
    pub fn letters(&self) -> impl Iterator<Item = (&Received, bool)> {
        let rescued = self.rescued.values().map(|letter| (letter, true));
        rescued.chain(self.incoming.letters.iter().map(|letter| (letter, false)))
    }

    /// Whether something in a head has not taken effect yet.
    pub fn has_unapplied_head(&self) -> bool {
        self.letters().any(|(letter, _)| letter.is_unapplied())
    }

    pub fn address(&self, member: MemberId, relay: &str, is_outbound: bool) -> BoxAddress {
        BoxAddress { relay: relay.to_owned(), member, key: self.key, is_outbound }
    }

    /// The relays at which this gateway writes to the member.
    fn outbound_relays(&self) -> impl Iterator<Item = &String> {
        self.relays.iter().chain(&self.meeting_relays)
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
        self.mark_boxes_of_removed();
        self.saved.cards.prune(self.me, &self.situation.epochs);
        let cards = &self.saved.cards;
        self.saved.former_keys.retain(|member, _| cards.of(*member).is_some_and(Card::is_farewell));

        self.plan_pairs();
        self.plan_meeting_relays();
        self.plan_own_relays();
        self.plan_boxes(now);
        self.plan_notices();
    }

    /// A removed member gets its notice also where it never got a letter. Only its card says where that is.
    fn mark_boxes_of_removed(&mut self) {
        if self.relays().is_empty() {
            return;
        }
        for card in self.saved.cards.all().to_vec() {
            // An endpoint that is merely unknown may have joined after this gateway's backup.
            let epochs = &self.situation.epochs;
            let is_removed =
                epochs.exclusions().contains_key(&card.member) && !epochs.is_member(card.member);
            if is_removed && !self.situation.banned.contains(&card.member) {
                self.mark_relays_used(card.member, card.key, &card.relays);
            }
        }
    }

    fn mark_relays_used(&mut self, member: MemberId, key: PublicKey, relays: &[String]) {
        for relay in relays {
            self.mark_used(&BoxAddress { relay: relay.clone(), member, key, is_outbound: true });
        }
    }

    /// The pairs whose member has relays.
    pub(super) fn active_pairs(&self) -> impl Iterator<Item = (MemberId, &Pair)> {
        self.pairs.iter().filter(|(_, pair)| pair.is_active()).map(|(member, pair)| (*member, pair))
    }

    pub(super) fn active_pair(&self, member: MemberId) -> Option<&Pair> {
        self.pairs.get(&member).filter(|pair| pair.is_active())
    }

    pub(super) fn cards_of_partners(&self) -> Vec<Card> {
        if !self.is_active() && !self.is_closing {
            return Vec::new();
        }
        let active = self.saved.cards.active(&self.situation.epochs);
        active.into_iter().filter(|card| card.member != self.me).cloned().collect()
    }

    /// The mail key and the relays of each member whose box is read.
    fn wanted_pairs(&self) -> BTreeMap<MemberId, (PublicKey, Vec<String>)> {
        let partners = self.cards_of_partners().into_iter();
        let mut wanted =
            BTreeMap::from_iter(partners.map(|card| (card.member, (card.key, card.relays))));

        // The box of a member without relays may have its last letter, or a newer card from another machine.
        if self.is_active() {
            for card in self.saved.cards.all().iter().filter(|card| !card.has_relays()) {
                let key = self.saved.former_keys.get(&card.member).unwrap_or(&card.key);
                wanted.insert(card.member, (*key, Vec::new()));
            }
        }
        wanted.retain(|member, _| !self.situation.banned.contains(member));
        wanted
    }

    fn plan_pairs(&mut self) {
        let wanted = self.wanted_pairs();
        self.pairs
            .retain(|member, pair| wanted.get(member).is_some_and(|(key, _)| *key == pair.key));
        for (member, (key, relays)) in wanted {
            if !self.pairs.contains_key(&member) {
                self.add_pair(member, key);
            }
            self.set_relays(member, relays);
        }

        self.saved.progress.retain(|member, _| self.pairs.contains_key(member));
        if !self.has_pairs() {
            self.log = None;
        }
    }

    fn add_pair(&mut self, member: MemberId, key: PublicKey) {
        let Some(inbound_keys) = self.identity.box_keys(key, member, self.me) else { return };
        let pair = Pair {
            key,
            relays: Vec::new(),
            meeting_relays: Vec::new(),
            inbound_keys,
            incoming: Incoming::default(),
            rescued: BTreeMap::new(),
            outgoing: Outgoing::default(),
            is_heard: false,
        };
        self.pairs.insert(member, pair);
        self.saved.progress.entry(member).or_default();

        // The new box is unread.
        for relay in self.own_relays.values_mut() {
            relay.read_at = None;
        }
    }

    fn set_relays(&mut self, member: MemberId, relays: Vec<String>) {
        let Some(pair) = self.pairs.get_mut(&member) else { return };
        let before = std::mem::replace(&mut pair.relays, relays);
        if before.is_empty() == pair.relays.is_empty() {
            return;
        }

        // The member has turned its mailbox on or off. If off, its former relays get a notice.
        pair.outgoing = Outgoing::default();
        let key = pair.key;
        self.mark_relays_used(member, key, &before);
        self.update_backlog(member);
    }

    fn plan_meeting_relays(&mut self) {
        let Some(own) = self.saved.cards.of(self.me) else { return };
        let digest = self.saved.cards.digest();
        for (member, pair) in &mut self.pairs {
            let Some(progress) = self.saved.progress.get_mut(member) else { continue };
            if progress.report.as_ref().is_some_and(|report| report.cards_digest == digest) {
                progress.known_card = own.version;
            }

            // A member without relays reports nothing. If both are on again, the one with the later card writes.
            let known = match self.saved.cards.of(*member) {
                Some(card) if !card.has_relays() => card.version,
                _ => progress.known_card,
            };
            pair.meeting_relays = if known < own.version { own.relays.clone() } else { Vec::new() };
        }
    }

    pub(super) fn knows_own_card(&self, member: MemberId) -> bool {
        self.pairs.get(&member).is_some_and(|pair| pair.meeting_relays.is_empty())
    }

    fn plan_notices(&mut self) {
        let members = BTreeSet::from_iter(self.boxes.keys().map(|address| address.member));
        let notice = |member| Some((member, Target::of_notice(&self.notice_for(member)?)));
        self.notices = members.into_iter().filter_map(notice).collect();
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
            addresses
                .extend(pair.outbound_relays().map(|relay| pair.address(*member, relay, true)));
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

    /// Whether a box belongs to a present pair, and is at a relay that its reader may read.
    pub(super) fn is_needed(&self, address: &BoxAddress) -> bool {
        let pair = self.pairs.get(&address.member).filter(|pair| pair.key == address.key);
        match pair {
            Some(pair) if address.is_outbound => {
                pair.outbound_relays().any(|one| *one == address.relay)
            }
            Some(_) => self.own_relays.contains_key(&address.relay),
            None => false,
        }
    }

    /// Records that a box may have mail. Once it is not needed, it therefore gets a notice or is blanked.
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
