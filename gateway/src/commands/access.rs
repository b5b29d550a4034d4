//! Commands that list who has access to this gateway, and confirm the rights that a restore has brought back.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, Needs, entry,
    format::{plain, table},
};
use crate::{
    gossip::saved_members,
    pipeline::{ReadRight, TopicStore},
    plugins::package::grants::{self, Grants},
    protocol::{PublicKey, TopicName},
    tasks,
};

pub const ALL: &[Entry] = &[entry::<AccessList>(""), entry::<AccessConfirm>("")];

const HOW_TO_CONFIRM: &str = "those that are unconfirmed cannot read private topics, because they may have \
    been removed after the backup.\nRemove any with `topic disallow`, `owner remove` or in the configuration; \
    then run: nostr-gateway access confirm\n";

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum AccessRole {
    Owner,
    /// In `relay.admins`.
    Admin,
    /// On the access list.
    Listed,
    Member,
    Guest,
    Reader,
    Site,
    Plugin,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Right {
    role: AccessRole,
    /// An npub, the origin of a web site, an endpoint id, or the id of a plugin.
    holder: String,
    topic: Option<TopicName>,
    /// The name of a member, or the grants of a plugin.
    detail: Option<String>,
    unconfirmed: bool,
}

impl Right {
    const fn new(role: AccessRole, holder: String) -> Self {
        Self { role, holder, topic: None, detail: None, unconfirmed: false }
    }

    fn to_read(role: AccessRole, right: ReadRight, unconfirmed: &BTreeSet<ReadRight>) -> Self {
        let unconfirmed = unconfirmed.contains(&right);
        Self { topic: right.topic, unconfirmed, ..Self::new(role, right.holder) }
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Rights {
    rights: Vec<Right>,
}

impl Rights {
    async fn read(gateway: &Context) -> Result<Self, CommandError> {
        let moderator = gateway.moderator()?;
        let saved = gateway.store.saved_access().await?;
        let mut rights = Vec::new();
        for key in gateway.store.owners().all().iter() {
            let right = ReadRight::of_owner(key);
            rights.push(Right::to_read(AccessRole::Owner, right, &saved.unconfirmed));
        }
        for key in &moderator.admins {
            rights.push(Right::new(AccessRole::Admin, key.npub()));
        }
        let mut listed = moderator.access.configured_keys().clone();
        listed.extend(saved.listed.keys());
        for key in listed.difference(&saved.banned) {
            rights.push(Right::new(AccessRole::Listed, key.npub()));
        }
        for topic in gateway.store.joined_topics().private().await? {
            for (id, name) in saved_members(&topic) {
                let member = Right::new(AccessRole::Member, id);
                rights.push(Right { topic: Some(topic.name.clone()), detail: name, ..member });
            }
        }
        for topic in gateway.private.names() {
            for key in gateway.private.readers(&topic) {
                let right = ReadRight::in_topic(&topic, key.npub());
                rights.push(Right::to_read(AccessRole::Reader, right, &saved.unconfirmed));
            }
        }
        for right in saved.sites {
            let is_key = PublicKey::from_text(&right.holder).is_some();
            let role = if is_key { AccessRole::Guest } else { AccessRole::Site };
            rights.push(Right::to_read(role, right, &saved.unconfirmed));
        }
        rights.extend(plugin_rights(gateway).await?);
        Ok(Self { rights })
    }

    pub fn text(&self) -> String {
        if self.rights.is_empty() {
            return "no owners, listed keys, private topics or plugins with grants\n".to_owned();
        }
        let rows = Vec::from_iter(self.rights.iter().map(|right| {
            let note =
                if right.unconfirmed { Some("unconfirmed") } else { right.detail.as_deref() };
            let topic = right.topic.as_ref().map(TopicName::as_str);
            let [topic, note] = [topic, note].map(|text| text.unwrap_or_default().to_owned());
            vec![plain(right.role), topic, right.holder.clone(), note]
        }));
        let mut text = table(&["ROLE", "TOPIC", "HOLDER", "NOTE"], &rows);
        if self.rights.iter().any(|right| right.unconfirmed) {
            text += HOW_TO_CONFIRM;
        }
        text
    }
}

async fn plugin_rights(gateway: &Context) -> Result<Vec<Right>, CommandError> {
    let data_dir = gateway.data_dir.clone();
    let granted = tasks::blocking(move || Grants::read(&data_dir)).await?;
    let granted = granted.map_err(CommandError::failed)?;
    let mut rights = Vec::new();
    for id in granted.ids() {
        let detail = if granted.is_enabled(id) {
            grants::listed(granted.of(id))
        } else {
            "disabled".to_owned()
        };
        rights
            .push(Right { detail: Some(detail), ..Right::new(AccessRole::Plugin, id.to_owned()) });
    }
    Ok(rights)
}

#[derive(Clone, Serialize, Deserialize)]
pub struct AccessList {}

impl Command for AccessList {
    const NAME: &str = "access_list";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Rights;

    async fn run(&self, gateway: &Context) -> Result<Rights, CommandError> {
        Rights::read(gateway).await
    }

    fn audit(&self, _: Option<&Rights>) -> Audited {
        None
    }

    fn text(&self, rights: &Rights) -> String {
        rights.text()
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct AccessConfirm {}

impl Command for AccessConfirm {
    const NAME: &str = "access_confirm";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Rights;

    async fn run(&self, gateway: &Context) -> Result<Rights, CommandError> {
        gateway.store.confirm_access(None).await?;
        Rights::read(gateway).await
    }

    fn audit(&self, _: Option<&Rights>) -> Audited {
        Some((Self::NAME, json!({})))
    }

    fn text(&self, rights: &Rights) -> String {
        format!("these have access now:\n{}", rights.text())
    }
}
