//! Measures queries: each connection sends a REQ and waits for EOSE, for a fixed time.

use std::{
    cell::{Cell, RefCell},
    time::{Duration, Instant},
};

use futures_util::future::try_join_all;
use serde::Serialize;

use super::{
    connection::{Socket, Target, Use},
    error::BenchError,
    latency::{Latencies, Summary},
    server::Used,
    shapes::{Group, SUBSCRIPTION},
};
use crate::progress::Progress;

#[derive(Debug, Serialize)]
pub struct QueryReport {
    pub connections: u32,
    pub requests: u64,
    pub events: u64,
    pub seconds: f64,
    pub per_second: f64,
    pub eose: Option<Summary>,
    pub shapes: Vec<ShapeReport>,
    pub server: Option<Used>,
    pub own_cpu_s: Option<f64>,
}

#[derive(Debug, Serialize)]
pub struct ShapeReport {
    pub name: &'static str,
    pub requests: u64,
    pub events: u64,
    pub eose: Option<Summary>,
}

/// The results of a group.
#[derive(Default)]
struct GroupResults {
    events: u64,
    latencies: Latencies,
}

/// Sends queries of all groups in turn, and within a group of all its shapes. So each group gets the same
/// share, whatever the number of its shapes. A warm-up of a tenth of the time is not counted.
pub async fn measure(
    target: &Target,
    phase: &'static str,
    connections: u32,
    duration: Duration,
    groups: &[Group],
    progress: &Progress,
) -> Result<QueryReport, BenchError> {
    let opening = (0..connections).map(|_| target.open(phase, Use::Traffic, None));
    let sockets = try_join_all(opening).await?;
    let results: Vec<RefCell<GroupResults>> = groups.iter().map(|_| RefCell::default()).collect();
    let turns = Cell::new(0);
    let start = Instant::now() + duration / 10;
    let end = start + duration;
    try_join_all(
        sockets
            .into_iter()
            .map(|socket| ask(socket, groups, &results, &turns, start..end, progress)),
    )
    .await?;
    let seconds = start.elapsed().as_secs_f64();
    let mut all = Latencies::default();
    let (mut requests, mut events) = (0, 0);
    let mut shapes = Vec::new();
    for ((name, _), results) in groups.iter().zip(results) {
        let GroupResults { events: found, latencies } = results.into_inner();
        requests += latencies.count() as u64;
        events += found;
        all.extend(&latencies);
        shapes.push(ShapeReport {
            name,
            requests: latencies.count() as u64,
            events: found,
            eose: latencies.summary(),
        });
    }
    Ok(QueryReport {
        connections,
        requests,
        events,
        seconds: (seconds * 1_000.0).round() / 1_000.0,
        per_second: (requests as f64 / seconds).round(),
        eose: all.summary(),
        shapes,
        server: None,
        own_cpu_s: None,
    })
}

async fn ask(
    mut socket: Socket,
    groups: &[Group],
    results: &[RefCell<GroupResults>],
    turns: &Cell<usize>,
    time: std::ops::Range<Instant>,
    progress: &Progress,
) -> Result<(), BenchError> {
    let close = format!("[\"CLOSE\",\"{SUBSCRIPTION}\"]");
    let close = tokio_tungstenite::tungstenite::Utf8Bytes::from(close);
    loop {
        let turn = turns.replace(turns.get() + 1);
        let (group, turn) = (turn % groups.len(), turn / groups.len());
        let shapes = &groups[group].1;
        let (shape, turn) = (turn % shapes.len(), turn / shapes.len());
        let reqs = &shapes[shape].reqs;
        let req = reqs[turn % reqs.len()].clone();
        let sent = Instant::now();
        if sent >= time.end {
            return Ok(());
        }
        let events = socket.ask(req).await?;
        let done = Instant::now();
        if sent >= time.start {
            let mut results = results[group].borrow_mut();
            results.events += events;
            results.latencies.record(done - sent);
            progress.add(1);
        }
        // It is sent together with the next REQ.
        socket.feed(close.clone()).await?;
    }
}
