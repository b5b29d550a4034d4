//! Scenarios with speed goals. Among the other scenarios they check behavior only, with small sizes. With
//! `SPEED_GOALS=1` they use their full sizes and check the goals, which needs an optimized gateway and an idle
//! machine. Tests named `speed_goal_…` have no small form: the ordinary run skips them.

use std::time::Duration;

use nostr_gateway_tests::median;

/// Asserts a speed goal. The ordinary run does not evaluate the condition.
macro_rules! goal {
    ($($assertion:tt)+) => {
        if $crate::timing::checks_goals() {
            assert!($($assertion)+);
        }
    };
}

mod bridge_misbehaving_relays;
mod discovery;
mod fair_queries;
mod inbox;
mod internet;
mod load_and_faults;
mod measure;
mod plugin_authoring;
mod plugin_host;
mod plugin_programs;
mod plugin_web_of_trust;
mod plugins;
mod retention;
mod search;
mod sync;
mod tools_export;
mod unread_neighbor;

fn checks_goals() -> bool {
    std::env::var_os("SPEED_GOALS").is_some_and(|value| value == "1")
}

/// Chooses a size, a number of rounds or a timeout for this run.
fn size<T>(ordinary: T, full: T) -> T {
    if checks_goals() { full } else { ordinary }
}

/// Takes three samples, or one in the ordinary run, and returns the median of each of their times.
async fn medians<const N: usize>(mut sample: impl AsyncFnMut() -> [Duration; N]) -> [Duration; N] {
    let mut samples: Vec<[Duration; N]> = Vec::new();
    for _ in 0..size(1, 3) {
        samples.push(sample().await);
    }
    std::array::from_fn(|at| median(&samples.iter().map(|times| times[at]).collect::<Vec<_>>()))
}
