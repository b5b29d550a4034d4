//! Runs the commands of the control socket that the page may use.

use std::sync::Arc;

use hyper::StatusCode;
use serde_json::{Value, json};

use super::{Role, responses::Failure};
use crate::{
    audit::Actor,
    clock::unix_now,
    commands::{
        self, AnyCommand, Command, Gateway, Reply,
        backup::{self, Backup},
        review::ReviewList,
        rules::Banned,
        status::Status,
    },
    protocol::kinds,
};

/// Progress lines in a reply, such as held events, and entries of a list of bans. Further ones are only counted.
const MAX_LINES: usize = 100;
/// Characters of a held event's content.
const MAX_CONTENT_CHARS: usize = 1000;

pub(super) async fn run(
    gateway: &Arc<Gateway>,
    role: Role,
    request: Value,
) -> Result<Value, Failure> {
    let command = commands::parse(request)?;
    let why = "this command is only available on the command line";
    role.require(command.needed_role().ok_or_else(|| Failure::new(StatusCode::FORBIDDEN, why))?)?;
    let (is_held, is_bans) = (command.name() == ReviewList::NAME, command.name() == Banned::NAME);
    let mut reply = execute(gateway, command).await?;
    if is_held {
        reply["lines"].as_array_mut().into_iter().flatten().for_each(shorten_held);
    }
    if is_bans {
        for list in reply.as_object_mut().into_iter().flat_map(|lists| lists.values_mut()) {
            let entries = list.as_array().map_or(&[][..], Vec::as_slice);
            let first = Vec::from_iter(entries.iter().take(MAX_LINES));
            *list = json!({ "lines": first, "total": entries.len() });
        }
    }
    Ok(reply)
}

/// Keeps what the page shows of a held event. Of a direct message, that is neither text nor recipient.
fn shorten_held(held: &mut Value) {
    let event = &held["event"];
    let kind = event["kind"].as_u64().and_then(|kind| u16::try_from(kind).ok());
    let content =
        event["content"].as_str().filter(|_| !kind.is_some_and(kinds::is_for_parties_only));
    let content = String::from_iter(content.unwrap_or_default().chars().take(MAX_CONTENT_CHARS));
    held["event"] =
        json!({ "id": event["id"], "pubkey": event["pubkey"], "kind": kind, "content": content });
}

pub(super) async fn status(gateway: &Arc<Gateway>) -> Result<Value, Failure> {
    let mut status = execute(gateway, Box::new(Status {})).await?;
    // The attempts of each discovery method are most of the text, and change all the time.
    for topic in status["topics"].as_array_mut().into_iter().flatten() {
        topic.as_object_mut().map(|topic| topic.remove("steps"));
    }
    Ok(status)
}

/// Writes a backup without the key of the secrets into the data directory.
pub(super) async fn backup(gateway: &Arc<Gateway>, role: Role) -> Result<Value, Failure> {
    role.require(Role::Operator)?;
    let folder = backup::create_folder(&gateway.data_dir).await?;
    let file = folder.join(format!("gateway-{}.backup", unix_now()));
    execute(gateway, Box::new(Backup::to(file))).await
}

/// A reply with progress becomes `{"done": …, "lines": […], "total": …}`.
async fn execute(gateway: &Arc<Gateway>, command: Box<dyn AnyCommand>) -> Result<Value, Failure> {
    let reply = command.execute(gateway.clone(), Actor::Page).await;
    let has_progress = matches!(reply, Reply::Lines(_));

    let (mut lines, mut total) = (Vec::new(), 0);
    let done = reply.finish(|line| {
        lines.extend((total < MAX_LINES).then_some(line));
        total += 1;
    });
    let done = done.await?;
    Ok(if has_progress { json!({ "done": done, "lines": lines, "total": total }) } else { done })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_direct_messages_are_not_shown() {
        for (kind, shown) in [(1, "text"), (4, ""), (1059, "")] {
            let event = json!({ "id": "i", "pubkey": "k", "kind": kind, "tags": [["p", "r"]], "content": "text" });
            let mut held = json!({ "event": event });
            shorten_held(&mut held);
            assert_eq!(
                held["event"],
                json!({ "id": "i", "pubkey": "k", "kind": kind, "content": shown })
            );
        }
    }
}
