//! Fills the queue of a relay: from the event log, with context, and with the events that the operator retries.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    LogEntry, StoreError, budget,
    sending::{Chosen, DropCause, DropState},
    traits::store::context::Referenced,
};
use nostr_gateway_protocol::{context, kinds};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{AnswerSelection, PAGE, RelayPublisher};
use crate::streams::quota::DailyQuota;

type ChosenEntries = Vec<(LogEntry, Chosen)>;

impl RelayPublisher {
    /// Reads on while there is room. Safe to cancel.
    pub(super) async fn read(&mut self) -> Result<(), StoreError> {
        self.take_retries().await?;
        loop {
            let head = *self.head.borrow_and_update();
            let after = self.publish_queue.watermark().read();
            if after >= head || !self.publish_queue.has_room() {
                return Ok(());
            }

            // An empty page means that all events up to the head were removed.
            let page = self.start.reader.log_after(after, PAGE).await?;
            let end = page.last().map_or(head, |entry| entry.seq);
            if !page.is_empty() {
                self.take_page(page).await?;
            }
            self.publish_queue.read_to(end);
        }
    }

    /// It changes nothing before its last wait.
    async fn take_page(&mut self, page: Vec<LogEntry>) -> Result<(), StoreError> {
        let (chosen, mut quota_left) = match &self.start.context {
            Some(quota) => (self.choose_with_context(page).await?, quota.left().await?),
            None => (self.answers().choose_from(&self.selection, page).await?, u64::MAX),
        };

        for (entry, Chosen { topic, only_as_context, objection }) in chosen {
            // The quota is only for context. Deletions are exempt, because they must reach what was sent.
            let is_charged = only_as_context && !kinds::is_request(entry.event.kind);
            let is_over_quota = is_charged && quota_left == 0;
            if let Some(reason) = objection.or(is_over_quota.then_some(DailyQuota::REACHED)) {
                if !(self.start.seen)(&entry.event.id) {
                    self.publish_queue.record_dropped(
                        entry.event.id,
                        DropCause::Failed,
                        reason.to_owned(),
                        unix_now(),
                    );
                }
                continue;
            }

            let entry = LogEntry { topic, ..entry };
            if self.publish_queue.take(&entry, Instant::now())
                && let (Some(quota), true) = (&self.start.context, is_charged)
            {
                quota_left = quota_left.saturating_sub(budget::cost(&entry.event));
                quota.charge(budget::cost(&entry.event));
            }
        }
        Ok(())
    }

    fn answers(&self) -> AnswerSelection<'_> {
        AnswerSelection::new(&self.selection.relay, &self.selection.settings, &*self.start.reader)
    }

    /// Chooses from a page, and adds the context that was stored before it.
    async fn choose_with_context(&self, page: Vec<LogEntry>) -> Result<ChosenEntries, StoreError> {
        let Self { selection, start, .. } = self;
        let filter = &selection.settings.filter;
        let first = page[0].seq;
        let mut answers = self.answers();

        // Answers that came before their notes were unrelated then.
        let notes = page
            .iter()
            .filter(|entry| filter.matches(&entry.event) || selection.is_from_relay(&entry.origin));
        let stored = start
            .reader
            .answers(notes.flat_map(|entry| context::names(&entry.event)).collect())
            .await?;
        let mut entries = self.entries_before(stored.all().collect(), first).await?;
        entries.retain(|entry| !filter.matches(&entry.event));

        entries.extend(page);
        let mut chosen = answers.choose_from(selection, entries).await?;
        chosen.retain(|(entry, _)| !(start.seen)(&entry.event.id));

        // Profiles are sent at any age. Later ones come with the log.
        let posts = chosen.iter().filter(|(entry, chosen)| {
            chosen.objection.is_none() && context::has_context(entry.event.kind)
        });
        let names: BTreeSet<_> =
            posts.flat_map(|(entry, _)| context::profile(entry.event.pubkey)).collect();
        let stored = start.reader.referenced(names).await?;
        let mut profiles = self.entries_before(stored.all().collect(), first).await?;

        // One that a restore has put in doubt waits for the operator.
        if !profiles.is_empty() {
            let ids = profiles.iter().map(|entry| entry.event.id).collect();
            let stopped = start.sending.kept_back_among(ids).await?;
            profiles.retain(|entry| !stopped.contains(&entry.event.id));
        }

        let mut all = Vec::new();
        for entry in profiles {
            if let Ok(topic) = selection.may_leave(&entry, unix_now()) {
                let only_as_context = !filter.matches(&entry.event);
                all.push((entry, Chosen { topic, only_as_context, objection: None }));
            }
        }

        all.extend(chosen);
        Ok(all)
    }

    /// The log entries before a position, of those of these events that members have written.
    async fn entries_before(
        &self,
        events: Vec<&Referenced>,
        seq: u64,
    ) -> Result<Vec<LogEntry>, StoreError> {
        let mut entries = Vec::new();
        for event in events {
            if event.seq < seq && self.answers().is_of_member(event) {
                entries.extend(self.start.sending.entries_of(event.id).await?);
            }
        }
        entries.retain(|entry| entry.seq < seq);
        Ok(entries)
    }

    /// Queues the dropped events that the operator wants sent. Their rows stay until the relay has answered.
    async fn take_retries(&mut self) -> Result<(), StoreError> {
        let store = self.start.sending.clone();
        let retries = match &mut self.retries {
            Some(retries) => retries,
            None => self.retries.insert(
                store.dropped_ids(self.start.relay.clone(), DropState::Retry).await?.into(),
            ),
        };

        while self.publish_queue.has_room()
            && let Some(&id) = retries.front()
        {
            let sendable = store.entries_of(id).await?.into_iter().find_map(|entry| {
                let topic = self.selection.may_leave(&entry, unix_now()).ok()?;
                Some(LogEntry { topic, ..entry })
            });
            match sendable {
                Some(entry) => self.publish_queue.take_again(&entry, Instant::now()),
                None => self.publish_queue.end_retry(id, unix_now()),
            }
            retries.pop_front();
        }
        Ok(())
    }
}
