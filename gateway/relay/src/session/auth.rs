//! Authenticates clients (NIP-42), with one or several keys, and checks what they may read and write.

use futures_util::{
    FutureExt,
    future::{BoxFuture, OptionFuture},
};
use nostr_gateway_pipeline::{
    Role, Scope, WayOut,
    rights::{Action, Ban},
};
use nostr_gateway_protocol::{
    Event, EventId, Filter, OwnUrls, Prefix, PublicKey, Reason, VerifiedEvent, client_message, hex,
    kinds,
};
use nostr_gateway_sys::{clock::unix_now, tasks};

use super::{CompletedTask, Session, SessionEnd};
use crate::not_joined;

/// Keys per connection.
const MAX_KEYS: usize = 20;
/// AUTH events per connection whose signatures are checked.
const MAX_ATTEMPTS: usize = 100;
/// How far `created_at` may be from now (NIP-42: about ten minutes), in seconds.
const MAX_AGE_S: u64 = 600;

/// Authentication state of a connection that received a challenge.
pub(super) struct Auth {
    /// Valid for the whole connection.
    challenge: String,
    /// The number of authenticated keys when the challenge was last sent.
    sent_at_keys: usize,
    attempts: usize,
}

/// Result of checking an AUTH event.
pub(super) struct Authenticated {
    pub id: EventId,
    pub key: Result<PublicKey, Reason>,
}

impl Session {
    /// Sends the challenge, unless the client already has it. It is repeated once for each further account,
    /// because some libraries authenticate only when they get one.
    pub(super) async fn challenge(&mut self) -> Result<(), SessionEnd> {
        let keys = self.viewer.load().keys().len();
        if self.auth.as_ref().is_some_and(|auth| auth.sent_at_keys == keys) {
            return Ok(());
        }
        let auth = self.auth.get_or_insert_with(|| {
            Box::new(Auth {
                challenge: hex::encode(&rand::random::<[u8; 16]>()),
                sent_at_keys: keys,
                attempts: 0,
            })
        });
        auth.sent_at_keys = keys;
        let text = client_message::auth(&auth.challenge);
        self.send(text).await
    }

    pub(super) async fn authenticate(&mut self, event: Event) -> Result<(), SessionEnd> {
        let id = event.id;
        let own = self.relay.own_urls.clone().union(self.viewer.load().urls());
        let checked = match &mut self.auth {
            Some(auth) => {
                check(&event, &auth.challenge, &own, unix_now()).and_then(|()| auth.count_attempt())
            }
            None => Err(wrong_challenge()),
        };
        if let Err(reason) = checked {
            tracing::debug!(%reason, "AUTH refused");

            // Without a challenge so far, the client now gets one to try again with.
            if self.auth.is_none() {
                self.challenge().await?;
            }
            return self.send(client_message::ok(&id, false, &reason.to_string())).await;
        }
        let verified = tasks::blocking(move || VerifiedEvent::verify(event).map(|e| e.pubkey));
        self.in_flight.push(
            async move {
                let key = match verified.await {
                    Ok(Ok(key)) => Ok(key),
                    Ok(Err(error)) => Err(Reason::invalid(error.to_string())),
                    Err(_) => Err(Reason::error("the signature could not be checked")),
                };
                CompletedTask::Authenticated(Authenticated { id, key })
            }
            .boxed(),
        );
        Ok(())
    }

    pub(super) async fn authenticated(&mut self, result: Authenticated) -> Result<(), SessionEnd> {
        let Authenticated { id, key } = result;
        let added = key.and_then(|key| self.add_key(key));
        let text = added.as_ref().err().map(Reason::to_string).unwrap_or_default();
        self.send(client_message::ok(&id, added.is_ok(), &text)).await
    }

    /// Adds a key to the connection. Open subscriptions deliver what it may read from now on; for stored
    /// events the client must send a new REQ.
    fn add_key(&mut self, key: PublicKey) -> Result<(), Reason> {
        let viewer = self.viewer.load();
        let keys = viewer.keys();
        if !keys.contains(&key) && keys.len() >= MAX_KEYS {
            let text = format!("a connection authenticates with at most {MAX_KEYS} keys");
            return Err(Reason::new(Prefix::RateLimited, text));
        }
        if !self.viewer.add_key(key) {
            return Err(self.refusal_of_phone(&key));
        }

        tracing::debug!("client authenticated");
        if self.relay.rights.snapshot().lets_read_at_root(&self.viewer.load()) {
            self.relay.root.authenticated(key);
        }
        self.note_private_use();
        Ok(())
    }

