//! Commands that join, leave and show topics.

mod agreement;
mod defaults;
mod differences;
mod files;
mod join;
mod mailbox;
mod member_list;
mod members;
pub(crate) mod moderators;
mod private;
mod retire;
mod room;
mod sync;
mod text;

use std::collections::BTreeSet;

use clap::Args;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use agreement::Comparisons;
pub use defaults::{TopicLeaveDefaults, leave_default_topics, public_defaults};
pub use join::{TopicCreate, TopicJoin, check_new_name};
pub use mailbox::{TopicMailbox, uncollected_mail};
pub use member_list::Members;
pub use members::{TopicConfirm, TopicMembers, TopicRemove};
pub use moderators::{TopicModerators, all_moderators};
pub use private::{
    TopicAllow, TopicDisallow, TopicExportAdmin, TopicImportAdmin, TopicInvite, TopicRotate,
};
pub use retire::CanRetire;
pub use room::TopicRoom;
pub use sync::TopicSync;
pub(super) use text::table_of;

use super::{
    Audited, Command, CommandError, Context, Entry, arguments,
    budgets::{self, FormerNeighbor, Neighbor},
    entry,
    status::peer_tables,
};
use crate::{
    clock::unix_now,
    gossip::{Directory, MailReach, PrivateStatus, TopicError, TopicStatus},
    page::Role,
    pipeline::EventReader,
    protocol::{PublicKey, TopicName, private::invite::is_meant_as_invite},
};

pub const ALL: &[Entry] = &[
    entry::<TopicList>(""),
    entry::<TopicDiscover>(""),
    entry::<TopicShow>("`name`"),
    entry::<TopicRoom>("`name`"),
    entry::<TopicPeers>("`name`"),
    entry::<TopicSync>("`name`"),
    entry::<CanRetire>(""),
    entry::<TopicExportAdmin>("`name`"),
    entry::<TopicLink>("`name` [`moderators`: list of keys, `no_moderators`: true]"),
    entry::<TopicCreate>("`name` [`private`: true, `force`: true]"),
    entry::<TopicJoin>(
        "`topic`: a name, a link or an invite [`accept_moderators`: true, `as`, `force`: true]",
    ),
    entry::<TopicModerators>("`name` [`add`, `remove`: lists of keys]"),
    entry::<TopicLeave>("`name` [`forget_admin_key`: true]"),
    entry::<TopicLeaveDefaults>(""),
    entry::<TopicInvite>(
        "`name` [`once`: true, `for`, `moderators`: list of keys, `no_moderators`: true]",
    ),
    entry::<TopicRotate>("`name` [`exclude`: list of endpoint ids, `grace_s`]"),
    entry::<TopicMembers>("`name`"),
    entry::<TopicRemove>("`name`, `member`"),
    entry::<TopicConfirm>(
        "`name` [`remove`, `keep`: lists of members, `share_answers`, `discard_newer`: true]",
    ),
    entry::<TopicMailbox>("`name` [`relays`: list of URLs, `off`: true]"),
    entry::<TopicImportAdmin>("`key` [`link`, `as`]"),
    entry::<TopicAllow>("`name`, `origin`"),
    entry::<TopicDisallow>("`name`, `origin`"),
];

/// Parses a topic's name on the command line.
pub fn name(text: &str) -> Result<TopicName, String> {
    if is_meant_as_invite(text) {
        return Err("this is a link, an invite or an admin key, not the name of a topic".to_owned());
    }
    TopicName::new(text).map_err(|error| error.to_string())
}

fn status(gateway: &Context, name: &TopicName) -> Result<TopicStatus, CommandError> {
    Ok(gateway.gossip()?.topic(name).ok_or_else(|| TopicError::NotJoined(name.clone()))?)
}

/// The Unix time before which the events of strangers are not fetched.
fn strangers_since(gateway: &Context, topic: &TopicStatus) -> Result<Option<u64>, CommandError> {
    let history = gateway.core()?.ingest.budgets().history_since(&topic.name, unix_now());
    let since = history.max(gateway.store.strangers_since(&topic.name));
    Ok((since > 0 && !topic.private).then_some(since))
}

/// The URL of the topic for local clients.
fn url(gateway: &Context, name: &TopicName) -> Result<String, CommandError> {
    Ok(format!("{}/topic/{}", gateway.running()?.relay, percent_encoded(name.as_str())))
}

fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TopicList {}

#[derive(Serialize, Deserialize)]
pub struct Topics {
    pub topics: Vec<TopicStatus>,
}

impl Command for TopicList {
    const NAME: &str = "topic_list";
    type Reply = Topics;

    async fn run(&self, gateway: &Context) -> Result<Topics, CommandError> {
        Ok(Topics { topics: gateway.gossip()?.status() })
    }

    fn audit(&self, _: Option<&Topics>) -> Audited {
        None
    }

