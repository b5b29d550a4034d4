//! Answers the messages of NIP-77.

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use nostr_sdk::{Filter, JsonUtil};
use serde_json::{Value, json};

use super::{
    super::{OnNeg, Script},
    Disconnected, Session,
};

/// Frame size limit for reconciliation, similar to that of NIP-77 relays.
const MAX_NEG_FRAME: u64 = 60_000;

impl Session {
    pub(super) async fn neg_open(
        &mut self,
        name: String,
        message: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        if script.auth.to_read && !self.is_authenticated {
            return self.send_json(&json!(["NEG-ERR", name, "auth-required: who are you?"])).await;
        }
        match script.neg {
            OnNeg::Serve => {}
            OnNeg::Silence => return Ok(()),
            OnNeg::Notice(text) => return self.send_json(&json!(["NOTICE", text])).await,
            OnNeg::Error(reason) => return self.send_json(&json!(["NEG-ERR", name, reason])).await,
            OnNeg::Closed(reason) => return self.send_json(&json!(["CLOSED", name, reason])).await,
            OnNeg::Garbage(text) => return self.send_json(&json!(["NEG-MSG", name, text])).await,
            OnNeg::Echo => return self.send_json(&json!(["NEG-MSG", name, message[3]])).await,
        }
        let Ok(filter) = Filter::from_json(message[2].to_string()) else {
            return self.send_json(&json!(["NEG-ERR", name, "invalid: no filter"])).await;
        };
        let mut storage = NegentropyStorageVector::new();
        let limit = if script.habits.caps_negentropy { script.max_limit } else { usize::MAX };
        for stored in self.shared.store.lock().unwrap().matching(&filter, limit, &script.habits) {
            let id = Id::from_byte_array(stored.event.id.to_bytes());
            storage.insert(stored.event.created_at.as_secs(), id).unwrap();
        }
        storage.seal().unwrap();
        self.negentropies.insert(name.clone(), Negentropy::owned(storage, MAX_NEG_FRAME).unwrap());
        self.reconcile(name, message[3].as_str().unwrap_or_default()).await
    }

    pub(super) async fn neg_message(
        &mut self,
        name: String,
        message: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        match script.neg {
            OnNeg::Serve => self.reconcile(name, message[2].as_str().unwrap_or_default()).await,
            OnNeg::Echo => self.send_json(&json!(["NEG-MSG", name, message[2]])).await,
            _ => Ok(()),
        }
    }

    async fn reconcile(&mut self, name: String, payload: &str) -> Result<(), Disconnected> {
        let Some(negentropy) = self.negentropies.get_mut(&name) else {
            return self.send_json(&json!(["NEG-ERR", name, "closed: not open"])).await;
        };
        match negentropy.reconcile(&HEX.decode(payload.as_bytes()).unwrap()) {
            Ok(answer) => self.send_json(&json!(["NEG-MSG", name, HEX.encode(&answer)])).await,
            Err(error) => {
                self.send_json(&json!(["NEG-ERR", name, format!("invalid: {error}")])).await
            }
        }
    }
}
