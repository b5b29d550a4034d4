//! The commands of a gateway. Each is one type that implements [`Command`]; the control socket, the page, the
//! audit file and the output of the command line follow from it.

pub mod access;
pub mod arguments;
pub mod backup;
pub mod budgets;
mod command;
pub mod config_file;
mod error;
pub mod events;
mod execution;
pub mod format;
mod gateway;
pub mod hiding;
mod key_or_peer;
pub mod lost_files;
pub mod owner;
pub mod page;
pub mod peer_names;
pub mod phone;
pub mod plugin;
pub mod preview;
pub mod problem;
pub mod proxy;
pub mod refused;
pub mod review;
pub mod rules;
pub mod setting;
pub mod status;
pub mod sync;
#[cfg(test)]
mod tests;
pub mod timeline;
pub mod topic;
pub mod upstream;
pub mod url_tokens;

use serde_json::{Value, json};

pub use command::{AnyCommand, Command, LongCommand, Needs};
use command::{Audited, Entry, entry};
pub use error::{CommandError, CommandErrorKind};
use execution::Context;
pub use execution::{Line, Reply};
pub use gateway::{Gateway, Running};

/// All commands of the control socket.
pub(crate) const GROUPS: &[&[Entry]] = &[
    status::ALL,
    problem::ALL,
    config_file::ALL,
    setting::ALL,
    topic::ALL,
    owner::ALL,
    phone::ALL,
    upstream::ALL,
    timeline::ALL,
    plugin::ALL,
    events::ALL,
    preview::ALL,
    review::ALL,
    hiding::ALL,
    refused::ALL,
    rules::ALL,
    access::ALL,
    sync::ALL,
    backup::ALL,
    page::ALL,
    peer_names::ALL,
];

/// The commands with this prefix are sent as `{"command": "owner", "request": {"action": …}}`.
const OWNER: &str = "owner ";

/// Reads a request like `{"command": "topic_join", "topic": "cats"}`.
///
/// # Errors
/// When there is no such command, or its fields are wrong.
pub fn parse(request: Value) -> Result<Box<dyn AnyCommand>, CommandError> {
    let (name, fields) = name_and_fields(request)?;
    let entry = GROUPS.iter().copied().flatten().find(|entry| entry.name == name);
    let entry = entry.ok_or_else(|| invalid(format!("there is no command {name:?}")))?;
    (entry.parse)(fields).map_err(invalid)
}

fn invalid(why: impl std::fmt::Display) -> CommandError {
    CommandError::invalid(format!("invalid command: {why}"))
}

fn name_and_fields(mut request: Value) -> Result<(String, Value), CommandError> {
    let take = |request: &mut Value, field: &str| match request
        .as_object_mut()
        .and_then(|fields| fields.remove(field))
    {
        Some(Value::String(name)) => Ok(name),
        _ => Err(invalid(format!("missing field `{field}`"))),
    };
    let mut name = take(&mut request, "command")?;
    if name == OWNER.trim_end() {
        request = request["request"].take();
        name = format!("{OWNER}{}", take(&mut request, "action")?);
    }
    Ok((name, request))
}

/// The request that [`parse`] reads.
///
/// # Errors
/// When the command has a path that is not UTF-8.
pub fn encode<C: Command>(command: &C) -> serde_json::Result<Value> {
    let mut request = serde_json::to_value(command)?;
    if let Some(action) = C::NAME.strip_prefix(OWNER) {
        request["action"] = action.into();
        return Ok(json!({ "command": OWNER.trim_end(), "request": request }));
    }
    request["command"] = C::NAME.into();
    Ok(request)
}
