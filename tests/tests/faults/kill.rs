//! Kills the gateway with SIGKILL at random moments: during start, under load and during shutdown.

use std::time::{Duration, Instant};

use nostr_gateway_tests::report;
use tokio::time::sleep;

use crate::{
    GATEWAY,
    random::Random,
    rounds,
    town::{Job, Town},
};

/// Default number of kills, for a run of all tests.
const ROUNDS: usize = 8;
/// Kills per data directory. Smaller databases are checked faster, and each first start is killed, too.
const ROUNDS_PER_TOWN: usize = 12;
/// Duration of the load in milliseconds. Maintenance starts after three seconds, so some rounds last longer.
const SHORT: std::ops::Range<u64> = 50..2_000;
const LONG: std::ops::Range<u64> = 3_000..4_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    Start,
    Load,
    Stop,
}

const MOMENTS: [Moment; 5] =
    [Moment::Start, Moment::Load, Moment::Load, Moment::Load, Moment::Stop];

#[tokio::test(flavor = "multi_thread")]
async fn accepted_events_survive_a_kill() {
    let test = "accepted_events_survive_a_kill";
    let (mut random, rounds) = (crate::random(test), rounds(ROUNDS));
    let started = Instant::now();
    crate::gateway(GATEWAY, "measured").start().await.sigkill().await;
    let start = started.elapsed();
    let (mut left, mut accepted) = (rounds, 0);
    while left > 0 {
        let count = left.min(ROUNDS_PER_TOWN);
        accepted += kill_repeatedly(count, start, &mut random).await;
        left -= count;
    }
    assert!(accepted > 0, "nothing was published");
    let time = started.elapsed().as_secs();
    report(&format!("{test}: {rounds} kills, {accepted} events accepted, {time} s"));
}

/// Kills a new gateway `rounds` times; a start takes about `start`. Returns the number of accepted events.
async fn kill_repeatedly(rounds: usize, start: Duration, random: &mut Random) -> usize {
    let start = 0..start.as_millis() as u64;
    // The first start, with an empty directory.
    let a = crate::gateway(GATEWAY, "A");
    let mut starting = a.spawn();
    sleep(random.millis(start.clone())).await;
    starting.kill().await;

    let mut town = Town::create(a, random).await;
    for round in 1..rounds {
        let moment = *random.pick(&MOMENTS);
        let job = *random.pick(&[None, Some(Job::Import), Some(Job::Backup), Some(Job::Rotate)]);
        if moment == Moment::Start {
            let mut starting = town.a.spawn();
            sleep(random.millis(start.clone())).await;
            starting.kill().await;
        } else {
            let mut gateway = town.a.clone().start().await;
            town.check_served(&gateway, random).await;
            let is_short = random.percent(70);
            let load = random.millis(if is_short { SHORT } else { LONG });
            let stop = (moment == Moment::Stop).then(|| random.millis(0..300));
            town.live_until_killed(&mut gateway, job, load, stop).await;
        }
        town.check_files(&format!("round {round}, {moment:?}, {job:?}"));
    }
    let gateway = town.a.clone().start().await;
    town.check_served(&gateway, random).await;
    town.becomes_equal(&gateway).await;
    town.accepted[0].ids().len()
}
