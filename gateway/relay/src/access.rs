//! Read and write access of clients: `[access]`, combined with the bans and permissions set over NIP-86.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{Moderation, Viewer};
use nostr_gateway_protocol::{Event, Prefix, PublicKey, Reason, kinds};

use super::config::{AccessConfig, AccessRule};

/// What a client asks to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// REQ, COUNT, NEG-OPEN.
    Read,
    /// EVENT.
    Write,
}

/// The access policy.
pub struct Access {
    read: AccessRule,
    write: AccessRule,
    pubkeys: BTreeSet<PublicKey>,
    open_drafts: bool,
    private_drafts: bool,
    open_to_replies: bool,
    moderation: Arc<Moderation>,
}

impl Access {
    pub fn new(config: &AccessConfig, moderation: Arc<Moderation>) -> Self {
        let pubkeys = config.pubkeys.iter().copied().collect();
        Self {
            read: config.read,
            write: config.write,
            open_drafts: config.open_drafts,
            private_drafts: config.private_drafts,
            open_to_replies: config.open_to_replies,
            pubkeys,
            moderation,
        }
    }

    /// Why this client may not do it, or `None`. The prefix is `auth-required:` if it has not
    /// authenticated, and `restricted:` if it has, but none of its keys is permitted (NIP-42).
    pub fn refusal(&self, viewer: &Viewer, action: Action) -> Option<Reason> {
        let rule = self.rule(action);
        if is_open(rule) {
            return None;
        }
        let verb = match action {
            Action::Read => "read",
            Action::Write => "write",
        };
        if viewer.keys().is_empty() {
            let text = format!("authentication is required to {verb}");
            return Some(Reason::new(Prefix::AuthRequired, text));
        }
        if viewer.keys().iter().any(|key| self.permits(key, action)) {
            return None;
        }
        Some(Reason::restricted(format!("none of your keys is allowed to {verb}")))
    }

    /// Whether a client may do it after authenticating with this key.
    pub fn permits(&self, key: &PublicKey, action: Action) -> bool {
        match self.rule(action) {
            AccessRule::Unstated | AccessRule::Open => true,
            AccessRule::Authenticated => !self.moderation.rules().banned_pubkeys.contains_key(key),
            AccessRule::List => self.is_listed(key),
        }
    }

    pub(super) fn is_listed(&self, key: &PublicKey) -> bool {
        let rules = self.moderation.rules();
        (self.pubkeys.contains(key) || rules.allowed_pubkeys.contains_key(key))
            && !rules.banned_pubkeys.contains_key(key)
    }

    /// Whether outsiders may write to owners and listed keys.
    pub(super) fn is_open_to_replies(&self) -> bool {
        self.open_to_replies && self.write == AccessRule::List
    }

    /// Like [`Self::refusal`], for an event to be published. Requests to vanish (NIP-62) are always
    /// accepted.
    pub fn refusal_to_publish(&self, viewer: &Viewer, event: &Event) -> Option<Reason> {
        if event.kind == kinds::VANISH { None } else { self.refusal(viewer, Action::Write) }
    }

    /// `access.pubkeys`.
    pub const fn configured_keys(&self) -> &BTreeSet<PublicKey> {
        &self.pubkeys
    }

    /// Whether clients on other machines may connect.
    pub(super) fn is_set(&self) -> bool {
        ![self.read, self.write].contains(&AccessRule::Unstated)
    }

    /// Whether clients on other machines read only their own drafts. Anyone can make a key to authenticate with.
    pub(super) fn has_visitors(&self) -> bool {
        match self.read {
            AccessRule::Open | AccessRule::Authenticated => !self.open_drafts,
            AccessRule::List => self.private_drafts,
            AccessRule::Unstated => false,
        }
    }

    /// Whether to send an AUTH challenge as soon as a client connects.
    pub fn demands_auth(&self) -> bool {
        !is_open(self.read) || !is_open(self.write)
    }

    /// NIP-11 `auth_required`: both reading and writing need authentication.
    pub(super) fn nothing_is_open(&self) -> bool {
        !is_open(self.read) && !is_open(self.write) && !self.is_open_to_replies()
    }

    /// NIP-11 `restricted_writes`, as far as it depends on the client's key.
    pub(super) fn restricts_writes(&self) -> bool {
        !is_open(self.write)
    }

    fn rule(&self, action: Action) -> AccessRule {
        match action {
            Action::Read => self.read,
            Action::Write => self.write,
        }
    }
}

fn is_open(rule: AccessRule) -> bool {
    matches!(rule, AccessRule::Unstated | AccessRule::Open)
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::moderation::{Change, RuleList};
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn viewer(keys: &[PublicKey]) -> Viewer {
        Viewer::new(
            nostr_gateway_pipeline::Role::Program,
            keys.iter().copied().collect(),
            &Default::default(),
        )
    }

    #[tokio::test]
    async fn access_rules_and_bans_are_applied() {
        let [a, b, c] = [1, 2, 3].map(|n| Author::new(n).pubkey());
        let moderation = Arc::new(Moderation::default());
        let config = AccessConfig {
            read: AccessRule::Authenticated,
            write: AccessRule::List,
            pubkeys: vec![a],
            ..AccessConfig::default()
        };
        let access = Access::new(&config, moderation.clone());
        let refusal = |keys: &[PublicKey], action| {
            access.refusal(&viewer(keys), action).map(|reason| reason.prefix)
        };
        use Action::{Read, Write};
        assert_eq!(refusal(&[], Read), Some(Prefix::AuthRequired));
        assert_eq!(refusal(&[], Write), Some(Prefix::AuthRequired));
        assert_eq!(refusal(&[b], Read), None);
        assert_eq!(refusal(&[b], Write), Some(Prefix::Restricted));
        assert_eq!(refusal(&[a], Write), None);
        assert_eq!(refusal(&[b, a], Write), None, "one permitted key is enough");

        let put = |list, key: PublicKey| Change {
            put: vec![(list, key.to_string(), String::new())],
            ..Change::default()
        };
        moderation.change(put(RuleList::AllowedPubkeys, c)).await.unwrap();
        assert_eq!(refusal(&[c], Write), None);
        moderation.change(put(RuleList::BannedPubkeys, a)).await.unwrap();
        assert_eq!(refusal(&[a], Write), Some(Prefix::Restricted), "a ban overrides the list");
        assert_eq!(refusal(&[a], Read), Some(Prefix::Restricted));
        assert_eq!(refusal(&[a, b], Read), None);

        let vanish = Author::new(2).sign(1, kinds::VANISH, &[&["relay", "ALL_RELAYS"]], "");
        assert_eq!(access.refusal_to_publish(&viewer(&[]), &vanish), None);
        let note = Author::new(2).sign(1, 1, &[], "");
        assert!(access.refusal_to_publish(&viewer(&[]), &note).is_some());
        assert!(access.demands_auth() && access.nothing_is_open() && access.restricts_writes());
    }

    #[test]
    fn access_is_open_by_default() {
        let access = Access::new(&AccessConfig::default(), Arc::default());
        assert_eq!(access.refusal(&viewer(&[]), Action::Read), None);
        assert_eq!(access.refusal(&viewer(&[]), Action::Write), None);
        assert!(!access.demands_auth() && !access.nothing_is_open());
    }
}
