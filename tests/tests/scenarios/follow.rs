//! Tests streams that follow public keys (outbox model): authors write to different relays, lists change or
//! contain invalid URLs, and relays fail and return.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, ReferenceRelay, events};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::GATEWAY;

/// Timeout for finding lists, planning, connecting and fetching events, on a busy machine.
const SOON: Duration = Duration::from_secs(60);
/// Timeout for replacing an unreachable relay, and for reconnecting to it with growing delays.
const LATER: Duration = Duration::from_secs(120);

/// A user with keys and lists.
struct Person {
    keys: Keys,
}

impl Person {
    fn new() -> Self {
        Self { keys: Keys::generate() }
    }

    fn key(&self) -> String {
        self.keys.public_key().to_hex()
    }

    fn follows(&self, whom: &[&Person], at: u64) -> Event {
        let keys: Vec<String> = whom.iter().map(|person| person.key()).collect();
        let tags: Vec<[&str; 2]> = keys.iter().map(|key| ["p", key]).collect();
        let tags: Vec<&[&str]> = tags.iter().map(|tag| &tag[..]).collect();
        events::event(&self.keys, 3, "", &tags, at)
    }

    /// Creates a relay list with these write relays, and one more for reading only.
    fn writes_to(&self, urls: &[&str], at: u64) -> Event {
        let mut tags: Vec<Vec<&str>> = urls.iter().map(|url| vec!["r", url]).collect();
        tags.push(vec!["r", "wss://inbox.example.org", "read"]);
        let tags: Vec<&[&str]> = tags.iter().map(Vec::as_slice).collect();
        events::event(&self.keys, 10_002, "", &tags, at)
    }

    fn note(&self, text: &str) -> Event {
        events::note(&self.keys, text)
    }
}

/// A gateway with a stream `timeline` into the topic `home` that follows one key.
fn following(me: &Person, discover: &ReferenceRelay, more: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "follower").topics(&["home"]).table(&format!(
        "[[upstream]]\nname = \"timeline\"\nfollow = [\"{}\"]\ntopics = [\"home\"]\n\
         filter = {{ kinds = [1] }}\ndiscover = [{:?}]\n{more}",
        me.key(),
        discover.url(),
    ))
}

const PRIVATE: &str = "allow_private_relays = true";

async fn follow(gateway: &Gateway) -> Value {
    let shown = gateway.command(&["upstream", "show", "timeline", "--json"]).await;
    shown.assert_success();
    shown.json()["follow"].clone()
}

/// Waits until the stream's status satisfies `wanted`.
async fn until(gateway: &Gateway, what: &str, within: Duration, wanted: impl Fn(&Value) -> bool) {
    let mut last = Value::Null;
    let end = tokio::time::Instant::now() + within;
    loop {
        let now = follow(gateway).await;
        if wanted(&now) {
            return;
        }
        if tokio::time::Instant::now() > end {
            panic!("{what}: not within {within:?}; it is {last:#}");
        }
        last = now;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Role, own authors and substituted authors of a connected relay.
fn relay(follow: &Value, relay: &ReferenceRelay) -> Option<(String, u64, u64)> {
    let relays = follow["relays"].as_array()?;
    let found = relays.iter().find(|open| open["url"] == relay.url())?;
    let figure = |name: &str| found[name].as_u64().unwrap();
    Some((found["role"].as_str()?.to_owned(), figure("authors"), figure("stand_ins")))
}

fn is_home_of(follow: &Value, at: &ReferenceRelay, authors: u64) -> bool {
    relay(follow, at).is_some_and(|(role, homes, _)| role == "home" && homes == authors)
}

fn exception<'a>(follow: &'a Value, why: &str) -> Option<&'a Value> {
    follow["exceptions"].as_array()?.iter().find(|exception| exception["why"] == why)
}

