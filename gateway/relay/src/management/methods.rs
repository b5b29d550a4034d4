//! Methods of the management API (NIP-86).

use std::{error::Error, fmt::Display, net::IpAddr, sync::Arc};

use nostr_gateway_pipeline::rights::Right;
use nostr_gateway_pipeline::{
    audit::Actor,
    rights::moderation::{Change, RuleList},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::params::Params;
use crate::{RuleChangeError, RuleEditor, RuleTarget};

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
    pub rule_editor: &'a RuleEditor,
    pub actor: Actor,
    pub address: IpAddr,
}

impl AdminRequest<'_> {
    /// Carries out the request. The error text is sent to the admin.
    pub async fn call(&self, call: &Call) -> Result<Value, String> {
        let rules = self.rule_editor.moderation.rules();
        let rights = self.rule_editor.snapshot();
        match call.method.as_str() {
            "supportedmethods" => Ok(METHODS
                .iter()
                .filter(|method| **method != "supportedmethods")
                .copied()
                .collect()),
            "listbannedpubkeys" => Ok(listed("pubkey", rights.banned_keys())),
            "listallowedpubkeys" => Ok(listed("pubkey", rights.allowed_keys())),
            "listbannedevents" => Ok(listed("id", rules.banned_events.iter())),
            "listallowedevents" => Ok(listed("id", rules.allowed_events.iter())),
            "listblockedips" => Ok(listed("ip", rights.banned_addresses())),
            "listallowedkinds" => Ok(rules.allowed_kinds.keys().copied().collect()),
            "listdisallowedkinds" => Ok(rules.disallowed_kinds.keys().copied().collect()),
            "listeventsneedingmoderation" => {
                let pending = self
                    .rule_editor
                    .reviews
                    .pending(None)
                    .await
                    .map_err(|error| error.to_string())?;

                // An admin of the relay need not be a member of any private topic.
                Ok(pending
                    .iter()
                    .filter(|held| !held.placement.audience.is_private())
                    .filter(|held| !held.placement.audience.is_hidden_from_pages(held.event.kind))
                    .map(|held| json!({ "id": held.event.id.to_string(), "reason": held.reason }))
                    .collect())
            }
            _ => match self.change(call).await {
                Ok(()) => Ok(json!(true)),
                Err(error) => Err(error.to_string()),
            },
        }
    }

    /// Carries out a method that changes the rules.
    async fn change(&self, call: &Call) -> Result<(), Box<dyn Error + Send + Sync>> {
        use RuleList::{AllowedKinds, DisallowedKinds};
        let Self { rule_editor, actor, .. } = *self;
        let params = Params(&call.params);
        let key = || params.pubkey().map(RuleTarget::Key);
        let event = || params.event().map(RuleTarget::Event);
        match call.method.as_str() {
            "banpubkey" => _ = rule_editor.ban(actor, key()?, params.reason()?).await?,
            "unbanpubkey" => rule_editor.unban(actor, key()?).await?,
            "allowpubkey" => rule_editor.allow(actor, key()?, params.reason()?).await?,
            "unallowpubkey" => {
                rule_editor.unallow(actor, key()?).await?;
                if rule_editor.snapshot().source(&Right::Listed(params.pubkey()?)).is_some() {
                    return Err("the key stays allowed, because it is in the setting access.pubkeys; ban it".into());
                }
            }
            "banevent" => _ = rule_editor.ban(actor, event()?, params.reason()?).await?,
            "unbanevent" => rule_editor.unban(actor, event()?).await?,
            "allowevent" => rule_editor.allow(actor, event()?, params.reason()?).await?,
            "unallowevent" => rule_editor.unallow(actor, event()?).await?,
            "blockip" => {
                let network = params.network()?;
                if network.contains(self.address) {
                    return Err(format!("{network} includes your own address").into());
                }
                rule_editor.ban(actor, RuleTarget::Address(network), params.reason()?).await?;
            }
            "unblockip" => rule_editor.unban(actor, RuleTarget::Address(params.network()?)).await?,
            "changerelayname" => self.rename("name", params.short_text(MAX_NAME)?).await?,
            "changerelaydescription" => {
                self.rename("description", params.short_text(MAX_DESCRIPTION)?).await?;
            }
            "changerelayicon" => self.rename("icon", params.icon()?).await?,
            method @ ("allowkind" | "disallowkind") => {
                let (reason, kind) = (params.reason()?, params.kind()?);
                let (action, from, to) = match method {
                    "allowkind" => ("kind_allow", DisallowedKinds, AllowedKinds),
                    _ => ("kind_disallow", AllowedKinds, DisallowedKinds),
                };
                let change = Change::moving(kind, Some(from), to, &reason);
                let details = json!({ "kind": kind, "reason": reason });
                rule_editor.change(actor, action, details, change).await?;
            }
            "unlistkind" => {
                let kind = params.kind()?;
                let change = Change::taking(kind, &[AllowedKinds, DisallowedKinds]);
                rule_editor.change(actor, "kind_unlist", json!({ "kind": kind }), change).await?;
            }
            _ => {
                let why = "this method is not supported (supportedmethods lists those that are)";
                return Err(why.into());
            }
        }
        Ok(())
    }

    /// Overrides a value of the configuration. An empty text restores it.
    async fn rename(&self, field: &str, value: String) -> Result<(), RuleChangeError> {
        let change = if value.is_empty() {
            Change::taking(field, &[RuleList::Relay])
        } else {
            Change::moving(field, None, RuleList::Relay, &value)
        };
        self.rule_editor.change(self.actor, "relay_change", json!({ field: value }), change).await
    }
}

/// Formats a list as in NIP-86: `[{"pubkey": …, "reason": …}, …]`.
fn listed<'r>(name: &str, entries: impl Iterator<Item = (impl Display, &'r Arc<str>)>) -> Value {
    let entries = entries.map(|(key, reason)| {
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
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn lists_are_written_as_in_nip_86() {
        let entries = BTreeMap::from([(1, Arc::from("spam")), (2, Arc::from(""))]);
        assert_eq!(
            listed("id", entries.iter()),
            json!([{"id": "1", "reason": "spam"}, {"id": "2"}])
        );
    }
}
