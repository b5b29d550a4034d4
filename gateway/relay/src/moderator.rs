//! Bans and allows keys, events, addresses and peers, with all effects: deletes stored events, closes connections,
//! and writes the log and the audit file. Used by NIP-86 and by the operator's commands.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    EventWriter, Ingest, Moderation, PeerId, Removal, ReviewQueue, StoreError, Viewer,
    audit::{Actor, Audit, AuditEntry, Ending},
    moderation::{Change, ChangeError, RuleList, Rules},
};
use nostr_gateway_protocol::{EventId, Network, PublicKey, Reason};
use nostr_gateway_sys::tasks::{self, Tasks};
use serde_json::{Value, json};

use super::{Access, Action, ClientConnections};

/// Maximum length of a reason, in bytes.
pub const MAX_REASON: usize = 1_024;
/// Delay before banned events are removed again. Events in flight at the ban are stored by then.
const RECHECK_DELAY: Duration = Duration::from_secs(5);

/// What a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RuleTarget {
    Key(PublicKey),
    Event(EventId),
    Address(Network),
    /// The caller closes its connections.
    Peer(PeerId),
}

impl RuleTarget {
    /// The name of its field in replies and in the audit file.
    pub const fn field(self) -> &'static str {
        match self {
            Self::Key(_) => "key",
            Self::Event(_) => "event",
            Self::Address(_) => "address",
            Self::Peer(_) => "peer",
        }
    }

    const fn ban_list(self) -> RuleList {
        match self {
            Self::Key(_) => RuleList::BannedPubkeys,
            Self::Event(_) => RuleList::BannedEvents,
            Self::Address(_) => RuleList::BlockedIps,
            Self::Peer(_) => RuleList::BannedPeers,
        }
    }

    const fn allow_list(self) -> Option<RuleList> {
        match self {
            Self::Key(_) => Some(RuleList::AllowedPubkeys),
            Self::Event(_) => Some(RuleList::AllowedEvents),
            Self::Address(_) | Self::Peer(_) => None,
        }
    }

    pub fn is_banned(self, rules: &Rules) -> bool {
        match self {
            Self::Key(key) => rules.banned_pubkeys.contains_key(&key),
            Self::Event(id) => rules.banned_events.contains_key(&id),
            Self::Address(network) => rules.blocked_ips.contains_key(&network),
            Self::Peer(peer) => rules.banned_peers.contains_key(&peer),
        }
    }

    pub fn is_allowed(self, rules: &Rules) -> bool {
        match self {
            Self::Key(key) => rules.allowed_pubkeys.contains_key(&key),
            Self::Event(id) => rules.allowed_events.contains_key(&id),
            Self::Address(_) | Self::Peer(_) => false,
        }
    }

    /// The stored events that its ban removes. Events that are allowed individually stay.
    fn removal(self, rules: &Rules) -> Option<Removal> {
        match self {
            Self::Key(key) => {
                Some(Removal::Author { key, keep: rules.allowed_events.keys().copied().collect() })
            }
            Self::Event(id) => Some(Removal::Event(id)),
            Self::Address(_) | Self::Peer(_) => None,
        }
    }
}

impl fmt::Display for RuleTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(key) => key.fmt(f),
            Self::Event(id) => id.fmt(f),
            Self::Address(network) => network.fmt(f),
            Self::Peer(peer) => fmt::Display::fmt(peer, f),
        }
    }
}

/// Why a rule was not changed, or not all of its effects followed.
#[derive(Debug, thiserror::Error)]
pub enum ModeratorError {
    #[error("an admin's key cannot be banned (relay.admins)")]
    Admin,
    #[error("addresses and peers have no list of allowed ones; `unban` lifts a ban")]
    NoAllowList,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("banned, but stored events were not removed: {0}")]
    NotRemoved(String),
    #[error("allowed, but the held event was not stored: {0}")]
    NotApproved(Reason),
    #[error("{0}")]
    Store(#[from] StoreError),
}

/// What a ban did besides changing the rules.
#[derive(Debug, Clone, Copy)]
pub struct BanEffects {
    pub deleted: u64,
    pub disconnected: usize,
}

/// Changes the operator's rules.
pub struct Moderator {
    pub moderation: Arc<Moderation>,
    pub admins: BTreeSet<PublicKey>,
    pub access: Access,
    pub connections: ClientConnections,
    pub ingest: Ingest,
    pub writer: Arc<dyn EventWriter>,
    pub reviews: Arc<dyn ReviewQueue>,
    pub audit: Audit,
    /// Runs the repeated removal; `None` without a running gateway, because then no events are in flight.
    pub tasks: Option<Tasks>,
}

impl Moderator {
    /// Bans the target, deletes its stored events and closes the connections that lose access.
    ///
    /// # Errors
    /// For an admin's key, and when the list is full or the store fails.
    pub async fn ban(
        &self,
        actor: Actor,
        target: RuleTarget,
        reason: String,
    ) -> Result<BanEffects, ModeratorError> {
        if matches!(target, RuleTarget::Key(key) if self.admins.contains(&key)) {
            return Err(ModeratorError::Admin);
        }
        let details = json!({ target.field(): target.to_string(), "reason": reason });
        let change = Change::moving(target, target.allow_list(), target.ban_list(), &reason);
        let mut entry = self.apply(actor, "ban", details, change).await?;
        let disconnected = match target {
            RuleTarget::Key(key) => self.close_unauthorized_or_guest(&key),
            RuleTarget::Event(_) | RuleTarget::Peer(_) => 0,
            RuleTarget::Address(network) => {
                self.connections.close_where(|address, _| network.contains(address))
            }
        };
        let removed = remove(&self.writer, target, &self.moderation.rules()).await;
        let deleted = removed.as_ref().ok().copied();
        let (by, field) = (actor.name(), target.field());
        let clients = (!matches!(target, RuleTarget::Peer(_))).then_some(disconnected);
        tracing::info!(reason, deleted, disconnected = clients, by, "banned {field} {target}");
        entry.details["deleted"] = deleted.into();
        entry.finish(if removed.is_ok() { Ending::Done } else { Ending::Failed }).await;
        let deleted = removed.map_err(ModeratorError::NotRemoved)?;
        self.remove_again_later(target);
        Ok(BanEffects { deleted, disconnected })
    }

