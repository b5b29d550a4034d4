//! Brings the saved state of streams in line with the configuration, and tells what they owe.

use std::collections::HashSet;

use nostr_gateway_pipeline::{
    EventReader, PrivateTopics, StoreError,
    sending::{DropState, Moment, PublishSelection, SendStore, SendingStream},
};
use nostr_gateway_protocol::normal_url;
use nostr_gateway_sys::{clock::unix_now, plural::pluralize};

use super::RelayAccount;
use crate::UpstreamConfig;

/// A change of the streams waits for the count of what it leaves unsent, so that reads only so much of the log.
const MAX_COUNTED_PAGES: usize = 40;

/// The streams as the store has them, whether or not they run.
#[derive(Clone, Copy)]
pub struct SavedStreams<'a> {
    pub reader: &'a dyn EventReader,
    pub store: &'a dyn SendStore,
    pub private: &'a PrivateTopics,
}

impl<'a> SavedStreams<'a> {
    /// The relays of all streams that send, or may still owe something from when they did.
    pub async fn all_relays(self) -> Result<Vec<PublishSelection>, StoreError> {
        Ok(self
            .store
            .sending_streams()
            .await?
            .iter()
            .flat_map(|stream| self.relays(stream))
            .collect())
    }

    pub fn relays(self, stream: &SendingStream) -> Vec<PublishSelection> {
        stream.selections(self.private, self.store.live_progress())
    }

    pub fn account(self, selection: &'a PublishSelection) -> RelayAccount<'a> {
        RelayAccount { selection, reader: self.reader, store: self.store }
    }

    /// The state of a stream. It has no cursors if the stream has never sent.
    pub async fn load(self, name: &str) -> Result<SendingStream, StoreError> {
        Ok(take(&mut self.store.sending_streams().await?, name))
    }

    /// The state that a stream would have with this configuration.
    pub fn configured(self, stream: SendingStream, config: &UpstreamConfig) -> SendingStream {
        self.configured_at(stream, config, self.now())
    }

    pub(crate) fn now(self) -> Moment {
        Moment { seq: *self.reader.head().borrow(), time: unix_now() }
    }

    /// Saves the first start of a stream that has had to wait for it.
    pub(crate) async fn begin(
        self,
        config: &UpstreamConfig,
        started: Moment,
    ) -> Result<(), StoreError> {
        let stream = self.load(&config.name).await?;
        if stream.cursors.is_empty() {
            self.store.save_streams(vec![self.configured_at(stream, config, started)]).await?;
        }
        Ok(())
    }

    fn configured_at(
        self,
        mut stream: SendingStream,
        config: &UpstreamConfig,
        now: Moment,
    ) -> SendingStream {
        // A new address goes on where the running sender is, and not where it has last saved.
        for selection in self.relays(&stream) {
            stream
                .cursors
                .entry(selection.relay.url.clone())
                .and_modify(|cursor| cursor.seq = selection.position());
        }

        let urls = config.urls.iter().filter_map(|url| normal_url(url)).map(Into::into).collect();
        stream.configure(urls, config.send_settings(), config.direction.is_up(), now);
        stream
    }

    /// Saves that these are all streams from now on. Returns a line for each that leaves events unsent by that.
    pub async fn configure_all(
        self,
        configs: &[UpstreamConfig],
        can_run: impl Fn(&UpstreamConfig) -> bool,
    ) -> Result<Vec<String>, StoreError> {
        let mut saved = self.store.sending_streams().await?;
        let mut changes = Vec::new();
        for config in configs {
            let before = take(&mut saved, &config.name);

            // A new stream that lacks its plugin or topic is no sending stream yet.
            if !before.cursors.is_empty() || can_run(config) {
                changes.push((self.configured(before.clone(), config), before));
            }
        }
        for before in saved {
            let mut after = before.clone();
            after.record.is_removed = true;
            changes.push((after, before));
        }
        changes.retain(|(after, before)| {
            after.record != before.record || after.cursors.len() != before.cursors.len()
        });

        // A damaged log must not keep the operator from removing a stream.
        let mut notes = Vec::new();
        for (after, before) in &changes {
            notes.extend(self.left_unsent(before, after).await.unwrap_or_default());
        }
        if !changes.is_empty() {
            self.store.save_streams(changes.into_iter().map(|(after, _)| after).collect()).await?;
        }
        Ok(notes)
    }

    /// Says what is owed to the relays that a change takes out of a stream without a replacement.
    pub async fn left_unsent(
        self,
        before: &SendingStream,
        after: &SendingStream,
    ) -> Result<Option<String>, StoreError> {
        let urls = if after.record.is_removed { &[][..] } else { &after.record.urls };
        let replacements = urls.iter().filter(|url| !before.record.urls.contains(url)).count();
        let mut relays = self.relays(before);
        relays.retain(|selection| !urls.contains(&selection.relay.url));

        let mut unsent = HashSet::new();
        let mut is_partial = false;
        for selection in relays.iter().skip(replacements) {
            unsent.extend(self.store.dropped_ids(selection.relay.clone(), DropState::Open).await?);
            let mut pages = self.account(selection).owed();
            for _ in 0..MAX_COUNTED_PAGES {
                if !pages.is_done() {
                    unsent.extend(pages.next().await?.iter().map(|owed| owed.event.id));
                }
            }
            is_partial |= !pages.is_done();
        }
        if unsent.is_empty() && !is_partial {
            return Ok(None);
        }

        let events = pluralize(unsent.len() as u64, "event is", "events are");
        let at_least = if is_partial { "at least " } else { "" };
        Ok(Some(format!(
            "{at_least}{events} not sent yet to a relay that the stream {} no longer has; a stream of this name and \
             relay would go on with them",
            before.name
        )))
    }
}

fn take(streams: &mut Vec<SendingStream>, name: &str) -> SendingStream {
    let saved = streams.extract_if(.., |stream| *stream.name == *name).next();
    saved.unwrap_or_else(|| SendingStream { name: name.into(), ..SendingStream::default() })
}
