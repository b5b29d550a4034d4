//! `nostr-gateway status`.

use clap::Args;

use super::{Failure, GlobalArgs, Outcome, Output, Session, print};
use crate::{
    commands::{
        Command as _,
        owner::sharing::Sharing,
        status::{GatewayStatus, Status},
    },
    pipeline::problems::Problem,
};

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Exit with code 1 if there is a serious problem
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    output: Output,
}

pub(super) fn run(args: &StatusArgs, global: &GlobalArgs) -> Outcome {
    let session = Session::open_for::<Status>(global)?;
    let mut reply = session.ask_json(&Status {})?;
    // A gateway of an earlier version does not know this command.
    reply["sharing"] = session.ask_json(&Sharing {}).unwrap_or_default();
    let read = || session.read::<GatewayStatus>(&reply);
    print(&if args.output.json { format!("{reply}\n") } else { Status {}.text(&read()?) })?;
    if args.check {
        let status = read()?;
        if status.outage.is_some() || status.problems.iter().any(Problem::is_serious) {
            return Err(Failure::Reported(1));
        }
    }
    Ok(())
}
