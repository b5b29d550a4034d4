//! Commands that list who has access to this gateway, and confirm the rights that a restore has brought back.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, Needs, entry,
    format::{plain, table},
    topic::moderators,
};
use crate::{
    gossip::saved_members,
    pipeline::{
        PeerId, TopicStore,
        rights::{self, Ban, RightState, RightsChange, Source},
    },
    plugins::package::grants::{self, Grants},
    protocol::TopicName,
    tasks,
};

pub const ALL: &[Entry] = &[entry::<AccessList>(""), entry::<AccessConfirm>("")];

const HOW_TO_CONFIRM: &str = "those that are unconfirmed have no access, because they may have \
    been removed after the backup.\nRemove any with `topic disallow`, `owner remove`, `unallow` or in the configuration; \
    then run: nostr-gateway access confirm\n";

/// The advice of a command that has changed rights: what their holder may do now.
pub(super) fn rights_text(lines: &[String]) -> Option<String> {
    (!lines.is_empty()).then(|| lines.join("\n"))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum AccessRole {
    Owner,
    /// In `relay.admins`.
    Admin,
    /// On the access list.
    Listed,
    Member,
    Moderator,
    Reader,
    Guest,
    /// Without a topic, it is in `relay.trusted_origins`.
    Site,
    Plugin,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Right {
    role: AccessRole,
    /// An npub, the origin of a web site, an endpoint id, or the id of a plugin.
    holder: String,
    topic: Option<TopicName>,
    /// The name of a member, the grants of a plugin, or a remark on another right.
    detail: Option<String>,
    unconfirmed: bool,
    #[serde(default)]
    state: RightState,
    /// Not for members, moderators and plugins.
    source: Option<Source>,
}

impl Right {
    fn new(role: AccessRole, holder: String, state: RightState) -> Self {
        let unconfirmed = state == RightState::Unconfirmed;
        Self { role, holder, topic: None, detail: None, unconfirmed, state, source: None }
    }

    fn note(&self) -> String {
        let mut notes = Vec::new();
        if self.state != RightState::Active {
            notes.push(plain(self.state));
        }
        notes.extend(self.detail.clone());
        notes.join("; ")
    }
}

const fn banned_if(is_banned: bool) -> RightState {
    if is_banned { RightState::Banned } else { RightState::Active }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Rights {
    rights: Vec<Right>,
}

impl Rights {
    async fn read(gateway: &Context) -> Result<Self, CommandError> {
        let mut rights = client_rights(gateway);
        rights.extend(member_rights(gateway).await?);
        rights.extend(moderator_rights(gateway).await?);
        rights.extend(plugin_rights(gateway).await?);
        rights.sort_by_key(|right| right.role);
        Ok(Self { rights })
    }

    pub fn text(&self) -> String {
        if self.rights.is_empty() {
            return "no owners, listed keys, private topics or plugins with grants\n".to_owned();
        }
        let rows = Vec::from_iter(self.rights.iter().map(|right| {
            let topic = right.topic.as_ref().map_or("", TopicName::as_str).to_owned();
            vec![plain(right.role), topic, right.holder.clone(), right.note()]
        }));
        let mut text = table(&["ROLE", "TOPIC", "HOLDER", "NOTE"], &rows);
        if self.rights.iter().any(|right| right.unconfirmed) {
            text += HOW_TO_CONFIRM;
        }
        text
    }
}

fn client_rights(gateway: &Context) -> Vec<Right> {
    let snapshot = gateway.rights();
    let rights = snapshot.all().map(|(right, state)| {
        let role = match right {
            rights::Right::Owner(_) => AccessRole::Owner,
            rights::Right::Admin(_) => AccessRole::Admin,
            rights::Right::Listed(_) => AccessRole::Listed,
            rights::Right::Reader(..) => AccessRole::Reader,
            rights::Right::Guest(..) => AccessRole::Guest,
            rights::Right::Site(..) | rights::Right::TrustedSite(_) => AccessRole::Site,
        };
        let is_twice = snapshot.source(right) == Some(Source::Config) && snapshot.is_granted(right);
        let detail = match right {
            rights::Right::TrustedSite(_) => Some("all topics (relay.trusted_origins)"),
            _ => is_twice.then_some("by the configuration, and also by a command"),
        };
        Right {
            topic: right.topic().cloned(),
            detail: detail.map(str::to_owned),
            source: snapshot.source(right),
            ..Right::new(role, right.holder().to_string(), state)
        }
    });
    rights.collect()
}

async fn member_rights(gateway: &Context) -> Result<Vec<Right>, CommandError> {
    let moderation = &gateway.core()?.moderation;
    let mut rights = Vec::new();
    for topic in gateway.store.joined_topics().private().await? {
        for (id, name) in saved_members(&topic) {
            let state = banned_if(PeerId::parse(&id).is_some_and(|id| moderation.bans_peer(&id)));
            let member = Right::new(AccessRole::Member, id, state);
            rights.push(Right { topic: Some(topic.name.clone()), detail: name, ..member });
        }
    }
    Ok(rights)
}

async fn moderator_rights(gateway: &Context) -> Result<Vec<Right>, CommandError> {
    let dir = gateway.core()?.plugins.dir().to_owned();
    let chosen = tasks::blocking(move || moderators::all_moderators(&dir)).await?;
    let problem = moderators::problem(gateway)?;

    let rights = chosen.into_iter().map(|(topic, key)| {
        let state = banned_if(gateway.rights().is_banned(Ban::Key(key)));
        let moderator = Right::new(AccessRole::Moderator, key.npub(), state);
        Right { topic: Some(topic), detail: problem.clone(), ..moderator }
    });
    Ok(rights.collect())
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
        rights.push(Right {
            detail: Some(detail),
            ..Right::new(AccessRole::Plugin, id.to_owned(), RightState::Active)
        });
    }
    Ok(rights)
}

#[derive(Clone, Serialize, Deserialize)]
pub struct AccessList {}

impl Command for AccessList {
    const NAME: &str = "access_list";
    const NEEDS: Needs = Needs::Rules;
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
        gateway.core()?.rights.change(RightsChange::Confirm).await?;
        Rights::read(gateway).await
    }

    fn audit(&self, _: Option<&Rights>) -> Audited {
        Some((Self::NAME, json!({})))
    }

    fn text(&self, rights: &Rights) -> String {
        format!("confirmed; these are the rights now:\n{}", rights.text())
    }
}
