//! Commands for the names that the page shows for peers. They never leave this gateway.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, Needs, entry, format::escaped,
    key_or_peer::peer_id,
};
use crate::page::Role;

pub const ALL: &[Entry] =
    &[entry::<PeerNames>(""), entry::<PeerName>("`peer`, `name`; an empty name removes it")];

const MAX_NAMES: usize = 1_000;
const MAX_NAME_CHARS: usize = 40;

#[derive(Clone, Serialize, Deserialize)]
pub struct PeerNames {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Names {
    /// By endpoint id.
    pub names: BTreeMap<String, String>,
}

impl Command for PeerNames {
    const NAME: &str = "peer_names";
    const NEEDS: Needs = Needs::Store;
    type Reply = Names;

    async fn run(&self, gateway: &Context) -> Result<Names, CommandError> {
        let saved = gateway.store.peer_names().await?;
        Ok(Names {
            names: saved.into_iter().map(|(peer, name)| (peer.to_string(), name)).collect(),
        })
    }

    fn audit(&self, _: Option<&Names>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PeerName {
    peer: String,
    name: String,
}

impl Command for PeerName {
    const NAME: &str = "peer_name";
    const NEEDS: Needs = Needs::Store;
    type Reply = Self;

    async fn run(&self, gateway: &Context) -> Result<Self, CommandError> {
        let (peer, name) = (peer_id(&self.peer)?, checked_name(&self.name)?);
        let saved = gateway.store.peer_names().await?;
        let is_new = !name.is_empty() && saved.iter().all(|(named, _)| *named != peer);
        if is_new && saved.len() >= MAX_NAMES {
            let why = format!("{MAX_NAMES} peers have names; remove one first");
            return Err(CommandError::refused(why));
        }
        gateway.store.save_peer_name(peer, name.to_owned()).await?;
        Ok(Self { peer: peer.to_string(), name: name.to_owned() })
    }

    /// Only the checked values are recorded.
    fn audit(&self, reply: Option<&Self>) -> Audited {
        Some((Self::NAME, reply.map_or(json!({}), |reply| json!(reply))))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

pub(super) fn checked_name(text: &str) -> Result<&str, CommandError> {
    let name = text.trim();
    if name.chars().count() > MAX_NAME_CHARS || escaped(name) != name {
        return Err(CommandError::invalid(format!(
            "a name has at most {MAX_NAME_CHARS} characters, and no control characters"
        )));
    }
    Ok(name)
}
