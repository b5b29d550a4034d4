//! Runs `ban`, `unban`, `allow`, `unallow` and `banned`.

use std::{collections::BTreeMap, fmt::Display, sync::Arc};

use serde_json::{Value, json};

use crate::{
    admin::api::{Actor, CommandError, CommandErrorKind, RuleRequest},
    pipeline::{
        Owners,
        moderation::{ChangeError, Rules},
    },
    relay::{MAX_REASON, Moderator, ModeratorError, RuleTarget},
};

impl From<ModeratorError> for CommandError {
    fn from(error: ModeratorError) -> Self {
        let cause = match &error {
            ModeratorError::NoAllowList | ModeratorError::Change(ChangeError::Malformed(..)) => {
                CommandErrorKind::InvalidArgument
            }
            ModeratorError::Admin
            | ModeratorError::NotApproved(_)
            | ModeratorError::Change(ChangeError::Full) => CommandErrorKind::Refused,
            ModeratorError::Change(ChangeError::Store(_))
            | ModeratorError::NotRemoved(_)
            | ModeratorError::Store(_) => CommandErrorKind::Failed,
        };
        Self::new(cause, error)
    }
}

pub(super) async fn ban(
    moderator: &Moderator,
    owners: &Owners,
    actor: Actor,
    request: RuleRequest,
) -> Result<Value, CommandError> {
    let (target, reason) = read(request)?;
    if let RuleTarget::Key(key) = target
        && owners.contains(&key)
    {
        let why = format!(
            "{} is an owner, and a ban would delete all its events; remove it from the owners first",
            key.npub()
        );
        return Err(CommandError::new(CommandErrorKind::Refused, why));
    }
    let mut reply = reply(target, target.is_banned(&moderator.moderation.rules()));
    let effects = moderator.ban(actor, target, reason).await?;
    reply["deleted"] = effects.deleted.into();
    reply["disconnected"] = effects.disconnected.into();
    Ok(reply)
}

pub(super) async fn unban(
    moderator: &Moderator,
    actor: Actor,
    request: RuleRequest,
) -> Result<Value, CommandError> {
    let (target, _) = read(request)?;
    let is_banned = target.is_banned(&moderator.moderation.rules());
    if is_banned {
        moderator.unban(actor, target).await?;
    }
    Ok(reply(target, !is_banned))
}

pub(super) async fn allow(
    moderator: &Moderator,
    actor: Actor,
    request: RuleRequest,
) -> Result<Value, CommandError> {
    let (target, reason) = read(request)?;
    let rules = moderator.moderation.rules();
    moderator.allow(actor, target, reason).await?;
    let mut reply = reply(target, target.is_allowed(&rules));
    reply["was_banned"] = target.is_banned(&rules).into();
    Ok(reply)
}

pub(super) async fn unallow(
    moderator: &Moderator,
    actor: Actor,
    request: RuleRequest,
) -> Result<Value, CommandError> {
    let (target, _) = read(request)?;
    let is_allowed = target.is_allowed(&moderator.moderation.rules());
    // The moderator has the error for addresses.
    if is_allowed || matches!(target, RuleTarget::Address(_)) {
        moderator.unallow(actor, target).await?;
    }
    Ok(reply(target, !is_allowed))
}

pub(super) fn list(rules: &Rules) -> Value {
    fn entries(field: &str, list: &BTreeMap<impl Display, Arc<str>>) -> Value {
        let entry = |(item, reason): (_, &Arc<str>)| json!({ field: format!("{item}"), "reason": **reason });
        list.iter().map(entry).collect()
    }
    json!({
        "banned": entries("key", &rules.banned_pubkeys),
        "allowed": entries("key", &rules.allowed_pubkeys),
        "banned_events": entries("event", &rules.banned_events),
        "allowed_events": entries("event", &rules.allowed_events),
        "banned_addresses": entries("address", &rules.blocked_ips),
        "banned_kinds": Vec::from_iter(rules.disallowed_kinds.keys()),
        "allowed_kinds": Vec::from_iter(rules.allowed_kinds.keys()),
    })
}

/// `already`: the rules were as requested before.
fn reply(target: RuleTarget, already: bool) -> Value {
    json!({ target.field(): target.to_string(), "already": already })
}

fn read(request: RuleRequest) -> Result<(RuleTarget, String), CommandError> {
    let invalid = |why: &str| CommandError::new(CommandErrorKind::InvalidArgument, why);
    let target = match (request.key, request.event, request.address) {
        (Some(key), None, None) => RuleTarget::Key(key),
        (None, Some(id), None) => RuleTarget::Event(super::event_id(&id)?),
        (None, None, Some(network)) => RuleTarget::Address(network),
        _ => return Err(invalid("name exactly one of key, event and address")),
    };
    let reason = request.reason.unwrap_or_default();
    if reason.len() > MAX_REASON {
        return Err(invalid(&format!("the reason is longer than {MAX_REASON} bytes")));
    }
    Ok((target, reason))
}
