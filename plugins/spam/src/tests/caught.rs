//! Plays the scenarios of `caught.txt`: each kind of spam that a release has hidden.

use super::{
    ordinary::{play, scenarios},
    *,
};

/// Authors with lower numbers are honest.
const FIRST_SPAMMER: u8 = 100;

#[test]
fn spam_that_a_release_caught_is_hidden_live_and_as_history() {
    let scenarios = scenarios(include_str!("caught.txt"));
    assert!(scenarios.len() >= 30);
    let honest = Vec::from_iter((1..FIRST_SPAMMER).map(author));
    let mut failures = Vec::new();
    for (heading, live) in scenarios {
        let fields = Vec::from_iter(heading.split('|').map(str::trim));
        let [name, min_live, min_history] = fields[..] else { panic!("{heading}") };
        let history = Vec::from_iter(live.iter().rev().cloned());
        for (order, events, min) in [("live", live, min_live), ("as history", history, min_history)]
        {
            let (mistakes, spam): (Vec<&Event>, Vec<_>) =
                play(&events).into_iter().partition(|event| honest.contains(&event.pubkey));
            if spam.len() < min.parse().unwrap() {
                failures.push(format!("{name}, {order}: {} hidden instead of {min}", spam.len()));
            }
            if !mistakes.is_empty() {
                failures.push(format!("{name}, {order}: {} honest events hidden", mistakes.len()));
            }
        }
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
