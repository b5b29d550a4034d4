//! Commands that show and restore previous versions of an owner's lists.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Unsigned;
use crate::{
    commands::{
        Audited, Command, CommandError, Context,
        format::{self, joined, plain, table},
    },
    owners::{ListHistory, RestoredList},
    page::Role,
    protocol::PublicKey,
    store::owners::list_versions::ListVersion,
};

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lists {
    pub owner: Option<PublicKey>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Histories {
    owner: String,
    lists: Vec<ListHistory>,
}

impl Command for Lists {
    const NAME: &str = "owner lists";
    type Reply = Histories;

    async fn run(&self, gateway: &Context) -> Result<Histories, CommandError> {
        let owners = &gateway.running()?.owners;
        let owner = owners.owner(self.owner)?;
        Ok(Histories { owner: owner.npub(), lists: owners.histories(owner, 0).await? })
    }

    fn audit(&self, _: Option<&Histories>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Histories) -> String {
        let (mut rows, mut warnings) = (Vec::new(), String::new());
        for list in &reply.lists {
            let current = "current".to_owned();
            rows.push(vec![list.name.clone(), current, plain(list.entries), ago(list.created_at)]);
            for old in &list.versions {
                rows.push(vec![
                    String::new(),
                    plain(old.version),
                    plain(old.entries),
                    created(old),
                ]);
            }
            warnings.extend(warning(list).map(|warning| format!("\n{warning}\n")));
        }
        if rows.is_empty() {
            return "no previous versions yet; they are kept when a list changes\n".to_owned();
        }
        table(&["LIST", "VERSION", "ENTRIES", "CREATED"], &rows) + &warnings
    }
}

fn ago(time: Option<u64>) -> String {
    if time.is_some() { format::ago(time) } else { "deleted".to_owned() }
}

fn created(version: &ListVersion) -> String {
    ago(Some(version.created_at.cast_unsigned()))
}

pub(super) fn warning(list: &ListHistory) -> Option<String> {
    Some(format!(
        "{} {} {}; `nostr-gateway lists restore` brings them back",
        list.name,
        list.loss_text()?,
        ago(list.shrunk_at),
    ))
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreList {
    #[arg(skip)]
    pub owner: Option<PublicKey>,
    /// The list as `lists` names it, e.g. follows
    #[arg(value_name = "LIST")]
    name: String,
    /// The version [default: the one before the list shrank, or else the previous one]
    #[arg(long, value_name = "NUMBER")]
    version: Option<i64>,
    /// Restore it exactly, without entries that were added since
    #[arg(long)]
    exact: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Restoring {
    #[serde(flatten)]
    unsigned: Unsigned,
    #[serde(flatten)]
    list: RestoredList,
}

impl Command for RestoreList {
    const NAME: &str = "owner restore_list";
    type Reply = Restoring;

    async fn run(&self, gateway: &Context) -> Result<Restoring, CommandError> {
        let owners = &gateway.running()?.owners;
        let (event, list) =
            owners.restore_list(self.owner, &self.name, self.version, self.exact).await?;
        Ok(Restoring { unsigned: Unsigned::new(gateway, event)?, list })
    }

    /// It only returns an event to sign.
    fn audit(&self, _: Option<&Restoring>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Restoring) -> String {
        format!("{}\n", reply.unsigned.event)
    }

    fn advice(&self, Restoring { unsigned, list }: &Restoring) -> Option<String> {
        let old = &list.restores;
        let mut text = format!("This restores version {} from {}.\n", old.version, created(old));
        if !list.relays_checked {
            text += "No relay could be asked for a newer version.\n";
        }
        if !list.write_relays.is_empty() {
            let relays = joined(&list.write_relays);
            text += &format!("Unless outbox.enabled is on, also publish it to {relays}.\n");
        }
        unsigned.advice(&(text + "Reload your clients afterwards, or they may overwrite it again."))
    }
}
