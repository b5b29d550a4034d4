//! What clients that may not write can still publish: requests to vanish (NIP-62), and with `access.open_to_replies`
//! direct messages to owners and listed keys, answers to their events, and requests to delete such answers.

use nostr_gateway_pipeline::{
    Audience, LocalReason, StoreError, rights::Action, traits::store::context::Referenced,
};
use nostr_gateway_protocol::{Event, PublicKey, context, kinds, references::Reference};

use crate::Relay;

const MESSAGES: [u16; 2] = [kinds::DIRECT_MESSAGE, kinds::GIFT_WRAP];
/// Votes in polls, voice replies, nutzaps, highlights, and replies to invitations of a calendar.
const OTHER_ANSWERS: [u16; 5] = [1_018, 1_244, 9_321, 9_802, 31_925];

impl Relay {
    /// Whether an outsider's event of this kind is worth a look at the store.
    pub(crate) fn may_take_from_outsider(&self, kind: u16) -> bool {
        if kind == kinds::VANISH {
            return true;
        }
        self.rights.snapshot().access().is_open_to_replies()
            && (MESSAGES.contains(&kind)
                || context::ANSWER_KINDS.contains(&kind)
                || OTHER_ANSWERS.contains(&kind))
    }

    /// Whether an outsider may publish the event. Its signature is not checked yet.
    pub(crate) async fn takes_from_outsider(&self, event: &Event) -> Result<bool, StoreError> {
        if event.kind == kinds::VANISH {
            return Ok(true);
        }

        // The refusal makes its app authenticate. Otherwise the event would be treated like an outsider's.
        if self.rights.snapshot().permits(&event.pubkey, Action::Write) {
            return Ok(false);
        }
        if MESSAGES.contains(&event.kind) {
            // With a further recipient, outsiders could write to each other here.
            let mut recipients = event.tag_values("p").map(PublicKey::parse).peekable();
            return Ok(recipients.peek().is_some()
                && recipients.all(|key| key.is_some_and(|key| self.is_insider(&key))));
        }
        let targets = self.reader.referenced(context::tagged_targets(event)).await?;
        let mut authors = targets.all().filter(|target| is_no_secret(target)).map(|t| t.author);
        Ok(if event.kind == kinds::DELETION {
            authors.any(|author| author == event.pubkey) || self.names_own_held(event).await?
        } else {
            authors.any(|author| self.is_insider(&author))
        })
    }

    /// Whether a deletion request names an answer of its author that waits for a review or a job.
    async fn names_own_held(&self, request: &Event) -> Result<bool, StoreError> {
        for target in context::tagged_targets(request) {
            let Reference::Id(id) = target else { continue };
            let held = self.review_queue.pending(Some(id)).await?.pop();
            if held.is_some_and(|held| {
                held.event.pubkey == request.pubkey && !held.placement.audience.is_private()
            }) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_insider(&self, key: &PublicKey) -> bool {
        self.owners.contains(key) || self.rights.snapshot().permits(key, Action::Write)
    }
}

/// The answer to an outsider must not show that a private event is stored.
fn is_no_secret(target: &Referenced) -> bool {
    let audience = target.placement.audience;
    !audience.is_private()
        && audience != Audience::Local(LocalReason::Waiting)
        && !audience.is_hidden_from_pages(target.kind)
}