    /// Lifts a ban.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn unban(&self, actor: Actor, target: RuleTarget) -> Result<(), ModeratorError> {
        let details = json!({ target.field(): target.to_string() });
        self.change(actor, "unban", details, Change::taking(target, &[target.ban_list()])).await?;
        tracing::info!(by = actor.name(), "unbanned {} {target}", target.field());
        Ok(())
    }

    /// Adds the target to its list of allowed ones and lifts its ban. Approves an event that is held for
    /// review.
    ///
    /// # Errors
    /// For an address, when the list is full or the store fails, and when the held event is refused.
    pub async fn allow(
        &self,
        actor: Actor,
        target: RuleTarget,
        reason: String,
    ) -> Result<(), ModeratorError> {
        let list = target.allow_list().ok_or(ModeratorError::NoAllowList)?;
        let details = json!({ target.field(): target.to_string(), "reason": reason });
        let change = Change::moving(target, Some(target.ban_list()), list, &reason);
        self.change(actor, "allow", details, change).await?;
        tracing::info!(reason, by = actor.name(), "allowed {} {target}", target.field());
        if let RuleTarget::Event(id) = target
            && let Some(outcome) = self.ingest.approve(&*self.reviews, id).await?
            && let Some(reason) = outcome.refusal()
        {
            return Err(ModeratorError::NotApproved(reason.clone()));
        }
        Ok(())
    }

    /// Removes the target from its list of allowed ones, and closes the connections that lose access.
    ///
    /// # Errors
    /// For an address, and when the store fails.
    pub async fn unallow(&self, actor: Actor, target: RuleTarget) -> Result<(), ModeratorError> {
        let list = target.allow_list().ok_or(ModeratorError::NoAllowList)?;
        let details = json!({ target.field(): target.to_string() });
        let entry = self.apply(actor, "unallow", details, Change::taking(target, &[list])).await?;
        let disconnected = self.close_unauthorized();
        tracing::info!(disconnected, by = actor.name(), "unallowed {} {target}", target.field());
        entry.finish(Ending::Done).await;
        Ok(())
    }

    /// Makes a change that has no further effects, and records it.
    pub(super) async fn change(
        &self,
        actor: Actor,
        action: &'static str,
        details: Value,
        change: Change,
    ) -> Result<(), ChangeError> {
        self.apply(actor, action, details, change).await?.finish(Ending::Done).await;
        Ok(())
    }

    /// Makes a change and returns its unfinished audit entry.
    async fn apply(
        &self,
        actor: Actor,
        action: &'static str,
        details: Value,
        change: Change,
    ) -> Result<AuditEntry, ChangeError> {
        let entry = self.audit.begin(actor, action, details);
        match self.moderation.change(change).await {
            Ok(()) => Ok(entry),
            Err(error) => {
                entry.discard();
                Err(error)
            }
        }
    }

    /// Closes the connections whose keys have lost access. All others are checked at their next message.
    fn close_unauthorized(&self) -> usize {
        self.connections.close_where(|_, viewer| self.is_unauthorized(viewer))
    }

    /// Also closes the connections on which a banned key reads private topics, as a guest or a reader.
    fn close_unauthorized_or_guest(&self, key: &PublicKey) -> usize {
        self.connections.close_where(|_, viewer| {
            let is_guest = !viewer.is_trusted()
                && viewer.keys().contains(key)
                && !viewer.private_topics().is_empty();
            is_guest || self.is_unauthorized(viewer)
        })
    }

    fn is_unauthorized(&self, viewer: &Viewer) -> bool {
        !viewer.keys().is_empty() && self.access.refusal(viewer, Action::Read).is_some()
    }

    /// Removes banned events again after [`RECHECK_DELAY`], because some may have been in flight.
    fn remove_again_later(&self, target: RuleTarget) {
        let Some(tasks) = &self.tasks else { return };
        let (moderation, writer) = (self.moderation.clone(), self.writer.clone());
        let token = tasks.token().clone();
        tasks.spawn("repeated removal of banned events", async move {
            if token.run_until_cancelled(tokio::time::sleep(RECHECK_DELAY)).await.is_none() {
                return;
            }
            let rules = moderation.rules();
            if target.is_banned(&rules) && remove(&writer, target, &rules).await.is_err() {
                tracing::warn!("cannot check again for banned events");
            }
        });
    }
}

/// Removes the stored events of a banned target. Returns their number.
async fn remove(
    writer: &Arc<dyn EventWriter>,
    target: RuleTarget,
    rules: &Rules,
) -> Result<u64, String> {
    let Some(removal) = target.removal(rules) else { return Ok(0) };
    let writer = writer.clone();
    let removed = tasks::blocking(move || writer.remove(removal)).await;
    removed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
