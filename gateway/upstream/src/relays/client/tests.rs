//! Connections to scripted relays in this process.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures_util::{SinkExt, StreamExt};
use nostr_gateway_protocol::{EventId, test_events::Author};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tokio_tungstenite::{accept_async, tungstenite::Message};
use url::Url;

use super::*;

/// Longer than anything here takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A relay that answers each message as its script says.
pub(crate) struct Scripted {
    pub url: Url,
    /// Messages that it received.
    pub heard: mpsc::Receiver<Value>,
    /// Number of websockets that were opened, and that have ended.
    pub opened: Arc<AtomicUsize>,
    pub ended: Arc<AtomicUsize>,
    tasks: Tasks,
}

impl Scripted {
    /// `http` is the complete answer to requests that are not websocket upgrades.
    pub async fn start(
        http: impl Into<String>,
        script: impl Fn(&Value) -> Vec<Value> + Send + Sync + 'static,
    ) -> Self {
        let (http, script) = (Arc::new(http.into()), Arc::new(script));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("ws://{}", listener.local_addr().unwrap()).parse().unwrap();
        let (tell, heard) = mpsc::channel(100_000);
        let (tasks, opened, ended) = (Tasks::new(), Arc::default(), Arc::default());
        let counters: [Arc<AtomicUsize>; 2] = [Arc::clone(&opened), Arc::clone(&ended)];
        let accepting = tasks.clone();
        tasks.spawn("scripted relay", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (http, script, tell) = (http.clone(), script.clone(), tell.clone());
                let [opened, ended] = counters.clone();
                accepting.spawn("scripted connection", async move {
                    if is_websocket(&stream).await {
                        opened.fetch_add(1, Ordering::Relaxed);
                        serve(stream, &*script, tell).await;
                        ended.fetch_add(1, Ordering::Relaxed);
                    } else {
                        answer(stream, &http).await;
                    }
                });
            }
        });
        Self { url, heard, opened, ended, tasks }
    }

    /// With this NIP-11 document.
    pub async fn with_document(
        document: &Value,
        script: impl Fn(&Value) -> Vec<Value> + Send + Sync + 'static,
    ) -> Self {
        Self::start(http_ok(&document.to_string()), script).await
    }

    /// The next message with this verb.
    pub async fn hears(&mut self, verb: &str) -> Value {
        let hearing = async {
            loop {
                let message = self.heard.recv().await.expect("it runs");
                if message[0] == verb {
                    return message;
                }
            }
        };
        timeout(TIMEOUT, hearing).await.unwrap_or_else(|_| panic!("no {verb}"))
    }

    async fn client(&self) -> RelayClient {
        self.link_with(options()).await
    }

    async fn link_with(&self, options: RelayClientOptions) -> RelayClient {
        open(&self.url, &options, &self.tasks).await.unwrap()
    }
}

async fn open(
    url: &Url,
    options: &RelayClientOptions,
    tasks: &Tasks,
) -> Result<RelayClient, RelayClientError> {
    let dialed = Dialed::to(url, options).await?;
    let limits = read_document(url, options).await;
    let notices = |text: &str| match text {
        "rate limited" => NoticeKind::RateLimit,
        _ => NoticeKind::Unclear,
    };
    Ok(RelayClient::start(dialed, options, limits, Arc::new(notices), tasks))
}

