//! What is wrong with the mailbox of a topic.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_pipeline::problems::{Problem, ProblemCode, Severity, argument};
use nostr_gateway_protocol::private::mailbox::{MailState, MemberMail};

use super::{MailboxStatus, TopicMailbox, status::POSTPONED_CAUSES};

impl TopicMailbox {
    pub(crate) fn problem(&self) -> Option<Problem> {
        let status = self.known_status(&BTreeMap::new());
        let name = self.topic.name();
        let command = format!("topic mailbox {}", argument(name.as_str()));
        let problem = |effect: &str| {
            Problem::new(ProblemCode::MailboxFailing, name.as_str(), format!("in {name}, {effect}"))
        };
        if status.was_turned_off_elsewhere {
            let remedy = "with relays, this turns it on again; with --off, it stays off";
            let effect = "no mail passes, because the mailbox was turned off on another machine, or after \
                          this gateway's backup";
            return Some(Problem { is_certain: true, ..problem(effect) }.remedy(remedy, command));
        }
        if status.is_over_limit {
            return Some(
                problem(&status.summary).remedy("one of you must turn it off; see", command),
            );
        }
        if let Some((severity, effect)) = failing_relays(&status) {
            let remedy = "if that lasts, those who use these relays must choose others, and two whose relays are all gone must \
                 choose the same; to try again";
            return Some(
                problem(&effect).severity(severity).needs_network().remedy(remedy, command),
            );
        }
        if status.members.iter().any(|reach| reach.mail.is_postponed) {
            let effect = format!("some mail cannot be stored yet, {POSTPONED_CAUSES}");
            return Some(problem(&effect).severity(Severity::Warning).remedy("see why", "refused"));
        }

        // Clients show the newest notes, so nothing else tells that earlier ones are missing.
        let partial = status
            .members
            .iter()
            .filter(|reach| reach.incoming.is_partial && !reach.mail.is_connected);
        let names = Vec::from_iter(partial.map(|reach| reach.name.as_str())).join(", ");
        (!names.is_empty()).then(|| {
            let effect = format!("notes may be missing, because more mail is to come from {names}");
            let remedy = "the rest follows when their gateways run again; to check";
            problem(&effect).severity(Severity::Warning).remedy(remedy, command)
        })
    }
}

fn failing_relays(status: &MailboxStatus) -> Option<(Severity, String)> {
    let of_members = status.members.iter().flat_map(|reach| &reach.mail.failures);
    let failures = Vec::from_iter(status.failures.iter().chain(of_members));
    let error = &failures.first()?.error;
    let relays = BTreeSet::from_iter(failures.iter().map(|failure| failure.relay.as_str()));
    let relays = Vec::from_iter(relays).join(", ");
    let is_stuck = |mail: &MemberMail| {
        mail.state == MailState::WaitingHere && mail.failures.len() == mail.relays
    };
    let (severity, effect) = if status.failures.len() == status.relays.len() {
        (Severity::Serious, "no mail is collected or sent")
    } else if status.members.iter().any(|reach| is_stuck(&reach.mail)) {
        (Severity::Serious, "the mail for a member is at no relay")
    } else {
        (Severity::Warning, "mail depends on fewer relays")
    };
    Some((severity, format!("{effect}, because of {relays}: {error}")))
}
