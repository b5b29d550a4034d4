//! Methods of the management API (NIP-86).

use std::{collections::BTreeMap, fmt::Display, net::IpAddr, sync::Arc, time::Duration};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{Management, params::Params};
use crate::{
    pipeline::{
        Removal,
        moderation::{Change, RuleList, Rules},
    },
    protocol::{EventId, PublicKey},
    relay::{Action, Relay},
    tasks::{self, Tasks},
};

/// Delay before banned events are removed again. Events in flight at the ban are stored by then.
const RECHECK_DELAY: Duration = Duration::from_secs(5);

/// Maximum length of a relay's name and description, in bytes.
const MAX_NAME: usize = 256;
const MAX_DESCRIPTION: usize = 4_096;

/// All methods. `unlistkind` is an extension, because NIP-86 cannot remove a kind from both lists.
const METHODS: [&str; 25] = [
    "banpubkey",
    "unbanpubkey",
    "listbannedpubkeys",
    "allowpubkey",
    "unallowpubkey",
    "listallowedpubkeys",
    "listeventsneedingmoderation",
    "allowevent",
    "unallowevent",
    "banevent",
    "unbanevent",
    "listbannedevents",
    "listallowedevents",
    "changerelayname",
    "changerelaydescription",
    "changerelayicon",
    "allowkind",
    "disallowkind",
    "unlistkind",
    "listallowedkinds",
    "listdisallowedkinds",
    "blockip",
    "unblockip",
    "listblockedips",
    "supportedmethods",
];

/// A request's body.
#[derive(Deserialize)]
pub(super) struct Call {
    method: String,
    #[serde(default)]
    pub(super) params: Vec<Value>,
}

impl Call {
    /// The method's name for the log. Unknown names are not logged, because they may contain anything.
    pub fn method(&self) -> &'static str {
        METHODS.into_iter().find(|method| *method == self.method).unwrap_or("unknown")
    }

    pub fn changes(&self) -> bool {
        !self.method.starts_with("list") && self.method != "supportedmethods"
    }
}

/// A request of an admin, with everything needed to carry it out.
pub(super) struct AdminRequest<'a> {
    pub relay: &'a Arc<Relay>,
    pub management: &'a Management,
    pub address: IpAddr,
    pub tasks: &'a Tasks,
}

