//! `nostr-gateway refused`: shows which events were refused, and why.

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};

use super::{GlobalArgs, Outcome, Output, print_reply, session::Session};
use crate::{
    commands::{
        arguments::{self, moment},
        refused::Refused,
    },
    pipeline::event::refusals::Cause,
    protocol::{EventId, PublicKey, input},
};

#[derive(Debug, Args)]
pub struct RefusedArgs {
    /// Only refusals since then: an age like 24h, a date like 2026-11-30 (UTC), or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// Only events of this author: npub1… or 64 hex digits
    #[arg(long, value_name = "KEY", value_parser = arguments::KEY)]
    author: Option<PublicKey>,
    /// Only this event: note1…, nevent1… or 64 hex digits
    #[arg(long, value_name = "ID", value_parser = input::event_id)]
    id: Option<EventId>,
    /// Only refusals with this cause
    #[arg(long, value_name = "CAUSE", value_parser = cause())]
    cause: Option<Cause>,
    /// Show at most this many
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
    #[command(flatten)]
    output: Output,
}

fn cause() -> impl TypedValueParser<Value = Cause> {
    PossibleValuesParser::new(Cause::ALL.map(Cause::name))
        .try_map(|name| Cause::named(&name).ok_or("unknown cause"))
}

/// Reads pages up to the limit.
pub(super) fn run(args: &RefusedArgs, global: &GlobalArgs) -> Outcome {
    let RefusedArgs { since, author, id, cause, limit, output } = *args;
    let id = id.map(|id| id.to_string());
    let mut command = Refused { since, author, id, cause, limit: Some(limit), before: None };
    let session = Session::open_for::<Refused>(global)?;
    let mut all = session.ask(&command)?;
    while all.next.is_some() && (all.refusals.len() as u64) < limit {
        (command.before, command.limit) = (all.next, Some(limit - all.refusals.len() as u64));
        let older = session.ask(&command)?;
        all.refusals.extend(older.refusals);
        all.next = older.next;
    }
    print_reply(&command, &all, output)
}
