//! Answers COUNT messages (NIP-45).

use std::collections::HashSet;

use nostr_sdk::Filter;
use serde_json::{Value, json};

use super::{
    super::{OnCount, Script, UNCLEAR_REFUSAL},
    Disconnected, Session,
};

impl Session {
    pub(super) async fn count(
        &mut self,
        name: &str,
        message: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        match script.count {
            OnCount::Serve => {}
            OnCount::Silence => return Ok(()),
            OnCount::Closed(reason) => return self.disturb(&json!(["CLOSED", name, reason])).await,
            OnCount::Notice(text) => return self.disturb(&json!(["NOTICE", text])).await,
        }

        let filters = message.as_array().unwrap()[2..].to_vec();
        let filters: Vec<Filter> = serde_json::from_value(filters.into()).unwrap();
        if let Some(reason) = filters.iter().find_map(|filter| script.habits.closes(filter)) {
            return self.disturb(&json!(["CLOSED", name, reason])).await;
        }
        if script.habits.max_filters.is_some_and(|max| filters.len() > max) {
            return self.disturb(&json!(["CLOSED", name, UNCLEAR_REFUSAL])).await;
        }

        let mut ids = HashSet::new();
        for filter in &filters {
            let store = self.shared.store.lock().unwrap();
            let found = store.matching(filter, usize::MAX, &script.habits);
            ids.extend(found.iter().map(|stored| stored.event.id));
        }
        self.send_json(&json!(["COUNT", name, {"count": ids.len()}])).await
    }
}
