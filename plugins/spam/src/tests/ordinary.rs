//! Plays the scenarios of `ordinary.txt`, which describes its own format.

use std::ops::RangeInclusive;

use super::*;

const START: u64 = 1_690_000_000;

fn range(text: &str) -> RangeInclusive<u8> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    first.parse().unwrap()..=last.parse().unwrap()
}

fn tags(text: &str, first_ids: &[String]) -> Vec<Vec<String>> {
    let mut tags = Vec::new();
    for (name, value) in text.split_whitespace().map(|tag| tag.split_once('=').unwrap()) {
        let id = || first_ids[value.parse::<usize>().unwrap() - 1].clone();
        match name {
            "root" | "reply" => tags.push(vec!["e".into(), id(), String::new(), name.into()]),
            "e" | "q" => tags.push(vec![name.into(), id()]),
            "p" => tags.extend(range(value).map(|n| vec!["p".into(), author(n)])),
            _ => tags.push(vec![name.into(), value.into()]),
        }
    }
    tags
}

fn events(scenario: &str) -> Vec<Event> {
    let mut events = Vec::new();
    let mut first_ids = Vec::new();
    for line in scenario.lines().skip(1).filter(|line| !line.is_empty()) {
        let fields = Vec::from_iter(line.splitn(5, '|').map(str::trim));
        let [time, authors, kind, tag_text, content] = fields[..] else { panic!("{line}") };
        let (at, step) = time.split_once('+').unwrap_or((time, "0"));
        let tags = tags(tag_text, &first_ids);
        first_ids.push(format!("{:064x}", events.len()));
        for (index, n) in (0..).zip(range(authors)) {
            events.push(Event {
                id: format!("{:064x}", events.len()),
                created_at: START
                    + at.parse::<u64>().unwrap()
                    + index * step.parse::<u64>().unwrap(),
                kind: kind.parse().unwrap(),
                tags: tags.clone(),
                ..note(n, &content.replace("\\n", "\n").replace("{n}", &n.to_string()))
            });
        }
    }
    events
}

#[test]
fn ordinary_behavior_is_shown_live_and_as_history_without_profiles() {
    let scenarios = Vec::from_iter(include_str!("ordinary.txt").split("\n== ").skip(1));
    assert!(scenarios.len() >= 30);
    for scenario in scenarios {
        let live = events(scenario);
        let history = Vec::from_iter(live.iter().rev().filter(|event| event.kind != 0).cloned());
        for events in [live, history] {
            let gateway = gateway();
            let mut plugin = gateway.start::<Spam>().unwrap();
            for event in &events {
                plugin.publish(event, &["cats"]);
            }
            for event in &events {
                assert_eq!(gateway.hidden(&event.id), [], "{}", event.content);
            }
        }
    }
}