pub(crate) fn http_ok(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn no_document() -> String {
    "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_owned()
}

async fn is_websocket(stream: &TcpStream) -> bool {
    let mut head = [0; 2_048];
    loop {
        let count = stream.peek(&mut head).await.unwrap_or(0);
        let text = String::from_utf8_lossy(&head[..count]).to_ascii_lowercase();
        if count == 0 || text.contains("\r\n\r\n") {
            return text.contains("upgrade: websocket");
        }
        sleep(Duration::from_millis(5)).await;
    }
}

async fn answer(mut stream: TcpStream, http: &str) {
    let mut request = [0; 4_096];
    let _ = stream.read(&mut request).await;
    let _ = stream.write_all(http.as_bytes()).await;
    let _ = stream.shutdown().await;
}

async fn serve(
    stream: TcpStream,
    script: &(dyn Fn(&Value) -> Vec<Value> + Send + Sync),
    tell: mpsc::Sender<Value>,
) {
    let Ok(mut socket) = accept_async(stream).await else { return };
    for answer in script(&json!(["CONNECTED"])) {
        let _ = socket.send(Message::text(answer.to_string())).await;
    }
    while let Some(Ok(message)) = socket.next().await {
        let Message::Text(text) = message else { continue };
        let message: Value = serde_json::from_str(&text).unwrap();
        let _ = tell.send(message.clone()).await;
        for answer in script(&message) {
            // A number is a pause, in milliseconds; null ends the connection.
            if let Some(pause) = answer.as_u64() {
                sleep(Duration::from_millis(pause)).await;
                continue;
            }
            if answer.is_null() || socket.send(Message::text(answer.to_string())).await.is_err() {
                return;
            }
        }
    }
}

fn options() -> RelayClientOptions {
    let mut options = RelayClientOptions::new(64 * 1_024);
    options.timeouts.answer = TIMEOUT;
    options
}

/// For relays that are silent on purpose.
fn impatient(answer: Duration) -> RelayClientOptions {
    let mut options = options();
    options.timeouts.answer = answer;
    options
}

fn event(n: u64, kind: u16) -> Event {
    Author::new(1).sign(1_000 + n, kind, &[], &format!("event {n}"))
}

fn value(event: &Event) -> Value {
    serde_json::from_str(event.json()).unwrap()
}

fn notes() -> Filter {
    Filter::parse(r#"{"kinds":[1],"limit":900}"#).unwrap()
}

async fn next(request: &mut Request) -> Item {
    timeout(TIMEOUT, poll_fn(|cx| request.poll_next(cx)))
        .await
        .expect("in time")
        .expect("the link lives")
}

async fn closed(client: &RelayClient) -> RelayClientError {
    timeout(TIMEOUT, client.closed()).await.expect("it ends")
}

#[tokio::test]
async fn a_request_returns_matching_events_and_is_closed_when_dropped() {
    let (good, other) = (event(1, 1), event(2, 7));
    let answers = (value(&good), value(&other));
    let mut relay = Scripted::start(no_document(), move |message| match &message[0] {
        verb if verb == "REQ" => vec![
            json!(["EVENT", "somebody", answers.0]),
            json!(["EVENT", message[1], answers.1]),
            json!(["EVENT", message[1], answers.0]),
            json!(["EVENT", message[1], {"id": 1}]),
            json!(["EOSE", message[1], ["finish"]]),
        ],
        _ => Vec::new(),
    })
    .await;
    let client = relay.client().await;
    let mut request = client.request(&[notes()]).await.unwrap();
    assert_eq!(relay.hears("REQ").await[2], json!({"kinds": [1], "limit": 900}));
    assert!(matches!(next(&mut request).await, Item::Event(event) if event == good));
    assert!(matches!(next(&mut request).await, Item::Eose { complete: true, .. }));
    let RelayClientStats { mismatched, unasked, malformed, .. } = client.stats();
    assert_eq!((mismatched, unasked, malformed, request.mismatched()), (1, 1, 1, 1));
    drop(request);
    relay.hears("CLOSE").await;
    drop(client);
}

/// More than are written, read or answered at once.
#[tokio::test]
async fn no_message_is_lost_when_many_are_combined() {
    let answers = |message: &Value| match message[0].as_str() {
        Some("EVENT") => vec![json!(["OK", message[1]["id"], true, ""])],
        _ => Vec::new(),
    };
    let mut relay = Scripted::start(no_document(), answers).await;
    let client = relay.client().await;
    let events: Vec<_> = (0..500).map(|n| Arc::new(event(n, 1))).collect();
    let publishing = events.iter().map(|event| client.publish(event));
    let acks = timeout(TIMEOUT, futures_util::future::join_all(publishing)).await.unwrap();
    assert!(acks.iter().all(|ack| ack.as_ref().is_ok_and(|ack| ack.accepted)), "{acks:?}");
    let mut heard = 0;
    while let Ok(message) = relay.heard.try_recv() {
        heard += usize::from(message[0] == "EVENT");
    }
    assert_eq!(heard, events.len(), "each once");
}

#[tokio::test]
async fn refused_messages_are_sent_again_after_authentication() {
    let keys = Keys::generate();
    let known = Arc::new(AtomicUsize::new(0));
    let pubkey = keys.public_key().to_hex();
    let mut relay = Scripted::start(no_document(), move |message| {
        let refused = known.load(Ordering::Relaxed) == 0;
        match message[0].as_str().unwrap() {
            "CONNECTED" => vec![json!(["AUTH", "a challenge"])],
            "AUTH" => {
                let event = &message[1];
                assert_eq!((&event["kind"], &event["pubkey"]), (&json!(22242), &json!(pubkey)));
                assert!(
                    event["tags"]
                        .as_array()
                        .unwrap()
                        .contains(&json!(["challenge", "a challenge"]))
                );
                known.store(1, Ordering::Relaxed);
                vec![json!(["OK", event["id"], true, ""])]
            }
            "REQ" if refused => vec![json!(["CLOSED", message[1], "auth-required: who are you"])],
            "REQ" => vec![json!(["EOSE", message[1]])],
            "EVENT" if refused => {
                vec![json!(["OK", message[1]["id"], false, "auth-required: who are you"])]
            }
            "EVENT" => vec![json!(["OK", message[1]["id"], true, ""])],
            _ => Vec::new(),
        }
    })
    .await;
    let with_key = RelayClientOptions { auth: Some(Arc::new(keys)), ..options() };
    let client = relay.link_with(with_key).await;
    let mut request = client.request(&[notes()]).await.unwrap();
    let event = Arc::new(event(1, 1));
    let ack = client.publish(&event).await.unwrap();
    assert_eq!(ack, Ack { accepted: true, message: String::new() });
    assert!(matches!(next(&mut request).await, Item::Eose { .. }));
    relay.hears("AUTH").await;
}

#[tokio::test]
async fn refusals_without_a_key_or_a_challenge_are_explained() {
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "REQ" => vec![json!(["CLOSED", message[1], "auth-required: who are you"])],
        "EVENT" => vec![json!(["OK", message[1]["id"], false, "auth-required: who are you"])],
        _ => Vec::new(),
    };
    let relay = Scripted::start(no_document(), script).await;
    for (auth, why) in [(None, "`auth`"), (Some(Arc::new(Keys::generate())), "no challenge")] {
        let client =
            relay.link_with(RelayClientOptions { auth, ..impatient(Duration::from_secs(2)) }).await;
        let mut request = client.request(&[notes()]).await.unwrap();
        match next(&mut request).await {
            Item::Closed(reason) => {
                assert!(reason.starts_with("auth-required: who are you ("), "{reason}");
                assert!(reason.contains(why), "{reason}");
            }
            other => panic!("{other:?}"),
        }
        // The sender gives up no sooner than the link does.
        match client.publish(&Arc::new(event(1, 1))).await {
            Ok(ack) => assert!(!ack.accepted && ack.message.contains(why), "{ack:?}"),
            Err(error) => assert!(matches!(error, RelayClientError::Unanswered(_)), "{error}"),
        }
    }
}

#[tokio::test]
async fn a_notice_counts_as_the_answer_when_no_other_comes() {
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "REQ" | "NEG-OPEN" => vec![json!(["NOTICE", "error: \u{1b}[31mwhat?"])],
        _ => Vec::new(),
    };
    let mut relay = Scripted::start(no_document(), script).await;
    let mut options = options();
    // Longer than it takes until a notice counts as the answer.
    options.timeouts.answer = Duration::from_secs(60);
    let client = relay.link_with(options).await;
    let mut request = client.request(&[notes()]).await.unwrap();
    let mut session = client.negentropy(&notes()).await.unwrap();
    let error = session.exchange(b"a").await.unwrap_err();
    assert!(matches!(&error, NegError::Notice(text) if text == "error: [31mwhat?"), "{error}");
    let item = next(&mut request).await;
    assert!(matches!(&item, Item::Notice(text) if text == "error: [31mwhat?"), "{item:?}");
    assert_eq!(client.last_notice().as_deref(), Some("error: [31mwhat?"));
    relay.hears("NEG-OPEN").await;
}

