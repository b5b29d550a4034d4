//! `nostr-gateway refused`: shows which events were refused, and why.

use std::{
    fmt::Write as _,
    process::ExitCode,
    time::{Duration, UNIX_EPOCH},
};

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use serde_json::Value;

use super::{
    GlobalArgs, Output,
    command_target::{CommandTarget, Missing, ignore_progress},
    control::ControlError,
    json_fields::{escaped, list, npub, number, text},
    print,
    sync::moment,
};
use crate::{
    admin::api::{Command, RefusalQuery},
    app::RequiredParts,
    pipeline::refusals::Cause,
    plural::pluralize,
    protocol::{EventId, PublicKey},
};

#[derive(Debug, Args)]
pub struct RefusedArgs {
    /// Only refusals since then: an age like 24h, a date like 2026-11-30 (UTC), or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = moment)]
    since: Option<u64>,
    /// Only events of this author: npub1… or 64 hex digits
    #[arg(long, value_name = "KEY", value_parser = author)]
    author: Option<PublicKey>,
    /// Only this event: note1…, nevent1… or 64 hex digits
    #[arg(long, value_name = "ID", value_parser = event_id)]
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

fn author(text: &str) -> Result<PublicKey, &'static str> {
    PublicKey::from_text(text).ok_or("write npub1… or 64 hex digits")
}

fn event_id(text: &str) -> Result<EventId, &'static str> {
    EventId::from_text(text).ok_or("write note1…, nevent1… or 64 hex digits")
}

fn cause() -> impl TypedValueParser<Value = Cause> {
    PossibleValuesParser::new(Cause::ALL.map(Cause::name))
        .try_map(|name| Cause::named(&name).ok_or("unknown cause"))
}

pub(super) fn run(args: RefusedArgs, global_args: &GlobalArgs) -> ExitCode {
    let target = match CommandTarget::open(global_args, RequiredParts::Store, Missing::Refuse) {
        Ok(target) => target,
        Err(code) => return code,
    };
    let found = find(&target, &args);
    target.close();
    match found {
        Ok(reply) if args.output.json => print(&format!("{reply}\n")),
        Ok(reply) => print(&describe(&reply, args.since)),
        Err(failure) => failure.report(),
    }
}

/// Reads pages up to the limit. Returns the last reply, with the refusals of all.
fn find(target: &CommandTarget, args: &RefusedArgs) -> Result<Value, ControlError> {
    let RefusedArgs { since, author, id, cause, limit, .. } = *args;
    let (mut refusals, mut before) = (Vec::new(), None);
    loop {
        let (id, left) = (id.map(|id| id.to_string()), limit - refusals.len() as u64);
        let query = RefusalQuery { since, author, id, cause, limit: Some(left), before };
        let mut reply = target.ask(Command::Refused(query), ignore_progress)?;
        if let Value::Array(page) = &mut reply["refusals"] {
            refusals.append(page);
        }
        before = reply["next"].as_u64();
        if before.is_none() || refusals.len() as u64 >= limit {
            reply["refusals"] = refusals.into();
            return Ok(reply);
        }
    }
}

fn describe(reply: &Value, since: Option<u64>) -> String {
    let mut parts: Vec<_> = list(&reply["refusals"]).iter().map(entry).collect();
    if reply["max_refusals"] == 0 {
        parts.push("refusals are not recorded, because storage.max_refusals is 0\n".to_owned());
    } else if parts.is_empty() {
        parts.push("no refusals found\n".to_owned());
    }
    if !reply["next"].is_null() {
        parts.push("older refusals match, too; raise --limit to see them\n".to_owned());
    }
    if let Some(at) = reply["last_dropped_at"].as_u64().filter(|at| Some(*at) >= since) {
        let dropped = pluralize(number(&reply["dropped"]), "refusal", "refusals");
        parts.push(format!("{dropped} could not be recorded, the last one on {}\n", time(at)));
    }
    parts.join("\n")
}

fn entry(refusal: &Value) -> String {
    let mut lines = format!("{}  {}", time(number(&refusal["at"])), text(&refusal["cause"]));
    // Writing to a string cannot fail.
    if !refusal["plugin"].is_null() {
        let _ = write!(lines, " ({})", escaped(&refusal["plugin"]));
    }
    let _ = writeln!(lines, "  {}", escaped(&refusal["reason"]));
    if !refusal["id"].is_null() {
        let kind = refusal["kind"].as_u64().map(|kind| format!(", kind {kind}"));
        let _ = writeln!(lines, "  event   {}{}", text(&refusal["id"]), kind.unwrap_or_default());
    }
    if !refusal["author"].is_null() {
        let claim = if refusal["verified"] == true { "" } else { " (not verified)" };
        let _ = writeln!(lines, "  author  {}{claim}", npub(&refusal["author"]));
    }
    let _ = writeln!(lines, "  from    {}", escaped(&refusal["source"]));
    lines
}

/// Like `30 Nov 2026 08:49:37 UTC`.
fn time(at: u64) -> String {
    /// The end of the year 9999, the last that the library formats.
    const MAX: u64 = 253_402_300_799;
    let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(at.min(MAX)));
    date["Mon, ".len()..].replace("GMT", "UTC")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn texts_cannot_control_the_terminal_and_losses_are_reported_for_their_period() {
        let refusal = json!({
            "at": 60, "cause": "plugin", "plugin": "p", "reason": "a\n\u{1b}[2J\u{202e}é", "source": "import",
        });
        let reply = json!({ "refusals": [refusal], "dropped": 2, "last_dropped_at": 60 });
        assert_eq!(
            describe(&reply, Some(61)),
            "01 Jan 1970 00:01:00 UTC  plugin (p)  a\\n\\u{1b}[2J\\u{202e}é\n  from    import\n"
        );
        assert!(describe(&reply, None).contains("2 refusals could not be recorded"));
    }
}
