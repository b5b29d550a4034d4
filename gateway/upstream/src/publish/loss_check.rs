//! Notices that a relay has lost recent events, as after its restore from a backup. They are only listed, because
//! relays also prune on purpose.
//!
//! Such a loss ends the connection, and takes the events that came last. So each new connection asks for a few of
//! those, and for more only if one is missing.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    LogEntry, Seq, StoreError,
    sending::{Answers, DropCause, DroppedEvent, Standing},
};
use nostr_gateway_protocol::{Event, EventId, Filter, kinds};
use nostr_gateway_sys::clock::unix_now;
use tokio::{sync::watch, time::timeout};

use super::{PAGE, RelayAccount};
use crate::relays::{Answer, Connection, Priority};

const SAMPLE: usize = 10;
/// How far back the log is searched.
const MAX_ENTRIES: Seq = 10_000;
/// Some relays keep events for only a week.
const MAX_AGE_S: u64 = 6 * 86_400;
/// The empty answers of a relay that has lost everything count only after some minutes, so an unclear check is repeated.
const MAX_ATTEMPTS: u32 = 10;
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(60);
const REASON: &str = "the relay had accepted it, and no longer returns it";

/// A new connection, and the log position that earlier ones have reached.
pub(super) type Reconnect = Option<(Connection, Seq)>;

/// Checks the relay on each new connection. Never returns.
pub(super) async fn check_each(
    account: RelayAccount<'_>,
    mut reconnects: watch::Receiver<Reconnect>,
) {
    // What is sent after a failed check must not hide the loss from the next one.
    let mut unchecked: Option<Seq> = None;
    while reconnects.changed().await.is_ok() {
        let Some((client, position)) = reconnects.borrow_and_update().clone() else { continue };
        let mut positions = BTreeSet::from_iter(unchecked.into_iter().chain([position]));

        for _ in 0..MAX_ATTEMPTS {
            unchecked = check_all(account, &client, &mut positions).await;
            if unchecked.is_none() || is_replaced_soon(reconnects.clone()).await {
                break;
            }
        }
    }
    std::future::pending().await
}

/// Checks these positions in order, and removes them. Returns the one for which that has failed.
async fn check_all(
    account: RelayAccount<'_>,
    client: &Connection,
    positions: &mut BTreeSet<Seq>,
) -> Option<Seq> {
    while let Some(&position) = positions.first() {
        if check(account, client, position).await.is_none() {
            tracing::debug!(
                url = &*account.selection.relay.url,
                "cannot check the relay for lost events"
            );
            return Some(position);
        }
        positions.pop_first();
    }
    None
}

/// Waits for the next attempt. Returns whether the connection has ended before that.
async fn is_replaced_soon(mut reconnects: watch::Receiver<Reconnect>) -> bool {
    timeout(ATTEMPT_INTERVAL, reconnects.changed()).await.is_ok()
}

/// Saves the lost events up to a log position. `None` if the relay or the store gives no clear answer.
async fn check(account: RelayAccount<'_>, client: &Connection, position: Seq) -> Option<()> {
    let sample = delivered(account, position, SAMPLE).await.ok()?;
    if !shows_loss(client, &sample).await? {
        return Some(());
    }

    let recent = delivered(account, position, usize::MAX).await.ok()?;
    let lost = missing(client, recent.iter().map(|event| event.id).collect()).await?;
    let relay = &account.selection.relay;
    tracing::warn!(url = &*relay.url, events = lost.len(), "the relay has lost events");

    let dropped =
        recent.iter().rev().filter(|event| lost.contains(&event.id)).map(|event| DroppedEvent {
            url: relay.url.clone(),
            id: event.id,
            at: unix_now(),
            reason: REASON.to_owned(),
            cause: DropCause::Lost,
        });
    let answers = Answers { dropped: dropped.collect(), accepted: Vec::new() };
    account.store.save_answers(relay.clone(), None, answers).await.ok()
}

/// Some relays apply a request to delete without storing it, and a version may have been replaced there. So only a
/// missing note shows a loss, or a missing request whose target is back.
async fn shows_loss(client: &Connection, sample: &[Arc<Event>]) -> Option<bool> {
    let notes = sample.iter().filter(|event| is_note(event));
    let deletions = sample.iter().filter(|event| event.kind == kinds::DELETION).take(SAMPLE);
    let mut absent = Vec::from_iter(notes.chain(deletions));
    let ids = missing(client, absent.iter().map(|event| event.id).collect()).await?;
    absent.retain(|event| ids.contains(&event.id));
    if absent.iter().any(|event| is_note(event)) {
        return Some(true);
    }

    let targets = BTreeSet::from_iter(absent.iter().filter_map(|request| first_target(request)));
    Some(missing(client, targets.clone()).await? != targets)
}

fn first_target(request: &Event) -> Option<EventId> {
    request.tag_values("e").find_map(EventId::parse)
}

fn is_note(event: &Event) -> bool {
    event.class() == kinds::Class::Regular && !kinds::is_request(event.kind)
}

/// The recent events that the relay has accepted up to a log position, newest first, with at most `max_notes` notes.
async fn delivered(
    account: RelayAccount<'_>,
    position: Seq,
    max_notes: usize,
) -> Result<Vec<Arc<Event>>, StoreError> {
    let now = unix_now();
    let is_candidate = |entry: &LogEntry| {
        entry.event.created_at.saturating_add(MAX_AGE_S) >= now
            && entry.event.expires_at().is_none()
            && account.selection.choose(entry, now).is_ok()
    };

    let first = position.saturating_sub(MAX_ENTRIES).max(account.selection.cursor.known_after);
    let mut events = Vec::new();
    let mut notes = 0;
    let mut end = position;
    while end > first && notes < max_notes {
        let after = end.saturating_sub(PAGE as Seq).max(first);
        for entry in account.reader.log_after(after, PAGE).await?.into_iter().rev() {
            if notes < max_notes
                && entry.seq <= end
                && is_candidate(&entry)
                && account.standing(entry.event.id).await? == Standing::Delivered
            {
                notes += usize::from(is_note(&entry.event));
                events.push(entry.event);
            }
        }
        end = after;
    }
    Ok(events)
}

/// Those of these events that the relay does not return.
async fn missing(client: &Connection, ids: BTreeSet<EventId>) -> Option<BTreeSet<EventId>> {
    let mut all = BTreeSet::new();
    for ids in Vec::from_iter(ids).chunks(client.limits().ids_per_request()) {
        // Relays shorten answers without saying so, so only an answer without any event counts.
        let mut left = ids.to_vec();
        let mut asked = usize::MAX;
        while !left.is_empty() && left.len() < asked {
            asked = left.len();
            let filter =
                Filter { ids: Some(left.clone()), limit: Some(asked as u64), ..Filter::default() };
            let fetch = client.fetch(&[filter], Priority::History);
            let answer = fetch.for_each(|event| left.retain(|id| *id != event.id)).await;
            let Ok(Answer::Complete { .. }) = answer else { return None };
        }
        all.extend(left);
    }
    Some(all)
}
