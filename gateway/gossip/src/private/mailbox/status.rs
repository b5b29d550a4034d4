//! Where the mail of a topic is, in the words that commands and the page show.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::{
    EventId,
    private::{
        MemberId,
        mailbox::{IncomingMail, MAX_MAILBOXES, MailState, Mailbox, MemberMail, RelayFailure},
    },
};
use nostr_gateway_sys::{clock::unix_now, plural::pluralize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::TopicMailbox;
use crate::private::members::short_id;

const DAY_S: u64 = 86_400;
const SAFE: &str =
    "no mail of this topic is waiting here, so for its notes it is safe to stop this gateway";
pub(super) const POSTPONED_CAUSES: &str =
    "as happens when a clock is ahead, a plugin fails or the disk was full";

/// The operator's names for peers, by their endpoint ids.
type OwnNames = BTreeMap<String, String>;

/// The mailbox of a topic at this gateway.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MailboxStatus {
    /// Empty if it is off.
    pub relays: Vec<String>,
    /// Those of them that cannot be read.
    pub failures: Vec<RelayFailure>,
    /// It does nothing, because too many other members have one.
    pub is_over_limit: bool,
    /// It is off because another machine of this member, or a later state than the restored one, has turned it off.
    pub was_turned_off_elsewhere: bool,
    /// The other members that are known to have a mailbox, and the number of the rest.
    pub members: Vec<MailReach>,
    pub members_without: usize,
    /// The number of those with a mailbox, also while this one is off.
    #[serde(default)]
    pub members_with: usize,
    /// There are such members, they know of this mailbox, and nothing waits here for them.
    pub is_safe_to_stop: bool,
    /// That, or why not, as a sentence.
    pub summary: String,
}

/// The mail for one member.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct MailReach {
    pub id: String,
    /// Its name, or the beginning of its id.
    pub name: String,
    #[serde(flatten)]
    pub mail: MemberMail,
    /// Like `at 2 of 2 relays`.
    pub text: String,
    /// The mail from it.
    #[serde(default)]
    pub incoming: IncomingMail,
}

impl MailboxStatus {
    pub fn of(&self, id: &str) -> Option<&MailReach> {
        self.members.iter().find(|reach| reach.id == id)
    }

    /// The members that have not collected all events, or a removal.
    pub fn uncollected(self) -> Vec<MailReach> {
        let is_uncollected =
            |reach: &MailReach| reach.mail.events > 0 || reach.mail.may_lack_removal;
        self.members.into_iter().filter(is_uncollected).collect()
    }

    /// The members for which something is at no relay. The rest stays readable after a farewell.
    pub fn unsent(self) -> Vec<MailReach> {
        let mut uncollected = self.uncollected();
        uncollected.retain(|reach| reach.mail.state == MailState::WaitingHere);
        uncollected
    }

    /// The mail that has not left this gateway, for each member.
    pub fn waiting_mail(&self) -> impl Iterator<Item = &MemberMail> {
        let mail = self.members.iter().map(|reach| &reach.mail);
        mail.filter(|mail| mail.state == MailState::WaitingHere)
    }
}

impl TopicMailbox {
    /// # Errors
    /// If the topic's events cannot be read.
    pub async fn status(self: &Arc<Self>, names: &OwnNames) -> Result<MailboxStatus, StoreError> {
        self.load_log().await?;
        Ok(self.known_status(names))
    }

    /// Whether a letter of this member would be read now. `None` unless both gateways have a mailbox.
    pub(in crate::private) fn reads_mail_of(&self, member: MemberId) -> Option<bool> {
        self.with(|machine, context| {
            machine.partners().contains(&member).then(|| machine.knows_mail_of(member, context.now))
        })
    }

    /// The status without the events of the last moment.
    pub(super) fn known_status(&self, names: &OwnNames) -> MailboxStatus {
        // First, because a renewal that has just been made shows only in the mail.
        let awaits_renewal = self.awaits_renewal();
        let members = self.reaches(names, Mailbox::mail_for);
        let mut status = self.with(|machine, _| MailboxStatus {
            relays: machine.relays().to_vec(),
            failures: machine.unread_relays(),
            is_over_limit: machine.is_over_limit(),
            was_turned_off_elsewhere: machine.was_turned_off_elsewhere(),
            members_without: (self.topic.others().into_iter())
                .filter(|member| !machine.saved().has_left(*member))
                .count()
                .saturating_sub(members.len()),
            members,
            members_with: machine.count_others(),
            ..MailboxStatus::default()
        });
        let obstacle = self.obstacle(&status, awaits_renewal);
        status.is_safe_to_stop = obstacle.is_none();
        status.summary = obstacle.unwrap_or_else(|| SAFE.to_owned());
        status
    }

