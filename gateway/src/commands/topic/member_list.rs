//! The members of a private topic, as the reply of all commands that show or change them.

use std::time::{Duration, Instant};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::mailbox;
use crate::{
    commands::{
        Command, CommandError, Context,
        format::{ago, joined, plain, table},
        peer_names::PeerNames,
    },
    gossip::{MailboxStatus, MemberList, MemberStatus, OpenInvite},
    protocol::{PublicKey, TopicName},
};

/// How long a reply waits for members that are online.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MIN_ID_CHARS: usize = 4;

/// All fields but the name have defaults, because an earlier release answers `topic rotate` with only that.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Members {
    pub name: TopicName,
    #[serde(flatten)]
    pub list: MemberList,
    #[serde(default)]
    guests: Vec<String>,
    /// The invites that this command has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ended_invites: Vec<OpenInvite>,
    /// After a removal: the files of the topic that are not here, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_files: Option<u64>,
    #[serde(default)]
    pub mailbox: MailboxStatus,
}

impl Members {
    pub async fn read(gateway: &Context, name: &TopicName) -> Result<Self, CommandError> {
        let membership = gateway.gossip()?.membership();
        let own_names = PeerNames {}.run(gateway).await?.names;
        let mailbox = gateway.gossip()?.mailbox(name)?.status(&own_names).await?;
        let list = membership.members(name, &own_names)?;
        Ok(Self {
            name: name.clone(),
            list,
            guests: gateway.rights().guests(name).iter().map(PublicKey::npub).collect(),
            ended_invites: Vec::new(),
            missing_files: None,
            mailbox,
        })
    }