#[tokio::test]
async fn a_reconciliation_exchanges_messages_and_can_be_refused() {
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "NEG-OPEN" => vec![
            json!(["NEG-MSG", message[1], "01"]),
            // A second answer, which was not requested.
            json!(["NEG-MSG", message[1], "02"]),
        ],
        "NEG-MSG" => vec![json!(["NEG-ERR", message[1], "closed: you took too long"])],
        _ => Vec::new(),
    };
    let mut relay = Scripted::start(no_document(), script).await;
    let client = relay.client().await;
    let mut session = client.negentropy(&notes()).await.unwrap();
    assert_eq!(session.exchange(&[0x61, 0xff]).await.unwrap(), [1]);
    let opened = relay.hears("NEG-OPEN").await;
    assert_eq!((&opened[2]["kinds"], &opened[3]), (&json!([1]), &json!("61ff")));
    let error = loop {
        match session.exchange(&[3]).await {
            Ok(message) => assert_eq!(message, [2], "the relay sent two at once"),
            Err(error) => break error,
        }
    };
    assert_eq!(error, NegError::Refused("closed: you took too long".to_owned()));
}

/// There is no room for the NEG-ERR behind the unread answer.
#[tokio::test]
async fn a_reconciliation_can_end_before_its_answers_are_read() {
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "NEG-OPEN" => vec![
            json!(["NEG-MSG", message[1], "01"]),
            json!(["NEG-MSG", message[1], "02"]),
            json!(["NEG-ERR", message[1], "closed: enough"]),
        ],
        _ => Vec::new(),
    };
    let relay = Scripted::start(no_document(), script).await;
    let client = relay.client().await;
    let mut session = client.negentropy(&notes()).await.unwrap();
    assert_eq!(session.exchange(&[1]).await.unwrap(), [1]);
    sleep(Duration::from_millis(300)).await;
    let error = loop {
        let exchange = timeout(TIMEOUT, session.exchange(&[2])).await;
        match exchange.expect("it does not wait for the end of the connection") {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    assert!(matches!(error, NegError::Refused(_)), "{error}");
    assert!(!client.is_closed());
}

#[tokio::test]
async fn an_event_without_an_answer_is_sent_again_when_it_is_published_again() {
    let asked = AtomicUsize::new(0);
    let relay = Scripted::start(no_document(), move |message| {
        if message[0] == "EVENT" && asked.fetch_add(1, Ordering::Relaxed) > 0 {
            vec![json!(["OK", message[1]["id"], true, ""])]
        } else {
            Vec::new()
        }
    })
    .await;
    let mut options = options();
    options.timeouts.answer = Duration::from_millis(500);
    let client = relay.link_with(options).await;
    let event = Arc::new(event(1, 1));
    let error = client.publish(&event).await.unwrap_err();
    assert!(matches!(error, RelayClientError::Unanswered(_)), "{error}");
    assert!(client.publish(&event).await.unwrap().accepted);
}

#[tokio::test]
async fn repeated_refusals_before_authentication_lead_to_one_retry() {
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "REQ" => {
            let mut answers = vec![json!(["CLOSED", message[1], "auth-required: you?"]); 50];
            answers.push(json!(["AUTH", "a challenge"]));
            answers
        }
        "AUTH" => vec![json!(["OK", message[1]["id"], true, ""])],
        "EVENT" => vec![json!(["OK", message[1]["id"], true, ""])],
        _ => Vec::new(),
    };
    let mut relay = Scripted::start(no_document(), script).await;
    let auth = Some(Arc::new(Keys::generate()));
    let client = relay.link_with(RelayClientOptions { auth, ..options() }).await;
    let mut request = client.request(&[notes()]).await.unwrap();
    assert!(matches!(next(&mut request).await, Item::Closed(_)));
    assert!(client.stats().unasked >= 49);
    // Answered after everything that was sent before.
    assert!(client.publish(&Arc::new(event(1, 1))).await.unwrap().accepted);
    let mut heard = Vec::new();
    while let Ok(message) = relay.heard.try_recv() {
        heard.push(message[0].clone());
    }
    assert_eq!(heard.iter().filter(|verb| *verb == "REQ").count(), 2, "{heard:?}");
}

