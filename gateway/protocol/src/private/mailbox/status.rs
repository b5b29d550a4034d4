//! Says where the mail for each member is. It claims only what a relay has returned, or the member has reported.

use std::collections::{BTreeSet, HashSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Mailbox, Report,
    backoff::Backoff,
    incoming::Received,
    plan::{OwnRelay, Pair},
};
use crate::{EventId, private::MemberId};

/// Where the events for a member are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MailState {
    /// The member has no mailbox, or this gateway has not heard of it.
    #[default]
    NoMailbox,
    /// Some are at no relay.
    WaitingHere,
    /// All that the member lacks are at some of its relays.
    AtRelays,
    /// The member has processed them. Its own rules may have refused some.
    Collected,
    /// They are too large or too old for mail.
    NeedsConnection,
    /// The operator has banned the member as a peer, so no mail passes.
    Banned,
}

/// The mail for one member: all of it, or one event.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberMail {
    pub state: MailState,
    /// The member is a neighbor, and gets events directly.
    pub is_connected: bool,
    /// The events that it has not collected, and those of them that are at no relay.
    pub events: usize,
    pub events_here: usize,
    /// Members were removed, and it has not reported the newest secret.
    pub may_lack_removal: bool,
    /// Further events that are too large for mail.
    pub oversized_events: usize,
    /// Its box is full, and takes more once the member has collected it.
    pub is_full: bool,
    /// The member's relays, and those of them that have returned the whole letter.
    pub relays: usize,
    pub relays_with_mail: usize,
    /// When the mail expires there, in Unix seconds.
    pub expires_at: Option<u64>,
    /// When the member last reported what it has, in Unix seconds by its clock.
    pub reported_at: Option<u64>,
    /// The member's relays that do not take the mail.
    pub failures: Vec<RelayFailure>,
    /// The pieces of the member's own letter that are at none of this gateway's relays.
    pub missing_pieces: usize,
    /// Events of that letter cannot be stored yet.
    pub is_postponed: bool,
}

/// The mail from one member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct IncomingMail {
    /// This gateway has all that the member could mail at this time, in Unix seconds by its clock.
    pub complete_until: Option<u64>,
    /// The member is known to have more.
    pub is_partial: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct RelayFailure {
    pub relay: String,
    pub error: String,
}

impl RelayFailure {
    fn of(relay: &str, backoff: &Backoff) -> Option<Self> {
        Some(Self { relay: relay.to_owned(), error: backoff.error.as_ref()?.to_string() })
    }
}

impl Mailbox {
    /// The other members that have a mailbox, if this gateway has one.
    pub fn partners(&self) -> Vec<MemberId> {
        self.cards_of_partners().iter().map(|card| card.member).collect()
    }

    /// How many other members are known to have a mailbox, whether or not this gateway has one.
    pub fn count_others(&self) -> usize {
        let active = self.saved.cards.active(&self.situation.epochs);
        active.iter().filter(|card| card.member != self.me).count()
    }

    /// Whether a member with a mailbox has heard of this one since it was turned on. Until then nobody reads its mail.
    pub fn is_announced(&self) -> bool {
        !self.saved.is_unannounced
    }

    /// The state of all events and secrets for a member.
    pub fn mail_for(&self, member: MemberId, now: u64) -> MemberMail {
        let Some(pair) = self.active_pair(member) else { return self.mail_without_pair(member) };
        let backlog = &pair.outgoing.backlog;
        let mut mail = self.mail_without_events(member, pair, now);
        mail.events = backlog.events.len();
        mail.events_here = self.unmailed(member, pair).len();
        mail.may_lack_removal = self.may_lack_removal(member);
        mail.oversized_events = backlog.oversized.len();
        mail.missing_pieces = self.missing_pieces(member, now);
        mail.is_postponed = pair.letters().any(|(letter, _)| letter.postponed_at.is_some());
        mail.state = if self.log.is_none() {
            MailState::WaitingHere
        } else if mail.events == 0 && self.has_present_epoch(member) {
            MailState::Collected
        } else if mail.events_here == 0 && mail.relays_with_mail > 0 {
            MailState::AtRelays
        } else {
            MailState::WaitingHere
        };
        mail
    }

