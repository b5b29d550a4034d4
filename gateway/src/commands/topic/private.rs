//! Commands for private topics: invites, secrets, admin keys and web sites.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    member_list::Members,
    moderators, name,
    room::{self, RoomLinks},
    status,
};
use crate::{
    app::SiteChange,
    commands::{
        Audited, Command, CommandError, Context,
        access::rights_text,
        arguments,
        format::{escaped, qr_code},
        peer_names::checked_name,
    },
    gossip::{Joining, MemberList},
    page::Role,
    pipeline::rights::{Right, RightsChange},
    protocol::{
        PublicKey, TopicName, input,
        private::{admin_key::AdminKey, invite::Invite},
        topic_link::TopicLink,
    },
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicInvite {
    /// The private topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// Valid for one gateway only
    #[arg(long)]
    #[serde(default)]
    once: bool,
    /// Valid for one gateway, which gets this name. All members see it
    #[arg(long = "for", value_name = "NAME")]
    #[serde(default, rename = "for", skip_serializing_if = "Option::is_none")]
    holder: Option<String>,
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
        let holder = self.holder.as_deref().map(checked_name).transpose()?;
        let text = gateway
            .gossip()?
            .membership()
            .invite(&name, self.once || holder.is_some(), holder.filter(|name| !name.is_empty()))
            .await?;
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
        let admits = if self.once || self.holder.is_some() {
            "one gateway"
        } else {
            "any number of gateways"
        };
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
    pub name: TopicName,
    /// Exclude this member. Repeatable
    #[arg(long, value_name = "ENDPOINT")]
    #[serde(default)]
    pub exclude: Vec<String>,
    /// How long events under the old secret are still accepted, e.g. 90s, 10m or 2h
    #[arg(long = "grace", value_name = "TIME", value_parser = input::seconds)]
    pub grace_s: Option<u64>,
}

impl Command for TopicRotate {
    const NAME: &str = "topic_rotate";
    type Reply = Members;

    async fn run(&self, gateway: &Context) -> Result<Members, CommandError> {
        let name = status(gateway, &self.name)?.name;
        let members = Members::read(gateway, &name).await?;
        gateway.gossip()?.membership().rotate(&name, &self.exclude, self.grace_s).await?;
        members.after_change(gateway, &self.exclude).await
    }

    fn audit(&self, _: Option<&Members>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn text(&self, reply: &Members) -> String {
        let mut text = format!("{} has a new secret\n", reply.name);
        text.extend(self.exclude.iter().map(|member| format!("excluded {member}\n")));
        if !self.exclude.is_empty() {
            text += "all open invites have ended; `topic invite` makes a new one\n";
        }
        text + &reply.ended_invites() + &reply.removals()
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
    /// On a new machine: the output of `topic link global` on a member's gateway. Not needed if a member is
    /// already a neighbor
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// The topic's name on this gateway
    #[arg(long = "as", value_name = "NAME", value_parser = name)]
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    pub local_name: Option<TopicName>,
}

#[derive(Serialize, Deserialize)]
pub struct Imported {
    name: TopicName,
    already: bool,
    /// If they must be confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    members: Option<Members>,
}

impl Command for TopicImportAdmin {
    const NAME: &str = "topic_import_admin";
    type Reply = Imported;

    async fn run(&self, gateway: &Context) -> Result<Imported, CommandError> {
        let key = AdminKey::parse(&self.key).map_err(CommandError::invalid)?;
        let link = self
            .link
            .as_deref()
            .map(TopicLink::parse)
            .transpose()
            .map_err(CommandError::invalid)?;
        let (name, joining) =
            gateway.gossip()?.membership().import_admin(key, link, self.local_name.clone()).await?;
        let is_ready = |list: &MemberList| {
            list.paused.is_none()
                || list.members.iter().any(|member| member.online && !member.is_self)
        };
        let members = Some(Members::wait_for(gateway, &name, is_ready).await?)
            .filter(|members| members.list.paused.is_some());
        Ok(Imported { members, name, already: joining == Joining::Already })
    }

    fn audit(&self, reply: Option<&Imported>) -> Audited {
        let details = json!({ "name": reply.map(|reply| &reply.name) });
        reply.is_none_or(|reply| !reply.already).then_some((Self::NAME, details))
    }

    fn text(&self, Imported { name, already, members }: &Imported) -> String {
        if *already {
            format!("this gateway already has the admin key of {name}\n")
        } else {
            format!(
                "this gateway is an admin of {name} now\n{}",
                members.as_ref().map(Members::text).unwrap_or_default()
            )
        }
    }
}

const PHONE_PORT_WARNING: &str = "Warning: ws:// is not encrypted. If relay.url is not set, this command has \
    opened the port for phones, where the apps of owners use all private topics; `nostr-gateway phone off` closes it.";

pub type TopicAllow = SiteAccess<true>;
pub type TopicDisallow = SiteAccess<false>;

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteAccess<const ALLOW: bool> {
    /// The private topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// A web client's address, like https://client.example, or a guest's npub
    pub origin: String,
}

/// Ends the access of all guests of a topic, also of banned ones. Returns their npubs.
pub(super) async fn revoke_guests(
    gateway: &Context,
    topic: &TopicName,
) -> Result<Vec<String>, CommandError> {
    let (writer, rights) = (&gateway.core()?.rights, gateway.rights());
    let mut guests = Vec::from_iter(rights.in_topics().map(|(right, _)| right.clone()));
    guests.retain(|right| matches!(right, Right::Guest(of, _) if of == topic));

    // Each is revoked, even if an earlier one could not be saved.
    let mut results = Vec::new();
    for guest in guests {
        let npub = guest.holder().to_string();
        results.push(writer.change(RightsChange::Revoke(guest)).await.map(|_| npub));
    }
    Ok(results.into_iter().collect::<Result<_, _>>()?)
}

impl<const ALLOW: bool> Command for SiteAccess<ALLOW> {
    const NAME: &str = if ALLOW { "topic_allow" } else { "topic_disallow" };
    const HAS_COLORS: bool = true;
    type Reply = SiteChange;

    async fn run(&self, gateway: &Context) -> Result<SiteChange, CommandError> {
        let running = gateway.running()?;
        let guest = input::public_key(&self.origin).ok();
        let mut changed = running.sites.change(self.name.clone(), &self.origin, ALLOW).await?;
        if ALLOW && guest.is_some() {
            let mut relay = running.relay_url.trim_end_matches('/').to_owned();
            if relay.is_empty() {
                running.phone.on().await.map_err(|error| {
                    CommandError::failed(format!(
                        "the guest is allowed, but cannot connect: {error:#}"
                    ))
                })?;
                relay = running
                    .phone
                    .state()
                    .await
                    .urls
                    .into_iter()
                    .next()
                    .unwrap_or_else(|| running.relay.clone());
            }
            let url = super::url(gateway, &self.name)?.replacen(&running.relay, &relay, 1);
            changed.room = room::address(gateway, &self.name, &url)?;
            changed.url = Some(url);
        } else if ALLOW {
            let links = RoomLinks::of(gateway, &self.name)?;
            changed.room = links.map(|links| links.for_site(&changed.origin));
        }
        Ok(changed)
    }

    fn audit(&self, reply: Option<&SiteChange>) -> Audited {
        // The address as entered may contain a password.
        let details = json!({ "name": self.name, "origin": reply.map(|reply| &reply.origin) });
        reply.is_none_or(|reply| !reply.already).then_some((Self::NAME, details))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, SiteChange { name, origin, url, room, other_right, .. }: &SiteChange) -> String {
        if let Some(right) = other_right {
            return format!("{origin} can still use {}: {right}\n", escaped(name.as_str()));
        }
        let url = url
            .as_ref()
            .map(|url| format!("{}\n{}", escaped(url), qr_code(url)))
            .unwrap_or_default();
        let room = room.as_ref().map(|room| format!("its room: {room}\n")).unwrap_or_default();
        format!(
            "{origin} may {}use {}\n{url}{room}",
            if ALLOW { "" } else { "not " },
            escaped(name.as_str())
        )
    }

    fn advice(&self, reply: &SiteChange) -> Option<String> {
        let mut lines = reply.rights.clone();
        lines.extend(room::warning(&reply.origin).filter(|_| ALLOW));
        if reply.url.as_ref().is_some_and(|url| url.starts_with("ws://")) {
            lines.push(PHONE_PORT_WARNING.to_owned());
        }
        rights_text(&lines)
    }
}
