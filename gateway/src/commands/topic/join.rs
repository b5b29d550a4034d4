//! Commands that create and join topics.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    TopicModerators,
    moderators::{self, npubs},
    name, url,
};
use crate::{
    commands::{Audited, Command, CommandError, Context},
    gossip::Joining,
    page::Role,
    pipeline::JoinSource,
    protocol::{PublicKey, TopicName, input, private::invite::Joinable},
};

/// Refuses a name that is new here, and was probably not meant as one. `to_insist` says how to use it anyway.
pub async fn check_new_name(
    gateway: &Context,
    name: &TopicName,
    to_insist: &str,
) -> Result<(), CommandError> {
    let Err(why) = input::new_topic_name(name) else { return Ok(()) };
    if gateway.require_joined(name).is_ok() || gateway.store.has_topic(name.clone()).await? {
        return Ok(());
    }
    Err(CommandError::invalid(format!("{why}\nif it really is a topic's name, {to_insist}")))
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicCreate {
    /// The topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// Only gateways with an invite can join
    #[arg(long)]
    #[serde(default)]
    pub private: bool,
    /// Take it for a name, even if it looks like a file, a URL or part of an invite
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Joined {
    pub name: TopicName,
    already: bool,
    url: String,
    /// A gateway of 0.4.0 or earlier does not say.
    private: Option<bool>,
    /// Those of the link or invite that are not chosen here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub suggested_moderators: Vec<PublicKey>,
    /// Those that were chosen by `accept_moderators`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    chosen_moderators: Vec<PublicKey>,
    /// The topic is private, and `access.isolate_private_topics` is off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_served_at_root: bool,
}

impl Joined {
    fn new(gateway: &Context, name: TopicName, joining: Joining) -> Result<Self, CommandError> {
        let is_private = gateway.private.contains(&name);
        let is_served_at_root = is_private
            && !gateway.rights().access().isolate_private_topics
            && !gateway.private.is_for_replicas(&name);
        Ok(Self {
            url: url(gateway, &name)?,
            private: Some(is_private),
            name,
            already: joining == Joining::Already,
            suggested_moderators: Vec::new(),
            chosen_moderators: Vec::new(),
            is_served_at_root,
        })
    }

    /// Who can read the topic.
    fn audience(&self) -> Option<String> {
        let name = &self.name;
        let audience = if self.private? {
            format!("{name} is private: only gateways with an invite can join it")
        } else {
            format!(
                "{name} is public: anyone who knows or guesses the name can read all of it, and write"
            )
        };

        let warning = "Programs on this machine also get its events at the gateway's plain URL, and one that copies \
                       that URL may publish them.\nWe recommend serving private topics only at their own URLs. Run \
                       this, and restart:\n  nostr-gateway config set access.isolate_private_topics true";
        Some(if self.is_served_at_root { format!("{audience}\n{warning}") } else { audience })
    }

    fn text(&self, is_invite: bool) -> String {
        let Self { name, already, url, suggested_moderators, chosen_moderators, .. } = self;
        let mut text = if *already {
            let unused = "the invite was not used; after an exclusion, run `topic leave` first\n";
            let remark = if is_invite { unused } else { "" };
            format!("{name} is already joined, and stays joined\n{remark}{url}\n")
        } else if is_invite {
            format!(
                "waiting for a member to admit this gateway to {name}; see `topic show`\n{url}\n"
            )
        } else {
            format!("joined {name}\n{url}\n")
        };
        for (what, keys) in [("suggested", suggested_moderators), ("chosen", chosen_moderators)] {
            text.extend((!keys.is_empty()).then(|| format!("{what} moderators:\n{}", npubs(keys))));
        }
        text
    }
}

impl Command for TopicCreate {
    const NAME: &str = "topic_create";
    type Reply = Joined;

    async fn run(&self, gateway: &Context) -> Result<Joined, CommandError> {
        let (membership, name) = (gateway.gossip()?.membership(), self.name.clone());
        if !self.force {
            check_new_name(gateway, &name, "add --force").await?;
        }

        let joining = if self.private {
            membership.create_private(name).await?;
            Joining::Joined
        } else {
            membership.join(name, JoinSource::Command).await?
        };
        Joined::new(gateway, self.name.clone(), joining)
    }

    fn advice(&self, reply: &Joined) -> Option<String> {
        reply.audience()
    }

    fn audit(&self, reply: Option<&Joined>) -> Audited {
        reply.is_none_or(|reply| !reply.already).then(|| (Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Joined) -> String {
        reply.text(false)
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicJoin {
    /// Name of a public topic, link to one, or invite to a private one; - reads it from standard input, so
    /// that other users of this machine cannot see it
    #[arg(value_name = "NAME-OR-INVITE")]
    pub topic: String,
    /// Choose the moderators that the link or invite suggests, without being asked
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_moderators: bool,
    /// For an invite: another name for the topic on this gateway, if the name in the invite is already taken
    #[arg(long = "as", value_name = "NAME", value_parser = name)]
    #[serde(default, rename = "as", skip_serializing_if = "Option::is_none")]
    local_name: Option<TopicName>,
    /// Take it for a name, even if it looks like a file, a URL or part of an invite
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

impl Command for TopicJoin {
    const NAME: &str = "topic_join";
    type Reply = Joined;

    async fn run(&self, gateway: &Context) -> Result<Joined, CommandError> {
        let membership = gateway.gossip()?.membership();
        // The text is not repeated in errors: it may be a mistyped invite, which is secret.
        let joinable = Joinable::parse(&self.topic).map_err(CommandError::invalid)?;
        let mut suggested = joinable.moderators();
        let (name, joining) = match joinable {
            Joinable::Name(_) | Joinable::Link(_) if self.local_name.is_some() => {
                return Err(CommandError::invalid("--as is only for invites"));
            }
            Joinable::Name(name) => {
                if !self.force {
                    check_new_name(gateway, &name, "add --force").await?;
                }
                (name.clone(), membership.join(name, JoinSource::Command).await?)
            }
            Joinable::Link(link) => (link.name.clone(), membership.join_by_link(link).await?),
            Joinable::Invite(invite) => {
                membership.join_by_invite(invite, self.local_name.clone()).await?
            }
        };
        let mut joined = Joined::new(gateway, name.clone(), joining)?;
        if self.accept_moderators && !suggested.is_empty() {
            let chosen =
                TopicModerators::adding(name.clone(), suggested.clone()).run(gateway).await;
            chosen.map_err(|error| {
                CommandError::failed(format!(
                    "joined {name}, but chose no moderators: {}",
                    error.error
                ))
            })?;
            joined.chosen_moderators = suggested;
        } else if !suggested.is_empty() {
            let chosen = moderators::chosen(gateway, &name).await;
            suggested.retain(|key| !chosen.contains(key));
            joined.suggested_moderators = suggested;
        }
        Ok(joined)
    }

    fn audit(&self, reply: Option<&Joined>) -> Audited {
        let mut details = json!({ "name": reply.map(|reply| &reply.name) });
        let chosen = reply.map(|reply| &reply.chosen_moderators).filter(|keys| !keys.is_empty());
        if chosen.is_some() {
            details["moderators"] = json!(chosen);
        }
        (chosen.is_some() || reply.is_none_or(|reply| !reply.already))
            .then_some((Self::NAME, details))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn advice(&self, reply: &Joined) -> Option<String> {
        reply.audience()
    }

    fn text(&self, reply: &Joined) -> String {
        reply.text(matches!(Joinable::parse(&self.topic), Ok(Joinable::Invite(_))))
    }
}
