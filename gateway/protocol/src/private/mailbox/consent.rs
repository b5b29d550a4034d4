//! Turns the mailbox on and off, and takes the cards of other members.

use std::collections::BTreeSet;

use super::{
    Card, MAX_MAILBOXES, MAX_RELAYS, MAX_URL_BYTES, Mailbox, Sending, card::MAX_CARDS, has_passed,
    keys::LIFETIME_S, plan::Pair,
};
use crate::normal_url;

/// Why the mailbox cannot be turned on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConsentError {
    #[error(
        "{0:?} is not the URL of a relay: it must begin with wss:// or ws://, have no password, and at most \
         {MAX_URL_BYTES} bytes"
    )]
    Url(String),
    #[error("a mailbox has 1 to {MAX_RELAYS} relays")]
    RelayCount,
    #[error(
        "{MAX_MAILBOXES} members of this topic have a mailbox, which is the limit; one of them must turn it off first"
    )]
    Full,
    #[error("no member has admitted this gateway yet")]
    NotAdmitted,
}

impl Mailbox {
    /// The relays that the operator has chosen. Empty if the mailbox is off.
    pub fn relays(&self) -> &[String] {
        self.saved.cards.of(self.me).map_or(&[], |card| &card.relays)
    }

    /// Whether the mailbox is on, but [`MAX_MAILBOXES`] other members come first.
    pub fn is_over_limit(&self) -> bool {
        !self.relays().is_empty() && !self.is_active()
    }

    pub(super) fn is_active(&self) -> bool {
        let active = self.saved.cards.active(&self.situation.epochs);
        active.iter().any(|card| card.member == self.me)
    }

    /// Checks whether the mailbox can be turned on with these URLs, and returns them in normal form.
    ///
    /// # Errors
    /// With the first reason against it.
    pub fn check_relays(&self, urls: &[String]) -> Result<Vec<String>, ConsentError> {
        let mut relays = BTreeSet::new();
        for url in urls {
            let normal = normal_url(url).filter(|normal| normal.len() <= MAX_URL_BYTES);
            relays.insert(normal.ok_or_else(|| ConsentError::Url(url.clone()))?);
        }
        let epochs = &self.situation.epochs;
        if relays.is_empty() || relays.len() > MAX_RELAYS {
            Err(ConsentError::RelayCount)
        } else if epochs.roster().is_none() {
            Err(ConsentError::NotAdmitted)
        } else if !self.is_active() && self.saved.cards.active(epochs).len() == MAX_MAILBOXES {
            Err(ConsentError::Full)
        } else {
            Ok(relays.into_iter().collect())
        }
    }

    /// Turns the mailbox on, or moves it to other relays.
    ///
    /// # Errors
    /// Those of [`Self::check_relays`].
    pub fn turn_on(&mut self, urls: &[String], now: u64) -> Result<(), ConsentError> {
        let relays = self.check_relays(urls)?;
        self.saved.is_unannounced |= self.relays().is_empty();
        for relay in self.relays().to_vec() {
            self.saved.former_relays.insert(relay, now);
        }
        self.saved.former_relays.retain(|relay, _| !relays.contains(relay));
        self.saved.chosen_relays.extend(relays.iter().cloned());
        self.is_closing = false;
        self.has_turned_on = true;
        self.saved.was_turned_off_elsewhere = false;
        self.sign_card(relays, 0, now);
        Ok(())
    }

    /// Turns the mailbox off. It empties its boxes until [`Self::end_closing`], also if it was off before.
    pub fn turn_off(&mut self, now: u64) {
        self.saved.was_turned_off_elsewhere = false;
        if self.relays().is_empty() && self.saved.used_boxes.is_empty() {
            return;
        }
        self.saved.former_relays.clear();
        self.is_closing = true;
        self.sign_card(Vec::new(), 0, now);
    }

    /// Says farewell until [`Self::end_closing`], because this gateway leaves the topic. What was sent stays in the boxes.
    pub fn leave(&mut self, now: u64) {
        if self.relays().is_empty() {
            return;
        }

        // Another machine of this member may still need the mail for it.
        self.saved.used_boxes.retain(|used| used.address.is_outbound);
        self.saved.former_relays.clear();
        self.is_closing = true;
        self.set_own_card(Card::sign_farewell(&self.identity, self.next_version(0, now)), now);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.saved.has_left(self.me)
    }

    pub(super) fn is_turning_off(&self) -> bool {
        self.is_closing && !self.is_leaving()
    }

