//! Commands for private topics: invites, secrets, admin keys and web sites.

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Named, moderators, name, status};
use crate::{
    app::SiteChange,
    commands::{Audited, Command, CommandError, Context, times},
    gossip::Joining,
    page::Role,
    protocol::{
        PublicKey, TopicName,
        private::{admin_key::AdminKey, invite::Invite},
    },
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicInvite {
    /// The private topic's name
    #[arg(value_parser = name)]
    name: TopicName,
    /// Valid for one gateway only
    #[arg(long)]
    #[serde(default)]
    once: bool,
    /// Suggest this moderator instead of those that you have chosen. Repeatable, up to four times
    #[arg(long = "moderator", value_name = "KEY", value_parser = crate::commands::owner::KeyParser)]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moderators: Vec<PublicKey>,
    /// Suggest no moderators
    #[arg(long, conflicts_with = "moderators")]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    no_moderators: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Invited {
    name: TopicName,
    invite: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    moderators: Vec<PublicKey>,
}

impl Command for TopicInvite {
    const NAME: &str = "topic_invite";
    type Reply = Invited;

    async fn run(&self, gateway: &Context) -> Result<Invited, CommandError> {
        let name = status(gateway, &self.name)?.name;
        let suggested =
            moderators::to_suggest(gateway, &name, &self.moderators, self.no_moderators).await?;
        let text = gateway.gossip()?.membership().invite(&name, self.once).await?;
        let mut invite = Invite::parse(&text).map_err(CommandError::failed)?;
        invite.suggest(&suggested);
        Ok(Invited { name, invite: invite.encode().to_string(), moderators: invite.moderators() })
    }

    fn audit(&self, _: Option<&Invited>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Invited) -> String {
        format!("{}\n", reply.invite)
    }

    fn advice(&self, reply: &Invited) -> Option<String> {
        let admits = if self.once { "one gateway" } else { "any number of gateways" };
        let mut lines = vec![format!(
            "Keep this invite secret: it lets {admits} join the topic and read all its events."
        )];
        lines.extend(moderators::advice(&reply.moderators));
        Some(lines.join("\n"))
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRotate {
    /// The private topic's name
    #[arg(value_parser = name)]
    name: TopicName,
    /// Exclude this member. Repeatable
    #[arg(long, value_name = "ENDPOINT")]
    #[serde(default)]
    exclude: Vec<String>,
    /// How long events under the old secret are still accepted, e.g. 90s, 10m or 2h
    #[arg(long = "grace", value_name = "TIME", value_parser = times::seconds)]
    grace_s: Option<u64>,
}

impl Command for TopicRotate {
    const NAME: &str = "topic_rotate";
    type Reply = Named;

    async fn run(&self, gateway: &Context) -> Result<Named, CommandError> {
        let name = status(gateway, &self.name)?.name;
        gateway.gossip()?.membership().rotate(&name, &self.exclude, self.grace_s).await?;
        Ok(Named { name })
    }

    fn audit(&self, _: Option<&Named>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn text(&self, reply: &Named) -> String {
        let mut text = format!("{} has a new secret\n", reply.name);
        text.extend(self.exclude.iter().map(|member| format!("excluded {member}\n")));
        if !self.exclude.is_empty() {
            text += "all open invites have ended; `topic invite` makes a new one\n";
        }
        text
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicExportAdmin {
    /// The private topic's name
    #[arg(value_parser = name)]
    name: TopicName,
}

#[derive(Serialize, Deserialize)]
pub struct Exported {
    name: TopicName,
    admin_key: String,
}

impl Command for TopicExportAdmin {
    const NAME: &str = "topic_export_admin";
    type Reply = Exported;

    async fn run(&self, gateway: &Context) -> Result<Exported, CommandError> {
        let key = gateway.gossip()?.membership().export_admin(&self.name)?;
        Ok(Exported { name: self.name.clone(), admin_key: key.to_string() })
    }

    fn audit(&self, _: Option<&Exported>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn text(&self, reply: &Exported) -> String {
        format!("{}\n", reply.admin_key)
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicImportAdmin {
    /// The output of export-admin; - reads it from standard input, so that other users of this machine
    /// cannot see it
    #[arg(value_name = "ADMIN-KEY")]
    pub key: String,
}

#[derive(Serialize, Deserialize)]
pub struct Imported {
    name: TopicName,
    already: bool,
}

impl Command for TopicImportAdmin {
    const NAME: &str = "topic_import_admin";
    type Reply = Imported;

    async fn run(&self, gateway: &Context) -> Result<Imported, CommandError> {
        let key = AdminKey::parse(&self.key).map_err(CommandError::invalid)?;
        let name = key.name.clone();
        let joining = gateway.gossip()?.membership().import_admin(key).await?;
        Ok(Imported { name, already: joining == Joining::Already })
    }

    fn audit(&self, reply: Option<&Imported>) -> Audited {
        let details = json!({ "name": reply.map(|reply| &reply.name) });
        reply.is_none_or(|reply| !reply.already).then_some((Self::NAME, details))
    }

    fn text(&self, Imported { name, already }: &Imported) -> String {
        if *already {
            format!("this gateway already has the admin key of {name}\n")
        } else {
            format!("this gateway is an admin of {name} now\n")
        }
    }
}

pub type TopicAllow = SiteAccess<true>;
pub type TopicDisallow = SiteAccess<false>;

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteAccess<const ALLOW: bool> {
    /// The private topic's name
    #[arg(value_parser = name)]
    name: TopicName,
    /// The client's address, like https://client.example
    origin: String,
}

impl<const ALLOW: bool> Command for SiteAccess<ALLOW> {
    const NAME: &str = if ALLOW { "topic_allow" } else { "topic_disallow" };
    type Reply = SiteChange;

    async fn run(&self, gateway: &Context) -> Result<SiteChange, CommandError> {
        gateway.running()?.sites.change(self.name.clone(), &self.origin, ALLOW).await
    }

    fn audit(&self, reply: Option<&SiteChange>) -> Audited {
        // The address as entered may contain a password.
        let details = json!({ "name": self.name, "origin": reply.map(|reply| &reply.origin) });
        reply.is_none_or(|reply| !reply.already).then_some((Self::NAME, details))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, SiteChange { name, origin, .. }: &SiteChange) -> String {
        format!("{origin} may {}use {name}\n", if ALLOW { "" } else { "not " })
    }
}
