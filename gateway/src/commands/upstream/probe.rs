//! Tries a relay before a stream is added: connects, reads its information (NIP-11), and requests one event.

use std::{sync::Arc, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    commands::format::escaped,
    protocol::Filter,
    tasks::Tasks,
    upstream::relays::{Access, Answer, Connection, Fetched, Priority, Purpose, RemoteRelay},
};

const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct RelayProbe {
    /// Why there was no connection.
    pub problem: Option<String>,
    name: Option<String>,
    software: Option<String>,
    /// It announces NIP-77.
    negentropy: bool,
    /// Whether it returned an event for the filter; `None` if it did not answer the request.
    has_events: Option<bool>,
    /// Why it did not.
    pub refusal: Option<String>,
}

impl RelayProbe {
    pub(super) async fn of(relay: &Arc<RemoteRelay>, access: &Access, filter: Filter) -> Self {
        let tasks = Tasks::new();
        let probe = match relay.connect(access, Purpose::Command, &tasks).await {
            Ok(client) => {
                let answer = has_events(&client, Filter { limit: Some(1), ..filter }).await;
                let limits = client.announced();
                Self {
                    problem: None,
                    name: limits.name.clone(),
                    software: limits.software.clone(),
                    negentropy: limits.negentropy,
                    has_events: answer.as_ref().ok().copied(),
                    refusal: answer.err(),
                }
            }
            Err(unavailable) => {
                Self { problem: Some(unavailable.error.to_string()), ..Self::default() }
            }
        };
        tasks.stop(CLOSE_TIMEOUT).await;
        probe
    }

    /// What was found, in one line.
    pub(super) fn text(&self) -> String {
        if let Some(problem) = &self.problem {
            return format!("cannot connect to the relay: {}\n", escaped(problem));
        }
        let mut found = vec![match &self.name {
            Some(name) => format!("connected to the relay {name:?}"),
            None => "connected to the relay".to_owned(),
        }];
        found.extend(self.software.as_deref().map(|software| format!("it runs {software}")));
        found.extend(self.negentropy.then(|| "it supports NIP-77".to_owned()));
        found.extend(self.has_events.map(|has_events| {
            format!("it returns {}matching events", if has_events { "" } else { "no " })
        }));
        let mut text = format!("{}\n", escaped(&found.join("; ")));
        if self.software.as_deref() == Some("nostr-gateway") {
            text += "a gateway has one topic at /topic/NAME, and all at its plain URL: up to 0.4.0, on the same \
                     machine, also private ones\n";
        }
        if self.has_events == Some(false) {
            text += "if it has such events, it may ignore broad filters: name two of kinds, authors and tags\n";
        }
        text
    }
}

async fn has_events(client: &Connection, filter: Filter) -> Result<bool, String> {
    let mut fetch = client.fetch(&[filter], Priority::Live);
    let no_answer = || client.last_notice().as_deref().unwrap_or("no answer").to_owned();
    match tokio::time::timeout(2 * client.answer_timeout(), fetch.next()).await {
        Ok(Ok(Fetched::Event(_))) => Ok(true),
        Ok(Ok(Fetched::End(Answer::Complete { .. }))) => Ok(false),
        Ok(Ok(Fetched::End(Answer::Partial(cause) | Answer::Refused(cause)))) => {
            Err(cause.text().map_or_else(no_answer, str::to_owned))
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(no_answer()),
    }
}
