//! Commands about owners and their inboxes. They name people, so the admin listener has none of them.

pub mod bring;
pub mod lists;
pub mod sharing;

use std::{collections::BTreeSet, net::SocketAddr};

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    Audited, Command, CommandError, Context, Entry,
    access::rights_text,
    arguments, entry,
    format::{duration, joined, table},
    key_or_peer::check_not_secret,
};
use crate::{
    clock::unix_now,
    owners::{InboxStatus, OwnerStatus},
    page::Role,
    pipeline::rights::{Action, Holder, Right},
    protocol::PublicKey,
};

/// What `owner add` and `owner bring` leave open.
pub const TIMELINE_HINT: &str =
    "to get the notes of the people you follow from their relays: nostr-gateway timeline on";

pub const ALL: &[Entry] = &[
    entry::<sharing::Sharing>(""),
    entry::<OwnerList>(""),
    entry::<OwnerAdd>("`key`"),
    entry::<OwnerRemove>("`key`"),
    entry::<InboxOff>("`key`"),
    entry::<InboxOn>("`key` [`address`]"),
    entry::<bring::OwnerBring>("`key`, `relays` [`topic`]"),
    entry::<sharing::Where>("`id`"),
    entry::<sharing::OwnerSend>("`id`, `relays`: some of `can_send_to` in the reply of `where`"),
    entry::<lists::Lists>("[`owner`]"),
    entry::<lists::RestoreList>("`name`, `exact`: true or false [`owner`, `version`]"),
];

pub const KEY_HELP: &str = "The public key: npub1… or 64 hex digits";

#[derive(Clone, Serialize, Deserialize)]
pub struct OwnerList {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Owners {
    owners: Vec<OwnerStatus>,
}

impl Command for OwnerList {
    const NAME: &str = "owner list";
    type Reply = Owners;

    async fn run(&self, gateway: &Context) -> Result<Owners, CommandError> {
        Ok(Owners { owners: gateway.running()?.owners.owners().await? })
    }

