//! Sends one event of a stream, unless it has left the store or was hidden while it waited.

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::traits::store::upstream::Response;
use nostr_gateway_pipeline::{
    EventReader, LogEntry, Receipt, Seq, StoreError,
    event::origin::is_from_client,
    sending::PublishSelection,
    traits::store::context::{OUTDATED, is_outdated},
};
use nostr_gateway_sys::clock::unix_now;
use tokio::task::coop::unconstrained;

use super::{RelayPublisher, queue::QueuedEvent};
use crate::relays::{Connection, Outgoing, Priority, SendResult, Withholding};

/// Answers that are recorded between two saves. Those for owners always are, because their deletions are offered to
/// these relays.
const MAX_RECEIPTS: usize = 100;

pub(super) type Sending = BoxFuture<'static, (Seq, SendResult)>;

impl RelayPublisher {
    pub(super) fn deliver(&self, client: Connection, queued_event: QueuedEvent) -> Sending {
        let (reader, receipts) = (self.start.reader.clone(), self.receipts.clone());
        let selection = self.selection.clone();
        let is_private = queued_event.seq > 0
            && queued_event.topic.as_ref().is_some_and(|topic| selection.is_private(topic));
        let QueuedEvent { seq, event, topic, origin, .. } = queued_event;
        let outgoing = Outgoing {
            is_of_owner: self.start.owners.contains(&event.pubkey),
            event,
            stream: selection.relay.stream.clone(),
            topics: topic.into_iter().collect(),
            origin,
            priority: Priority::Live,
        };

        // If tokio made it yield between two steps, the next event could overtake it.
        Box::pin(unconstrained(async move {
            if is_private {
                return (seq, SendResult::Withheld(Withholding::Barred("its topic is private")));
            }
            let look_up = async {
                if is_outdated(&*reader, &outgoing.event).await? {
                    return Ok(Some(Withholding::Barred(OUTDATED)));
                }
                let is_gone = seq > 0 && !is_in_log(&*reader, seq, &selection).await?;
                Ok(is_gone.then_some(Withholding::Removed))
            };
            let result = client.send(&outgoing, look_up).await;
            if seq > 0 && is_from_client(&outgoing.origin) && !client.rules_out(&outgoing) {
                record_receipt(&mut receipts.lock(), &outgoing, &result);
            }
            (seq, result)
        }))
    }
}

/// Whether the entry is still there, and neither hidden nor kept back.
async fn is_in_log(
    reader: &dyn EventReader,
    seq: Seq,
    selection: &PublishSelection,
) -> Result<bool, StoreError> {
    let entry = LogEntry::read(reader, seq).await.inspect_err(|error| {
        tracing::warn!(%error, "cannot read the event log");
    })?;
    Ok(entry.is_some_and(|entry| selection.may_leave(&entry, unix_now()).is_ok()))
}

/// Records the relay's answer if it is final.
fn record_receipt(receipts: &mut Vec<Receipt>, outgoing: &Outgoing, result: &SendResult) {
    let response = match result {
        SendResult::Accepted { .. } => Response::Accepted,
        SendResult::Superseded => Response::Superseded,
        SendResult::Refused { text, .. } => Response::Refused(text.clone()),
        SendResult::Withheld(_) | SendResult::Later { .. } => return,
    };
    if outgoing.is_of_owner || receipts.len() < MAX_RECEIPTS {
        receipts.push(Receipt { id: outgoing.event.id, response });
    }
}
