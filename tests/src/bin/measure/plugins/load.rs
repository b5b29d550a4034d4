//! Clients that publish events and measure the time until each OK.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{SinkExt, Stream, StreamExt};
use nostr_gateway_tests::{events, report::Samples};
use nostr_sdk::Keys;
use tokio::{
    net::TcpStream,
    sync::Semaphore,
    time::{Instant, sleep_until, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Error, Message},
};

pub type Socket = WebSocketStream<TcpStream>;

/// Timeout for answers; a gateway that is silent for longer fails the measurement.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Signed events as EVENT messages, with their ids.
#[derive(Clone)]
pub struct Frames(Arc<Vec<(String, String)>>);

impl Frames {
    /// Signs events on all cores. Without `content`, they have the typical size of notes: 570 bytes of JSON.
    pub fn sign(count: usize, kind: u16, content: Option<&str>) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let share = count.div_ceil(cores).max(1);
        let sign = |first: usize| -> Vec<(String, String)> {
            let keys = Keys::generate();
            let now = events::now();
            (first..count.min(first + share))
                .map(|n| {
                    let long = || format!("{n} {}", "lorem ipsum dolor sit amet ".repeat(8));
                    let text = content.map_or_else(long, str::to_owned);
                    // Different timestamps give events with equal content different ids.
                    let event = events::event(&keys, kind, &text, &[], now - n as u64);
                    (event.id.to_hex(), format!(r#"["EVENT",{}]"#, events::json(&event)))
                })
                .collect()
        };
        let signed = std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..count).step_by(share).map(|first| scope.spawn(move || sign(first))).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        Self(Arc::new(signed))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

pub async fn connect(url: &str) -> Socket {
    let address = url.strip_prefix("ws://").unwrap().split('/').next().unwrap();
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    tokio_tungstenite::client_async(url, stream).await.unwrap().0
}

/// Parses an OK into event id and acceptance.
fn parse_ok(text: &str) -> Option<(&str, bool)> {
    let rest = text.strip_prefix(r#"["OK",""#)?;
    let (id, rest) = rest.split_once('"')?;
    Some((id, rest.starts_with(",true")))
}

/// Publishes every `step`th event from `first` on, as fast as possible with at most `in_flight`
/// unacknowledged ones. All must be accepted.
pub async fn flood(url: String, frames: Frames, first: usize, step: usize, in_flight: usize) {
    let (mut sink, mut stream) = connect(&url).await.split();
    let free = Arc::new(Semaphore::new(in_flight));
    let mine: Vec<usize> = (first..frames.len()).step_by(step).collect();
    let count = mine.len();
    let sending = async {
        for at in mine {
            if free.available_permits() == 0 {
                sink.flush().await.unwrap();
            }
            free.acquire().await.unwrap().forget();
            sink.feed(Message::text(frames.0[at].1.clone())).await.unwrap();
        }
        sink.flush().await.unwrap();
    };
    let reading = async {
        for _ in 0..count {
            let text = next_text(&mut stream).await;
            assert!(parse_ok(&text).is_some_and(|(_, accepted)| accepted), "{text}");
            free.add_permits(1);
        }
    };
    tokio::join!(sending, reading);
}

/// Stops a running task. Clones share the same flag.
#[derive(Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// When an event was sent, and how long its OK took.
#[derive(Clone, Copy)]
pub struct Answered {
    pub at: Instant,
    pub took: Duration,
}

/// Publishes `rate` events per second until stopped or finished. Each OK must have the value `accepted`.
pub async fn steady(
    url: String,
    frames: Frames,
    rate: f64,
    accepted: bool,
    stop: Stop,
) -> Vec<Answered> {
    let mut socket = connect(&url).await;
    let mut in_flight: HashMap<String, Instant> = HashMap::new();
    let mut done = Vec::new();
    let started_at = Instant::now();
    loop {
        let next = done.len() + in_flight.len();
        let is_sending = next < frames.len() && !stop.is_set();
        let due = started_at + Duration::from_secs_f64(next as f64 / rate);
        tokio::select! {
            () = sleep_until(due), if is_sending => {
                let (id, frame) = frames.0[next].clone();
                in_flight.insert(id, Instant::now());
                socket.send(Message::text(frame)).await.unwrap();
            }
            text = next_text(&mut socket), if !in_flight.is_empty() => {
                let (id, is_accepted) = parse_ok(&text).unwrap_or_else(|| panic!("{text}"));
                assert_eq!(is_accepted, accepted, "{text}");
                let at = in_flight.remove(id).expect("an answer to what was sent");
                done.push(Answered { at, took: at.elapsed() });
            }
            else => return done,
        }
    }
}

async fn next_text<S: Stream<Item = Result<Message, Error>> + Unpin>(stream: &mut S) -> String {
    loop {
        let message = timeout(REPLY_TIMEOUT, stream.next()).await.expect("the gateway answers");
        if let Message::Text(text) = message.expect("the gateway stays").unwrap() {
            return text.to_string();
        }
    }
}

/// Publishes one event and waits for the answer. Returns the time it took, and its text.
pub async fn one_by_one(socket: &mut Socket, frame: &str) -> (Duration, String) {
    let started_at = Instant::now();
    socket.send(Message::text(frame)).await.unwrap();
    let text = next_text(socket).await;
    (started_at.elapsed(), text)
}

/// Signs an event and formats it as an EVENT message.
pub fn frame(kind: u16, content: &str) -> String {
    let event = events::event(&Keys::generate(), kind, content, &[], events::now());
    format!(r#"["EVENT",{}]"#, events::json(&event))
}

/// Collects response times in milliseconds.
pub fn times(answers: impl IntoIterator<Item = Answered>) -> Samples {
    Samples::of(answers.into_iter().map(|answer| answer.took.as_secs_f64() * 1e3))
}
