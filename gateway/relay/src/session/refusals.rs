//! Records the events that a session refuses before they reach the pipeline.

use nostr_gateway_pipeline::event::refusals::{Cause, Grounds, Subject};
use nostr_gateway_protocol::{Event, Reason, client_message::MessageError};

use super::Session;

impl Session {
    pub(super) fn record_refusal(&self, event: &Event, cause: Cause, reason: &Reason) {
        let grounds = Grounds::unverified(cause, reason.clone());
        self.relay.ingest.refusals().record(Subject::of(event, &self.origin), grounds);
    }

    /// Records a message that could not be parsed, if it begins like an EVENT.
    pub(super) fn record_malformed(&self, text: &str, error: &MessageError) {
        let message = match error {
            MessageError::Event(_, reason) => &*reason.text,
            MessageError::Notice(notice) => notice.strip_prefix("invalid: ").unwrap_or(notice),
            _ => return,
        };
        self.record_unparsed(text, error, Grounds::malformed(message));
    }

    /// Records a message with the id that its answer names, if it begins like an EVENT.
    pub(super) fn record_unparsed(&self, text: &str, error: &MessageError, grounds: Grounds) {
        let arguments = text.trim_start_matches('\u{feff}').trim_start().strip_prefix('[');
        if arguments.is_some_and(|rest| rest.trim_start().starts_with("\"EVENT\"")) {
            let id = if let MessageError::Event(id, _) = error { Some(*id) } else { None };
            self.relay.ingest.refusals().record(Subject::unparsed(id, &self.origin), grounds);
        }
    }
}
