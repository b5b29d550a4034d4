//! Runs the commands of the control socket that the page may use.

use std::{path::Path, sync::Arc};

use futures_util::StreamExt;
use hyper::StatusCode;
use serde_json::{Value, json};

use super::{Role, responses::Failure};
use crate::{
    admin::api::{Actor, Command, Control, Line, Reply},
    clock::unix_now,
};

/// Progress lines in a reply, such as held events. Further ones are only counted.
const MAX_LINES: usize = 100;

/// The role that a command needs; `None` if the page may not run it. So a stolen session cannot read direct
/// messages or admin keys, delete all events, or name files.
fn needed_role(command: &Command) -> Option<Role> {
    match command {
        // The admin listener tells the same to every local program.
        Command::Peers | Command::PluginShow { .. } => Some(Role::Local),
        Command::TopicShow { .. }
        | Command::TopicCreate { .. }
        | Command::TopicJoin { .. }
        | Command::TopicLeave { .. }
        | Command::TopicLink { .. }
        | Command::TopicDiscover
        | Command::TopicInvite { .. }
        | Command::Owner { .. }
        | Command::Refused(_)
        | Command::Ban(_)
        | Command::Unban(_)
        | Command::Banned
        | Command::ReviewList
        | Command::ReviewDecide { .. }
        | Command::PluginEnable { .. }
        | Command::PluginDisable { .. }
        | Command::UpstreamPause { .. }
        | Command::UpstreamResume { .. }
        // Sends a restored list to its owner's relays.
        | Command::Sync { up: true, down: false, auth: false, filter: Some(_), .. } => {
            Some(Role::Operator)
        }
        _ => None,
    }
}

pub(super) async fn run(
    control: &Arc<dyn Control>,
    role: Role,
    command: Command,
) -> Result<Value, Failure> {
    let why = "this command is only available on the command line";
    role.require(needed_role(&command).ok_or_else(|| Failure::new(StatusCode::FORBIDDEN, why))?)?;
    execute(control, command).await
}

pub(super) async fn status(control: &Arc<dyn Control>) -> Result<Value, Failure> {
    let mut status = execute(control, Command::Status).await?;
    // The attempts of each discovery method are most of the text, and change all the time.
    for topic in status["topics"].as_array_mut().into_iter().flatten() {
        topic.as_object_mut().map(|topic| topic.remove("steps"));
    }
    Ok(status)
}

/// Writes a backup without the key of the secrets into the data directory.
pub(super) async fn backup(
    control: &Arc<dyn Control>,
    role: Role,
    data_dir: &Path,
) -> Result<Value, Failure> {
    role.require(Role::Operator)?;
    let failed = |error| {
        let why = format!("cannot create the folder for backups: {error}");
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, why)
    };
    let folder = std::path::absolute(data_dir.join("backups")).map_err(failed)?;
    tokio::fs::create_dir_all(&folder).await.map_err(failed)?;
    let file = folder.join(format!("gateway-{}.backup", unix_now()));
    execute(control, Command::Backup { file, with_key: false }).await
}

/// A reply with progress becomes `{"done": …, "lines": […], "total": …}`.
async fn execute(control: &Arc<dyn Control>, command: Command) -> Result<Value, Failure> {
    let mut stream = match control.clone().run_as(Actor::Page, command).await {
        Reply::Done(value) => return Ok(value),
        Reply::Refused(error) => return Err(error.into()),
        Reply::Lines(stream) => stream,
    };
    let (mut lines, mut total) = (Vec::new(), 0);
    while let Some(line) = stream.next().await {
        match line {
            Line::Progress(line) => {
                lines.extend((total < MAX_LINES).then_some(line));
                total += 1;
            }
            Line::Done(done) => return Ok(json!({ "done": done, "lines": lines, "total": total })),
            Line::Refused(error) => return Err(error.into()),
        }
    }
    Err(Failure::new(StatusCode::SERVICE_UNAVAILABLE, "the gateway is stopping"))
}