    /// How complete the mail from a member is.
    pub fn mail_from(&self, member: MemberId, now: u64) -> IncomingMail {
        let (Some(pair), Some(progress)) =
            (self.pairs.get(&member), self.saved.progress.get(&member))
        else {
            return IncomingMail::default();
        };
        let may_have_events = |letter: &Received| {
            letter.parcel.as_ref().is_none_or(|parcel| !parcel.events.is_empty())
        };
        IncomingMail {
            complete_until: progress.complete_at.map(|at| at.min(now)),
            is_partial: progress.is_partial() || pair.incoming.letters.iter().any(may_have_events),
        }
    }

    /// The events for a member that are at none of its relays, with their `created_at`.
    fn unmailed(&self, member: MemberId, pair: &Pair) -> Vec<(u64, EventId)> {
        let mut mailed = HashSet::<&EventId>::new();
        for relay_box in self.boxes_at_relays_of(member) {
            mailed.extend(relay_box.readable().into_iter().flat_map(|stored| &stored.events));

            // The outline also has the events that no member may get, and that therefore do not wait.
            let letter = pair.outgoing.letter().filter(|letter| relay_box.holds(&letter.target));
            mailed.extend(letter.into_iter().flat_map(|letter| &letter.outline.ids));
        }
        let events = pair.outgoing.backlog.events.iter().filter(|one| !mailed.contains(&one.id));
        events.map(|one| (one.created_at, one.id)).collect()
    }

    /// The events that are at no relay for some member, with their `created_at`.
    pub fn events_waiting_here(&self, _now: u64) -> BTreeSet<(u64, EventId)> {
        self.active_pairs().flat_map(|(member, pair)| self.unmailed(member, pair)).collect()
    }

    /// Whether some member has all events of the log.
    pub fn is_collected_by_any(&self) -> bool {
        let mut backlogs = self.active_pairs().map(|(_, pair)| &pair.outgoing.backlog);
        self.log.is_some()
            && backlogs.any(|backlog| backlog.events.is_empty() && backlog.oversized.is_empty())
    }

    /// The state of one event of the topic for a member.
    pub fn mail_of_event(&self, member: MemberId, id: &EventId, now: u64) -> MemberMail {
        let Some(pair) = self.active_pair(member) else { return self.mail_without_pair(member) };
        let backlog = &pair.outgoing.backlog;
        let mut mail = self.mail_without_events(member, pair, now);
        let with_event =
            Vec::from_iter(self.boxes_at_relays_of(member).filter(|one| one.holds_event(id)));
        let is_logged = self.log.as_ref().map(|log| log.contains(id));
        mail.state = if is_logged.is_none() {
            MailState::WaitingHere
        } else if is_logged == Some(false) || backlog.oversized.contains(id) {
            MailState::NeedsConnection
        } else if backlog.events.iter().all(|event| event.id != *id) {
            MailState::Collected
        } else if !with_event.is_empty() {
            mail.relays_with_mail = with_event.len();
            mail.expires_at = with_event.iter().filter_map(|one| one.expires_at()).max();
            MailState::AtRelays
        } else {
            MailState::WaitingHere
        };
        mail.events = usize::from(mail.state != MailState::Collected);
        mail.events_here = usize::from(mail.state == MailState::WaitingHere);
        mail
    }

    fn mail_without_pair(&self, member: MemberId) -> MemberMail {
        let is_banned = self.situation.banned.contains(&member);
        let state = if is_banned { MailState::Banned } else { MailState::NoMailbox };
        MemberMail { state, ..MemberMail::default() }
    }

    pub(super) fn may_lack_removal(&self, member: MemberId) -> bool {
        !self.has_present_epoch(member) && !self.situation.epochs.removed().is_empty()
    }

