//! The command `topic mailbox`.

use std::collections::BTreeSet;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{member_list::Members, name};
use crate::{
    commands::{
        Audited, Command, CommandError, Context,
        format::{ago, escaped, joined, plain},
        preview::relay_name,
        proxy::ANY_RELAY,
    },
    gossip::{MailReach, MailboxStatus},
    page::Role,
    plural::pluralize,
    protocol::{
        TopicName, input,
        private::mailbox::{IncomingMail, MemberMail, RelayFailure},
    },
};

const DISCLOSURE: &str = "\
Your relays and those of the other members cannot read the mail. They learn IP addresses, times, sizes, and who
exchanges mail with whom. Anyone who records it, and later steals the identity of one of the two members, can read it,
with deleted notes. Pictures and other files still need a direct connection. So does joining, and so does telling one
member that this mailbox is on.
";

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicMailbox {
    /// The private topic's name
    #[arg(value_parser = name)]
    pub name: TopicName,
    /// Up to four relays at which the mail for this gateway waits. They replace the present ones
    #[arg(value_name = "RELAY")]
    #[serde(default)]
    pub relays: Vec<String>,
    /// Turn the mailbox off, and empty its boxes
    #[arg(long, conflicts_with = "relays")]
    #[serde(default)]
    pub off: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MailboxReply {
    name: TopicName,
    #[serde(flatten)]
    status: MailboxStatus,
    /// Why the topic sends nothing.
    paused: Option<String>,
    /// After `off`: the relays at which mail may be left.
    not_emptied: Vec<RelayFailure>,
    /// After `off`: the members whose mail was withdrawn before they collected it.
    uncollected: Vec<MailReach>,
}

impl Command for TopicMailbox {
    const NAME: &str = "topic_mailbox";
    type Reply = MailboxReply;

    fn new_relays(&self) -> Vec<String> {
        // Mail also goes to the relays of the other members.
        let others = (self.off || !self.relays.is_empty()).then(|| ANY_RELAY.to_owned());
        self.relays.iter().cloned().chain(others).collect()
    }

    async fn run(&self, gateway: &Context) -> Result<MailboxReply, CommandError> {
        let mailbox = gateway.gossip()?.mailbox(&self.name)?;
        let mut not_emptied = Vec::new();
        let mut uncollected = Vec::new();
        match (self.off, self.relays.is_empty()) {
            (true, false) => return Err(CommandError::invalid("`off` takes no relays")),
            (true, true) => {
                uncollected = uncollected_mail(gateway, &self.name).await;
                not_emptied = mailbox.turn_off().await?;
            }
            (false, false) => {
                let relays = Vec::from_iter(self.relays.iter().map(|url| input::with_scheme(url)));
                mailbox.turn_on(&relays).await?;
            }
            (false, true) => mailbox.check().await,
        }
        let Members { name, mailbox: status, list, .. } =
            Members::read(gateway, &self.name).await?;
        Ok(MailboxReply { name, status, paused: list.paused, not_emptied, uncollected })
    }

    fn audit(&self, _: Option<&MailboxReply>) -> Audited {
        let relays = Vec::from_iter(self.relays.iter().flat_map(|url| relay_name(url)));
        let details = json!({ "name": self.name, "off": self.off, "relays": relays });
        (self.off || !self.relays.is_empty()).then_some((Self::NAME, details))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &MailboxReply) -> String {
        let mut lines = text(&reply.status);
        lines.extend(reply.paused.iter().map(|why| format!("{why}\n")));
        lines += &withdrawn_text(&reply.uncollected, |mail| mail.events, &BTreeSet::new());
        for RelayFailure { relay, error } in &reply.not_emptied {
            lines += &format!(
                "warning: mail may be left at {relay} for up to 30 days, and members may go on writing there, \
                 until you run this again: {}\n",
                escaped(error)
            );
        }
        if !self.relays.is_empty() {
            lines += "\n";
            lines += DISCLOSURE;
        }
        lines
    }

    fn advice(&self, reply: &MailboxReply) -> Option<String> {
        let has_one_relay = !self.relays.is_empty() && reply.status.relays.len() == 1;
        has_one_relay
            .then(|| "one relay can lose mail or go down; it is safer to name two".to_owned())
    }
}

/// The relays, the mail for each member, and whether the gateway can be stopped.
pub(super) fn text(status: &MailboxStatus) -> String {
    let mut lines = Vec::new();
    if !status.relays.is_empty() {
        lines.push(format!("mailbox at {}", joined(&status.relays)));
    }
    for RelayFailure { relay, error } in &status.failures {
        lines.push(format!("cannot read {relay}: {}", escaped(error)));
    }
    for reach in &status.members {
        lines.push(format!("mail for {}: {}", plain(&reach.name), escaped(&reach.text)));
        lines.push(format!("mail from {}: {}", plain(&reach.name), completeness(reach.incoming)));
    }
    if !status.members.is_empty() && status.members_without > 0 {
        let members = pluralize(status.members_without as u64, "member has", "members have");
        lines.push(format!("{members} no mailbox, and must be online together with another"));
    }
    if !status.members.is_empty() {
        lines.push("pictures and other files wait for a direct connection".to_owned());
    }
    lines.push(status.summary.clone());
    lines.join("\n") + "\n"
}

fn completeness(incoming: IncomingMail) -> String {
    let complete = match incoming.complete_until {
        Some(at) => format!("complete up to {}", ago(Some(at))),
        None => "not known to be complete yet".to_owned(),
    };
    if incoming.is_partial {
        format!("more is to come when it runs again; {complete}")
    } else {
        complete
    }
}

/// The members that have not collected all events. None if that cannot be read, or the topic has no mailbox.
pub async fn uncollected_mail(gateway: &Context, name: &TopicName) -> Vec<MailReach> {
    let members = Members::read(gateway, name).await;
    members.map(|members| members.mailbox.uncollected()).unwrap_or_default()
}

/// The members for which something is at no relay, after the mailbox has sent what it can.
pub(super) async fn send_last_mail(gateway: &Context, name: &TopicName) -> Vec<MailReach> {
    if let Ok(Ok(mailbox)) = gateway.gossip().map(|gossip| gossip.mailbox(name)) {
        mailbox.prepare_leaving().await;
    }
    let members = Members::read(gateway, name).await;
    members.map(|members| members.mailbox.unsent()).unwrap_or_default()
}

/// Warns of the events that members will not get, and of these and other members that may not know of a removal.
pub(super) fn withdrawn_text(
    uncollected: &[MailReach],
    lost_events: fn(&MemberMail) -> usize,
    uninformed: &BTreeSet<String>,
) -> String {
    let mut text = String::new();
    for reach in uncollected.iter().filter(|reach| lost_events(&reach.mail) > 0) {
        let events = pluralize(lost_events(&reach.mail) as u64, "event", "events");
        let name = plain(&reach.name);
        text += &format!(
            "warning: {name} had not collected {events}, and gets no more mail from here\n"
        );
    }
    let lacking = uncollected.iter().filter(|reach| reach.mail.may_lack_removal);
    for name in BTreeSet::from_iter(lacking.map(|reach| &reach.name).chain(uninformed)) {
        text += &format!(
            "warning: {} may not know of a removal, and then goes on sending to the removed member until it \
             hears of it from another one\n",
            plain(name)
        );
    }
    text
}
