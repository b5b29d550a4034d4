//! Measures live delivery: one connection publishes, and many others have the same subscription.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    future::{pending, poll_fn},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use serde::Serialize;
use serde_json::json;
use tokio::time::{sleep, sleep_until};

use super::{
    connection::{Socket, Target, Use},
    error::BenchError,
    frames::{ShortId, short_id},
    fresh::Fresh,
    latency::{Latencies, Summary},
    listener::{Listener, READ},
    publish::{self, Source},
    scan::{self, Frame},
    server::Used,
    shapes,
};
use crate::progress::Progress;

/// If nothing arrives for this long, the missing deliveries are counted as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Serialize)]
pub struct FanoutReport {
    pub subscribers: u32,
    pub paced: PacedReport,
    pub unpaced: UnpacedReport,
}

#[derive(Debug, Serialize)]
pub struct PacedReport {
    pub events_per_second: u32,
    pub events: u64,
    pub delivered: u64,
    pub expected: u64,
    /// From just before an event is sent until a subscriber receives it.
    pub delivery: Option<Summary>,
    pub server: Option<Used>,
}

#[derive(Debug, Serialize)]
pub struct UnpacedReport {
    pub events: u64,
    pub delivered: u64,
    pub expected: u64,
    pub share_delivered: f64,
    pub deliveries_per_second: f64,
    pub events_per_second: f64,
    /// Subscribers whose connection the relay closed.
    pub lost_subscribers: u64,
    pub server: Option<Used>,
}

/// The deliveries to all subscribers.
#[derive(Default)]
struct Deliveries {
    count: Cell<u64>,
    last: Cell<Option<Instant>>,
    lost: Cell<u64>,
    /// When each event was sent. Empty if latencies are not measured.
    sent: RefCell<HashMap<ShortId, Instant>>,
    latencies: RefCell<Latencies>,
    /// A read buffer that all subscribers share.
    buffer: RefCell<Vec<u8>>,
}

impl Deliveries {
    fn new() -> Self {
        Self { buffer: RefCell::new(vec![0; READ]), ..Self::default() }
    }

    /// Records a message. Returns 1 if it is an event, otherwise 0.
    fn take(&self, text: &str) -> u64 {
        if !matches!(scan::frame(text), Frame::Event) {
            return 0;
        }
        let now = Instant::now();
        self.count.set(self.count.get() + 1);
        self.last.set(Some(now));
        let sent = self.sent.borrow();
        if !sent.is_empty()
            && let Some(sent) = scan::event_id(text).and_then(short_id).and_then(|id| sent.get(&id))
        {
            self.latencies.borrow_mut().record(now.duration_since(*sent));
        }
        1
    }
}

/// Publishes at a fixed rate and measures the latency of each delivery.
pub async fn paced(
    target: &Target,
    subscribers: u32,
    rate: u32,
    hashtag: &str,
    mut events: Fresh,
    progress: &Progress,
) -> Result<PacedReport, BenchError> {
    let count = events.len() as u64;
    let expected = count * u64::from(subscribers);
    let sockets = subscribe(target, subscribers, Use::Single, hashtag).await?;
    let mut publisher = target.open("fanout", Use::Traffic, None).await?;
    let deliveries = Deliveries::new();
    let publishing = async {
        let period = Duration::from_secs(1) / rate;
        let start = tokio::time::Instant::now();
        let mut number = 0;
        while let Some(frame) = events.next()? {
            sleep_until(start + period * number).await;
            number += 1;
            publisher.feed(frame.text).await?;
            deliveries.sent.borrow_mut().insert(frame.id, Instant::now());
            publisher.flush().await?;
            refused(&mut publisher, target)?;
            progress.add(1);
        }
        Ok(())
    };
    watch(sockets, &deliveries, count, expected, publishing).await?;
    refused(&mut publisher, target)?;
    Ok(PacedReport {
        events_per_second: rate,
        events: count,
        delivered: deliveries.count.get(),
        expected,
        delivery: deliveries.latencies.into_inner().summary(),
        server: None,
    })
}