#[tokio::test]
async fn waiting_for_a_silent_relay_times_out() {
    let mut relay = Scripted::start(no_document(), |_| Vec::new()).await;
    let mut options = options();
    options.timeouts.answer = Duration::from_millis(300);
    let client = relay.link_with(options).await;
    let error = client.publish(&Arc::new(event(1, 1))).await.unwrap_err();
    assert!(matches!(error, RelayClientError::Unanswered(_)), "{error}");
    let mut session = client.negentropy(&notes()).await.unwrap();
    assert!(matches!(session.exchange(b"a").await, Err(NegError::Silent(_))));
    assert!(!client.is_closed(), "its pings are answered");
    drop(session);
    relay.hears("NEG-CLOSE").await;
    let mut open = Vec::new();
    for _ in 0..NEG_SESSIONS {
        open.push(client.negentropy(&notes()).await.unwrap());
    }
    let busy = client.negentropy(&notes()).await.err().unwrap();
    assert_eq!(busy.to_string(), "4 reconciliations are already open on this connection");
}

#[tokio::test]
async fn a_connection_without_a_sign_of_life_is_ended() {
    // It accepts the upgrade, and then reads nothing more.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url: Url = format!("ws://{}", listener.local_addr().unwrap()).parse().unwrap();
    let tasks = Tasks::new();
    tasks.spawn("a dead relay", async move {
        let (stream, _) = listener.accept().await.unwrap();
        let _held = accept_async(stream).await.unwrap();
        std::future::pending::<()>().await;
    });
    let mut options = options();
    options.timeouts = Timeouts {
        document: Duration::from_millis(100),
        answer: Duration::from_millis(300),
        silence: Duration::from_millis(300),
        ..options.timeouts
    };
    let client = open(&url, &options, &tasks).await.unwrap();
    assert!(matches!(client.0.limits.document, Document::Unusable(_)));
    let why = closed(&client).await;
    assert!(matches!(why, RelayClientError::Slow { what: "sign of life", .. }), "{why}");
}

