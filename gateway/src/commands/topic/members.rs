//! Commands that show, remove and confirm the members of a private topic.

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{member_list::Members, name};
use crate::{
    commands::{Audited, Command, CommandError, Context},
    gossip::{Confirmation, MemberStatus},
    page::Role,
    protocol::TopicName,
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicMembers {
    /// The private topic's name
    #[arg(value_parser = name)]
    name: TopicName,
}

impl Command for TopicMembers {
    const NAME: &str = "topic_members";
    type Reply = Members;

    async fn run(&self, gateway: &Context) -> Result<Members, CommandError> {
        Members::read(gateway, &self.name).await
    }

    fn audit(&self, _: Option<&Members>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Members) -> String {
        reply.text()
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRemove {
    /// The private topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// Its name, or the beginning of its id, as `topic members` shows them
    pub member: String,
}

impl Command for TopicRemove {
    const NAME: &str = "topic_remove";
    type Reply = Members;

    async fn run(&self, gateway: &Context) -> Result<Members, CommandError> {
        let members = Members::read(gateway, &self.name).await?;
        let removed = [members.find(&self.member)?];
        let grace_s = Some(0);
        gateway.gossip()?.membership().rotate(&self.name, &removed, grace_s).await?;
        members.after_change(gateway, &removed).await
    }

    fn audit(&self, _: Option<&Members>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Members) -> String {
        let first = format!("removed {}; all open invites have ended\n", self.member);
        let files = reply.missing_files.map(|count| {
            format!(
                "warning: {} not on this gateway, and the removed one may have the last copies; `topic sync` \
                 shows how many the members still have\n",
                super::files::files_are(count)
            )
        });
        first + &reply.ended_invites() + &reply.removals() + &files.unwrap_or_default()
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicConfirm {
    /// The private topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// As an admin, remove this member first. Repeatable
    #[arg(long, value_name = "MEMBER")]
    #[serde(default)]
    pub remove: Vec<String>,
    /// Keep this member although it was removed once; an admin decides that for all members. Repeatable
    #[arg(long, value_name = "MEMBER")]
    #[serde(default)]
    keep: Vec<String>,
    /// After a restore, stop waiting for the topic's history. Replies and reactions to events that this gateway
    /// lacks then become public, even if the missing events are private
    #[arg(long)]
    #[serde(default)]
    pub share_answers: bool,
    /// As an admin, go on although this gateway has seen a newer list of members, because that is lost for good. A
    /// member that it had removed gets new notes again, unless you name it with --remove
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discard_newer: bool,
}

impl Command for TopicConfirm {
    const NAME: &str = "topic_confirm";
    type Reply = Members;

    async fn run(&self, gateway: &Context) -> Result<Members, CommandError> {
        // A removal may wait at the relays. Direct connections must not get events before it is read.
        if Members::read(gateway, &self.name).await?.list.paused.is_some() {
            gateway.gossip()?.mailbox(&self.name)?.check().await;
        }

        let members = Members::read(gateway, &self.name).await?;
        let ids = |texts: &[String]| {
            texts.iter().map(|text| members.find(text)).collect::<Result<Vec<_>, _>>()
        };
        let remove = ids(&self.remove)?;
        let mut keep = ids(&self.keep)?;
        // If it is unknown which member a lost exclusion has removed, this gateway itself may be disputed, as the
        // admin's new machine. It keeps itself, so the operator need not name it with `--keep`.
        for member in &members.list.members {
            if member.is_self && member.disputed {
                keep.push(member.id.clone());
            }
        }
        let is_undecided = |member: &&MemberStatus| {
            member.disputed && !remove.contains(&member.id) && !keep.contains(&member.id)
        };
        if let Some(member) = members.list.members.iter().find(is_undecided) {
            return Err(CommandError::refused(format!(
                "{} was removed, and is listed again; name it with --remove or --keep",
                member.name.as_ref().unwrap_or(&member.short_id)
            )));
        }

        let decision = Confirmation {
            remove: remove.clone(),
            keep,
            is_caught_up: self.share_answers,
            discards_newer: self.discard_newer,
        };
        gateway.gossip()?.membership().confirm(&self.name, decision).await?;
        let members = members.after_change(gateway, &remove).await?;

        // No confirmation outranks the proof of a newer list.
        if members.list.is_outdated {
            let why = "your choices are saved, but these members are not the newest, so the pause goes on";
            return Err(CommandError::failed(format!("{why}:\n{}", members.text().trim_end())));
        }
        Ok(members)
    }

    fn audit(&self, _: Option<&Members>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Members) -> String {
        format!("going on with these members:\n{}", reply.text())
    }
}