/// Publishes as fast as the relay accepts events, and measures the rate of deliveries.
pub async fn unpaced(
    target: &Target,
    subscribers: u32,
    in_flight: u32,
    hashtag: &str,
    mut events: Fresh,
    progress: &Progress,
) -> Result<UnpacedReport, BenchError> {
    let count = events.len() as u64;
    let expected = count * u64::from(subscribers);
    let sockets = subscribe(target, subscribers, Use::Traffic, hashtag).await?;
    let deliveries = Deliveries::new();
    let start = Instant::now();
    let rate = Cell::new(0.0);
    let publishing = async {
        let (_, start, end) =
            publish::publish(target, "fanout", 1, in_flight, &mut events, progress).await?;
        rate.set(count as f64 / end.duration_since(start).as_secs_f64());
        Ok(())
    };
    watch(sockets, &deliveries, count, expected, publishing).await?;
    let delivered = deliveries.count.get();
    let seconds = deliveries.last.get().unwrap_or(start).duration_since(start).as_secs_f64();
    Ok(UnpacedReport {
        events: count,
        delivered,
        expected,
        share_delivered: delivered as f64 / expected as f64,
        deliveries_per_second: if seconds > 0.0 {
            (delivered as f64 / seconds).round()
        } else {
            0.0
        },
        events_per_second: rate.get().round(),
        lost_subscribers: deliveries.lost.get(),
        server: None,
    })
}

/// Opens the subscribers' connections and waits for EOSE on each.
async fn subscribe(
    target: &Target,
    subscribers: u32,
    purpose: Use,
    hashtag: &str,
) -> Result<Vec<Socket>, BenchError> {
    let req = shapes::req("live", &json!({ "kinds": [1], "#t": [hashtag] }));
    let mut sockets = Vec::with_capacity(subscribers as usize);
    for _ in 0..subscribers {
        sockets.push(target.open("fanout", purpose, None).await?);
    }
    let asking = sockets.into_iter().map(|mut socket| {
        let req = req.clone();
        async move {
            socket.ask(req).await?;
            Ok::<_, BenchError>(socket)
        }
    });
    try_join_all(asking).await
}

/// Publishes while the subscribers read. Then waits until all events are delivered or nothing arrives any
/// more.
async fn watch(
    sockets: Vec<Socket>,
    deliveries: &Deliveries,
    events: u64,
    expected: u64,
    publishing: impl Future<Output = Result<(), BenchError>>,
) -> Result<(), BenchError> {
    let reading = sockets.into_iter().map(|socket| read(socket.listen(), deliveries, events));
    let reading: FuturesUnordered<_> = reading.collect();
    let publishing = async {
        publishing.await?;
        let mut before = (0, Instant::now());
        while deliveries.count.get() < expected && before.1.elapsed() < DELIVERY_TIMEOUT {
            if before.0 != deliveries.count.get() {
                before = (deliveries.count.get(), Instant::now());
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    };
    let reading = async {
        reading.collect::<()>().await;
        // `publishing` decides when the measurement ends.
        pending::<()>().await;
    };
    tokio::select! {
        done = publishing => done,
        () = reading => Ok(()),
    }
}

/// Reads as one subscriber until it has all events or the connection is closed.
async fn read(mut listener: Listener, deliveries: &Deliveries, events: u64) {
    let mut got = 0;
    while got < events {
        let texts = poll_fn(|cx| {
            let mut buffer = deliveries.buffer.borrow_mut();
            listener.poll_texts(cx, &mut buffer, |text| got += deliveries.take(text))
        });
        if texts.await.is_err() {
            deliveries.lost.set(deliveries.lost.get() + 1);
            return;
        }
    }
}

/// Fails if the relay has rejected an event.
fn refused(publisher: &mut Socket, target: &Target) -> Result<(), BenchError> {
    while let Some(text) = publisher.ready()? {
        if let Frame::Ok { accepted: false, message, .. } = scan::frame(&text) {
            return Err(publish::refused(target, message));
        }
    }
    Ok(())
}
