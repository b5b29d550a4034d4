//! Runs the commands about owners, inboxes and lists.

use serde_json::{Value, json};

use crate::{
    admin::api::{CommandError, CommandErrorKind, OwnerRequest},
    owners::{OwnerError, OwnerService},
    protocol::EventId,
};

impl From<OwnerError> for CommandError {
    fn from(error: OwnerError) -> Self {
        let cause = match error {
            OwnerError::Unknown(_) => CommandErrorKind::Unknown,
            OwnerError::Refused(_) => CommandErrorKind::Refused,
            OwnerError::Store(_) | OwnerError::Secrets(_) => CommandErrorKind::Failed,
        };
        Self::new(cause, error)
    }
}

/// Replies with an event to sign also name the `relay` to publish it to.
pub(super) async fn execute(
    owners: &OwnerService,
    relay: &str,
    request: OwnerRequest,
) -> Result<Value, CommandError> {
    Ok(match request {
        OwnerRequest::Status => owners.status().await?,
        OwnerRequest::Where { id } => {
            let why = "not an event id; write 64 hex digits, note1… or nevent1…";
            let invalid = || CommandError::new(CommandErrorKind::InvalidArgument, why);
            owners.locate(EventId::from_text(&id).ok_or_else(invalid)?).await?
        }
        OwnerRequest::List => json!({ "owners": owners.owners().await? }),
        OwnerRequest::Add { key } => {
            json!({ "npub": key.npub(), "already": owners.add(key).await? })
        }
        OwnerRequest::Remove { key } => {
            owners.remove(key).await?;
            json!({ "npub": key.npub() })
        }
        OwnerRequest::InboxOn { key, address } => {
            json!({ "event": owners.open_inbox(key, address).await?, "relay": relay })
        }
        OwnerRequest::InboxOff { key } => {
            let none = || OwnerError::Unknown(format!("{} has no inbox here", key.npub()));
            json!({ "event": owners.close_inbox(key).await?.ok_or_else(none)?, "relay": relay })
        }
        OwnerRequest::Lists { owner } => owners.lists(owner).await?,
        OwnerRequest::RestoreList { owner, name, version, exact } => {
            let mut reply = owners.restore_list(owner, &name, version, exact).await?;
            reply["relay"] = relay.into();
            reply
        }
    })
}
