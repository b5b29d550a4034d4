//! Commands for the operator's bans and exemptions, which NIP-86 changes too.

use std::{fmt, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Audited, Command, CommandError, Context, Entry, Needs,
    access::rights_text,
    entry,
    events::event_id,
    format::{escaped, table},
    key_or_peer::{self, peer_id},
};
use crate::{
    page::Role,
    pipeline::{
        Moderation, PeerId,
        rights::{Holder, RightsWriter},
    },
    plural::pluralize,
    protocol::{EventId, Network, PublicKey},
    relay::{MAX_REASON, RuleTarget},
    store::Release,
};

const FIELDS: &str = "one of `key`, `event`, `address`; for `ban` and `unban` also `peer`, or `key_or_peer`: 64 hex digits of either [`reason`]";
pub const ALL: &[Entry] = &[
    entry::<Ban>(FIELDS),
    entry::<Unban>(FIELDS),
    entry::<Allow>(FIELDS),
    entry::<Unallow>(FIELDS),
    entry::<Banned>(""),
];

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    pub key: Option<PublicKey>,
    pub event: Option<String>,
    pub address: Option<Network>,
    // An older gateway refuses fields that it does not know.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_or_peer: Option<PublicKey>,
    pub reason: Option<String>,
}

impl Rule {
    pub(super) fn check(&self) -> Result<(RuleTarget, String), CommandError> {
        let target = match (self.key, self.key_or_peer, &self.event, self.address, &self.peer) {
            (Some(key), None, None, None, None) | (None, Some(key), None, None, None) => {
                RuleTarget::Key(key)
            }
            (None, None, Some(id), None, None) => RuleTarget::Event(event_id(id)?),
            (None, None, None, Some(network), None) => RuleTarget::Address(network),
            (None, None, None, None, Some(id)) => RuleTarget::Peer(peer_id(id)?),
            _ => {
                return Err(CommandError::invalid(
                    "name exactly one of key, event, address and peer",
                ));
            }
        };
        let reason = self.reason.clone().unwrap_or_default();
        if reason.len() > MAX_REASON {
            return Err(CommandError::invalid(format!(
                "the reason is longer than {MAX_REASON} bytes"
            )));
        }
        Ok((target, reason))
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Target {
    Key(PublicKey),
    Event(EventId),
    Address(Network),
    Peer(String),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => write!(f, "key {}", key.npub()),
            Self::Event(id) => write!(f, "event {id}"),
            Self::Address(network) => write!(f, "address {network}"),
            Self::Peer(id) => write!(f, "peer {id}"),
        }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RuleChanged")]
pub struct Changed {
    #[serde(flatten)]
    target: Target,
    /// The rules were as requested before.
    already: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    disconnected: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    was_banned: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    was_allowed: Option<bool>,
    /// What the key may do now, a line for each right.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rights: Vec<String>,
}

impl Changed {
    fn new(gateway: &Context, target: RuleTarget, already: bool) -> Self {
        let rights = match target {
            RuleTarget::Key(key) => gateway.rights().describe(&Holder::Key(key)),
            _ => Vec::new(),
        };
        let target = match target {
            RuleTarget::Key(key) => Target::Key(key),
            RuleTarget::Event(id) => Target::Event(id),
            RuleTarget::Address(network) => Target::Address(network),
            RuleTarget::Peer(peer) => Target::Peer(peer.to_string()),
        };
        Self {
            target,
            already,
            deleted: None,
            disconnected: None,
            was_banned: None,
            was_allowed: None,
            rights,
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Ban(pub Rule);

impl Ban {
    pub(super) async fn target(&self, gateway: &Context) -> Result<RuleTarget, CommandError> {
        match (self.0.check()?, self.0.key_or_peer) {
            (_, Some(digits)) => key_or_peer::to_ban(gateway, digits).await,
            ((target, _), None) => Ok(target),
        }
    }
}

impl Command for Ban {
    const NAME: &str = "ban";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let rule_editor = gateway.rule_editor()?;
        let (_, reason) = self.0.check()?;
        let target = self.target(gateway).await?;
        if gateway.gossip().is_ok_and(|gossip| target == RuleTarget::Peer(gossip.endpoint_id())) {
            return Err(CommandError::refused("that is this gateway's own endpoint id"));
        }

        let was_banned = target.is_banned(&rule_editor.moderation);
        let was_allowed = target.is_allowed(&rule_editor.moderation);
        let effects = rule_editor.ban(gateway.actor, target, reason).await?;
        let disconnected = match (target, gateway.gossip()) {
            (RuleTarget::Peer(peer), Ok(gossip)) => gossip.disconnect(peer),
            _ => effects.disconnected,
        };
        Ok(Changed {
            deleted: Some(effects.deleted),
            disconnected: Some(disconnected as u64),
            was_allowed: Some(was_allowed),
            ..Changed::new(gateway, target, was_banned)
        })
    }

    /// The rule editor records all changes of rules, also those by NIP-86.
    fn audit(&self, _: Option<&Changed>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn advice(&self, reply: &Changed) -> Option<String> {
        let text = "this has also ended its `allow`, which `unban` does not bring back";
        (reply.was_allowed == Some(true)).then(|| text.to_owned())
    }

    fn text(&self, Changed { target, already, deleted, disconnected, .. }: &Changed) -> String {
        let closed = pluralize(disconnected.unwrap_or(0), "connection", "connections") + " closed";
        let effect = match target {
            Target::Address(_) => {
                format!(
                    "{closed}\nthis covers only clients; for a peer: nostr-gateway ban --peer ID"
                )
            }
            Target::Peer(id) => {
                format!("{closed}\nto delete what it delivered: nostr-gateway delete --peer {id}")
            }
            Target::Event(_) if *deleted > Some(1) => {
                format!("{} stored events deleted, including its reposts", deleted.unwrap_or(0))
            }
            _ => pluralize(deleted.unwrap_or(0), "stored event", "stored events") + " deleted",
        };
        format!(
            "{target} {}; {effect}\n",
            if *already { "was banned already" } else { "is banned" }
        )
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Unban(pub Rule);

impl Command for Unban {
    const NAME: &str = "unban";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (rule_editor, (mut target, _)) = (gateway.rule_editor()?, self.0.check()?);
        if let Some(digits) = self.0.key_or_peer {
            target = key_or_peer::to_unban(gateway, digits).await?;
        }
        let was_dropped = match (target, gateway.gossip()) {
            (RuleTarget::Peer(peer), Ok(gossip)) => gossip.end_drop(peer),
            _ => false,
        };
        let is_banned = target.is_banned(&rule_editor.moderation);

        // Another replica may have a ban that this one lacks.
        if is_banned || gateway.store.is_replica() {
            rule_editor.unban(gateway.actor, target).await?;
        }

        // A restore may have ended the ban, and still keeps its events from relays.
        let released = match target {
            RuleTarget::Key(key) => gateway.store.release(Release::Author(key)).await?,
            RuleTarget::Event(id) => gateway.store.release(Release::Event(id)).await?,
            RuleTarget::Address(_) | RuleTarget::Peer(_) => 0,
        };
        Ok(Changed::new(gateway, target, !is_banned && !was_dropped && released == 0))
    }

    fn audit(&self, _: Option<&Changed>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn advice(&self, reply: &Changed) -> Option<String> {
        rights_text(&reply.rights)
    }

    fn text(&self, Changed { target, already, .. }: &Changed) -> String {
        format!("{target} {} banned\n", if *already { "was not" } else { "is no longer" })
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Allow(pub Rule);

impl Command for Allow {
    const NAME: &str = "allow";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (rule_editor, (target, reason)) = (gateway.rule_editor()?, self.0.check()?);
        let was_banned = target.is_banned(&rule_editor.moderation);
        let was_allowed = target.is_allowed(&rule_editor.moderation);

        rule_editor.allow(gateway.actor, target, reason).await?;
        Ok(Changed { was_banned: Some(was_banned), ..Changed::new(gateway, target, was_allowed) })
    }

    fn audit(&self, _: Option<&Changed>) -> Audited {
        None
    }

    fn advice(&self, reply: &Changed) -> Option<String> {
        rights_text(&reply.rights)
    }

    fn page_role(&self) -> Option<Role> {
        self.0.key.map(|_| Role::Operator)
    }

    fn text(&self, Changed { target, was_banned, .. }: &Changed) -> String {
        let unbanned = if *was_banned == Some(true) { "no longer banned, and " } else { "" };
        let effect = match target {
            Target::Key(_) => "allowed where access.read or access.write is \"list\"",
            _ => "exempt from bans of authors and kinds",
        };
        format!("{target} is {unbanned}{effect}\n")
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Unallow(pub Rule);

impl Command for Unallow {
    const NAME: &str = "unallow";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Changed;

    async fn run(&self, gateway: &Context) -> Result<Changed, CommandError> {
        let (rule_editor, (target, _)) = (gateway.rule_editor()?, self.0.check()?);
        let is_allowed = target.is_allowed(&rule_editor.moderation);
        // The rule editor has the error for addresses and peers.
        let has_no_list = matches!(target, RuleTarget::Address(_) | RuleTarget::Peer(_));
        if is_allowed || has_no_list || gateway.store.is_replica() {
            rule_editor.unallow(gateway.actor, target).await?;
        }
        Ok(Changed::new(gateway, target, !is_allowed))
    }

    fn audit(&self, _: Option<&Changed>) -> Audited {
        None
    }

    fn advice(&self, reply: &Changed) -> Option<String> {
        rights_text(&reply.rights)
    }

    fn page_role(&self) -> Option<Role> {
        self.0.key.map(|_| Role::Operator)
    }

    fn text(&self, Changed { target, already, .. }: &Changed) -> String {
        let state = if *already {
            "was not on the list that `allow` changes"
        } else {
            "is no longer allowed"
        };
        format!("{target} {state}\n")
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Banned {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RuleLists {
    banned: Vec<Listed>,
    banned_events: Vec<Listed>,
    banned_addresses: Vec<Listed>,
    #[serde(default)]
    banned_peers: Vec<Listed>,
    banned_kinds: Vec<u16>,
    allowed: Vec<Listed>,
    allowed_events: Vec<Listed>,
    allowed_kinds: Vec<u16>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Rule")]
struct Listed {
    #[serde(flatten)]
    target: Target,
    reason: Arc<str>,
}

fn listed<'r, T: Copy + 'r>(
    target: fn(T) -> Target,
    list: impl Iterator<Item = (&'r T, &'r Arc<str>)>,
) -> Vec<Listed> {
    list.map(|(item, reason)| Listed { target: target(*item), reason: reason.clone() }).collect()
}

impl Command for Banned {
    const NAME: &str = "banned";
    const NEEDS: Needs = Needs::Store;
    type Reply = RuleLists;

    async fn run(&self, gateway: &Context) -> Result<RuleLists, CommandError> {
        let rules = match gateway.core() {
            Ok(core) => core.moderation.rules(),
            Err(_) => {
                let (store, rights) = (&gateway.store, gateway.private.rights());
                RightsWriter::load(rights.clone(), store.rights_tables(), Default::default())
                    .await?;
                Moderation::load(Box::new(store.moderation()), rights.clone()).await?.rules()
            }
        };

        let rights = gateway.rights();
        Ok(RuleLists {
            banned: listed(Target::Key, rights.banned_keys()),
            banned_events: listed(Target::Event, rules.banned_events.iter()),
            banned_addresses: listed(Target::Address, rights.banned_addresses()),
            banned_peers: listed(
                |peer: PeerId| Target::Peer(peer.to_string()),
                rules.banned_peers.iter(),
            ),
            banned_kinds: rules.disallowed_kinds.keys().copied().collect(),
            allowed: listed(Target::Key, rights.allowed_keys()),
            allowed_events: listed(Target::Event, rules.allowed_events.iter()),
            allowed_kinds: rules.allowed_kinds.keys().copied().collect(),
        })
    }

    fn audit(&self, _: Option<&RuleLists>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, all: &RuleLists) -> String {
        let mut rows = Vec::new();
        for (rule, lists, kinds) in [
            (
                "banned",
                &[&all.banned, &all.banned_events, &all.banned_addresses, &all.banned_peers][..],
                &all.banned_kinds,
            ),
            ("allowed", &[&all.allowed, &all.allowed_events], &all.allowed_kinds),
        ] {
            for Listed { target, reason } in lists.iter().copied().flatten() {
                rows.push(vec![rule.to_owned(), target.to_string(), escaped(reason)]);
            }
            rows.extend(kinds.iter().map(|kind| vec![rule.to_owned(), format!("kind {kind}")]));
        }
        if rows.is_empty() {
            return "nothing is banned or allowed\n".to_owned();
        }
        table(&["RULE", "TARGET", "REASON"], &rows)
    }
}