    /// Why the operator cannot count on the mail to arrive without this gateway.
    fn obstacle(&self, status: &MailboxStatus, awaits_renewal: bool) -> Option<String> {
        let waits_for_room = |mail: &MemberMail| mail.is_full && mail.relays_with_mail > 0;
        let text = if status.was_turned_off_elsewhere {
            "the mailbox is off, because it was turned off on another machine, or after this gateway's backup; \
             name its relays to turn it on again"
        } else if status.relays.is_empty() {
            "the mailbox is off"
        } else if self.topic.removal_notice().is_some() {
            "members that know this gateway as removed read none of its mail"
        } else if self.topic.shut_out().is_some() {
            "the members refuse this gateway, so they read none of its mail"
        } else if status.is_over_limit {
            &format!("no mail is exchanged, because {MAX_MAILBOXES} other members have a mailbox")
        } else if status.members.is_empty() {
            "no other member is known to have a mailbox, so notes still need a direct connection; a member must \
             turn on its own, and then once be online together with this gateway"
        } else if !self.with(|machine, _| machine.is_announced()) {
            "no member is known to have heard of this mailbox; one that knew an earlier one of this gateway \
             hears of it by mail, and with any other, once be online together"
        } else if awaits_renewal {
            "the list of members is about to be renewed; keep this gateway running for some seconds"
        } else if status.waiting_mail().next().is_none() {
            return None;
        } else if self.topic.pause().is_some() {
            "some mail is waiting here until the topic's pause ends"
        } else if status.waiting_mail().all(waits_for_room) {
            "some mail is waiting here for room in a full box; this gateway sends it when it runs after the \
             member has collected"
        } else if status.waiting_mail().all(|mail| mail.failures.len() == mail.relays) {
            "some mail is waiting here, because a member's relays fail; keep this gateway running, or, if \
             they are gone, let that member name one of yours"
        } else {
            "some mail is waiting here; keep this gateway running"
        };
        Some(text.to_owned())
    }

    /// The state of one event for each member that has a mailbox.
    ///
    /// # Errors
    /// If the topic's events cannot be read.
    pub async fn locate(
        self: &Arc<Self>,
        id: EventId,
        names: &OwnNames,
    ) -> Result<Vec<MailReach>, StoreError> {
        self.load_log().await?;
        Ok(self.reaches(names, |machine, member, now| machine.mail_of_event(member, &id, now)))
    }

    /// The events that are at no relay for some member, with their `created_at`, as of the last [`Self::status`].
    pub fn events_waiting_here(&self) -> BTreeSet<(u64, EventId)> {
        self.with(|machine, context| machine.events_waiting_here(context.now))
    }

    fn reaches(
        &self,
        names: &OwnNames,
        mail_for: impl Fn(&Mailbox, MemberId, u64) -> MemberMail,
    ) -> Vec<MailReach> {
        self.with(|machine, context| {
            let reach = |member: MemberId| {
                let mail = mail_for(machine, member, context.now);
                let mut parts = vec![place(&mail)];
                if mail.state == MailState::AtRelays && !machine.is_announced() {
                    parts.push("it may not have heard of this mailbox".to_owned());
                }
                let notice = self.topic.removal_notice();
                let is_ignored =
                    notice.is_some_and(|(by, notice)| notice.is_signed || by == member);
                if is_ignored && mail.state != MailState::Collected {
                    parts.push(
                        "it will not be read, because this gateway is listed as removed".to_owned(),
                    );
                }
                if machine.saved().was_told_of_removal(member, &self.topic.epochs.load()) {
                    parts.push(
                        "it gets none, because it was removed after this gateway's backup"
                            .to_owned(),
                    );
                }
                parts.extend(remarks(&mail));
                let name = self.name_of(member, names);
                let incoming = machine.mail_from(member, context.now);
                MailReach { id: member.to_string(), name, text: parts.join("; "), mail, incoming }
            };
            machine.partners().into_iter().map(reach).collect()
        })
    }

    fn name_of(&self, member: MemberId, names: &OwnNames) -> String {
        let id = member.to_string();
        let by_admin = self.topic.keep.details().names.names.get(&id).cloned();
        names.get(&id).cloned().or(by_admin).unwrap_or_else(|| short_id(member))
    }
}

fn events(count: usize) -> String {
    pluralize(count as u64, "event", "events")
}

fn place(mail: &MemberMail) -> String {
    match mail.state {
        MailState::NoMailbox => "no mailbox".to_owned(),
        MailState::Collected => "collected".to_owned(),
        MailState::Banned => "none, because this peer is banned".to_owned(),
        MailState::NeedsConnection => "too large or too old for mail".to_owned(),
        MailState::WaitingHere if mail.events_here < mail.events => {
            format!("waiting here: {} of {}", mail.events_here, events(mail.events))
        }
        MailState::WaitingHere => "waiting here".to_owned(),
        MailState::AtRelays => {
            let left_s = mail.expires_at.unwrap_or(0).saturating_sub(unix_now());
            let days = pluralize((left_s + DAY_S / 2) / DAY_S, "day", "days");
            format!("at {} of {} relays, for up to {days}", mail.relays_with_mail, mail.relays)
        }
    }
}

fn remarks(mail: &MemberMail) -> Vec<String> {
    let mut remarks = Vec::new();
    if mail.state == MailState::WaitingHere && mail.is_connected {
        remarks.push("it is connected, and gets events directly".to_owned());
    } else if mail.state == MailState::WaitingHere && mail.is_full {
        remarks.push("its box is full until it collects".to_owned());
    }
    remarks.extend(mail.failures.iter().map(|one| format!("{}: {}", one.relay, one.error)));
    if mail.oversized_events > 0 {
        remarks.push(format!("too large for mail: {}", events(mail.oversized_events)));
    }
    if mail.missing_pieces > 0 {
        let pieces = pluralize(mail.missing_pieces as u64, "piece", "pieces");
        remarks.push(format!("the mail from it lacks {pieces} until its next visit"));
    }
    if mail.is_postponed {
        remarks.push(format!("some mail from it cannot be stored yet, {POSTPONED_CAUSES}"));
    }
    remarks
}