    /// Tells the rule for `/` if this client uses a private topic. The own page never sends an event to both.
    pub(super) fn note_private_use(&self) {
        if let Scope::Topic(name) = &self.scope
            && !self.app.is_own_page
            && self.relay.private.way_out(name) == WayOut::PrivateTopic
            && self.viewer.load().may_read_topic(name)
        {
            self.relay.root.uses_private_topic(self.app);
        }
    }

    /// Whether to send the challenge as soon as the client connects.
    pub(super) fn demands_auth(&self) -> bool {
        self.relay.rights.snapshot().access().demands_auth()
    }

    /// Why this connection may not publish the event, or `None`.
    pub(super) fn refusal_to_write(&self, event: &Event) -> Option<Reason> {
        let viewer = self.viewer.load();
        let refusal = viewer.refusal(Action::Write).or_else(|| self.refusal_of_topic());
        if refusal.is_some() && !viewer.writes_to_room(event) {
            return refusal;
        }

        // The pipeline takes this one kind from a banned author, who is an outsider then.
        let is_banned = event.kind == kinds::VANISH
            && self.relay.rights.snapshot().is_banned(Ban::Key(event.pubkey));
        is_banned.then(|| Reason::blocked("the author is banned"))
    }

    /// Why this connection may not run this query, or `None`. Queries for nothing but direct messages and
    /// gift wraps (NIP-04, NIP-59) need authentication, as one of the parties that they name.
    pub(super) fn refusal_to_read(&self, filters: &[Filter]) -> Option<Reason> {
        let refusal = self.viewer.load().refusal(Action::Read);
        if let Some(reason) = refusal.or_else(|| self.refusal_of_topic()) {
            return Some(reason);
        }
        if !self.relay.reader.can_search() && filters.iter().any(|filter| filter.words().is_some())
        {
            return Some(Reason::new(Prefix::Unsupported, "search is off (storage.search)"));
        }
        // A filter for kind 4 that names only another key can mean the conversation with that key.
        let may_match = |filter: &Filter| {
            !self.is_unknown()
                && filter.kinds.iter().flatten().any(|kind| *kind == kinds::DIRECT_MESSAGE)
        };
        self.refusal_if_empty(filters).filter(|_| !filters.iter().any(may_match))
    }

    /// The answer that replaces an empty result, if the query is only for messages of another account.
    pub(super) fn refusal_if_empty(&self, filters: &[Filter]) -> Option<Reason> {
        let is_refused = |filter: &Filter| {
            self.needs_auth_for(filter)
                && filter.kinds.iter().flatten().all(|kind| kinds::is_for_parties_only(*kind))
        };
        let text = "these kinds are visible only to the sender and recipients";
        filters.iter().all(is_refused).then(|| Reason::new(Prefix::AuthRequired, text))
    }

    /// The answer that replaces an empty result, if a web page asks only for drafts, wallets or app data that
    /// another client wrote.
    pub(super) fn refusal_of_personal(
        &self,
        filters: &[Filter],
    ) -> OptionFuture<BoxFuture<'static, Option<Reason>>> {
        let is_personal = |filter: &Filter| {
            self.may_withhold_personal(filter)
                && filter.kinds.iter().flatten().all(|kind| kinds::is_hidden_from_pages(*kind))
        };
        let query = || {
            let (reader, viewer) = (self.relay.reader.clone(), self.viewer.load_full());
            let filters = filters.to_vec();
            async move {
                let text = if viewer.is_visitor() {
                    "these kinds are visible only to their author (access.open_drafts, access.private_drafts)"
                } else {
                    "these kinds are visible only to their author, and to the site that wrote them"
                };
                let hides = reader.withholds_personal(filters, viewer).await.unwrap_or_default();
                hides.then(|| Reason::new(Prefix::AuthRequired, text))
            }
            .boxed()
        };
        (self.scope == Scope::All && filters.iter().all(is_personal)).then(query).into()
    }

    fn may_withhold_personal(&self, filter: &Filter) -> bool {
        let viewer = self.viewer.load();
        (viewer.role() == Role::Page || viewer.is_visitor())
            && filter.kinds.iter().flatten().any(|kind| kinds::is_hidden_from_pages(*kind))
            && filter
                .authors
                .as_ref()
                .is_none_or(|all| all.iter().any(|key| !viewer.keys().contains(key)))
    }

    /// Whether the filter asks for messages of an account that has not authenticated.
    pub(super) fn needs_auth_for(&self, filter: &Filter) -> bool {
        names_messages(filter) && (self.is_unknown() || self.viewer.load().is_stranger_to(filter))
    }

    /// Whether the query asks for messages or personal events that may be missing from its result.
    pub(super) fn withholds(&self, filters: &[Filter]) -> bool {
        filters.iter().any(|filter| {
            names_messages(filter) && !self.viewer.load().reads_all_messages_in(filter)
                || self.may_withhold_personal(filter)
        })
    }

    fn is_unknown(&self) -> bool {
        self.viewer.load().keys().is_empty()
    }

    /// Why this connection may not access the topic of its URL, or `None`.
    pub(super) fn refusal_of_topic(&self) -> Option<Reason> {
        let Scope::Topic(name) = &self.scope else { return None };
        let (viewer, is_private) = (self.viewer.load(), self.relay.private.contains(name));
        // The operator may have let its site in since it connected.
        if is_private && viewer.may_read_topic(name) {
            return None;
        }
        if self.is_unjoined {
            return Some(Reason::restricted(not_joined(name, &viewer)));
        }
        if !is_private {
            return None;
        }
        let prefix = if self.is_unknown() { Prefix::AuthRequired } else { Prefix::Restricted };
        Some(Reason::new(prefix, "this topic is restricted to its readers"))
    }
}

