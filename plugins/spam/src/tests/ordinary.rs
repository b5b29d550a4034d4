//! Plays the scenarios of `ordinary.txt`, which describes its own format.

use std::ops::RangeInclusive;

use super::*;

const START: u64 = 1_690_000_000;

fn range(text: &str) -> RangeInclusive<u8> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    first.parse().unwrap()..=last.parse().unwrap()
}

/// Returns eight letters that look random, and differ for each number.
fn word(number: usize) -> String {
    let bytes = fingerprint::hash(&format!("word {number}")).to_le_bytes();
    String::from_iter(bytes.map(|byte| char::from(b'a' + byte % 26)))
}

/// Returns the tags of a line's event with this index. `line_ids` has the ids of each earlier line.
fn tags(text: &str, index: usize, line_ids: &[Vec<String>]) -> Vec<Vec<String>> {
    let mut tags = Vec::new();
    for (name, value) in text.split_whitespace().map(|tag| tag.split_once('=').unwrap()) {
        let id = || {
            let ids = &line_ids[value.parse::<usize>().unwrap() - 1];
            ids[index % ids.len()].clone()
        };
        match name {
            "root" | "reply" => tags.push(vec!["e".into(), id(), String::new(), name.into()]),
            "e" | "q" => tags.push(vec![name.into(), id()]),
            "p" => tags.extend(range(value).map(|n| vec!["p".into(), author(n)])),
            "topics" => tags.extend(range(value).map(|n| vec!["t".into(), format!("topic{n}")])),
            _ => tags.push(vec![name.into(), value.into()]),
        }
    }
    tags
}

fn events(lines: &str) -> Vec<Event> {
    let mut events = Vec::new();
    let mut line_ids = Vec::new();
    for line in lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let fields = Vec::from_iter(line.splitn(5, '|').map(str::trim));
        let [time, authors, kind, tag_text, content] = fields[..] else { panic!("{line}") };
        let (at, step) = time.split_once('+').unwrap_or((time, "0"));
        let (at, step) = (at.parse::<u64>().unwrap(), step.parse::<u64>().unwrap());
        let (authors, rounds) = authors.split_once('x').unwrap_or((authors, "1"));
        let authors = Vec::from_iter(range(authors)).repeat(rounds.parse().unwrap());
        let mut ids = Vec::new();
        for (index, n) in authors.into_iter().enumerate() {
            let fill = |text: &str| {
                text.replace("{n}", &n.to_string())
                    .replace("{i}", &(index + 1).to_string())
                    .replace("{word}", &word(events.len()))
            };
            let event = Event {
                id: format!("{:064x}", events.len()),
                created_at: START + at + index as u64 * step,
                kind: kind.parse().unwrap(),
                tags: tags(&fill(tag_text), index, &line_ids),
                ..note(n, &fill(content).replace("\\n", "\n"))
            };
            ids.push(event.id.clone());
            events.push(event);
        }
        line_ids.push(ids);
    }
    events
}

/// Returns the heading and the events of each scenario in a file.
pub fn scenarios(file: &str) -> Vec<(&str, Vec<Event>)> {
    let parts = file.split("\n== ").skip(1).map(|scenario| scenario.split_once('\n').unwrap());
    parts.map(|(heading, lines)| (heading, events(lines))).collect()
}

/// Publishes the events on a new gateway. Returns those that are hidden in the end.
pub fn play(events: &[Event]) -> Vec<&Event> {
    let gateway = gateway();
    let mut plugin = gateway.start::<Spam>().unwrap();
    for event in events {
        plugin.publish(event, &["cats"]);
    }
    events.iter().filter(|event| !gateway.hidden(&event.id).is_empty()).collect()
}

#[test]
fn ordinary_behavior_is_shown_live_and_as_history_without_profiles() {
    let scenarios = scenarios(include_str!("ordinary.txt"));
    assert!(scenarios.len() >= 30);
    let mut failures = Vec::new();
    for (name, live) in scenarios {
        let history = Vec::from_iter(live.iter().rev().filter(|event| event.kind != 0).cloned());
        for (order, events) in [("live", live), ("as history", history)] {
            let hidden = play(&events);
            if let Some(Event { content, .. }) = hidden.first() {
                failures.push(format!("{name}, {order}: {} hidden, like {content}", hidden.len()));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
