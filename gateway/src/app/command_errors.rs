//! Turns the errors of topics and streams into those of commands.

use crate::{
    admin::api::{CommandError, CommandErrorKind},
    gossip::TopicError,
    upstream::StreamError,
};

pub(super) fn stream_refusal(error: StreamError) -> CommandError {
    let cause = match &error {
        StreamError::Unknown(_) => CommandErrorKind::Unknown,
        StreamError::Store(_) => CommandErrorKind::Failed,
    };
    CommandError::new(cause, error)
}

pub(super) fn refusal(error: TopicError) -> CommandError {
    let cause = match &error {
        TopicError::NotJoined(_) => CommandErrorKind::Unknown,
        TopicError::Invite | TopicError::BadLink | TopicError::Endpoint(_) => {
            CommandErrorKind::InvalidArgument
        }
        TopicError::Store(_) | TopicError::Secrets(_) | TopicError::SecretStays(_) => {
            CommandErrorKind::Failed
        }
        TopicError::Configured(_)
        | TopicError::Private(_)
        | TopicError::NotPrivate(_)
        | TopicError::NoLink(_)
        | TopicError::NameTaken(_)
        | TopicError::NameUsed(_)
        | TopicError::NotAdmitted
        | TopicError::Refused(_)
        | TopicError::TooMany
        | TopicError::TooManyVisits
        | TopicError::NotForVisits(_)
        | TopicError::CannotSync(_)
        | TopicError::LeftByCommand(_)
        | TopicError::AdminKeyHere
        | TopicError::SecretHere
        | TopicError::SecretAway
        | TopicError::AdminKeyOfBefore(_)
        | TopicError::Left
        | TopicError::Stopping => CommandErrorKind::Refused,
    };
    CommandError::new(cause, error)
}
