//! What members tell each other on a direct connection: their cards, and the report that a head would have.

use serde::{Deserialize, Serialize};

use super::{
    Card, DAY_S, Mailbox, Report, compose::Summary, has_passed, outgoing::DirectReport,
    people::PeopleDigest,
};
use crate::private::{MemberId, epochs::StepContext};

/// The fields of an introduction that belong to the mailbox.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Introduction {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cards: Vec<Card>,
    #[serde(skip_serializing_if = "Option::is_none")]
    report: Option<Report>,
    /// That of the other fields, so that no letter repeats them.
    #[serde(skip_serializing_if = "Option::is_none")]
    digest: Option<PeopleDigest>,
}

impl Mailbox {
    /// Creates the introduction for a member.
    pub fn introduce(&mut self, member: MemberId, context: &mut StepContext<'_>) -> Introduction {
        Introduction {
            cards: self.shared_cards(),
            report: self.direct_report(member, context),
            digest: self.people.as_ref().map(|people| people.digest),
        }
    }

    /// It has no `end` while the member lacks events. That could take back a receipt that is on its way.
    fn direct_summary(&self, member: MemberId, now: u64) -> Option<Summary> {
        let lacks_nothing = self.active_pair(member)?.outgoing.backlog.events.is_empty();
        self.summary(member, lacks_nothing.then_some(self.log.as_ref()?.end), now)
    }

    fn direct_report(&mut self, member: MemberId, context: &mut StepContext<'_>) -> Option<Report> {
        let summary = self.direct_summary(member, context.now)?;
        let progress = self.saved.progress.get_mut(&member)?;
        let direct = &mut self.pairs.get_mut(&member)?.outgoing.direct;
        // After a letter, the member would take the same report for an outdated one.
        let is_reusable = direct.as_ref().is_some_and(|last| {
            last.summary == summary
                && last.report.written_at == progress.written_at
                && !has_passed(DAY_S, last.report.written_at, context.now)
        });
        if !is_reusable {
            let report = progress.stamp(&summary, context);
            *direct = Some(DirectReport { summary, report, is_delivered: false });
        }
        direct.as_ref().map(|last| last.report.clone())
    }

    /// Takes the result of an exchange. Returns whether the cards have changed, so that others should hear of it.
    pub fn on_introduced(
        &mut self,
        member: MemberId,
        sent: &Introduction,
        received: &Introduction,
        now: u64,
    ) -> bool {
        let digest = self.saved.cards.digest();
        if let Some(pair) = self.pairs.get_mut(&member)
            && let Some(last) = &mut pair.outgoing.direct
        {
            last.is_delivered |= sent.report.as_ref() == Some(&last.report);
        }
        self.take_cards(&received.cards, now);
        if let Some(pair) = self.pairs.get_mut(&member) {
            pair.is_heard = true;
        }
        self.received_people.remove(&member);
        if let Some(progress) = self.saved.progress.get_mut(&member) {
            progress.my_people = sent.digest.unwrap_or_default();
            progress.their_people = received.digest.unwrap_or_default();
        }
        if let Some(report) = &received.report
            && self.take_report(member, report, now)
            && let Some(progress) = self.saved.progress.get_mut(&member)
        {
            progress.acknowledge(report, now);
        }
        digest != self.saved.cards.digest()
    }

    /// Whether an introduction would tell a member something new.
    pub fn has_news_for(&self, member: MemberId, now: u64) -> bool {
        let Some(summary) = self.direct_summary(member, now) else { return false };
        self.pairs.get(&member).is_some_and(|pair| !pair.outgoing.has_reported(&summary, now))
    }
}
