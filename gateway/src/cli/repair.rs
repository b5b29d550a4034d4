//! `nostr-gateway repair`. It has no handler for Ctrl-C: until the new database is complete, nothing has
//! changed, and the next use of the data directory deletes the unfinished one.

use serde_json::json;

use super::{Bar, Failure, GlobalArgs, Outcome, Output, Session, session};
use crate::{
    audit::{Actor, Audit},
    commands::format::joined,
    data_dir::replace,
    plural::pluralize,
    store::repair::{Repaired, repair},
};

/// What the loss of rows in these tables means to the operator.
const CONSEQUENCES: [(&[&str], &str); 10] = [
    (
        &["private_topics"],
        "private topics may be missing: check `topic list` before clients write to them",
    ),
    (&["topics", "joined_topics"], "topics may be missing, or their events: check `topic list`"),
    (&["owners"], "owners may be missing: check `owner list`"),
    (&["unconfirmed_access"], "keys and sites wait for `access confirm`: check `access list`"),
    (&["moderation"], "bans and allowed keys may be missing: check `banned`"),
    (
        &["deleted_ids", "deleted_addresses", "vanished", "expired_versions", "gone"],
        "some deletions may be forgotten, so that peers and relays can send these events again",
    ),
    (
        &["removed_private"],
        "answers to private events that were removed may no longer stay private",
    ),
    (&["hidden"], "events that were hidden may be shown again"),
    (
        &["upstream_dropped", "upstream_up", "upstream_records"],
        "streams may have forgotten what they owe: compare with `sync URL --direction up --dry-run`",
    ),
    (&["upstream_paused"], "paused streams may run again: check `upstream list`"),
];

pub fn run(output: Output, global: &GlobalArgs) -> Outcome {
    let session = Session::connect(session::data_dir(global)?)?;
    let data_dir = &session.data_dir;
    if session.runtime().block_on(session.is_answering()) {
        let why = format!("a gateway is running in {}; stop it first", data_dir.display());
        return Err(Failure::other(why));
    }
    if !data_dir.join("gateway.db").exists() && !replace::is_begun(data_dir) {
        return Err(Failure::other(format!(
            "there is no database in {}; name another data directory with --data-dir",
            data_dir.display()
        )));
    }
    let locked = session::lock(data_dir)?;
    let mut bar = Bar::bytes("repairing", output.shows_progress());
    let repaired = session.runtime().block_on(repair(&locked, move |done, of| bar.set(done, of)));
    let repaired = repaired.map_err(Failure::other)?;
    let details = json!({ "events": repaired.events, "lost_events": repaired.lost_events });
    Audit::new(data_dir).record(Actor::Operator, "repair", details);
    output.print(&repaired, || text(&repaired))
}

fn text(repaired: &Repaired) -> String {
    let Repaired {
        events,
        lost_events,
        made_private,
        damaged_tables,
        lost_private_topics,
        before,
        ..
    } = repaired;
    let lost = lost_events.map_or_else(|| "an unknown number".to_owned(), |lost| lost.to_string());
    let mut lines =
        vec![format!("recovered {}, lost {lost}", pluralize(*events, "event", "events"))];
    if repaired.topic_files + repaired.moved_files > 0 {
        let (sound, moved) =
            (pluralize(repaired.topic_files, "file", "files"), repaired.moved_files);
        lines.push(format!("verified {sound}; moved {moved} beside the old database, as damaged or no longer listed"));
    }
    if *made_private > 0 {
        lines.push(format!(
            "made {} private, because the audience was in doubt: only local programs can read them, \
             until you `share` them",
            pluralize(*made_private, "event", "events")
        ));
    }
    if !damaged_tables.is_empty() {
        lines.push(format!("damaged tables: {}", joined(damaged_tables)));
    }
    for (tables, consequence) in CONSEQUENCES {
        if damaged_tables.iter().any(|table| tables.contains(&table.as_str())) {
            lines.push(consequence.to_owned());
        }
    }
    if repaired.is_sending_in_doubt {
        lines.push("streams keep back what they have not sent of the time before the repair; check `banned` and `hidden`, \
             and then send it with `nostr-gateway problem retry stream_unsent`".to_owned());
    }
    if !lost_private_topics.is_empty() {
        lines.push(format!(
            "lost private topics: {}. Join them again with a new invite; their admin needs a backup",
            joined(lost_private_topics)
        ));
    }
    if *lost_events != Some(0) {
        lines
            .push("after the next start, neighbors and relays send back what they have".to_owned());
    }
    let before = before.display();
    lines.push(format!("the old database is in {before}; delete it when you no longer need it\n"));
    lines.join("\n")
}