    /// Reads the members until they meet a condition, or for [`HANDSHAKE_TIMEOUT`].
    pub async fn wait_for(
        gateway: &Context,
        name: &TopicName,
        is_ready: fn(&MemberList) -> bool,
    ) -> Result<Self, CommandError> {
        let started_at = Instant::now();
        loop {
            let members = Self::read(gateway, name).await?;
            if is_ready(&members.list) || started_at.elapsed() > HANDSHAKE_TIMEOUT {
                return Ok(members);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The members after a command, once those that are online have heard of it. `self` is the list before the
    /// command, and `removed` has the members that it has removed. A removal ends all invites.
    pub async fn after_change(
        self,
        gateway: &Context,
        removed: &[String],
    ) -> Result<Self, CommandError> {
        gateway.gossip()?.mailbox(&self.name)?.flush().await;
        let mut after =
            Self::wait_for(gateway, &self.name, |list| list.removals.is_empty()).await?;
        if !removed.is_empty() {
            after.ended_invites = self.list.open_invites;
            let missing = gateway.running()?.files.in_topic(&self.name).missing;
            after.missing_files = missing.iter().map(|one| one.files).reduce(u64::saturating_add);
        }
        Ok(after)
    }

    /// The id of the only member with this name, or this beginning of its id.
    pub fn find(&self, text: &str) -> Result<String, CommandError> {
        let wanted = text.trim().to_lowercase();
        let matches = |member: &&MemberStatus| {
            member.name.as_ref().is_some_and(|name| name.to_lowercase() == wanted)
                || wanted.len() >= MIN_ID_CHARS && member.id.starts_with(&wanted)
        };
        match Vec::from_iter(self.list.members.iter().filter(matches)).as_slice() {
            [member] => Ok(member.id.clone()),
            [] => Err(CommandError::unknown(format!(
                "{text:?} is not a member; `nostr-gateway topic members` lists them"
            ))),
            all => Err(CommandError::refused(format!(
                "{text:?} is ambiguous; use one of the ids {}",
                joined(all.iter().map(|member| &member.short_id))
            ))),
        }
    }

    pub fn removals(&self) -> String {
        let mut text = String::new();
        for removal in &self.list.removals {
            let name = plain(&removal.name);
            let members = joined(&removal.uninformed);
            text += &format!(
                "not yet known to have heard that {name} is removed, and may still send to it: {members}\n"
            );
        }
        if !self.list.removals.is_empty() {
            text += &self.mailed_removals();
        }
        text
    }

    /// Says where the removal is for each member with a mailbox that has not collected it.
    fn mailed_removals(&self) -> String {
        let mut text = String::new();
        for member in self.list.members.iter().filter(|member| !member.has_secret) {
            let Some(reach) = self.mailbox.of(&member.id) else { continue };
            let place = match reach.mail.relays_with_mail {
                0 => "is waiting here".to_owned(),
                count => format!("is at {count} of {} relays", reach.mail.relays),
            };
            text +=
                &format!("{} has not collected the removal, which {place}\n", plain(&reach.name));
        }
        text
    }

    /// Warns of the ended invites, because a member may have admitted their holders while this gateway was offline.
    pub fn ended_invites(&self) -> String {
        if self.ended_invites.is_empty() {
            return String::new();
        }
        format!(
            "ended invites: {}. Their holders need a new one, even if they already take part\n",
            describe_invites(&self.ended_invites)
        )
    }

    /// Lists the guests and readers at each member's gateway.
    fn readers(&self) -> String {
        let mut text = String::new();
        for member in &self.list.members {
            let label = plain(member.name.as_ref().unwrap_or(&member.short_id));
            let Some(readers) = &member.readers else {
                text += &format!("{label} has not reported who else reads there\n");
                continue;
            };
            let place = if member.is_self { String::new() } else { format!(" at {label}") };
            text.extend(readers.readers.iter().map(|key| format!("reader{place}: {key}\n")));
            if !member.is_self {
                text.extend(readers.guests.iter().map(|key| format!("guest{place}: {key}\n")));
                if readers.unlisted > 0 {
                    text += &format!("further guests or readers{place}: {}\n", readers.unlisted);
                }
            }
            if readers.is_open {
                text += &format!("readers{place}: all clients of the relay (replicas)\n");
            }
        }
        text
    }

    pub fn text(&self) -> String {
        let list = &self.list;
        if !list.is_admitted {
            let why = String::from_iter(list.not_accepted.iter().map(|why| format!("{why}\n")));
            return format!("waiting for a member to admit this gateway\n{why}");
        }
        let rows = Vec::from_iter(list.members.iter().map(row));
        let mut text = table(&["NAME", "ID", "LAST SEEN", "SECRET", "WRITES FROM IT"], &rows);
        text.extend(self.guests.iter().map(|guest| format!("guest: {guest}\n")));
        text += &self.readers();
        if !self.mailbox.relays.is_empty() || self.mailbox.was_turned_off_elsewhere {
            text += &mailbox::text(&self.mailbox);
        }
        if !list.open_invites.is_empty() {
            text += &format!("open invites: {}\n", describe_invites(&list.open_invites));
        }
        text += &self.ended_invites();
        text += &self.removals();
        text.extend(list.not_accepted.iter().chain(&list.paused).map(|why| format!("{why}\n")));
        text += &self.confirmation_advice();
        if list.catching_up {
            text += "the topic has not caught up; answers to unknown events wait for that, \
                     or for `topic confirm --share-answers`\n";
        }
        text
    }

    /// The `topic confirm` commands that end a dispute, or the pause of an admin.
    fn confirmation_advice(&self) -> String {
        let confirm = format!("nostr-gateway topic confirm {}", self.name.quoted());
        if self.list.is_admin && self.list.is_outdated {
            return format!(
                "if no member has the newer list any more: {confirm} --discard-newer\n"
            );
        }

        let is_paused_admin = self.list.is_admin && self.list.paused.is_some();
        let mut lines = Vec::new();
        for member in &self.list.members {
            let id = &member.short_id;
            if member.disputed {
                let label = plain(member.name.as_ref().unwrap_or(id));
                lines.push(format!(
                    "{label} is said to have been removed; an admin decides with: \
                        {confirm} --remove {id}, or --keep {id}\n"
                ));
            } else if is_paused_admin && member.is_admin && !member.is_self {
                lines.push(format!("if {id} is your lost machine: {confirm} --remove {id}\n"));
            }
        }
        if is_paused_admin && lines.is_empty() {
            lines.push(format!("to go on without a lost machine: {confirm} --remove ID\n"));
        }
        lines.concat()
    }
}

fn row(member: &MemberStatus) -> Vec<String> {
    let role = if member.is_admin { " (admin)" } else { "" };
    let last_seen = if member.is_self {
        "this gateway".to_owned()
    } else if member.online {
        "online".to_owned()
    } else if member.has_left {
        "has left".to_owned()
    } else if member.refuses {
        "refuses this gateway".to_owned()
    } else {
        ago(member.last_seen)
    };
    let secret = if member.has_secret { "current" } else { "not confirmed" };
    vec![
        plain(&member.name) + role,
        member.short_id.clone(),
        last_seen,
        secret.to_owned(),
        joined(&member.writers),
    ]
}

/// Like `for Carol; 2 without a name, for one gateway`.
fn describe_invites(invites: &[OpenInvite]) -> String {
    let holders = invites.iter().filter_map(|invite| invite.holder.as_ref());
    let mut parts = Vec::from_iter(holders.map(|holder| format!("for {}", plain(holder))));
    for (once, admits) in [(true, "one gateway"), (false, "any number of gateways")] {
        let count = invites.iter().filter(|one| one.holder.is_none() && one.once == once).count();
        if count > 0 {
            parts.push(format!("{count} without a name, for {admits}"));
        }
    }
    parts.join("; ")
}