#[tokio::test]
async fn floods_of_useless_messages_end_the_connection() {
    let junk = value(&event(1, 7));
    for kind in ["unasked", "mismatched", "notices", "ends", "garbage"] {
        let junk = junk.clone();
        let relay = Scripted::start(no_document(), move |message| {
            let junk = match kind {
                "unasked" => json!(["EVENT", "x", junk]),
                "mismatched" => json!(["EVENT", message[1], junk]),
                "notices" => json!(["NOTICE", "hello"]),
                "ends" => json!(["EOSE", message[1]]),
                _ => json!({"what": "is this"}),
            };
            if message[0] == "REQ" { vec![junk; 2_000] } else { Vec::new() }
        })
        .await;
        let client = relay.client().await;
        let _request = client.request(&[notes()]).await.unwrap();
        let why = closed(&client).await;
        assert!(matches!(why, RelayClientError::Misbehaved(_)), "{kind}: {why}");
    }
}

#[tokio::test]
async fn an_oversized_message_ends_the_connection() {
    let relay = Scripted::start(no_document(), |message| {
        let long = json!(["NOTICE", "x".repeat(3 << 20)]);
        if message[0] == "REQ" { vec![long] } else { Vec::new() }
    })
    .await;
    let client = relay.client().await;
    let _request = client.request(&[notes()]).await.unwrap();
    let why = closed(&client).await;
    assert!(matches!(why, RelayClientError::Oversized(_)), "{why}");
}

