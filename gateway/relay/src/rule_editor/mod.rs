//! Bans and allows keys, events, addresses and peers, with all effects: changes rights or rules, deletes stored
//! events, and writes the log and the audit file. Used by NIP-86 and by the operator's commands.

mod replicas;

use std::{fmt, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    EventWriter, Ingest, Moderation, PeerId, Removal, ReviewQueue, StoreError,
    audit::{Actor, Audit, AuditEntry, Ending},
    replicas::DecisionLog,
    rights::{
        Ban, Right, RightsChange, RightsError, RightsWriter, Snapshot,
        moderation::{
            Change, ChangeError,
            RuleList::{AllowedEvents, BannedEvents, BannedPeers},
            Rules,
        },
    },
};
use nostr_gateway_protocol::{EventId, Network, PublicKey, Reason};
use nostr_gateway_sys::tasks::{self, Tasks};
use serde_json::{Value, json};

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

/// Keys and addresses have rights. Events, kinds and peers have rules.
enum Request {
    Rights(RightsChange),
    Rules(Change),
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

    fn ban(self, reason: String) -> Request {
        match self {
            Self::Key(key) => Request::Rights(RightsChange::Ban(Ban::Key(key), reason)),
            Self::Address(network) => {
                Request::Rights(RightsChange::Ban(Ban::Address(network), reason))
            }
            Self::Event(id) => {
                Request::Rules(Change::moving(id, Some(AllowedEvents), BannedEvents, &reason))
            }
            Self::Peer(peer) => Request::Rules(Change::moving(peer, None, BannedPeers, &reason)),
        }
    }

    fn unban(self) -> Request {
        match self {
            Self::Key(key) => Request::Rights(RightsChange::Unban(Ban::Key(key))),
            Self::Address(network) => Request::Rights(RightsChange::Unban(Ban::Address(network))),
            Self::Event(id) => Request::Rules(Change::taking(id, &[BannedEvents])),
            Self::Peer(peer) => Request::Rules(Change::taking(peer, &[BannedPeers])),
        }
    }

    fn allow(self, reason: String) -> Result<Request, RuleChangeError> {
        match self {
            Self::Key(key) => Ok(Request::Rights(RightsChange::Grant(Right::Listed(key), reason))),
            Self::Event(id) => {
                Ok(Request::Rules(Change::moving(id, Some(BannedEvents), AllowedEvents, &reason)))
            }
            Self::Address(_) | Self::Peer(_) => Err(RuleChangeError::NoAllowList),
        }
    }

    fn unallow(self) -> Result<Request, RuleChangeError> {
        match self {
            Self::Key(key) => Ok(Request::Rights(RightsChange::Revoke(Right::Listed(key)))),
            Self::Event(id) => Ok(Request::Rules(Change::taking(id, &[AllowedEvents]))),
            Self::Address(_) | Self::Peer(_) => Err(RuleChangeError::NoAllowList),
        }
    }

    pub fn is_banned(self, moderation: &Moderation) -> bool {
        match self {
            Self::Key(key) => moderation.rights().snapshot().is_banned(Ban::Key(key)),
            Self::Address(network) => {
                moderation.rights().snapshot().is_banned(Ban::Address(network))
            }
            Self::Event(id) => moderation.rules().banned_events.contains_key(&id),
            Self::Peer(peer) => moderation.bans_peer(&peer),
        }
    }

    pub fn is_allowed(self, moderation: &Moderation) -> bool {
        match self {
            Self::Key(key) => moderation.rights().snapshot().is_granted(&Right::Listed(key)),
            Self::Event(id) => moderation.rules().allowed_events.contains_key(&id),
            Self::Address(_) | Self::Peer(_) => false,
        }
    }

