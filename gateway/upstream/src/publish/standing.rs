//! What a stream owes one of its relays, and what has become of an event. Both apply the sender's own selection to
//! its saved state, so the stream need not run.

use std::{collections::HashSet, sync::Arc};

use nostr_gateway_pipeline::{
    EventReader, LogEntry, Seq, StoreError,
    sending::{
        DropCause, DropState, DroppedEvent, Exclusion, PublishSelection, SendStore, Standing,
    },
};
use nostr_gateway_protocol::{
    Event, EventId,
    context::{MAX_ANSWERS, PROFILE_KINDS},
};
use nostr_gateway_sys::clock::unix_now;

use super::{
    PAGE,
    answers::{AnswerSelection, Relation},
};

/// One relay of a stream, for those who ask about it.
#[derive(Clone, Copy)]
pub struct RelayAccount<'a> {
    pub selection: &'a PublishSelection,
    pub reader: &'a dyn EventReader,
    pub store: &'a dyn SendStore,
}

impl<'a> RelayAccount<'a> {
    pub async fn standing(self, id: EventId) -> Result<Standing, StoreError> {
        let mut standing = Standing::NotSelected(Exclusion::OtherTopic.to_string());
        let entries = self.store.entries_of(id).await?;
        for entry in &entries {
            match (self.standing_of(entry).await?, &standing) {
                (Some(owed @ Standing::Owed { .. }), _) => return Ok(owed),
                (Some(other), Standing::NotSelected(_) | Standing::Unknown) => standing = other,
                _ => {}
            }
        }

        // The cursor has passed it, which says nothing about an event that was dropped.
        Ok(match (self.dropped(id).await?, entries.first()) {
            (Some((_, DropState::Retry)), Some(entry)) => {
                Standing::Owed { since: self.owed_since(&entry.event) }
            }
            (Some((DroppedEvent { cause: DropCause::Withheld, reason, .. }, _)), _) => {
                Standing::NotSelected(reason)
            }
            (Some((dropped, _)), _) => Standing::Failed(dropped.reason),
            (None, _) => standing,
        })
    }

    /// `None` for an entry of another topic.
    async fn standing_of(self, entry: &LogEntry) -> Result<Option<Standing>, StoreError> {
        let selection = self.selection;
        let is_profile = selection.settings.context && PROFILE_KINDS.contains(&entry.event.kind);
        let choice = selection.choose(entry, unix_now());
        let objection = choice.as_ref().ok().and_then(|chosen| chosen.objection);
        let reason = match choice {
            Ok(chosen) if chosen.only_as_context => self.why_no_context(entry).await?,
            Ok(_) => None,
            Err(Exclusion::OtherTopic) => return Ok(None),
            Err(Exclusion::Unmatched) => self.why_no_context(entry).await?.or(Some(
                "it does not match the filter; answers and profiles need --context".to_owned(),
            )),
            // It goes along with its author's notes, which leaves no record.
            Err(Exclusion::BeforeStart | Exclusion::OnlyReceivedThen) if is_profile => {
                return Ok(Some(
                    self.why_no_context(entry)
                        .await?
                        .map_or(Standing::Unknown, Standing::NotSelected),
                ));
            }
            Err(exclusion) => Some(exclusion.to_string()),
        };

        Ok(Some(match reason {
            Some(reason) => Standing::NotSelected(reason),
            None if selection.is_open(entry.seq) => match objection {
                Some(why) => Standing::Failed(why.to_owned()),
                None => Standing::Owed { since: self.owed_since(&entry.event) },
            },
            None if entry.seq <= selection.cursor.known_after => Standing::Unknown,
            None => Standing::Delivered,
        }))
    }

    async fn why_no_context(self, entry: &LogEntry) -> Result<Option<String>, StoreError> {
        Ok(match self.answers().relation(&entry.event, entry.seq).await? {
            Relation::Context => None,
            Relation::OverLimit => {
                Some(format!("the note has {MAX_ANSWERS} earlier answers of this kind"))
            }
            Relation::Unrelated => {
                Some("it does not match the filter, and answers no event of the stream".to_owned())
            }
        })
    }

    fn answers(self) -> AnswerSelection<'a> {
        AnswerSelection::new(&self.selection.relay, &self.selection.settings, self.reader)
    }

    async fn dropped(self, id: EventId) -> Result<Option<(DroppedEvent, DropState)>, StoreError> {
        if let Some(progress) = &self.selection.progress {
            let unsaved = &progress.lock().unsaved;
            if unsaved.accepted.contains(&id) {
                return Ok(None);
            }
            if let Some(dropped) = unsaved.dropped.iter().rfind(|dropped| dropped.id == id) {
                return Ok(Some((dropped.clone(), DropState::Open)));
            }
        }
        self.store.dropped_event(self.selection.relay.clone(), id).await
    }

    /// The log has no times. An event has waited no longer than it exists, or than the cursor stands still.
    pub fn owed_since(self, event: &Event) -> u64 {
        event.created_at.max(self.selection.cursor.saved_at).min(unix_now())
    }

    pub fn owed(self) -> OwedPages<'a> {
        let until = self.selection.last_position().min(*self.reader.head().borrow());
        OwedPages {
            account: self,
            after: self.selection.position(),
            until,
            has_retries: true,
            seen: HashSet::new(),
        }
    }
}

/// An event that waits for a relay.
pub struct OwedEntry {
    pub event: Arc<Event>,
    /// The sender will list it in a problem, and not send it.
    pub is_stopped: bool,
}

/// Pages through the events that wait for a relay.
pub struct OwedPages<'a> {
    account: RelayAccount<'a>,
    after: Seq,
    until: Seq,
    has_retries: bool,
    seen: HashSet<EventId>,
}

impl OwedPages<'_> {
    pub const fn is_done(&self) -> bool {
        !self.has_retries && self.after >= self.until
    }

    /// The next events. A page may be empty, and is not the last for that.
    pub async fn next(&mut self) -> Result<Vec<OwedEntry>, StoreError> {
        let mut events = self.next_in_log().await?;

        if std::mem::take(&mut self.has_retries) {
            let RelayAccount { selection, store, .. } = self.account;
            for id in store.dropped_ids(selection.relay.clone(), DropState::Retry).await? {
                // The sender saves the relay's answers only every few seconds.
                if !matches!(self.account.dropped(id).await?, Some((_, DropState::Retry))) {
                    continue;
                }
                events.extend(
                    store
                        .entries_of(id)
                        .await?
                        .pop()
                        .map(|entry| OwedEntry { event: entry.event, is_stopped: false }),
                );
            }
        }
        events.retain(|owed| self.seen.insert(owed.event.id));
        Ok(events)
    }

    async fn next_in_log(&mut self) -> Result<Vec<OwedEntry>, StoreError> {
        let RelayAccount { selection, reader, .. } = self.account;
        let mut page = reader.log_after(self.after, PAGE).await?;
        self.after = page.last().map_or(self.until, |entry| entry.seq);

        page.retain(|entry| selection.is_open(entry.seq));
        let chosen = self.account.answers().choose_from(selection, page).await?;
        Ok(chosen
            .into_iter()
            .map(|(entry, chosen)| OwedEntry {
                event: entry.event,
                is_stopped: chosen.objection.is_some(),
            })
            .collect())
    }
}