#[tokio::test]
async fn a_message_beyond_the_raised_limit_is_skipped() {
    let relay = Scripted::start(no_document(), |message| {
        if message[0] != "REQ" {
            return Vec::new();
        }
        vec![json!(["NOTICE", "x".repeat(17 << 20)]), json!(["EOSE", message[1]])]
    })
    .await;
    let mut options = RelayClientOptions::new(1);
    options.allow_long_messages();
    let client = relay.link_with(options).await;
    let mut request = client.request(&[notes()]).await.unwrap();
    assert!(matches!(poll_fn(|cx| request.poll_next(cx)).await, Some(Item::Eose { .. })));
    assert_eq!(client.stats().malformed, 1);
}

/// The relay's answers are queued behind events that we have not read.
#[tokio::test]
async fn timeouts_pause_while_our_reader_is_slow() {
    const EVENTS: usize = ITEMS + 50;
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "REQ" => (0..EVENTS as u64)
            .map(|n| json!(["EVENT", message[1], value(&event(n, 1))]))
            .chain([json!(["EOSE", message[1]])])
            .collect(),
        "EVENT" => vec![json!(["OK", message[1]["id"], true, ""])],
        "NEG-OPEN" => vec![json!(["NEG-MSG", message[1], "61"])],
        _ => Vec::new(),
    };
    let relay = Scripted::start(no_document(), script).await;
    let mut options = options();
    options.timeouts.answer = Duration::from_secs(1);
    let client = relay.link_with(options).await;
    let mut request = client.request(&[notes()]).await.unwrap();
    // The first item shows that the relay has begun.
    assert!(matches!(next(&mut request).await, Item::Event(_)));
    sleep(Duration::from_millis(200)).await;
    let reading = async {
        sleep(Duration::from_millis(2_500)).await;
        for _ in 1..EVENTS {
            assert!(matches!(next(&mut request).await, Item::Event(_)));
        }
        assert!(matches!(next(&mut request).await, Item::Eose { .. }));
    };
    let mut session = client.negentropy(&notes()).await.unwrap();
    let published = Arc::new(event(1, 1));
    let (ack, answer, ()) =
        tokio::join!(client.publish(&published), session.exchange(b"a"), reading);
    assert!(ack.unwrap().accepted);
    assert_eq!(answer.unwrap(), b"a");
    assert!(client.stalled() > Duration::from_secs(1), "{:?}", client.stalled());
}

#[tokio::test]
async fn endless_challenges_end_the_connection() {
    let script = |message: &Value| {
        if message[0] == "REQ" {
            (0..2_000).map(|n| json!(["AUTH", format!("challenge {n}")])).collect()
        } else {
            Vec::new()
        }
    };
    let relay = Scripted::start(no_document(), script).await;
    let client = relay.client().await;
    let _request = client.request(&[notes()]).await.unwrap();
    let why = closed(&client).await;
    assert!(matches!(why, RelayClientError::Misbehaved(_)), "{why}");
}

