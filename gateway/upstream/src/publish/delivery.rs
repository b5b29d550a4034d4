//! Sends one event to a relay, after the last checks: the store, the relay's limits and the plugins.

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{Receipt, Seq, Withheld};
use nostr_gateway_protocol::{Event, EventId, Reason, pow};
use nostr_gateway_sys::clock::unix_now;

use super::{
    RECHECK_AFTER, RelayPublisher,
    ok_message::{self, OkAction, PublishRefusal},
    queue::QueuedEvent,
};
use crate::client::{Ack, RelayClient, RelayClientError};

/// Answers that are recorded between two saves.
const MAX_RECEIPTS: usize = 100;
/// What a message contains besides the event.
const FRAME: usize = "[\"EVENT\",]".len();

/// Outcome of an event that was to be sent.
pub(super) enum SendOutcome {
    Acked(Ack),
    Failed(RelayClientError),
    Stays(Withheld),
    RuledOut(PublishRefusal, String),
    /// It cannot be decided now whether to send it.
    NotNow,
}

pub(super) type Sending = BoxFuture<'static, (Seq, SendOutcome)>;

impl RelayPublisher {
    /// Asks the plugins, and then sends the event to the relay.
    pub(super) fn deliver(&self, client: RelayClient, queued_event: QueuedEvent) -> Sending {
        let (egress, stream) = (self.start.egress.clone(), self.start.choice.stream.clone());
        let reader = self.start.reader.clone();
        let receipts = self.receipts.clone();
        let has_waited = queued_event.seq > 0 && queued_event.since.elapsed() > RECHECK_AFTER;
        // Checked again, because the event may have been selected long ago.
        let stays = self.start.choice.is_withdrawn(&queued_event, unix_now());
        let has_topics = !self.start.choice.topics.is_empty();
        Box::pin(async move {
            let QueuedEvent { seq, event, topic, origin, .. } = queued_event;
            if stays {
                return (seq, SendOutcome::Stays(Withheld::Silently));
            }
            if has_waited {
                match reader.log_after(seq - 1, 1).await {
                    Ok(entries)
                        if entries.first().is_some_and(|entry| {
                            entry.seq == seq && !entry.reach.hidden.applies(has_topics)
                        }) => {}
                    // Deleted, replaced, evicted or hidden.
                    Ok(_) => return (seq, SendOutcome::Stays(Withheld::Silently)),
                    Err(error) => {
                        tracing::warn!(%error, "cannot read the event log");
                        return (seq, SendOutcome::NotNow);
                    }
                }
            }
            if let Some((refusal, reason)) = ruled_out(&client, &event) {
                return (seq, SendOutcome::RuledOut(refusal, reason));
            }
            let topics = topic.into_iter().collect();
            if let Err(stays) = egress.check(&event, &stream, topics, &origin).await {
                return (seq, SendOutcome::Stays(stays));
            }
            let done = match client.publish(&event).await {
                Ok(ack) => SendOutcome::Acked(ack),
                Err(error) => SendOutcome::Failed(error),
            };
            if let SendOutcome::Acked(ack) = &done
                && seq > 0
                && &*origin == "client"
            {
                record_receipt(&mut receipts.lock(), event.id, ack);
            }
            (seq, done)
        })
    }
}

/// Records an answer if it is final.
fn record_receipt(receipts: &mut Vec<Receipt>, id: EventId, ack: &Ack) {
    let refusal = match ok_message::read(ack.accepted, &ack.message) {
        OkAction::Accepted | OkAction::Duplicate => None,
        OkAction::Refused(_) => Some(ack.message.clone()),
        OkAction::RateLimited | OkAction::Retry => return,
    };
    if receipts.len() < MAX_RECEIPTS {
        receipts.push(Receipt { id, refusal });
    }
}

/// Why the relay would refuse the event, according to its NIP-11 document.
fn ruled_out(client: &RelayClient, event: &Event) -> Option<(PublishRefusal, String)> {
    let limits = client.limits();
    if let Some(reason) = pow::refusal(event, limits.min_pow) {
        return Some((PublishRefusal::Pow, reason.to_string()));
    }
    if let Some(reason) = limits.refusal_of_expiring(event) {
        return Some((PublishRefusal::Expiring, reason.to_string()));
    }
    let bytes = event.json().len() + FRAME;
    let max = limits.max_message_length.filter(|max| bytes > *max)?;
    let text = format!("message of {bytes} bytes exceeds the relay's limit of {max}");
    Some((PublishRefusal::TooLong, Reason::invalid(text).to_string()))
}
