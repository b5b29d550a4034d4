//! Publishes events and waits for their OKs, with a limited number in flight per connection.

use std::{
    cell::RefCell,
    collections::{BTreeMap, HashMap},
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use serde::Serialize;

use super::{
    connection::{Socket, Target, Use, shown},
    error::{BenchError, advice},
    frames::{EventFrame, ShortId, short_id},
    latency::{Latencies, Summary},
    scan::{self, Frame},
    server::Used,
};
use crate::progress::Progress;

/// Rates are reported separately for the first and the last events of a run, this many each.
const EDGE: u64 = 50_000;

/// Interval for recording the time, in OKs.
const MARK: u64 = 1_000;

/// If the first OKs are all rejections, the run stops after this many.
const HOPELESS: u64 = 200;

/// Maximum number of different reasons in the report.
const MAX_REASONS: usize = 10;

#[derive(Debug, Serialize)]
pub struct PublishReport {
    pub connections: u32,
    pub in_flight: u32,
    pub sent: u64,
    pub accepted: u64,
    /// Accepted, but already stored before. Such a run does not measure storing.
    pub duplicates: u64,
    pub rejected: u64,
    /// Reasons for rejections, with their counts.
    pub reasons: BTreeMap<String, u64>,
    pub seconds: f64,
    pub per_second: f64,
    /// Rates of the first and last 50,000 events, if there are at least 100,000.
    pub first_per_second: Option<f64>,
    pub last_per_second: Option<f64>,
    /// The rate as a share of one core's signature verifications.
    pub verify_ratio: Option<f64>,
    pub ok: Option<Summary>,
    pub server: Option<Used>,
    pub server_cpu_s_per_50k: Option<f64>,
    /// CPU time of this program.
    pub own_cpu_s: Option<f64>,
    /// Size of the directory in `--data-dir`, before and after.
    pub data_bytes_before: Option<u64>,
    pub data_bytes: Option<u64>,
}

/// The results of all connections.
#[derive(Default)]
pub struct Tally {
    accepted: u64,
    duplicates: u64,
    rejected: u64,
    reasons: BTreeMap<String, u64>,
    latencies: Latencies,
    /// The time of every [`MARK`]th OK.
    marks: Vec<Instant>,
}

impl Tally {
    pub fn answers(&self) -> u64 {
        self.accepted + self.rejected
    }

    fn answered(&mut self, accepted: bool, message: &str, latency: Duration) {
        self.latencies.record(latency);
        if accepted {
            self.accepted += 1;
            self.duplicates += u64::from(message.starts_with("duplicate"));
        } else {
            self.rejected += 1;
            let reason = shown(message);
            if self.reasons.contains_key(&reason) || self.reasons.len() < MAX_REASONS {
                *self.reasons.entry(reason).or_default() += 1;
            } else {
                *self.reasons.entry("other reasons".to_owned()).or_default() += 1;
            }
        }
        if self.answers().is_multiple_of(MARK) {
            self.marks.push(Instant::now());
        }
    }

    /// The most frequent reason.
    fn main_reason(&self) -> String {
        let max = self.reasons.iter().max_by_key(|(_, count)| **count);
        max.map_or_else(String::new, |(reason, _)| reason.clone())
    }

    /// Returns an error if no event was accepted.
    pub fn refusal(&self, target: &Target) -> Option<BenchError> {
        let is_refused = self.accepted == 0 && self.rejected > 0;
        is_refused.then(|| refused(target, &self.main_reason()))
    }

    pub fn into_report(
        self,
        clients: u32,
        in_flight: u32,
        start: Instant,
        end: Instant,
    ) -> PublishReport {
        let seconds = end.duration_since(start).as_secs_f64();
        let answers = self.answers();
        let edge = (EDGE / MARK) as usize;
        let rate = |from: Instant, to: Instant| {
            (EDGE as f64 / to.duration_since(from).as_secs_f64()).round()
        };
        let has_edges = answers >= 2 * EDGE;
        let first = has_edges.then(|| rate(start, self.marks[edge - 1]));
        let last = has_edges.then(|| {
            let count = self.marks.len();
            rate(self.marks[count - 1 - edge], self.marks[count - 1])
        });
        PublishReport {
            connections: clients,
            in_flight,
            sent: answers,
            accepted: self.accepted,
            duplicates: self.duplicates,
            rejected: self.rejected,
            reasons: self.reasons,
            seconds: (seconds * 1_000.0).round() / 1_000.0,
            per_second: (answers as f64 / seconds).round(),
            first_per_second: first,
            last_per_second: last,
            verify_ratio: None,
            ok: self.latencies.summary(),
            server: None,
            server_cpu_s_per_50k: None,
            own_cpu_s: None,
            data_bytes_before: None,
            data_bytes: None,
        }
    }
}

/// The error for a rejected event.
pub fn refused(target: &Target, reason: &str) -> BenchError {
    let url = target.url.to_string();
    BenchError::EventsRefused { url, reason: shown(reason), advice: advice(reason) }
}

/// Supplies the events to publish.
pub trait Source {
    fn next(&mut self) -> Result<Option<EventFrame>, BenchError>;
}

/// Publishes all events of the source. Returns the results, the start time and the time of the last OK.
pub async fn publish(
    target: &Target,
    phase: &'static str,
    connections: u32,
    in_flight: u32,
    source: &mut dyn Source,
    progress: &Progress,
) -> Result<(Tally, Instant, Instant), BenchError> {
    let opening = (0..connections).map(|_| target.open(phase, Use::Traffic, None));
    let sockets = try_join_all(opening).await?;
    let source = RefCell::new(source);
    let tally = RefCell::new(Tally::default());
    let start = Instant::now();
    try_join_all(sockets.into_iter().map(|socket| {
        let publisher = Publisher {
            socket,
            in_flight: in_flight as usize,
            on_their_way: HashMap::new(),
            source: &source,
            tally: &tally,
            target,
            progress,
        };
        publisher.run()
    }))
    .await?;
    let end = Instant::now();
    let tally = tally.into_inner();
    match tally.refusal(target) {
        Some(error) => Err(error),
        None => Ok((tally, start, end)),
    }
}

/// One connection. All connections run on the same thread, so the cells are never borrowed twice.
struct Publisher<'a, 's> {
    socket: Socket,
    in_flight: usize,
    on_their_way: HashMap<ShortId, Instant>,
    source: &'a RefCell<&'s mut dyn Source>,
    tally: &'a RefCell<Tally>,
    target: &'a Target,
    progress: &'a Progress,
}

impl Publisher<'_, '_> {
    async fn run(mut self) -> Result<(), BenchError> {
        let mut is_drained = false;
        loop {
            let mut has_fed = false;
            while !is_drained && self.on_their_way.len() < self.in_flight {
                let next = self.source.borrow_mut().next()?;
                let Some(frame) = next else {
                    is_drained = true;
                    break;
                };
                self.on_their_way.insert(frame.id, Instant::now());
                self.socket.feed(frame.text).await?;
                has_fed = true;
                // OKs are read in between, because a relay may stop reading while its replies are not read.
                if self.on_their_way.len().is_multiple_of(64) {
                    self.take_answers()?;
                }
            }
            if self.on_their_way.is_empty() {
                return Ok(());
            }
            if has_fed {
                self.socket.flush().await?;
            }
            let text = self.socket.next().await?;
            self.answer(&text)?;
            // Reads all OKs that have arrived, so that as many new events are sent at once.
            self.take_answers()?;
        }
    }

    /// Reads the messages that have already arrived.
    fn take_answers(&mut self) -> Result<(), BenchError> {
        while let Some(text) = self.socket.ready()? {
            self.answer(&text)?;
        }
        Ok(())
    }

    fn answer(&mut self, text: &str) -> Result<(), BenchError> {
        let Frame::Ok { id, accepted, message } = scan::frame(text) else { return Ok(()) };
        let Some(sent) = short_id(id).and_then(|id| self.on_their_way.remove(&id)) else {
            return Ok(());
        };
        let mut tally = self.tally.borrow_mut();
        tally.answered(accepted, message, sent.elapsed());
        self.progress.add(1);
        if tally.answers() == HOPELESS
            && let Some(error) = tally.refusal(self.target)
        {
            return Err(error);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_and_last_rates_come_from_the_marks() {
        let start = Instant::now();
        let mut tally = Tally { accepted: 150_000, ..Tally::default() };
        // Every 1,000 events take 10 ms at first, and 40 ms in the last third.
        let mut at = start;
        for number in 0..150 {
            at += Duration::from_millis(if number < 100 { 10 } else { 40 });
            tally.marks.push(at);
        }
        let report = tally.into_report(4, 64, start, at);
        assert_eq!(report.first_per_second, Some(100_000.0));
        assert_eq!(report.last_per_second, Some(25_000.0));
        assert_eq!(report.per_second, 50_000.0);

        let few = Tally { accepted: 10, ..Tally::default() };
        assert_eq!(few.into_report(1, 1, start, at).first_per_second, None);
    }

    #[test]
    fn rejections_are_grouped_by_reason() {
        let mut tally = Tally::default();
        for number in 0..50 {
            tally.answered(false, &format!("blocked: {number}"), Duration::ZERO);
            tally.answered(false, "pow: 28 bits needed", Duration::ZERO);
        }
        assert_eq!(tally.reasons.len(), MAX_REASONS + 1);
        assert_eq!(tally.reasons["other reasons"], 41);
        assert_eq!(tally.main_reason(), "pow: 28 bits needed");
        tally.answered(true, "duplicate: we have it", Duration::ZERO);
        tally.answered(true, "", Duration::ZERO);
        assert_eq!((tally.accepted, tally.duplicates, tally.rejected), (2, 1, 100));
    }
}