#[tokio::test]
async fn a_slow_reader_slows_the_relay_down_and_loses_nothing() {
    const COUNT: u64 = 3_000;
    let events: Vec<Value> = (0..COUNT)
        .map(|n| value(&Author::new(1).sign(1_000 + n, 1, &[], &"x".repeat(2_000))))
        .collect();
    let relay = Scripted::start(no_document(), move |message| match &message[0] {
        verb if verb == "REQ" => events
            .iter()
            .map(|event| json!(["EVENT", message[1], event]))
            .chain([json!(["EOSE", message[1]])])
            .collect(),
        verb if verb == "EVENT" => vec![json!(["OK", message[1]["id"], true, ""])],
        _ => Vec::new(),
    })
    .await;
    let client = relay.client().await;
    let mut request = client.request(&[notes()]).await.unwrap();
    sleep(Duration::from_millis(500)).await;
    let ahead = client.stats().good;
    assert!(ahead < 300, "{ahead} events were read ahead");
    for n in 0..COUNT {
        match next(&mut request).await {
            Item::Event(event) => assert_eq!(event.created_at, 1_000 + n),
            other => panic!("{n}: {other:?}"),
        }
    }
    assert!(matches!(next(&mut request).await, Item::Eose { .. }));
    assert!(client.publish(&Arc::new(event(1, 1))).await.unwrap().accepted);
}

#[tokio::test]
async fn the_limits_of_the_relay_are_respected() {
    let limits = json!({"limitation": {
        "max_subscriptions": 1, "max_filters": 2, "max_message_length": 1_024,
    }});
    let mut relay = Scripted::with_document(&limits, |_| Vec::new()).await;
    let mut options = options();
    options.timeouts.answer = Duration::from_secs(1);
    let client = relay.link_with(options).await;
    let many = client.request(&[notes(), notes(), notes()]).await;
    assert!(matches!(many, Err(RelayClientError::TooManyFilters { filters: 3, max: 2 })));
    let ids = Some((0..20).map(|n| EventId([n; 32])).collect());
    let long = client.request(&[Filter { ids, ..Filter::default() }]).await;
    assert!(matches!(long, Err(RelayClientError::TooLong { max: 1_024, .. })));
    let first = client.request(&[notes()]).await.unwrap();
    assert!(matches!(client.request(&[notes()]).await, Err(RelayClientError::Busy { max: 1, .. })));
    drop(first);
    client.request(&[notes()]).await.unwrap();
    relay.hears("REQ").await;
    relay.hears("CLOSE").await;
}

#[tokio::test]
async fn a_close_that_a_rate_limit_may_have_dropped_is_repeated() {
    let script = |message: &Value| match message[0].as_str().unwrap() {
        "REQ" => vec![json!(["EOSE", message[1]])],
        "CLOSE" => vec![json!(["NOTICE", "rate limited"])],
        _ => Vec::new(),
    };
    let mut relay = Scripted::start(no_document(), script).await;
    let client = relay.client().await;
    next(&mut client.request(&[notes()]).await.unwrap()).await;
    let first = relay.hears("CLOSE").await;
    while client.last_notice().is_none() {
        sleep(Duration::from_millis(1)).await;
    }
    let _second = client.request(&[notes()]).await.unwrap();
    assert_eq!(relay.hears("CLOSE").await, first);
}