    fn audit(&self, _: Option<&Owners>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Owners { owners }: &Owners) -> String {
        let row = |owner: &OwnerStatus| {
            let source = if owner.configured { "config" } else { "command" };
            vec![owner.npub.clone(), source.to_owned(), inbox_state(&owner.inbox)]
        };
        if owners.is_empty() {
            return "no owners; add yourself with `nostr-gateway owner add NPUB`\n".to_owned();
        }
        let mut text =
            table(&["OWNER", "ADDED BY", "INBOX"], &Vec::from_iter(owners.iter().map(row)));
        for owner in owners {
            for warning in owner.shrunk.iter().filter_map(lists::warning) {
                text += &format!("\n{}: {warning}\n", owner.npub);
            }
        }
        text
    }
}

fn inbox_state(inbox: &Option<InboxStatus>) -> String {
    match inbox {
        None => "off".to_owned(),
        Some(InboxStatus { problem: Some(problem), .. }) => format!("closed: {problem}"),
        Some(InboxStatus { expires_at, .. }) => {
            let left = expires_at.unwrap_or_default().saturating_sub(unix_now());
            format!("open; its card expires in {}", duration(left))
        }
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerAdd {
    #[arg(value_name = "NPUB", value_parser = arguments::KEY, help = KEY_HELP)]
    pub key: PublicKey,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Added {
    npub: String,
    already: bool,
    /// The access rules keep this key from publishing.
    #[serde(default)]
    cannot_write: bool,
    /// What the key may do now, a line for each right.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rights: Vec<String>,
}

impl Command for OwnerAdd {
    const NAME: &str = "owner add";
    type Reply = Added;

    async fn run(&self, gateway: &Context) -> Result<Added, CommandError> {
        check_not_secret(gateway, self.key).await?;
        let already = gateway.running()?.owners.add(self.key).await?;
        let cannot_write = !gateway.rights().permits(&self.key, Action::Write);
        let rights = gateway.rights().describe(&Holder::Key(self.key));
        Ok(Added { npub: self.key.npub(), already, cannot_write, rights })
    }

    fn audit(&self, reply: Option<&Added>) -> Audited {
        reply.is_none_or(|reply| !reply.already).then(|| ("owner_add", json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Added { npub, already, cannot_write, .. }: &Added) -> String {
        let mut text = format!("{npub} is {} an owner\n", if *already { "already" } else { "now" });
        if *cannot_write {
            text += &format!(
                "this key cannot write here (access.write) until you run `nostr-gateway allow {npub}`\n"
            );
        }
        text
    }

    fn advice(&self, Added { npub, rights, .. }: &Added) -> Option<String> {
        rights_text(&[rights.as_slice(), &[format!("{TIMELINE_HINT} {npub}")]].concat())
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerRemove {
    #[arg(value_name = "NPUB", value_parser = arguments::KEY, help = KEY_HELP)]
    pub key: PublicKey,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Removed {
    /// The timeline still follows this key.
    #[serde(default)]
    timeline: bool,
    npub: String,
    /// The private topics that it still reads, as a guest or a reader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    still_reads: Vec<String>,
    /// What the key may do now, a line for each right.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rights: Vec<String>,
}

impl Command for OwnerRemove {
    const NAME: &str = "owner remove";
    type Reply = Removed;

    async fn run(&self, gateway: &Context) -> Result<Removed, CommandError> {
        gateway.running()?.owners.remove(self.key).await?;
        let streams = gateway.running()?.streams.all();
        let timeline = streams
            .iter()
            .any(|(config, _)| config.is_timeline() && config.follow.contains(&self.key));

        let (rights, holder) = (gateway.rights(), Holder::Key(self.key));
        let remaining = rights.held_by(&holder);
        let topics = BTreeSet::from_iter(remaining.iter().filter_map(Right::topic));
        let still_reads = topics.iter().map(|name| name.as_str().to_owned()).collect();
        Ok(Removed {
            npub: self.key.npub(),
            timeline,
            still_reads,
            rights: rights.describe(&holder),
        })
    }

    fn advice(&self, reply: &Removed) -> Option<String> {
        rights_text(&reply.rights)
    }

    fn audit(&self, _: Option<&Removed>) -> Audited {
        Some(("owner_remove", json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Removed) -> String {
        let rest = if reply.timeline {
            "; their timeline runs until `nostr-gateway timeline off`"
        } else {
            ""
        };
        let mut text = format!("{} is no longer an owner{rest}\n", reply.npub);
        if !reply.still_reads.is_empty() {
            text += &format!(
                "warning: it still reads {} as a guest or reader; see `nostr-gateway topic disallow`\n",
                joined(&reply.still_reads)
            );
        }
        text
    }
}

/// An event for an owner to sign, and the relay to publish it to.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Unsigned {
    event: Value,
    relay: String,
}

impl Unsigned {
    fn new(gateway: &Context, event: Value) -> Result<Self, CommandError> {
        Ok(Self { event, relay: gateway.running()?.relay.clone() })
    }

    fn advice(&self, explanation: &str) -> Option<String> {
        Some(format!(
            "{explanation}\nSign this event and publish it, for example by piping it into:\n  \
             nak event --prompt-sec {}",
            self.relay
        ))
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InboxOn {
    #[arg(value_name = "NPUB", value_parser = arguments::KEY, help = KEY_HELP)]
    key: PublicKey,
    /// Also receive at this IP address and UDP port, which become public; needs inbox.direct
    #[arg(long, value_name = "ADDR")]
    address: Option<SocketAddr>,
}

impl Command for InboxOn {
    const NAME: &str = "owner inbox_on";
    type Reply = Unsigned;

    async fn run(&self, gateway: &Context) -> Result<Unsigned, CommandError> {
        Unsigned::new(gateway, gateway.running()?.owners.open_inbox(self.key, self.address).await?)
    }

    fn audit(&self, _: Option<&Unsigned>) -> Audited {
        Some(("inbox_on", json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Unsigned) -> String {
        format!("{}\n", reply.event)
    }

    fn advice(&self, reply: &Unsigned) -> Option<String> {
        reply.advice(
            "The inbox opens when its card is published. Everyone can then see that you have an \
             inbox, and when it is online.\nAlso add ws://127.0.0.1:4869/ to the DM relays in your client.",
        )
    }
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InboxOff {
    #[arg(value_name = "NPUB", value_parser = arguments::KEY, help = KEY_HELP)]
    pub key: PublicKey,
}

impl Command for InboxOff {
    const NAME: &str = "owner inbox_off";
    type Reply = Unsigned;

    async fn run(&self, gateway: &Context) -> Result<Unsigned, CommandError> {
        let request = gateway.running()?.owners.close_inbox(self.key).await?;
        let none = || CommandError::unknown(format!("{} has no inbox here", self.key.npub()));
        Unsigned::new(gateway, request.ok_or_else(none)?)
    }

    fn audit(&self, _: Option<&Unsigned>) -> Audited {
        Some(("inbox_off", json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Unsigned) -> String {
        format!("{}\n", reply.event)
    }

    fn advice(&self, reply: &Unsigned) -> Option<String> {
        reply.advice("The inbox is closed. Senders keep trying it until its card is withdrawn.")
    }
}
