//! The initiator's side of a reconciliation (NIP-77).

use std::sync::atomic::Ordering;

use nostr_gateway_protocol::{Filter, relay_message};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::{
    NegError, RelayClient, RelayClientError,
    actor::{Command, Kind, NegAnswer, OpenRequest},
    subscription_id,
};

/// Answers that were not read yet. An honest relay sends one for each message.
const ANSWERS: usize = 1;

/// A reconciliation of one filter. Dropping it closes it.
pub struct NegSession {
    client: RelayClient,
    filter: Filter,
    key: u64,
    /// Set once the session is open.
    answers: Option<mpsc::Receiver<NegAnswer>>,
    _permit: OwnedSemaphorePermit,
}

impl NegSession {
    pub(super) fn new(client: RelayClient, filter: Filter, permit: OwnedSemaphorePermit) -> Self {
        let key = client.0.shared.next.fetch_add(1, Ordering::Relaxed);
        Self { client, filter, key, answers: None, _permit: permit }
    }

    /// Whether its first message was sent.
    pub(in crate::relays) const fn is_open(&self) -> bool {
        self.answers.is_some()
    }

    /// Sends a message and waits for the answer. The first one opens the session on the relay.
    ///
    /// # Errors
    /// When the relay refuses, does not answer in time, or does not know NIP-77; the session is over then.
    pub(in crate::relays) async fn exchange(
        &mut self,
        message: &[u8],
    ) -> Result<Vec<u8>, NegError> {
        let id = subscription_id(self.key);
        let answers = match &mut self.answers {
            Some(answers) => {
                let text = self.client.fitting(relay_message::neg_message(&id, message))?;
                self.client.send_command(Command::Send(text)).await?;
                answers
            }
            none => {
                let text =
                    self.client.fitting(relay_message::neg_open(&id, &self.filter, message))?;
                let (answer, answers) = mpsc::channel(ANSWERS);
                let kind = Kind::Negentropy { answer };
                self.client
                    .send_command(Command::Open(OpenRequest { key: self.key, text, kind }))
                    .await?;
                none.insert(answers)
            }
        };
        let after = self.client.timeouts().answer;
        match self.client.in_time(after, answers.recv()).await {
            Some(Some(NegAnswer::Message(message))) => Ok(message),
            Some(Some(NegAnswer::Refused(reason))) => Err(NegError::Refused(reason)),
            Some(Some(NegAnswer::Notice(text))) => Err(NegError::Notice(text)),
            Some(None) => Err(self.end_reason()),
            None => Err(NegError::Silent(after)),
        }
    }

    /// Called when there is no answer: the connection has ended, or the relay ended the session before its previous
    /// answer was read.
    fn end_reason(&self) -> NegError {
        match self.client.0.ended.borrow().clone() {
            Some(why) => why.into(),
            None if self.client.is_closed() => RelayClientError::ClosedHere.into(),
            None => NegError::Refused("the relay ended the reconciliation".to_owned()),
        }
    }
}

impl Drop for NegSession {
    fn drop(&mut self) {
        if self.answers.is_some() {
            self.client.0.shared.drop_key(self.key);
        }
    }
}
