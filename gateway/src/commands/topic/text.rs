//! Formats topics for the terminal.

use super::TopicDetails;
use crate::{
    clock::unix_now,
    commands::{
        format::{ago, duration, fields, plain, table, yes_or_no},
        status::peer_tables,
    },
    gossip::{Directory, PrivateStatus, TopicPhase, TopicStatus},
    pipeline::JoinSource,
    plural::pluralize,
};

pub fn table_of(topics: &[TopicStatus]) -> String {
    let row = |topic: &TopicStatus| {
        let joined_by = match topic.how {
            JoinSource::Config => "topics.join".to_owned(),
            how => plain(how),
        };
        let access = if topic.private { "private" } else { "public" }.to_owned();
        vec![
            topic.name.to_string(),
            state(topic),
            topic.neighbors.len().to_string(),
            joined_by,
            access,
        ]
    };
    if topics.is_empty() {
        return "no topics joined; join one with `nostr-gateway topic join NAME`\n".to_owned();
    }
    table(
        &["TOPIC", "STATE", "NEIGHBORS", "JOINED BY", "ACCESS"],
        &Vec::from_iter(topics.iter().map(row)),
    )
}

/// Like `joined 3`, `alone` or `failed: REASON`.
fn state(topic: &TopicStatus) -> String {
    let state = plain(topic.state);
    match (topic.state, &topic.reason) {
        _ if topic.not_accepted.is_some() => format!("{state}, not accepted"),
        _ if topic.paused.is_some() => format!("{state}, paused"),
        (TopicPhase::Failed, Some(reason)) => format!("{state}: {reason}"),
        (TopicPhase::Joined | TopicPhase::Syncing, _) => {
            format!("{state} {}", topic.neighbors.len())
        }
        _ => state,
    }
}

pub fn details(details: &TopicDetails) -> String {
    let TopicDetails { topic, url, peers, former_peers, strangers_since, agreement, private, room } =
        details;
    let first = topic.first_neighbor_ms.map(|ms| format!("after {ms} ms"));
    let mut rows = vec![
        ("topic", topic.name.to_string()),
        ("url", url.clone()),
        ("state", state(topic)),
        ("joined by", plain(topic.how)),
        ("private", yes_or_no(topic.private)),
        ("first neighbor", first.unwrap_or_else(|| "none so far".to_owned())),
    ];
    rows.extend(topic.paused.clone().map(|why| ("paused", why)));
    rows.extend(topic.not_accepted.clone().map(|why| ("not accepted", why)));
    rows.extend(strangers_since.map(|since| ("history", left_out(since))));
    rows.extend(["sync", "", ""].into_iter().zip(agreement.summary.iter().cloned()));
    rows.extend(private.iter().flat_map(private_rows));
    let methods = Vec::from_iter(topic.steps.iter().map(|(method, last)| {
        let tried = match last.failures {
            0 => last.attempts.to_string(),
            failed => format!("{} ({failed} failed)", last.attempts),
        };
        let result = format!("{}{}", if last.ok { "" } else { "failed: " }, last.result);
        let (found, took) = (last.neighbors.to_string(), format!("{} ms", last.took_ms));
        vec![plain(method).replace('_', " "), tried, found, took, result]
    }));
    let mut parts = vec![fields(15, rows)];
    parts.extend(room.as_ref().map(|room| room.text(&topic.name)));
    if !methods.is_empty() {
        parts.push(table(&["DISCOVERY", "TRIED", "FOUND", "TOOK", "RESULT"], &methods));
    }
    parts.push(peer_tables(peers, former_peers));
    parts.join("\n")
}

fn private_rows(private: &PrivateStatus) -> Vec<(&'static str, String)> {
    let no_epoch = "none; waiting for a member to admit this gateway";
    let roster = match private.valid_until {
        Some(end) if end <= unix_now() && !private.is_confirmed => {
            "expired; no events are sent until the admin or two members confirm it"
        }
        Some(end) if end <= unix_now() => "expired, but confirmed by members",
        _ if !private.is_admitted => "none",
        _ if !private.is_confirmed => "not confirmed",
        _ => "valid",
    };
    let mut rows = vec![
        ("epoch", private.epoch.map_or(no_epoch.to_owned(), plain)),
        ("roster", roster.to_owned()),
        ("admin", if private.is_admin { "this gateway" } else { "another" }.to_owned()),
        ("invites", format!("{} outstanding", private.invites)),
        ("members", private.members.len().to_string()),
    ];
    rows.extend(private.members.iter().map(|member| ("", member.id.clone())));
    rows
}

pub fn left_out(since: u64) -> String {
    let age = duration(unix_now().saturating_sub(since));
    format!("events of strangers older than {age} are left out (budget.history_days, or eviction)")
}

pub fn directory(Directory { topics, neighbors, answered }: &Directory) -> String {
    let rows = Vec::from_iter(topics.iter().map(|topic| {
        let listing = &topic.listing;
        let members = format!("{} or more", listing.members);
        vec![listing.name.to_string(), members, ago(listing.last_event), yes_or_no(topic.joined)]
    }));
    match neighbors {
        0 => "there are no neighbors to ask\n".to_owned(),
        _ if rows.is_empty() => {
            let neighbors = pluralize(*neighbors as u64, "neighbor", "neighbors");
            format!("no topics are listed; {answered} of {neighbors} answered\n")
        }
        _ => table(&["TOPIC", "MEMBERS", "LAST EVENT", "JOINED"], &rows),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn states_are_short() {
        let neighbor = json!({ "id": "a", "found_by": "dht" });
        for (phase, text) in
            [("joined", "joined 2"), ("alone", "alone"), ("failed", "failed: it broke")]
        {
            let topic = json!({
                "name": "t", "private": false, "how": "config", "joined_at": 0, "state": phase,
                "reason": "it broke", "neighbors": [neighbor, neighbor], "steps": {},
            });
            assert_eq!(state(&serde_json::from_value(topic).unwrap()), text);
        }
    }
}