impl AdminRequest<'_> {
    /// Carries out the request. The error text is sent to the admin.
    pub async fn call(&self, call: &Call) -> Result<Value, String> {
        let rules = self.relay.moderation.rules();
        let params = Params(&call.params);
        match call.method.as_str() {
            "supportedmethods" => Ok(METHODS
                .iter()
                .filter(|method| **method != "supportedmethods")
                .copied()
                .collect()),
            "listbannedpubkeys" => Ok(listed("pubkey", &rules.banned_pubkeys)),
            "listallowedpubkeys" => Ok(listed("pubkey", &rules.allowed_pubkeys)),
            "listbannedevents" => Ok(listed("id", &rules.banned_events)),
            "listallowedevents" => Ok(listed("id", &rules.allowed_events)),
            "listblockedips" => Ok(listed("ip", &rules.blocked_ips)),
            "listallowedkinds" => Ok(rules.allowed_kinds.keys().copied().collect()),
            "listdisallowedkinds" => Ok(rules.disallowed_kinds.keys().copied().collect()),
            "listeventsneedingmoderation" => {
                let pending =
                    self.management.reviews.pending(None).await.map_err(|error| error.0)?;
                Ok(pending
                    .iter()
                    .map(|held| json!({ "id": held.event.id.to_string(), "reason": held.reason }))
                    .collect())
            }
            "banpubkey" => self.ban_pubkey(&params).await,
            "unbanpubkey" => self.take(RuleList::BannedPubkeys, params.pubkey()?).await,
            "allowpubkey" => {
                let key = params.pubkey()?;
                self.put(
                    RuleList::AllowedPubkeys,
                    key,
                    params.reason()?,
                    &[RuleList::BannedPubkeys],
                )
                .await
            }
            "unallowpubkey" => {
                let done = self.take(RuleList::AllowedPubkeys, params.pubkey()?).await?;
                self.close_unwelcome();
                Ok(done)
            }
            "banevent" => self.ban_event(&params).await,
            "unbanevent" => self.take(RuleList::BannedEvents, params.event()?).await,
            "allowevent" => {
                let id = params.event()?;
                self.put(RuleList::AllowedEvents, id, params.reason()?, &[RuleList::BannedEvents])
                    .await?;
                let approved = self
                    .relay
                    .ingest
                    .approve(&*self.management.reviews, id)
                    .await
                    .map_err(|error| error.0)?;
                match approved.as_ref().and_then(|outcome| outcome.refusal()) {
                    Some(reason) => {
                        Err(format!("allowed, but the held event was not stored: {reason}"))
                    }
                    None => Ok(json!(true)),
                }
            }
            "unallowevent" => self.take(RuleList::AllowedEvents, params.event()?).await,
            "changerelayname" => self.rename("name", params.short_text(MAX_NAME)?).await,
            "changerelaydescription" => {
                self.rename("description", params.short_text(MAX_DESCRIPTION)?).await
            }
            "changerelayicon" => self.rename("icon", params.icon()?).await,
            "allowkind" => {
                let reason = params.reason()?;
                self.put(
                    RuleList::AllowedKinds,
                    params.kind()?,
                    reason,
                    &[RuleList::DisallowedKinds],
                )
                .await
            }
            "disallowkind" => {
                let reason = params.reason()?;
                self.put(
                    RuleList::DisallowedKinds,
                    params.kind()?,
                    reason,
                    &[RuleList::AllowedKinds],
                )
                .await
            }
            "unlistkind" => {
                let kind = params.kind()?.to_string();
                let both = [RuleList::AllowedKinds, RuleList::DisallowedKinds];
                let take = both.map(|list| (list, kind.clone())).into();
                self.change(Change { take, ..Change::default() }).await
            }
            "blockip" => {
                let network = params.network()?;
                if network.contains(self.address) {
                    return Err(format!("{network} includes your own address"));
                }
                self.put(RuleList::BlockedIps, network, params.reason()?, &[]).await?;
                let closed =
                    self.relay.connections.close_where(|address, _| network.contains(address));
                tracing::info!(%network, closed, "blocked");
                Ok(json!(true))
            }
            "unblockip" => self.take(RuleList::BlockedIps, params.network()?).await,
            _ => Err("this method is not supported (supportedmethods lists those that are)".into()),
        }
    }

    async fn ban_pubkey(&self, params: &Params<'_>) -> Result<Value, String> {
        let key = params.pubkey()?;
        if self.management.admins.contains(&key) {
            return Err("an admin's key cannot be banned (relay.admins)".to_owned());
        }
        self.put(RuleList::BannedPubkeys, key, params.reason()?, &[RuleList::AllowedPubkeys])
            .await?;
        self.close_unwelcome();
        self.remove(Ban::Author(key)).await
    }

    async fn ban_event(&self, params: &Params<'_>) -> Result<Value, String> {
        let id = params.event()?;
        self.put(RuleList::BannedEvents, id, params.reason()?, &[RuleList::AllowedEvents]).await?;
        self.remove(Ban::Event(id)).await
    }

    /// Overrides a value of the configuration. An empty text restores it.
    async fn rename(&self, field: &str, value: String) -> Result<Value, String> {
        if value.is_empty() {
            self.take(RuleList::Relay, field).await
        } else {
            self.put(RuleList::Relay, field, value, &[]).await
        }
    }

    /// Adds an item to a list and removes it from others.
    async fn put(
        &self,
        list: RuleList,
        item: impl Display,
        text: String,
        off: &[RuleList],
    ) -> Result<Value, String> {
        let item = item.to_string();
        let take = off.iter().map(|list| (*list, item.clone())).collect();
        self.change(Change { take, put: vec![(list, item, text)] }).await
    }

    async fn take(&self, list: RuleList, item: impl Display) -> Result<Value, String> {
        self.change(Change { take: vec![(list, item.to_string())], ..Change::default() }).await
    }

    async fn change(&self, change: Change) -> Result<Value, String> {
        self.relay.moderation.change(change).await.map_err(|error| error.to_string())?;
        Ok(json!(true))
    }

    /// Closes the connections whose keys have lost access. All others are checked at their next message.
    fn close_unwelcome(&self) {
        let access = &self.relay.access;
        self.relay.connections.close_where(|_, viewer| {
            !viewer.keys().is_empty() && access.refusal(viewer, Action::Read).is_some()
        });
    }

    /// Removes banned events now, and again after [`RECHECK_DELAY`], because some may have been in flight.
    async fn remove(&self, ban: Ban) -> Result<Value, String> {
        let writer = self.management.writer.clone();
        let removal = ban.removal(&self.relay.moderation.rules());
        let removed = tasks::blocking(move || writer.remove(removal)).await;
        let removed = removed.map_err(|error| error.to_string())?;
        let count = removed
            .map_err(|error| format!("banned, but stored events were not removed: {error}"))?;
        tracing::info!(count, "removed banned events");

        let (relay, writer) = (self.relay.clone(), self.management.writer.clone());
        let token = self.tasks.token().clone();
        self.tasks.spawn("repeated removal of banned events", async move {
            tokio::select! {
                () = token.cancelled() => return,
                () = tokio::time::sleep(RECHECK_DELAY) => {}
            }
            let rules = relay.moderation.rules();
            let still_banned = match &ban {
                Ban::Event(id) => rules.banned_events.contains_key(id),
                Ban::Author(key) => rules.banned_pubkeys.contains_key(key),
            };
            if still_banned {
                let removal = ban.removal(&rules);
                let removed = tasks::blocking(move || writer.remove(removal)).await;
                if !matches!(removed, Ok(Ok(_))) {
                    tracing::warn!("cannot check again for banned events");
                }
            }
        });
        Ok(json!(true))
    }
}

/// A banned event or author.
#[derive(Clone, Copy)]
enum Ban {
    Event(EventId),
    Author(PublicKey),
}

impl Ban {
    /// What to remove. Events that are allowed individually stay.
    fn removal(self, rules: &Rules) -> Removal {
        match self {
            Self::Event(id) => Removal::Event(id),
            Self::Author(key) => {
                Removal::Author { key, keep: rules.allowed_events.keys().copied().collect() }
            }
        }
    }
}

/// Formats a list as in NIP-86: `[{"pubkey": …, "reason": …}, …]`.
fn listed<K: Display>(name: &str, entries: &BTreeMap<K, Arc<str>>) -> Value {
    let entries = entries.iter().map(|(key, reason)| {
        let mut entry = json!({ name: key.to_string() });
        if !reason.is_empty() {
            entry["reason"] = (**reason).into();
        }
        entry
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_written_as_in_nip_86() {
        let entries = BTreeMap::from([(1, Arc::from("spam")), (2, Arc::from(""))]);
        assert_eq!(listed("id", &entries), json!([{"id": "1", "reason": "spam"}, {"id": "2"}]));
    }
}