#[tokio::test]
async fn wrong_documents_are_tolerated() {
    let endless = format!("HTTP/1.1 200 OK\r\n\r\n{}", "x".repeat(1 << 20));
    let wrong = http_ok(r#"{"supported_nips":"77","limitation":{"max_limit":0,"max_filters":-1}}"#);
    for (http, is_read) in [
        (no_document(), false),
        (endless, false),
        (wrong, true),
        ("HTTP/1.1 302 Found\r\nLocation: http://10.0.0.1/\r\n\r\n".to_owned(), false),
        ("garbage\r\n\r\n".to_owned(), false),
        (String::new(), false),
    ] {
        let relay = Scripted::start(http.clone(), |_| Vec::new()).await;
        let limits = read_document(&relay.url, &options()).await;
        let shown: String = http.chars().take(40).collect();
        assert_eq!(limits.document == Document::Read, is_read, "{shown}: {limits:?}");
        assert_eq!((limits.max_limit, limits.max_filters), (None, None));
        assert!(!limits.negentropy);
    }
}

#[tokio::test]
async fn other_http_answers_are_reported() {
    let (busy, moved, nothing) = (
        "HTTP/1.1 429 Too Many Requests\r\nRetry-After: 70\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 301 Moved\r\nLocation: wss://other.example\r\nContent-Length: 0\r\n\r\n",
        "",
    );
    for response in [busy, moved, nothing] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url: Url = format!("ws://{}", listener.local_addr().unwrap()).parse().unwrap();
        let tasks = Tasks::new();
        tasks.spawn("not a relay", async move {
            while let Ok((stream, _)) = listener.accept().await {
                answer(stream, response).await;
            }
        });
        let error = open(&url, &options(), &tasks).await.err().expect("no websocket");
        if response == busy {
            let retry_after = Some(Duration::from_secs(70));
            assert_eq!(error, RelayClientError::Http { status: 429, retry_after, location: None });
        } else if response == moved {
            assert!(error.to_string().contains("wss://other.example"), "{error}");
        } else {
            assert!(matches!(error, RelayClientError::NoWebsocket(_)), "{error}");
        }
    }
    let tasks = Tasks::new();
    let only_global = RelayClientOptions { only_global: true, ..options() };
    let url = "ws://localhost:1".parse().unwrap();
    let error = open(&url, &only_global, &tasks).await.err().unwrap();
    assert!(matches!(error, RelayClientError::PrivateAddress(_)), "{error}");
}

/// Neither the lookup nor the upgrade takes too long, but both together do.
#[tokio::test]
async fn all_steps_of_connecting_share_one_timeout() {
    const STEP: Duration = Duration::from_secs(1);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://localhost:{}", listener.local_addr().unwrap().port()).parse().unwrap();
    let mut options = options();
    options.timeouts.connect = STEP * 3 / 2;
    let all = u32::try_from(options.dns_permits.available_permits()).unwrap();
    let permits = options.dns_permits.clone().acquire_many_owned(all).await.unwrap();
    let tasks = Tasks::new();
    tasks.spawn("a slow lookup", async move {
        sleep(STEP).await;
        drop(permits);
    });
    tasks.spawn("a slow relay", async move {
        let (stream, _) = listener.accept().await.unwrap();
        sleep(STEP).await;
        let _held = accept_async(stream).await;
        std::future::pending::<()>().await;
    });
    let error = open(&url, &options, &tasks).await.err().expect("it takes two steps");
    assert!(matches!(error, RelayClientError::Slow { .. }), "{error}");
}

#[tokio::test]
async fn a_link_ends_with_its_last_handle() {
    let relay = Scripted::start(no_document(), |_| Vec::new()).await;
    let client = relay.client().await;
    let other = client.clone();
    let request = client.request(&[notes()]).await.unwrap();
    drop((client, other));
    sleep(Duration::from_millis(100)).await;
    assert_eq!(relay.ended.load(Ordering::Relaxed), 0, "a request is left");
    drop(request);
    let started_at = Instant::now();
    while relay.ended.load(Ordering::Relaxed) == 0 {
        assert!(started_at.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(relay.opened.load(Ordering::Relaxed), 1);
    let own = Tasks::new();
    let client = open(&relay.url, &options(), &own).await.unwrap();
    client.close();
    assert_eq!(closed(&client).await, RelayClientError::ClosedHere);
    assert!(client.request(&[notes()]).await.is_err());
    assert!(own.stop(TIMEOUT).await);
}