    fn text(&self, reply: &Topics) -> String {
        table_of(&reply.topics)
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicShow {
    /// The topic's name
    #[arg(value_parser = name)]
    name: TopicName,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct TopicDetails {
    topic: TopicStatus,
    url: String,
    peers: Vec<Neighbor>,
    #[serde(default)]
    former_peers: Vec<FormerNeighbor>,
    strangers_since: Option<u64>,
    #[serde(default)]
    agreement: agreement::Agreement,
    #[serde(skip_serializing_if = "Option::is_none")]
    private: Option<PrivateStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    room: Option<room::RoomLinks>,
}

impl Command for TopicShow {
    const NAME: &str = "topic_show";
    type Reply = TopicDetails;

    async fn run(&self, gateway: &Context) -> Result<TopicDetails, CommandError> {
        let (gossip, name) = (gateway.gossip()?, &self.name);
        let topic = gossip.failed_topic(name).map_or_else(|| status(gateway, name), Ok)?;
        let (peers, former_peers) = budgets::neighbors(gateway, Some(name)).await?;
        Ok(TopicDetails {
            strangers_since: strangers_since(gateway, &topic)?,
            agreement: agreement::Agreement::of(gateway, name).await?,
            topic,
            url: url(gateway, name)?,
            peers,
            former_peers,
            private: gossip.membership().private_status(name),
            room: room::RoomLinks::of(gateway, name)?,
        })
    }

    fn audit(&self, _: Option<&TopicDetails>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &TopicDetails) -> String {
        text::details(reply)
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicPeers {
    /// The topic's name
    #[arg(value_parser = name)]
    name: TopicName,
}

#[derive(Serialize, Deserialize)]
pub struct Neighbors {
    name: TopicName,
    peers: Vec<Neighbor>,
    #[serde(default)]
    former_peers: Vec<FormerNeighbor>,
}

impl Command for TopicPeers {
    const NAME: &str = "topic_peers";
    type Reply = Neighbors;

    async fn run(&self, gateway: &Context) -> Result<Neighbors, CommandError> {
        let name = status(gateway, &self.name)?.name;
        let (peers, former_peers) = budgets::neighbors(gateway, Some(&name)).await?;
        Ok(Neighbors { name, peers, former_peers })
    }

    fn audit(&self, _: Option<&Neighbors>) -> Audited {
        None
    }

    fn text(&self, reply: &Neighbors) -> String {
        peer_tables(&reply.peers, &reply.former_peers)
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicLeave {
    /// The topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// Leave even if the topic's admin key is stored here. Without the key nobody can invite or exclude
    /// members or rotate the secret; save it with export-admin first
    #[arg(long)]
    #[serde(default)]
    pub forget_admin_key: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Left {
    name: TopicName,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    revoked_guests: Vec<String>,
    /// The members for which some mail has reached no relay.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    uncollected: Vec<MailReach>,
    /// The members that may not have heard of a removal.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    uninformed: BTreeSet<String>,
}

impl Command for TopicLeave {
    const NAME: &str = "topic_leave";
    type Reply = Left;

    async fn run(&self, gateway: &Context) -> Result<Left, CommandError> {
        let uncollected = mailbox::send_last_mail(gateway, &self.name).await;
        let members = Members::read(gateway, &self.name).await;
        let removals = members.map(|members| members.list.removals).unwrap_or_default();
        let uninformed = removals.into_iter().flat_map(|removal| removal.uninformed).collect();
        gateway.gossip()?.membership().leave(&self.name, self.forget_admin_key).await?;
        let revoked_guests = private::revoke_guests(gateway, &self.name).await?;
        Ok(Left { name: self.name.clone(), revoked_guests, uncollected, uninformed })
    }

    fn audit(&self, _: Option<&Left>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Left { name, revoked_guests, uncollected, uninformed }: &Left) -> String {
        let guests = revoked_guests.iter().map(|guest| format!("{guest} is no longer a guest\n"));
        format!(
            "left {name}\n{}{}",
            String::from_iter(guests),
            mailbox::withdrawn_text(uncollected, |mail| mail.events_here, uninformed)
        )
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicLink {
    /// The topic's name
    #[arg(value_parser = name)]
    name: TopicName,
    /// Print its QR code even if the output is not a terminal
    #[arg(long)]
    #[serde(skip)]
    pub qr: bool,
    /// Suggest this moderator instead of those that you have chosen. Repeatable, up to four times
    #[arg(long = "moderator", value_name = "KEY", value_parser = arguments::KEY)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moderators: Vec<PublicKey>,
    /// Suggest no moderators
    #[arg(long, conflicts_with = "moderators")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_moderators: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Link {
    name: TopicName,
    link: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moderators: Vec<PublicKey>,
}

impl Command for TopicLink {
    const NAME: &str = "topic_link";
    const HAS_COLORS: bool = true;
    type Reply = Link;

    async fn run(&self, gateway: &Context) -> Result<Link, CommandError> {
        let name = self.name.clone();
        let mut link = gateway.gossip()?.membership().link(&name)?;
        let suggested =
            moderators::to_suggest(gateway, &name, &self.moderators, self.no_moderators).await?;
        link.suggest(&suggested);
        Ok(Link { name, link: link.encode(), moderators: link.moderators() })
    }

    fn audit(&self, _: Option<&Link>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Link { link, .. }: &Link) -> String {
        // Capitals have a denser encoding.
        format!(
            "{link}\n{}",
            if self.qr { super::format::qr_code(&link.to_uppercase()) } else { String::new() }
        )
    }

    fn advice(&self, reply: &Link) -> Option<String> {
        moderators::advice(&reply.moderators)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct TopicDiscover {}

impl Command for TopicDiscover {
    const NAME: &str = "topic_discover";
    type Reply = Directory;

    async fn run(&self, gateway: &Context) -> Result<Directory, CommandError> {
        Ok(gateway.gossip()?.discover().await)
    }

    fn audit(&self, _: Option<&Directory>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Directory) -> String {
        text::directory(reply)
    }
}
