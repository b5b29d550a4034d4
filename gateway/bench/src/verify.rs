//! Measures signature verifications per second: on one core, to compare with publishing, and on all cores, to
//! compare with an import.

use std::{
    io,
    num::NonZeroUsize,
    path::Path,
    sync::{Arc, Barrier},
    thread,
    time::Instant,
};

use serde::Serialize;

use super::frames::{Frames, event_json};
use crate::{
    protocol::{Event, VerifiedEvent},
    tasks,
};

const ROUND: usize = 5_000;
const ROUNDS: usize = 5;

#[derive(Debug, Clone, Copy, Serialize)]
pub struct VerifyReport {
    pub per_second: f64,
    /// Rate per second of CPU time. If it is much higher than `per_second`, the machine was busy with other
    /// work.
    pub per_cpu_second: Option<f64>,
    /// With one thread per core. This can be less than the number of cores times `per_second`.
    pub all_cores: f64,
    pub cores: usize,
}

impl VerifyReport {
    /// The share of time in which the thread was running.
    pub fn share_of_core(&self) -> Option<f64> {
        self.per_cpu_second.map(|possible| self.per_second / possible)
    }
}

/// Verifies events like the gateway, on this thread. Reports the median of several rounds, so that short
/// interruptions do not matter.
///
/// # Errors
/// When the cached events cannot be read.
pub fn measure(frames: &Path) -> io::Result<VerifyReport> {
    let events = read(frames)?;
    let mut rounds = Vec::with_capacity(ROUNDS);
    for _ in 0..ROUNDS {
        let round = events.clone();
        let count = round.len() as f64;
        let (start, cpu) = (Instant::now(), thread_cpu_s());
        for event in round {
            VerifiedEvent::verify(event).map_err(io::Error::other)?;
        }
        let rate = count / start.elapsed().as_secs_f64();
        let possible =
            thread_cpu_s().zip(cpu).map(|(now, before)| (count / (now - before)).round());
        rounds.push((rate, possible));
    }
    rounds.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    let (rate, per_cpu_second) = rounds[ROUNDS / 2];
    let (all_cores, cores) = on_all_cores(&events)?;
    Ok(VerifyReport { per_second: rate.round(), per_cpu_second, all_cores, cores })
}

/// Repeats the measurement with one thread per core. Each thread verifies all events.
fn on_all_cores(events: &[Event]) -> io::Result<(f64, usize)> {
    let cores = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let begin = Arc::new(Barrier::new(cores + 1));
    let mut threads = Vec::with_capacity(cores);
    for n in 0..cores {
        let (round, begin) = (events.to_vec(), begin.clone());
        let (reply, result) = crossbeam_channel::bounded(1);
        tasks::thread(format!("verify-{n}"), move || {
            begin.wait();
            let verified = round.into_iter().try_for_each(|e| VerifiedEvent::verify(e).map(drop));
            let _ = reply.send(verified.map_err(io::Error::other));
        })?;
        threads.push(result);
    }
    begin.wait();
    let start = Instant::now();
    for result in threads {
        result.recv().map_err(io::Error::other)??;
    }
    let rate = (events.len() * cores) as f64 / start.elapsed().as_secs_f64();
    Ok((rate.round(), cores))
}

/// CPU time of this thread in seconds.
#[cfg(unix)]
fn thread_cpu_s() -> Option<f64> {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Some(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

#[cfg(not(unix))]
fn thread_cpu_s() -> Option<f64> {
    None
}

fn read(path: &Path) -> io::Result<Vec<Event>> {
    let mut frames = Frames::open(path)?;
    let mut events = Vec::with_capacity(ROUND);
    while events.len() < ROUND
        && let Some(frame) = frames.next()?
    {
        let json = event_json(&frame.text).ok_or_else(|| io::Error::other("no event"))?;
        events.push(Event::parse(json).map_err(io::Error::other)?);
    }
    Ok(events)
}