    /// The stored events that its ban removes. Events that are allowed individually stay.
    fn removal(self, rules: &Rules, is_repeated: bool) -> Option<Removal> {
        match self {
            Self::Key(key) => {
                let keep = rules.allowed_events.keys().copied().collect();
                Some(Removal::Author { key, keep, keeps_requests_to_vanish: is_repeated })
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
pub enum RuleChangeError {
    #[error(transparent)]
    Rights(#[from] RightsError),
    #[error("addresses and peers have no list of allowed ones; `unban` lifts a ban")]
    NoAllowList,
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error("banned, but stored events were not removed: {0}")]
    NotRemoved(String),
    #[error("allowed, but the held event was not stored: {0}")]
    NotApproved(Reason),
    #[error("it applies here, but replicas do not get it until it is repeated: {0}")]
    NotShared(StoreError),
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
pub struct RuleEditor {
    pub moderation: Arc<Moderation>,
    pub rights: Arc<RightsWriter>,
    pub ingest: Ingest,
    pub writer: Arc<dyn EventWriter>,
    pub reviews: Arc<dyn ReviewQueue>,
    pub audit: Audit,
    pub decisions: Arc<dyn DecisionLog>,
    /// Serializes changes, so that the saved decision about an item is the one in effect.
    pub turn: tokio::sync::Mutex<()>,
    /// Runs the repeated removal; `None` without a running gateway, because then no events are in flight.
    pub tasks: Option<Tasks>,
}

impl RuleEditor {
    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        self.rights.rights().snapshot()
    }

    /// Bans the target, deletes its stored events and closes the connections that lose access.
    ///
    /// # Errors
    /// For the key of an owner or an admin, and when the list is full or the store fails.
    pub async fn ban(
        &self,
        actor: Actor,
        target: RuleTarget,
        reason: String,
    ) -> Result<BanEffects, RuleChangeError> {
        self.shared(target.ban(reason.clone()), self.ban_here(actor, target, reason, true)).await
    }

    async fn ban_here(
        &self,
        actor: Actor,
        target: RuleTarget,
        reason: String,
        removes: bool,
    ) -> Result<BanEffects, RuleChangeError> {
        let details = json!({ target.field(): target.to_string(), "reason": reason });
        let applied = self.apply(actor, "ban", details, target.ban(reason.clone())).await;
        let (mut entry, disconnected) = applied.map_err(|error| match (error, target) {
            (RuleChangeError::Rights(why @ RightsError::Unsaved(_)), RuleTarget::Key(_)) => {
                RuleChangeError::NotRemoved(format!("{why}; repeat the ban to remove them"))
            }
            (error, _) => error,
        })?;

        let removal = if removes { target.removal(&self.moderation.rules(), false) } else { None };
        let removed = remove(&self.writer, removal).await;
        let deleted = removed.as_ref().ok().copied();
        let (by, field) = (actor.name(), target.field());
        let clients = (!matches!(target, RuleTarget::Peer(_))).then_some(disconnected);
        tracing::info!(reason, deleted, disconnected = clients, by, "banned {field} {target}");
        entry.details["deleted"] = deleted.into();
        entry.finish(if removed.is_ok() { Ending::Done } else { Ending::Failed }).await;
        let deleted = removed.map_err(RuleChangeError::NotRemoved)?;
        if removes {
            self.remove_again_later(target);
        }
        Ok(BanEffects { deleted, disconnected })
    }

    /// Lifts a ban.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn unban(&self, actor: Actor, target: RuleTarget) -> Result<(), RuleChangeError> {
        self.shared(target.unban(), self.unban_here(actor, target)).await
    }

    async fn unban_here(&self, actor: Actor, target: RuleTarget) -> Result<(), RuleChangeError> {
        let details = json!({ target.field(): target.to_string() });
        let (entry, _) = self.apply(actor, "unban", details, target.unban()).await?;
        entry.finish(Ending::Done).await;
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
    ) -> Result<(), RuleChangeError> {
        self.shared(target.allow(reason.clone())?, self.allow_here(actor, target, reason)).await
    }

    async fn allow_here(
        &self,
        actor: Actor,
        target: RuleTarget,
        reason: String,
    ) -> Result<(), RuleChangeError> {
        let details = json!({ target.field(): target.to_string(), "reason": reason });
        let (entry, _) = self.apply(actor, "allow", details, target.allow(reason.clone())?).await?;
        entry.finish(Ending::Done).await;
        tracing::info!(reason, by = actor.name(), "allowed {} {target}", target.field());
        if let RuleTarget::Event(id) = target
            && let Some(outcome) = self.ingest.approve(&*self.reviews, id).await?
            && let Some(reason) = outcome.refusal()
        {
            return Err(RuleChangeError::NotApproved(reason.clone()));
        }
        Ok(())
    }

    /// Removes the target from its list of allowed ones, and closes the connections that lose access.
    ///
    /// # Errors
    /// For an address, and when the store fails.
    pub async fn unallow(&self, actor: Actor, target: RuleTarget) -> Result<(), RuleChangeError> {
        self.shared(target.unallow()?, self.unallow_here(actor, target)).await
    }

    async fn unallow_here(&self, actor: Actor, target: RuleTarget) -> Result<(), RuleChangeError> {
        let details = json!({ target.field(): target.to_string() });
        let (entry, disconnected) =
            self.apply(actor, "unallow", details, target.unallow()?).await?;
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
    ) -> Result<(), RuleChangeError> {
        let request = Request::Rules(change.clone());
        self.shared(request, self.change_here(actor, action, details, change)).await
    }

    async fn change_here(
        &self,
        actor: Actor,
        action: &'static str,
        details: Value,
        change: Change,
    ) -> Result<(), RuleChangeError> {
        let (entry, _) = self.apply(actor, action, details, Request::Rules(change)).await?;
        entry.finish(Ending::Done).await;
        Ok(())
    }

    /// Makes a change. Returns its unfinished audit entry, and how many connections it has closed.
    async fn apply(
        &self,
        actor: Actor,
        action: &'static str,
        details: Value,
        request: Request,
    ) -> Result<(AuditEntry, usize), RuleChangeError> {
        let entry = self.audit.begin(actor, action, details);
        let error = match self.run(request).await {
            Ok(disconnected) => return Ok((entry, disconnected)),
            Err(error) => error,
        };

        // An unsaved revocation applies, so it is recorded.
        if matches!(error, RuleChangeError::Rights(RightsError::Unsaved(_))) {
            entry.finish(Ending::Failed).await;
        } else {
            entry.discard();
        }
        Err(error)
    }

    async fn run(&self, request: Request) -> Result<usize, RuleChangeError> {
        match request {
            Request::Rights(change) => Ok(self.rights.change(change).await?.disconnected),
            Request::Rules(change) => Ok(self.moderation.change(change).await.map(|()| 0)?),
        }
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
            let removal = target.removal(&moderation.rules(), true);
            if target.is_banned(&moderation) && remove(&writer, removal).await.is_err() {
                tracing::warn!("cannot check again for banned events");
            }
        });
    }
}

/// Removes the stored events of a banned target. Returns their number.
async fn remove(writer: &Arc<dyn EventWriter>, removal: Option<Removal>) -> Result<u64, String> {
    let Some(removal) = removal else { return Ok(0) };
    let writer = writer.clone();
    let removed = tasks::blocking(move || writer.remove(removal)).await;
    removed.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
}
