//! `nostr-gateway delete`.

use std::io::{self, IsTerminal};

use clap::Args;
use serde_json::json;

use super::{Bar, Failure, GlobalArgs, Outcome, Output, Session, preview};
use crate::{
    clock::unix_now,
    commands::{
        events::{self, Delete, Scan},
        topic,
    },
    pipeline::PeerId,
    plural::pluralize,
    protocol::{TopicName, input},
};

#[derive(Debug, Args)]
pub struct DeleteArgs {
    /// A NIP-01 filter, e.g. '{"authors":["…"]}'. With "limit", only that many of the newest events
    #[arg(value_name = "FILTER", required_unless_present_any = ["older_than", "peer"])]
    filter: Option<String>,
    /// Only events older than this: an age like 90d, 6mo or 1y, or a date like 2026-12-01 (UTC)
    #[arg(long, value_name = "AGE", value_parser = Cutoff::read)]
    older_than: Option<Cutoff>,
    /// Also delete the owners' current profiles, lists, articles and wallets, which an age alone spares
    #[arg(long)]
    include_current: bool,
    /// Only events of this topic; they are deleted from all topics
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    topic: Option<TopicName>,
    /// Only events that this peer delivered in public topics: its endpoint id. Only those of strangers, unless the
    /// filter names authors
    #[arg(long, value_name = "ID", value_parser = peer)]
    peer: Option<String>,
    /// Delete without asking
    #[arg(long)]
    yes: bool,
    /// Only say what would be deleted
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
}

/// The value of `--older-than`.
#[derive(Debug, Clone, Copy)]
enum Cutoff {
    Age(u64),
    Date(u64),
}

impl Cutoff {
    /// A plain number is refused, because it could be an age as well as a Unix time.
    fn read(text: &str) -> Result<Self, String> {
        let age = input::seconds(text).map(Self::Age);
        age.or_else(|hint| {
            input::date(text)
                .map(Self::Date)
                .map_err(|_| format!("{hint}, or a date like 2026-12-01"))
        })
    }

    /// The `created_at` of the newest event that is older.
    fn until(self) -> u64 {
        match self {
            Self::Age(seconds) => unix_now().saturating_sub(seconds).saturating_sub(1),
            Self::Date(time) => time.saturating_sub(1),
        }
    }

    fn text(self) -> String {
        match self {
            Self::Age(seconds) => input::duration_text(seconds),
            Self::Date(time) => input::date_text(time),
        }
    }
}

fn peer(text: &str) -> Result<String, &'static str> {
    let why = "not a peer; write the 64 hex digits of its endpoint id";
    PeerId::parse(text).map(|peer| peer.to_string()).ok_or(why)
}

pub fn run(args: DeleteArgs, global: &GlobalArgs) -> Outcome {
    let DeleteArgs { filter, older_than, include_current, topic, peer, yes, dry_run, output } =
        args;
    let filter = build_filter(filter.as_deref(), older_than)?;
    let command = Delete { filter, topic, peer, include_current };
    let session = Session::open_for::<Delete>(global)?;

    let matches = match preview::request(&session, &command, true, output) {
        Ok(mut preview) => {
            preview
                .action
                .extend(older_than.map(|cutoff| format!(": older than {}", cutoff.text())));
            preview::mention(&preview, output);
            preview.events.unwrap_or_default().count
        }
        Err(failure) if preview::is_unsupported(&failure) => {
            count_in_older_gateway(&session, &command)?
        }
        Err(failure) => return Err(failure),
    };

    let mut deleted = 0;
    if !dry_run && matches > 0 {
        if !yes {
            confirm(&session, matches)?;
        }
        let mut bar = Bar::counting("deleting", output.shows_progress());
        let reply = session.follow(&command, |step| {
            bar.set(step.deleted, matches);
            Ok(())
        });
        deleted = reply?.deleted;
    }

    output.print(json!({ "matches": matches, "deleted": deleted }), || {
        if dry_run {
            format!("{}; nothing was deleted\n", matching(matches))
        } else {
            format!("deleted {}\n", pluralize(deleted, "event", "events"))
        }
    })
}

/// A running gateway of 0.4.0 or earlier has no previews, and spares nothing.
fn count_in_older_gateway(session: &Session, command: &Delete) -> Outcome<u64> {
    if command.spares_current()? {
        return Err(Failure::other(
            "the running gateway is an older version, and would also delete the owners' profiles and lists; restart it",
        ));
    }
    let Delete { filter, topic, peer, .. } = command.clone();
    Ok(session.ask(&Scan { filter, topic, count: true, peer, waiting: true })?.number())
}

/// The filter as JSON, limited to events of this age.
fn build_filter(filter: Option<&str>, older_than: Option<Cutoff>) -> Outcome<String> {
    let mut filter = events::selection(filter.unwrap_or("{}"))?;
    filter.until = filter.until.into_iter().chain(older_than.map(Cutoff::until)).min();
    serde_json::to_string(&filter).map_err(Failure::usage)
}

fn matching(count: u64) -> String {
    pluralize(count, "event matches", "events match")
}

/// Asks for confirmation. Without a terminal, it says which flags to use.
fn confirm(session: &Session, matches: u64) -> Outcome {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        let why = format!("{}; use --yes to delete, or --dry-run to only count", matching(matches));
        return Err(Failure::usage(why));
    }
    let question = format!("Permanently delete {}?", pluralize(matches, "event", "events"));
    if session.confirm(&question)? { Ok(()) } else { Err(Failure::usage("nothing was deleted")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_only_narrows_the_filter() {
        let until = |filter, age: Option<u64>| {
            let chosen: serde_json::Value =
                serde_json::from_str(&build_filter(filter, age.map(Cutoff::Age)).unwrap()).unwrap();
            chosen["until"].as_u64()
        };
        assert_eq!(until(Some(r#"{"until":5}"#), None), Some(5));
        assert_eq!(until(Some(r#"{"until":5}"#), Some(60)), Some(5));
        let now = unix_now();
        let before = until(Some(r#"{"kinds":[1]}"#), Some(60)).unwrap();
        assert!((now - 62..=now - 60).contains(&before), "{before}");
        assert!(until(None, Some(0)).unwrap() <= now);
        assert!(
            build_filter(Some("{"), None).is_err()
                && build_filter(Some("[]"), Some(Cutoff::Age(1))).is_err()
        );
    }
}