/// Waits until exactly these notes are in the topic.
async fn timeline(gateway: &Gateway, notes: &[&Event]) {
    let mut client = RawClient::connect(&gateway.topic_url("home")).await;
    let wanted = events::ids(notes.iter().copied());
    let filter = json!({"kinds": [1]});
    let mut last = Vec::new();
    let end = tokio::time::Instant::now() + LATER;
    while tokio::time::Instant::now() < end {
        last = client.stored_ids(std::slice::from_ref(&filter)).await;
        last.sort();
        let mut wanted = wanted.clone();
        wanted.sort();
        if last == wanted {
            return;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let shown = gateway.command(&["upstream", "show", "timeline"]).await;
    panic!("the timeline has {last:?} instead of {wanted:?}; {shown:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeline_is_read_from_the_relays_of_its_authors() {
    let [me, ann, bob, cat, stranger] = [(); 5].map(|()| Person::new());
    let then = events::now() - 1_000;
    let lists = ReferenceRelay::start(&[]).await;
    let mut relays = Vec::new();
    for _ in 0..4 {
        relays.push(ReferenceRelay::start(&[stranger.note("not followed")]).await);
    }
    let [big, small, rare, unused] = &relays[..] else { unreachable!() };
    let notes = [me.note("mine"), ann.note("a"), bob.note("b"), cat.note("c")];
    // Everybody but Cat writes to the big relay; Cat writes only to a rare one.
    for event in [
        me.follows(&[&ann, &bob, &cat], then),
        me.writes_to(&[&big.url()], then),
        ann.writes_to(&[&small.url(), &big.url()], then),
        bob.writes_to(&[&big.url(), &unused.url()], then),
        cat.writes_to(&[&rare.url()], then),
    ] {
        lists.load(&event).await;
    }
    big.load(&notes[0]).await;
    big.load(&notes[1]).await;
    big.load(&notes[2]).await;
    rare.load(&notes[3]).await;
    let more = format!("{PRIVATE}\nmax_relays = 3\nrelays_per_author = 1");
    let gateway = following(&me, &lists, &more).start().await;

    timeline(&gateway, &notes.iter().collect::<Vec<_>>()).await;
    until(&gateway, "the fewest relays", SOON, |follow| {
        is_home_of(follow, big, 3)
            && is_home_of(follow, rare, 1)
            && relay(follow, small).is_none()
            && relay(follow, unused).is_none()
            && follow["authors"] == 4
            && follow["at_home"] == 4
            && follow["with_list"] == 4
    })
    .await;
    // The lists are stored in the topic, too, for the user's other machines.
    let mut client = RawClient::connect(&gateway.topic_url("home")).await;
    assert_eq!(client.stored_ids(&[json!({"kinds": [3, 10_002]})]).await.len(), 5);

    // Live events.
    let live = [cat.note("c, live"), ann.note("a, live")];
    RawClient::connect(&rare.url()).await.publish_accepted(&live[0]).await;
    RawClient::connect(&big.url()).await.publish_accepted(&live[1]).await;
    timeline(&gateway, &notes.iter().chain(&live).collect::<Vec<_>>()).await;
    let shown = gateway.command(&["upstream", "show", "timeline"]).await;
    shown.assert_success();
    assert!(shown.stdout.contains("4 authors, 4 with a relay list"), "{}", shown.stdout);
}

/// With `max_relays = 1` the relay with more authors stays open, and the other one is only visited. The
/// user's other machine gets everything through the topic.
#[tokio::test(flavor = "multi_thread")]
async fn relays_with_too_few_authors_are_replaced_by_the_fallback() {
    let [me, ann, bob, cat] = [(); 4].map(|()| Person::new());
    let then = events::now() - 1_000;
    let lists = ReferenceRelay::start(&[]).await;
    let notes =
        [me.note("mine"), ann.note("a"), bob.note("b"), cat.note("c"), cat.note("at the visit")];
    let big = ReferenceRelay::start(&notes[..3]).await;
    let fallback = ReferenceRelay::start(&notes[3..4]).await;
    let rare = ReferenceRelay::start(&notes[4..]).await;
    for event in [
        me.follows(&[&ann, &bob, &cat], then),
        me.writes_to(&[&big.url()], then),
        ann.writes_to(&[&big.url()], then),
        bob.writes_to(&[&big.url()], then),
        cat.writes_to(&[&rare.url()], then),
    ] {
        lists.load(&event).await;
    }
    let more = format!("{PRIVATE}\nmax_relays = 1\nfallback = [{:?}]", fallback.url());
    let gateway = following(&me, &lists, &more).start().await;
    let peers = format!("[{:?}]", gateway.as_peer().await);
    let other = GatewayBuilder::new(GATEWAY, "other machine")
        .topics(&["home"])
        .set("discovery", "peers", &peers)
        .start()
        .await;
    until(&gateway, "one relay, and what was done instead", SOON, |follow| {
        let few = exception(follow, "relays with too few authors");
        is_home_of(follow, &big, 3)
            && relay(follow, &rare).is_none()
            && relay(follow, &fallback) == Some(("fallback".to_owned(), 0, 1))
            && few.is_some_and(|few| {
                few["keys"] == json!([cat.key()])
                    && few["instead"] == json!({fallback.url(): 1})
                    && few["nothing_instead"] == 0
            })
            && follow["not_opened"][0]["url"] == rare.url()
            && follow["not_opened"][0]["authors"] == 1
            && follow["not_opened"][0]["without_home"] == 1
            && follow["not_opened_in_all"] == 1
    })
    .await;
    for gateway in [&gateway, &other] {
        timeline(gateway, &notes.iter().collect::<Vec<_>>()).await;
    }
    let mut client = RawClient::connect(&other.topic_url("home")).await;
    assert_eq!(client.stored_ids(&[json!({"kinds": [3, 10_002]})]).await.len(), 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_lists_change_the_relay_plan() {
    let [me, ann, bob, cat] = [(); 4].map(|()| Person::new());
    let then = events::now() - 1_000;
    let lists = ReferenceRelay::start(&[]).await;
    let (one, two) = (ReferenceRelay::start(&[]).await, ReferenceRelay::start(&[]).await);
    for event in [
        me.follows(&[&ann, &bob], then),
        me.writes_to(&[&one.url()], then),
        ann.writes_to(&[&one.url()], then),
        bob.writes_to(&[&one.url()], then),
        cat.writes_to(&[&two.url()], then),
    ] {
        lists.load(&event).await;
    }
    let notes = [ann.note("at one"), bob.note("at one"), bob.note("at two"), cat.note("at two")];
    one.load(&notes[0]).await;
    one.load(&notes[1]).await;
    two.load(&notes[2]).await;
    two.load(&notes[3]).await;
    let gateway = following(&me, &lists, PRIVATE).start().await;
    timeline(&gateway, &[&notes[0], &notes[1]]).await;
    until(&gateway, "one relay", SOON, |follow| is_home_of(follow, &one, 3)).await;

    // Bob moves to another relay, and publishes his new list.
    let moved = bob.writes_to(&[&two.url()], then + 10);
    RawClient::connect(&lists.url()).await.publish_accepted(&moved).await;
    timeline(&gateway, &[&notes[0], &notes[1], &notes[2]]).await;
    until(&gateway, "Bob has moved", SOON, |follow| {
        is_home_of(follow, &one, 2) && is_home_of(follow, &two, 1)
    })
    .await;

    // The user follows Cat as well, and publishes the list at the gateway.
    let mut client = RawClient::connect_as(&gateway.url(), &[&me.keys]).await;
    client.publish_accepted(&me.follows(&[&ann, &bob, &cat], then + 20)).await;
    timeline(&gateway, &notes.iter().collect::<Vec<_>>()).await;

    // The user no longer follows Ann.
    client.publish_accepted(&me.follows(&[&bob, &cat], then + 30)).await;
    until(&gateway, "Ann is gone", SOON, |follow| {
        follow["authors"] == 3 && is_home_of(follow, &one, 1) && is_home_of(follow, &two, 2)
    })
    .await;
    let unseen = ann.note("to those who still follow");
    RawClient::connect(&one.url()).await.publish_accepted(&unseen).await;
    let mine = me.note("mine");
    RawClient::connect(&one.url()).await.publish_accepted(&mine).await;
    timeline(&gateway, &notes.iter().chain([&mine]).collect::<Vec<_>>()).await;

    // After a restart the plan is the same, and missed events are fetched.
    let mut gateway = gateway;
    gateway.interrupt().await;
    let during_outage = cat.note("while it was away");
    RawClient::connect(&two.url()).await.publish_accepted(&during_outage).await;
    let gateway = gateway.restart().await;
    timeline(&gateway, &notes.iter().chain([&mine, &during_outage]).collect::<Vec<_>>()).await;
    until(&gateway, "everybody is where they were", SOON, |follow| {
        is_home_of(follow, &one, 1) && is_home_of(follow, &two, 2)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_lists_cannot_lead_to_private_addresses() {
    let [me, ann, bob] = [(); 3].map(|()| Person::new());
    let then = events::now() - 1_000;
    let lists = ReferenceRelay::start(&[]).await;
    // A local service that a relay list must not make the gateway connect to.
    let service = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = service.local_addr().unwrap().port();
    let fallback = ReferenceRelay::start(&[bob.note("bob's"), ann.note("ann's")]).await;
    let local = [
        format!("ws://127.0.0.1:{port}"),
        format!("ws://localhost:{port}"),
        format!("ws://[::ffff:127.0.0.1]:{port}"),
        format!("ws://2130706433:{port}"),
    ];
    let long = format!("wss://relay.example.org/{}", "a".repeat(5_000));
    let mut rubbish: Vec<&str> = local.iter().map(String::as_str).collect();
    rubbish.extend([
        "",
        "hello",
        "https://relay.example.org",
        "wss://me:pass@relay.example.org",
        "ws://192.168.1.1",
        "ws://abc.onion",
        "wss://relay.example.org:22",
        "ws://box.local",
        &long,
    ]);
    for event in [me.follows(&[&ann, &bob], then), ann.writes_to(&rubbish, then)] {
        lists.load(&event).await;
    }
    let notes = [ann.note("found at the fallback")];
    fallback.load(&notes[0]).await;
    let more = format!("fallback = [{:?}]", fallback.url());
    let gateway = following(&me, &lists, &more).start().await;
    until(&gateway, "what was done instead", SOON, |follow| {
        let nothing = exception(follow, "no usable relay on the list");
        let none = exception(follow, "no relay list");
        nothing.is_some_and(|nothing| {
            nothing["keys"] == json!([ann.key()])
                && nothing["instead"] == json!({fallback.url(): 1})
        }) && none.is_some_and(|none| {
            none["authors"] == 2 && none["instead"] == json!({fallback.url(): 2})
        }) && follow["refused_urls"]
            == json!({
                "private address": 6, "no relay URL": 3, "with credentials": 1, "hidden service": 1,
                "port of another service": 1, "too long": 1,
            })
    })
    .await;
    let connected = tokio::time::timeout(Duration::from_secs(3), service.accept()).await;
    assert!(connected.is_err(), "a relay list made the gateway connect to a local service");
}
