//! `nostr-gateway share`: adds a stored event to a topic.

use std::process::ExitCode;

use clap::Args;

use super::{
    GlobalArgs, Output,
    command_target::{CommandTarget, Missing, ignore_progress},
    json_fields::text,
    print, topic,
};
use crate::{admin::api::Command, app::RequiredParts, protocol::TopicName};

#[derive(Debug, Args)]
pub struct ShareArgs {
    /// The event: 64 hex digits, note1… or nevent1…
    id: String,
    /// A joined topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    topic: TopicName,
    #[command(flatten)]
    output: Output,
}

pub(super) fn run(ShareArgs { id, topic, output }: ShareArgs, global: &GlobalArgs) -> ExitCode {
    let target = match CommandTarget::open(global, RequiredParts::Pipeline, Missing::Refuse) {
        Ok(target) => target,
        Err(code) => return code,
    };
    let code = match target.ask(Command::Share { id, topic: topic.clone() }, ignore_progress) {
        Ok(reply) if output.json => print(&format!("{reply}\n")),
        Ok(reply) => {
            let when = if reply["already"] == true { "already" } else { "now" };
            print(&format!("the event is {when} in {topic}; it is {}\n", text(&reply["audience"])))
        }
        Err(failure) => failure.report(),
    };
    target.close();
    code
}
