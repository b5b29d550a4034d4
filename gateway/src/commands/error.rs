//! Errors of commands, and how those of the gateway's parts become them.

use serde::{Deserialize, Serialize};

use crate::{
    gossip::{MailboxError, TopicError},
    owners::OwnerError,
    pipeline::{
        StoreError,
        rights::{RightsError, moderation::ChangeError},
    },
    protocol::private::mailbox::ConsentError,
    relay::RuleChangeError,
    upstream::StreamError,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandErrorKind {
    #[serde(rename = "wrong")]
    InvalidArgument,
    /// Something that the command names does not exist.
    Unknown,
    /// The gateway's state or configuration does not allow it.
    Refused,
    /// An operation failed unexpectedly.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandError {
    pub cause: CommandErrorKind,
    /// A message for the user.
    pub error: String,
}

impl CommandError {
    pub fn invalid(error: impl ToString) -> Self {
        Self { cause: CommandErrorKind::InvalidArgument, error: error.to_string() }
    }

    pub fn unknown(error: impl ToString) -> Self {
        Self { cause: CommandErrorKind::Unknown, error: error.to_string() }
    }

    pub fn refused(error: impl ToString) -> Self {
        Self { cause: CommandErrorKind::Refused, error: error.to_string() }
    }

    pub fn failed(error: impl ToString) -> Self {
        Self { cause: CommandErrorKind::Failed, error: error.to_string() }
    }
}

impl From<StoreError> for CommandError {
    fn from(error: StoreError) -> Self {
        Self::failed(error)
    }
}

impl From<std::io::Error> for CommandError {
    fn from(error: std::io::Error) -> Self {
        Self::failed(error)
    }
}

impl From<StreamError> for CommandError {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::Unknown(_) => Self::unknown(error),
            StreamError::Store(_) => Self::failed(error),
        }
    }
}

impl From<OwnerError> for CommandError {
    fn from(error: OwnerError) -> Self {
        match error {
            OwnerError::Unknown(_) => Self::unknown(error),
            OwnerError::Rights(error) => error.into(),
            OwnerError::Refused(_) => Self::refused(error),
            OwnerError::Store(_) | OwnerError::Secrets(_) => Self::failed(error),
        }
    }
}

impl From<RightsError> for CommandError {
    fn from(error: RightsError) -> Self {
        match error {
            RightsError::Refused(_) => Self::refused(error),
            RightsError::Store(_) | RightsError::Unsaved(_) => Self::failed(error),
        }
    }
}

impl From<RuleChangeError> for CommandError {
    fn from(error: RuleChangeError) -> Self {
        match error {
            RuleChangeError::NoAllowList | RuleChangeError::Change(ChangeError::Malformed(..)) => {
                Self::invalid(error)
            }
            RuleChangeError::Rights(error) => error.into(),
            RuleChangeError::NotApproved(_) | RuleChangeError::Change(ChangeError::Full) => {
                Self::refused(error)
            }
            RuleChangeError::Change(ChangeError::Store(_))
            | RuleChangeError::NotRemoved(_)
            | RuleChangeError::NotShared(_)
            | RuleChangeError::Store(_) => Self::failed(error),
        }
    }
}

impl From<MailboxError> for CommandError {
    fn from(error: MailboxError) -> Self {
        match error {
            MailboxError::Topic(error) => error.into(),
            MailboxError::Consent(ConsentError::Url(_) | ConsentError::RelayCount) => {
                Self::invalid(error)
            }
            MailboxError::Consent(_) | MailboxError::Probe { .. } => Self::refused(error),
        }
    }
}

impl From<TopicError> for CommandError {
    fn from(error: TopicError) -> Self {
        match error {
            TopicError::NotJoined(_) => Self::unknown(error),
            TopicError::Invite
            | TopicError::OddName(_)
            | TopicError::BadLink
            | TopicError::Endpoint(_) => Self::invalid(error),
            TopicError::Store(_) | TopicError::Secrets(_) | TopicError::SecretStays(_) => {
                Self::failed(error)
            }
            _ => Self::refused(error),
        }
    }
}
