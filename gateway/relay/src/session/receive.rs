//! Parses the frames of a client, and dispatches its messages.

use nostr_gateway_pipeline::metrics::CauseLabels;
use nostr_gateway_protocol::{
    Reason,
    client_message::{self, ClientMessage, MessageError, Verb},
};
use tokio_tungstenite::tungstenite::{Error, Message, error::ProtocolError};

use super::{Session, SessionEnd};
use crate::metered_stream;

impl Session {
    pub(super) async fn receive(
        &mut self,
        message: Option<Result<Message, Error>>,
    ) -> Result<(), SessionEnd> {
        let text = match message {
            None | Some(Ok(Message::Close(_))) => return Err(SessionEnd::Left),
            Some(Ok(Message::Text(text))) => text,
            Some(Ok(Message::Binary(bytes))) => {
                if let Some(limited) = self.exceeds_rate(bytes.len()) {
                    return self.refuse_or_close(limited).map(drop);
                }
                self.malformed("binary");
                let reason = Reason::invalid("binary frames are not supported");
                let refusal = {
                    let text = String::from_utf8_lossy(&bytes);
                    let error = MessageError::naming(&text, reason);
                    self.record_malformed(&text, &error);
                    Box::pin(self.refuse(error))
                };
                return refusal.await;
            }
            // Pings count like messages, because they are answered.
            Some(Ok(Message::Ping(bytes) | Message::Pong(bytes))) => {
                let limited = self.exceeds_rate(bytes.len());
                // The pong is ready. Flush it now, or it could be written during direct delivery.
                self.out.flush().await?;
                return limited.map_or(Ok(()), |limited| self.refuse_or_close(limited).map(drop));
            }
            Some(Ok(Message::Frame(_))) => return Ok(()),
            Some(Err(Error::Capacity(_))) => {
                self.malformed("too long");
                return Err(SessionEnd::TooLong);
            }
            // Disconnecting without a close frame is not counted as an error.
            Some(Err(Error::Protocol(ProtocolError::ResetWithoutClosingHandshake))) => {
                return Err(SessionEnd::Left);
            }
            Some(Err(Error::Protocol(_))) => {
                self.malformed("websocket");
                return Err(SessionEnd::Protocol);
            }
            Some(Err(Error::Utf8(_))) => {
                self.malformed("not UTF-8");
                return Err(SessionEnd::Text);
            }
            Some(Err(Error::Io(error))) if metered_stream::is_endless(&error) => {
                self.malformed("endless");
                return Err(SessionEnd::Flooding);
            }
            Some(Err(error)) => {
                tracing::debug!(%error, "connection failed");
                return Err(SessionEnd::Left);
            }
        };
        if let Some(limited) = self.exceeds_rate(text.len()) {
            return Box::pin(self.refuse_for_rate(&text, limited)).await;
        }
        match client_message::parse(&text, self.relay.config.max_filters) {
            Ok(ClientMessage::Event(event)) => self.publish(*event).await,
            // Boxed to keep the session's future small.
            other => {
                let other = other.inspect_err(|error| self.record_malformed(&text, error));
                Box::pin(self.handle_message(other)).await
            }
        }
    }

    pub(super) async fn handle_message(
        &mut self,
        message: Result<ClientMessage, MessageError>,
    ) -> Result<(), SessionEnd> {
        match message {
            Ok(ClientMessage::Event(event)) => self.publish(*event).await,
            Ok(ClientMessage::Req { subscription, filters }) => {
                self.open_subscription(subscription.into(), filters).await
            }
            Ok(ClientMessage::Close { subscription }) => {
                self.close_subscription(&subscription.into());
                Ok(())
            }
            Ok(ClientMessage::Auth(event)) => self.authenticate(*event).await,
            Ok(ClientMessage::Count { subscription, filters }) => {
                self.count(subscription.into(), filters).await
            }
            Ok(ClientMessage::NegOpen { subscription, filters, message }) => {
                self.open_negentropy(subscription.into(), filters, message).await
            }
            Ok(ClientMessage::NegMessage { subscription, message }) => {
                self.continue_negentropy(subscription.into(), message).await
            }
            Ok(ClientMessage::NegClose { subscription }) => {
                self.close_negentropy(&subscription.into());
                Ok(())
            }
            Err(error) => {
                self.malformed("message");
                self.refuse(error).await
            }
        }
    }

    /// Answers with the error, which also ends what was open under its id.
    pub(super) async fn refuse(&mut self, error: MessageError) -> Result<(), SessionEnd> {
        match &error {
            MessageError::Closed { verb: Verb::Req, subscription, .. } => {
                self.close_subscription(&subscription.as_str().into());
            }
            MessageError::Negentropy(subscription, _) => {
                self.close_negentropy(&subscription.as_str().into());
            }
            _ => {}
        }
        self.send(error.answer()).await
    }

    fn malformed(&self, cause: &'static str) {
        self.relay.metrics.client_messages_malformed.get_or_create(&CauseLabels { cause }).inc();
    }
}
