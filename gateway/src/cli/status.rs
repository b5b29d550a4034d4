//! `nostr-gateway status`.

use std::time::Duration;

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

/// Between two looks at a gateway that has just started.
const FIRST_CHECK_INTERVAL: Duration = Duration::from_millis(500);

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
    while args.check && reply["is_checking"] == true && !has_serious_problem(&session.read(&reply)?)
    {
        std::thread::sleep(FIRST_CHECK_INTERVAL);
        reply = session.ask_json(&Status {})?;
    }

    // A gateway of an earlier version does not know this command.
    reply["sharing"] = session.ask_json(&Sharing {}).unwrap_or_default();
    let read = || session.read::<GatewayStatus>(&reply);
    print(&if args.output.json { format!("{reply}\n") } else { Status {}.text(&read()?) })?;
    if args.check && has_serious_problem(&read()?) {
        return Err(Failure::Reported(1));
    }
    Ok(())
}

fn has_serious_problem(status: &GatewayStatus) -> bool {
    status.outage.is_some() || status.problems.iter().any(Problem::is_serious)
}