    /// Whether the mailbox is off because another machine, or a state that this gateway has lost, has turned it off.
    pub fn was_turned_off_elsewhere(&self) -> bool {
        self.saved.was_turned_off_elsewhere
    }

    /// From now on, no relay is contacted.
    pub fn end_closing(&mut self, now: u64) {
        self.is_closing = false;
        self.plan(now);
    }

    /// Whether the operator's consent covers contacting relays.
    pub fn may_use_relays(&self) -> bool {
        self.is_closing || !self.relays().is_empty()
    }

    /// Signs a card that replaces the present one, and one with the version `known`.
    fn sign_card(&mut self, relays: Vec<String>, known: u64, now: u64) {
        self.set_own_card(Card::sign(&self.identity, self.next_version(known, now), relays), now);
    }

    fn next_version(&self, known: u64, now: u64) -> u64 {
        let present = self.saved.cards.of(self.me).map_or(0, |card| card.version);
        now.max(present.max(known).saturating_add(1))
    }

    fn set_own_card(&mut self, card: Card, now: u64) {
        self.saved.cards.insert(card);
        self.has_signed_card = true;
        self.plan(now);
        self.rewrite_all();
    }

    /// Signs the own card again if a member has not been heard from. It may write to the relays of a later card,
    /// which this gateway has lost in a restore. That card may be a withdrawal, so this waits for the end of a pause.
    pub(super) fn renew_card_if_unheard(&mut self, now: u64) {
        let is_unheard = |pair: &Pair| !pair.is_heard && !pair.outgoing.is_connected;
        let may_sign = !self.has_signed_card && self.sending() == Sending::Events;
        if may_sign && self.active_pairs().any(|(_, pair)| is_unheard(pair)) {
            self.sign_card(self.relays().to_vec(), 0, now);
        }
    }

    /// The cards to pass on. During a pause the receiver may have been removed, and learns nothing of others.
    pub(super) fn shared_cards(&self) -> Vec<Card> {
        let shares_all = self.sending() == Sending::Events;
        let cards = self.saved.cards.all().iter();
        cards.filter(|card| shares_all || card.member == self.me).cloned().collect()
    }

    /// Takes the cards that are valid and new.
    pub(super) fn take_cards(&mut self, cards: &[Card], now: u64) {
        for card in cards.iter().take(MAX_CARDS) {
            let is_new = self.saved.cards.of(card.member).is_none_or(|known| card.replaces(known));
            if !is_new || !card.is_valid(&self.identity.topic) {
                continue;
            }
            if card.member == self.me {
                self.take_own_card(card, now);
                continue;
            }

            // A farewell has no key, but its box may have a last letter.
            let known = self.saved.cards.of(card.member).filter(|known| !known.is_farewell());
            if let Some(known) = known.filter(|_| card.is_farewell()) {
                self.saved.former_keys.insert(card.member, known.key);
            }
            self.saved.cards.insert(card.clone());
        }
        self.plan(now);
    }

    /// Takes a later card of this gateway. It is from another machine, or from a state that this gateway has lost.
    fn take_own_card(&mut self, card: &Card, now: u64) {
        if self.is_leaving() {
            return;
        }

        if card.is_farewell() {
            // This gateway is still in the topic. The one that has left signs no further card.
            self.sign_card(self.relays().to_vec(), card.version, now);
        } else if card.relays == self.relays() {
            self.saved.cards.insert(card.clone());
        } else if !card.has_relays() && !self.has_turned_on {
            // The operator has withdrawn the consent since.
            self.saved.cards.insert(card.clone());
            self.saved.former_relays.clear();
            self.saved.was_turned_off_elsewhere = true;
        } else if !self.has_replaced_card {
            // Only the operator chooses relays.
            self.has_replaced_card = true;
            self.sign_card(self.relays().to_vec(), card.version, now);
        }
    }

    /// Stops reading the relays of an earlier card, if that is due. Returns whether it has.
    pub(super) fn end_former_relays(&mut self, now: u64) -> bool {
        let before = self.saved.former_relays.len();
        if before == 0 {
            return false;
        }

        // The pieces of a letter that is not collected may be only there.
        let has_heard = |(member, pair): (_, &Pair)| {
            self.knows_own_card(member) && pair.incoming.letters.is_empty()
        };
        let have_all_heard = self.active_pairs().all(has_heard);
        let former = &mut self.saved.former_relays;
        former.retain(|_, since| !have_all_heard && !has_passed(LIFETIME_S, *since, now));
        former.len() < before
    }
}
