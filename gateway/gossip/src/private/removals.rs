//! Keeps the events of removed members from spreading. An unconfirmed gateway fetches from members that may have
//! been removed, so it takes those events out of the topic when it hears of the removal.
//!
//! All that a member has delivered is taken out if it is removed while this gateway is unconfirmed, or by the decision
//! that confirms it. If it hears of a removal later, it takes out only what was delivered since the day before that
//! removal. The events then wait for the operator's review, and reconciliation treats them as missing.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::PeerId;
use nostr_gateway_protocol::private::epochs::Epochs;

use super::{PrivateTopic, PrivateTopicError};

/// The largest expected difference between this clock and the admin's, in seconds.
const MAX_CLOCK_SKEW_S: u64 = 86_400;

/// How this gateway learns of a change, and so of the removals in it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeSource {
    /// Its operator or its plugin removes a member now.
    Command,
    /// They may have happened at any earlier time.
    Report,
}

impl PrivateTopic {
    /// Applies the removals in `next`, and saves that state. If that fails for a removal that this gateway has heard
    /// of, the topic pauses, because it would otherwise go on sending to the removed member.
    pub(super) async fn save_with_removals(
        &self,
        next: &Epochs,
        before: &Epochs,
        source: ChangeSource,
    ) -> Result<(), PrivateTopicError> {
        let has_removals = next.removed() != before.removed();
        // The removals of a state that could not be saved are known, but may not be applied.
        let has_caught_up = before.is_outdated() && !next.is_outdated();
        let saving = async {
            if has_removals || has_caught_up || before.is_unconfirmed() != next.is_unconfirmed() {
                self.apply_removals(next, before.is_unconfirmed(), source).await?;
            }
            self.keep.save(next, before).await
        };
        let saved = saving.await;
        if let Err(error) = &saved
            && has_removals
            && source == ChangeSource::Report
        {
            tracing::warn!(topic = %self.name(), %error, "cannot save a removal; sending is paused");
            let mut paused = before.clone();
            paused.remember_state(&next.open_state());
            self.epochs.store(Arc::new(paused));
            self.report_progress();
            self.unsaved.notify_one();
            if !before.is_outdated() {
                self.changed.notify_one();
            }
        }
        saved
    }

    /// Applies the removals in `next`, before that state is used. `was_unconfirmed` is about the one before it.
    pub(super) async fn apply_removals(
        &self,
        next: &Epochs,
        was_unconfirmed: bool,
        source: ChangeSource,
    ) -> Result<(), PrivateTopicError> {
        let mut removed = Vec::new();
        for (member, removed_at) in next.removed() {
            let suspect_since = if was_unconfirmed || next.is_unconfirmed() {
                0
            } else if source == ChangeSource::Command {
                u64::MAX
            } else {
                removed_at.saturating_sub(MAX_CLOCK_SKEW_S)
            };
            removed.push((PeerId(member.0), suspect_since));
        }
        // First, so that events in flight are held, too.
        let peers = BTreeSet::from_iter(removed.iter().map(|(peer, _)| *peer));
        self.topics.set_removed(self.name(), &peers);
        let events = self.keep.store().withdraw_events(self.name().clone(), removed).await?;
        if events > 0 {
            tracing::warn!(
                topic = %self.name(),
                events,
                "events of a removed member wait for review; see `nostr-gateway review list`"
            );
            self.withdrawn.notify_one();
            if let Some(mailbox) = self.mailbox() {
                mailbox.fetch_again();
            }
        }
        Ok(())
    }
}