    /// Whether a member has reported a roster of the present epoch, or a newer one.
    fn has_present_epoch(&self, member: MemberId) -> bool {
        let epochs = &self.situation.epochs;
        let report = self.saved.progress.get(&member).and_then(|saved| saved.report.as_ref());
        report.is_some_and(|Report { roster, .. }| {
            let is_same_epoch = roster.place.epoch == epochs.position().place.epoch;
            epochs.is_behind(roster) || is_same_epoch && epochs.has_roster(roster.hash)
        })
    }

    fn mail_without_events(&self, member: MemberId, pair: &Pair, now: u64) -> MemberMail {
        let report = self.saved.progress.get(&member).and_then(|saved| saved.report.as_ref());
        let mut mail = MemberMail {
            is_connected: pair.outgoing.is_direct(self.is_stopping, now),
            relays: pair.relays.len(),
            reported_at: report.map(|report| report.written_at.min(now)),
            is_full: pair.outgoing.letter().is_some_and(|letter| letter.outline.is_full),
            ..MemberMail::default()
        };
        for relay in &pair.relays {
            let Some(relay_box) = self.boxes.get(&pair.address(member, relay, true)) else {
                continue;
            };
            mail.failures.extend(RelayFailure::of(relay, &relay_box.backoff));
            if pair.outgoing.letter().is_some_and(|letter| relay_box.holds(&letter.target)) {
                mail.relays_with_mail += 1;
                mail.expires_at = mail.expires_at.max(relay_box.expires_at());
            }
        }
        mail
    }

    /// Whether this gateway would know if a member were running: one of its own relays works, and what that has is
    /// applied. A member writes nothing while all of its relays fail.
    pub fn knows_mail_of(&self, member: MemberId, now: u64) -> bool {
        let is_read = |own: &OwnRelay| own.read_at.is_some() && own.backoff.error.is_none();

        let Some(pair) = self.pairs.get(&member) else { return false };
        let mail = self.mail_without_events(member, pair, now);

        self.has_read(now)
            && mail.failures.len() < mail.relays
            && self.present_relays().any(|(_, own)| is_read(own))
            && !pair.has_unapplied_head()
    }

    /// This member's relays that cannot be read.
    pub fn unread_relays(&self) -> Vec<RelayFailure> {
        self.present_relays().filter_map(|(url, own)| RelayFailure::of(url, &own.backoff)).collect()
    }

    /// The relays with boxes that are not as they should be. While closing, these still have mail.
    pub fn unfinished_relays(&self, now: u64) -> Vec<RelayFailure> {
        let failed = self.boxes.iter().filter_map(|(address, relay_box)| {
            RelayFailure::of(&address.relay, &relay_box.backoff)
        });
        let slow = self.due_steps(now).map(|(address, _)| RelayFailure {
            relay: address.relay.clone(),
            error: "it has not answered in time".to_owned(),
        });
        let mut failures = Vec::from_iter(failed.chain(slow));
        failures.sort_by(|one, other| one.relay.cmp(&other.relay));
        failures.dedup_by(|one, other| one.relay == other.relay);
        failures
    }

    /// Whether all is done that can be done now. What waits for a failing relay is left out.
    pub fn is_idle(&self, now: u64) -> bool {
        if !self.may_use_relays() {
            return true;
        }
        let mut steps = self.due_steps(now);
        if self.is_cut_off(now) {
            return steps.all(|(address, step)| self.sends_letter(address, &step));
        }
        let mut relays = self.present_relays();
        steps.next().is_none()
            && self.boxes.values().all(|relay_box| !relay_box.backoff.is_rate_limited(now))
            && relays.all(|(_, own)| own.read_at.is_some() || own.backoff.is_failing(now))
            && self.next_delivery(now).is_none()
            && self.pairs.iter().all(|(member, pair)| self.is_pair_idle(*member, pair, now))
    }

    fn is_pair_idle(&self, member: MemberId, pair: &Pair, now: u64) -> bool {
        if pair.has_unapplied_head() || self.awaits_pieces(member, now) {
            return false;
        }
        let awaits_introduction = pair.outgoing.is_connected && self.has_news_for(member, now);
        !pair.is_active()
            || self.log.is_some() && !awaits_introduction && self.due_change(member, now).is_none()
    }
}