/// Whether the filter names kinds of direct messages or gift wraps.
fn names_messages(filter: &Filter) -> bool {
    filter.kinds.iter().flatten().any(|kind| kinds::is_for_parties_only(*kind))
}

impl Auth {
    fn count_attempt(&mut self) -> Result<(), Reason> {
        self.attempts += 1;
        if self.attempts > MAX_ATTEMPTS {
            let text = format!("more than {MAX_ATTEMPTS} AUTH messages on one connection");
            return Err(Reason::new(Prefix::RateLimited, text));
        }
        Ok(())
    }
}

/// Checks what NIP-42 requires besides the signature. `now` is in Unix seconds.
fn check(event: &Event, challenge: &str, own: &OwnUrls, now: u64) -> Result<(), Reason> {
    if event.kind != kinds::AUTH {
        let text = format!("an AUTH event has the kind {}", kinds::AUTH);
        return Err(Reason::invalid(text));
    }
    if event.created_at.abs_diff(now) > MAX_AGE_S {
        let text = format!("created_at is more than {MAX_AGE_S} seconds from now");
        return Err(Reason::invalid(text));
    }
    if !event.tag_values("challenge").any(|value| value == challenge) {
        return Err(wrong_challenge());
    }
    if !event.tag_values("relay").any(|url| own.contains(url)) {
        return Err(Reason::invalid("the relay tag does not name this relay (relay.url)"));
    }
    Ok(())
}

fn wrong_challenge() -> Reason {
    Reason::invalid("the challenge tag is not the challenge of this connection")
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn each_tag_and_the_time_are_checked() {
        const NOW: u64 = 1_700_000_000;
        let own = OwnUrls::new(["wss://relay.example.org"]);
        let result = |kind, at, tags: &[&[&str]]| {
            let event = Author::new(1).sign(at, kind, tags, "");
            check(&event, "abc", &own, NOW).map_err(|reason| reason.to_string())
        };
        let (relay, challenge) =
            (&["relay", "wss://relay.example.org/"][..], &["challenge", "abc"][..]);
        for at in [NOW, NOW - 600, NOW + 600] {
            assert_eq!(result(22_242, at, &[relay, challenge]), Ok(()));
        }
        let time = "invalid: created_at is more than 600 seconds from now";
        let no_challenge = "invalid: the challenge tag is not the challenge of this connection";
        let no_relay = "invalid: the relay tag does not name this relay (relay.url)";
        for (kind, at, tags, why) in [
            (1, NOW, &[relay, challenge][..], "invalid: an AUTH event has the kind 22242"),
            (22_242, NOW - 601, &[relay, challenge], time),
            (22_242, NOW + 601, &[relay, challenge], time),
            (22_242, 0, &[relay, challenge], time),
            (22_242, NOW, &[relay], no_challenge),
            (22_242, NOW, &[relay, &["challenge", "abcd"]], no_challenge),
            (22_242, NOW, &[relay, &["challenge"]], no_challenge),
            (22_242, NOW, &[challenge], no_relay),
            (22_242, NOW, &[&["relay", "wss://relay.example.org.evil.net"], challenge], no_relay),
            (22_242, NOW, &[&["relay", "ws://relay.example.org"], challenge], no_relay),
        ] {
            assert_eq!(result(kind, at, tags), Err(why.to_owned()), "{kind} {at} {tags:?}");
        }
    }
}
