//! Tests read access to private messages (NIP-04, NIP-17, NIP-59) and private topics, for every verb.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events, http, poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Error;

use crate::GATEWAY;

const EVIL: &str = "https://evil.example";
const FRIEND: &str = "https://friend.example";

fn message(kind: u16, from: &Keys, to: &Keys) -> Event {
    let tags: [&[&str]; 2] = [&["p", &to.public_key().to_hex()], &["t", "x"]];
    events::event(from, kind, "secret", &tags, events::now())
}

#[tokio::test(flavor = "multi_thread")]
async fn private_messages_are_visible_to_their_parties_only() {
    messages_are_for_their_parties("messages", async |gateway| {
        RawClient::connect(&gateway.url()).await
    })
    .await;
}

/// Same for web pages: only authentication as a party gives access, not a trusted origin.
#[tokio::test(flavor = "multi_thread")]
async fn private_messages_are_visible_to_pages_of_their_parties_only() {
    for (name, page) in [("evil-page", EVIL), ("trusted-page", FRIEND)] {
        messages_are_for_their_parties(name, async |gateway| {
            RawClient::connect_from_page(&gateway.url(), page).await
        })
        .await;
    }
}

async fn messages_are_for_their_parties(name: &str, connect: impl AsyncFn(&Gateway) -> RawClient) {
    let gateway = GatewayBuilder::new(GATEWAY, name)
        .set("relay", "trusted_origins", &format!("[{FRIEND:?}]"))
        .start()
        .await;
    let (alice, bob, eve) = (Keys::generate(), Keys::generate(), Keys::generate());
    let as_party = async |keys: &Keys| {
        let mut client = connect(&gateway).await;
        client.authenticate(keys, &gateway.url()).await;
        client
    };
    let mut at_alice = as_party(&alice).await;
    let mut at_bob = as_party(&bob).await;
    let mut at_eve = as_party(&eve).await;
    let mut anonymous = connect(&gateway).await;
    for client in [&mut at_alice, &mut at_bob, &mut at_eve, &mut anonymous] {
        assert!(client.req("live", &[json!({})]).await.is_empty());
    }

    // NIP-04: both parties can read a direct message. NIP-59: only the recipient can read a gift wrap; it is
    // signed by a random key.
    let (dm, wrap) = (message(4, &alice, &bob), message(1_059, &alice, &bob));
    anonymous.publish_accepted(&dm).await;
    anonymous.publish_accepted(&wrap).await;
    // NIP-59: kind 21059 is ephemeral.
    let passing = message(21_059, &alice, &bob);
    anonymous.publish_accepted(&passing).await;
    for event in [&dm, &wrap, &passing] {
        let id = json!(event.id.to_hex());
        at_bob.wait_for(|m| m[0] == "EVENT" && m[2]["id"] == id, "bob's own").await;
    }
    assert_eq!(at_alice.live("live").await["id"], dm.id.to_hex());
    for client in [&mut at_alice, &mut at_bob, &mut at_eve, &mut anonymous] {
        client.expect_silence().await;
    }

    // The same holds for every filter and every verb.
    let ids = json!({"ids": [dm.id.to_hex(), wrap.id.to_hex(), passing.id.to_hex()]});
    let questions = [
        json!({}),
        ids,
        json!({"kinds": [4, 1_059, 21_059, 1]}),
        json!({"kinds": [4, 1_059]}),
        json!({"authors": [alice.public_key().to_hex()]}),
        json!({"authors": [alice.public_key().to_hex()], "kinds": [4, 1_059, 1]}),
        json!({"#p": [bob.public_key().to_hex()]}),
        json!({"#t": ["x"], "kinds": [1_059, 4, 1]}),
        json!({"#t": ["x"], "limit": 1, "kinds": [1_059, 4, 1, 7]}),
    ];
    for (n, question) in questions.iter().enumerate() {
        let limited = question.get("limit").is_some();
        for (client, seen) in
            [(&mut at_bob, vec![&dm, &wrap]), (&mut at_alice, vec![&dm]), (&mut at_eve, vec![])]
        {
            let stored = client.stored_ids(std::slice::from_ref(question)).await;
            let expected = if limited { seen.len().min(1) } else { seen.len() };
            assert_eq!(stored.len(), expected, "{n} {question}");
            assert!(stored.iter().all(|id| events::ids(seen.clone()).contains(id)), "{question}");
            assert_eq!(client.count(std::slice::from_ref(question)).await as usize, seen.len());
            let found = client.negentropy(question, &[]).await.unwrap();
            assert_eq!(found.only_there.len(), expected, "{n} {question}");
        }
    }
    for question in &questions {
        let kinds = question["kinds"].as_array();
        let only_guarded = kinds.is_some_and(|kinds| !kinds.contains(&json!(1)));
        let one = std::slice::from_ref(question);
        if only_guarded {
            // NIP-42: queries that need authentication are refused.
            for reason in [
                anonymous.refused_req("q", one).await,
                anonymous.refused_count("q", one).await,
                anonymous.negentropy(question, &[]).await.unwrap_err(),
            ] {
                assert!(reason.starts_with("auth-required: "), "{question}: {reason}");
            }
        } else {
            assert!(anonymous.stored_ids(one).await.is_empty(), "{question}");
            assert_eq!(anonymous.count(one).await, 0, "{question}");
            let found = anonymous.negentropy(question, &[]).await.unwrap();
            assert!(found.only_there.is_empty(), "{question}");
        }
    }
    // Knowing a message's id does not help to detect it.
    let have = anonymous.negentropy(&json!({}), &[dm.clone(), wrap.clone()]).await.unwrap();
    assert_eq!(have.only_here, events::ids([&dm, &wrap]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_filter_returns_only_readable_events() {
    let gateway =
        GatewayBuilder::new(GATEWAY, "mixed").set("relay", "eose_hints", "true").start().await;
    let (alice, bob) = (Keys::generate(), Keys::generate());
    let mut client = RawClient::connect(&gateway.url()).await;
    let (note, dm) = (events::note(&alice, "for all"), message(4, &alice, &bob));
    client.publish_accepted(&note).await;
    client.publish_accepted(&dm).await;
    client.send(&json!(["REQ", "mixed", {"kinds": [4]}, {"kinds": [1, 1059]}])).await;
    // NIP-42: the relay may send a challenge at any time.
    let challenge = client.next().await;
    assert_eq!(challenge[0], "AUTH");
    assert_eq!(client.live("mixed").await["id"], note.id.to_hex());
    // NIP-67: without "finish", because authentication gives access to more events.
    assert_eq!(client.next().await, json!(["EOSE", "mixed"]));
    client.authenticate_with(&bob, &gateway.url(), challenge[1].as_str().unwrap()).await;
    let both = client.stored_ids(&[json!({"kinds": [4]}), json!({"kinds": [1, 1059]})]).await;
    assert_eq!(both.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_recipients_can_delete_gift_wraps() {
    let gateway = GatewayBuilder::new(GATEWAY, "wraps").start().await;
    let (throwaway, bob, eve) = (Keys::generate(), Keys::generate(), Keys::generate());
    let mut at_bob = RawClient::connect_as(&gateway.url(), &[&bob]).await;
    let mut at_eve = RawClient::connect_as(&gateway.url(), &[&eve]).await;
    let (wrap, other) = (message(1_059, &throwaway, &bob), message(1_059, &throwaway, &eve));
    at_bob.publish_accepted(&wrap).await;
    at_bob.publish_accepted(&other).await;
    let delete = |keys: &Keys, event: &Event| {
        let tags: [&[&str]; 2] = [&["e", &event.id.to_hex()], &["k", "1059"]];
        events::event(keys, 5, "", &tags, events::now())
    };
    // NIP-09 "Deletion of Gift Wrap Events by Recipient": nobody else can delete them.
    at_bob.publish_accepted(&delete(&eve, &wrap)).await;
    at_bob.publish_accepted(&delete(&bob, &other)).await;
    let wraps = [json!({"kinds": [1_059]})];
    assert_eq!(at_bob.stored_ids(&wraps).await, [wrap.id.to_hex()]);
    assert_eq!(at_eve.stored_ids(&wraps).await, [other.id.to_hex()]);
    at_bob.publish_accepted(&delete(&bob, &wrap)).await;
    assert!(at_bob.stored_ids(&wraps).await.is_empty());
    at_bob.publish_rejected(&wrap, "blocked").await;

    // Requests can precede the gift wrap, but only those by its recipient count.
    let wrapped = |text: &str, to: &Keys| {
        let tags: [&[&str]; 1] = [&["p", &to.public_key().to_hex()]];
        events::event(&throwaway, 1_059, text, &tags, events::now())
    };
    let (late, kept) = (wrapped("late", &bob), wrapped("kept", &bob));
    at_eve.publish_accepted(&delete(&eve, &late)).await;
    at_eve.publish_accepted(&delete(&eve, &kept)).await;
    at_bob.publish_accepted(&delete(&bob, &late)).await;
    at_bob.publish_rejected(&late, "blocked").await;
    at_bob.publish_accepted(&kept).await;
    assert_eq!(at_bob.stored_ids(&wraps).await, [kept.id.to_hex()]);
    let to_eve = wrapped("to eve", &eve);
    at_bob.publish_accepted(&delete(&bob, &to_eve)).await;
    at_bob.publish_accepted(&to_eve).await;
    assert!(at_eve.stored_ids(&wraps).await.contains(&to_eve.id.to_hex()));
    // Events of other kinds can only be deleted by their author.
    let dm = message(4, &throwaway, &bob);
    at_bob.publish_accepted(&delete(&bob, &dm)).await;
    at_bob.publish_accepted(&dm).await;
}

/// A gateway with a private topic that contains one event.
struct Home {
    gateway: Gateway,
    reader: Keys,
    secret: Event,
    keys: Keys,
}

impl Home {
    async fn start() -> Self {
        Self::with_public_topics(&["town"]).await
    }

    async fn with_public_topics(topics: &[&str]) -> Self {
        let (reader, keys) = (Keys::generate(), Keys::generate());
        let gateway = GatewayBuilder::new(GATEWAY, "home")
            .topics(topics)
            .set("relay", "trusted_origins", &format!("[{FRIEND:?}]"))
            .table(&format!(
                "[[private_topic]]\nname = \"family\"\nreaders = [\"{}\"]",
                reader.public_key().to_hex()
            ))
            .open_access()
            .start()
            .await;
        let secret = events::event(&keys, 1, "at home", &[&["t", "x"]], events::now() - 5);
        let home = Self { gateway, reader, secret, keys };
        let mut local = RawClient::connect(&home.topic()).await;
        local.publish_accepted(&home.secret).await;
        // Otherwise a search would find nothing because of the index.
        poll_until("the secret is in the index", REPLY_TIMEOUT, async || {
            let found = local.stored_ids(&[json!({"search": "home"})]).await;
            (found == [home.secret.id.to_hex()]).then_some(())
        })
        .await;
        home
    }

    fn topic(&self) -> String {
        self.gateway.topic_url("family")
    }

    /// A new event.
    fn another(&self, text: &str) -> Event {
        events::note(&Keys::generate(), text)
    }

    fn questions(&self) -> Vec<Value> {
        vec![
            json!({}),
            json!({"ids": [self.secret.id.to_hex()]}),
            json!({"kinds": [1]}),
            json!({"authors": [self.keys.public_key().to_hex()]}),
            json!({"authors": [self.keys.public_key().to_hex()], "kinds": [1, 7]}),
            json!({"#t": ["x"]}),
            json!({"search": "home"}),
        ]
    }

    /// Checks that this client gets no private event on `/` by any verb, neither stored nor live.
    async fn sees_nothing_on_the_root(&self, client: &mut RawClient) {
        for question in self.questions() {
            let one = std::slice::from_ref(&question);
            assert!(client.stored_ids(one).await.is_empty(), "{question}");
            assert_eq!(client.count(one).await, 0, "{question}");
            let found = client.negentropy(&question, &[]).await.unwrap();
            assert!(found.only_there.is_empty(), "{question}");
        }
        // Live: stored and ephemeral events. The following public event shows that they are not just delayed.
        assert!(client.req("live", &[json!({})]).await.is_empty());
        let mut local = RawClient::connect(&self.topic()).await;
        local.publish_accepted(&self.another("live at home")).await;
        let passing =
            events::event(&Keys::generate(), 20_001, "passing at home", &[], events::now());
        local.publish_accepted(&passing).await;
        let public = self.another("for all");
        RawClient::connect(&self.gateway.topic_url("town")).await.publish_accepted(&public).await;
        assert_eq!(client.live("live").await["id"], public.id.to_hex());
        client.expect_silence().await;
    }

    /// Checks that every verb is refused with this prefix at the topic's own URL.
    async fn is_refused_at_the_topic(&self, client: &mut RawClient, prefix: &str) {
        let mut reasons = Vec::new();
        for question in self.questions() {
            let one = std::slice::from_ref(&question);
            reasons.push(client.refused_req("q", one).await);
            reasons.push(client.refused_count("q", one).await);
            reasons.push(client.negentropy(&question, &[]).await.unwrap_err());
        }
        let event = self.another("from outside");
        let (accepted, reason) = client.publish(&event).await;
        assert!(!accepted);
        reasons.push(reason);
        for reason in reasons {
            assert!(reason.starts_with(&format!("{prefix}: ")), "{reason}");
        }
        let mut local = RawClient::connect(&self.topic()).await;
        assert!(local.stored_ids(&[json!({"ids": [event.id.to_hex()]})]).await.is_empty());
    }

    /// Checks that this client gets the topic's stored and live events at both URLs.
    async fn sees_everything(&self, root: &mut RawClient, topic: &mut RawClient) {
        let secret = self.secret.id.to_hex();
        let author = self.keys.public_key().to_hex();
        for client in [&mut *root, &mut *topic] {
            for one in [
                [json!({"ids": [secret]})],
                [json!({"search": "home", "authors": [author]})],
                [json!({"search": "\"at home\"", "until": self.secret.created_at.as_secs()})],
            ] {
                assert_eq!(client.stored_ids(&one).await, [secret.as_str()], "{one:?}");
                assert_eq!(client.count(&one).await, 1, "{one:?}");
                let found = client.negentropy(&one[0], &[]).await.unwrap();
                assert_eq!(found.only_there, [secret.as_str()], "{one:?}");
            }
            client.req("live", &[json!({"limit": 0})]).await;
        }
        let event = self.another("said by a reader");
        topic.publish_accepted(&event).await;
        for client in [root, topic] {
            assert_eq!(client.live("live").await["id"], event.id.to_hex());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn untrusted_web_pages_cannot_read_a_private_topic() {
    let home = Home::start().await;
    let mut root = RawClient::connect_from_page(&home.gateway.url(), EVIL).await;
    home.sees_nothing_on_the_root(&mut root).await;
    // Origins similar to the trusted one, and the one that hides it (RFC 6454 §7.3).
    for origin in ["null", "http://friend.example", "https://friend.example.evil.example", ""] {
        let mut root = RawClient::connect_from_page(&home.gateway.url(), origin).await;
        let ids = [json!({"ids": [home.secret.id.to_hex()]})];
        assert!(root.stored_ids(&ids).await.is_empty(), "{origin:?}");
    }
    let mut topic = RawClient::connect_from_page(&home.topic(), EVIL).await;
    home.is_refused_at_the_topic(&mut topic, "auth-required").await;
    let challenge = topic.next_challenge().await;

    // Authentication as a non-reader gives no access (NIP-42: "restricted").
    let stranger = Keys::generate();
    topic.authenticate_with(&stranger, &home.gateway.url(), &challenge).await;
    home.is_refused_at_the_topic(&mut topic, "restricted").await;
    let mut root = RawClient::connect_from_page(&home.gateway.url(), EVIL).await;
    root.authenticate(&stranger, &home.gateway.url()).await;
    let ids = [json!({"ids": [home.secret.id.to_hex()]})];
    assert!(root.stored_ids(&ids).await.is_empty());
    // Tags do not route events into the topic.
    let tagged = events::event(&stranger, 1, "let me in", &[&["t", "family"]], events::now());
    root.publish_accepted(&tagged).await;
    let mut local = RawClient::connect(&home.topic()).await;
    assert!(local.stored_ids(&[json!({"ids": [tagged.id.to_hex()]})]).await.is_empty());
}

/// Untrusted clients must not detect a private topic without readers: it answers like an unknown one.
#[tokio::test(flavor = "multi_thread")]
async fn untrusted_web_pages_cannot_detect_a_private_topic() {
    let reader = Keys::generate().public_key().to_hex();
    let gateway = GatewayBuilder::new(GATEWAY, "names")
        .topics(&["town"])
        .set("topics", "join_on_visit", "2")
        .set("relay", "trusted_origins", &format!("[{FRIEND:?}]"))
        .table(&format!(
            "[[private_topic]]\nname = \"family\"\nreaders = [{reader:?}]\n\
             [[private_topic]]\nname = \"diary\""
        ))
        .open_access()
        .start()
        .await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let opens =
        async |topic: &str, headers: &[(&'static str, &str)]| match RawClient::try_connect_with(
            &gateway.topic_url(topic),
            headers,
        )
        .await
        {
            Ok(_) => (101, String::new()),
            Err(Error::Http(response)) => {
                let status = response.status().as_u16();
                let body = String::from_utf8(response.into_body().unwrap_or_default()).unwrap();
                (status, body.replace(topic, "NAME"))
            }
            Err(error) => panic!("{error}"),
        };
    let untrusted = [("Origin", EVIL), ("X-Forwarded-For", "203.0.113.7")];
    for topic in ["nowhere", "diary", "den"] {
        crate::sharing::assert_not_joined(&gateway, topic, EVIL).await;
    }
    for (header, status) in untrusted.into_iter().zip([101, 404]) {
        let nowhere = opens("nowhere", &[header]).await;
        assert_eq!(nowhere.0, status);
        for topic in ["diary", "den"] {
            assert_eq!(opens(topic, &[header]).await, nowhere, "{header:?} {topic}");
        }
        // Public topics, and those at which readers can authenticate, are visible.
        for topic in ["town", "family"] {
            assert_eq!(opens(topic, &[header]).await.0, 101, "{header:?} {topic}");
        }
    }
    for topic in ["town", "family", "diary", "den"] {
        assert_eq!(opens(topic, &[]).await.0, 101, "{topic}");
        assert_eq!(opens(topic, &[("Origin", FRIEND)]).await.0, 101, "{topic}");
        // The trusted page is on another site than the relay.
        let named = [("Origin", FRIEND), ("Sec-Fetch-Site", "cross-site")];
        assert_eq!(opens(topic, &named).await.0, 101, "{topic}");
    }

    // Plain GET requests of a page have no Origin header. Browsers reveal them by Sec-Fetch-Site or, with DNS
    // rebinding, at least by the foreign host name.
    let rebound = format!("evil.example:{}", gateway.relay.rsplit_once(':').unwrap().1);
    let pages = [
        ("Sec-Fetch-Site", "cross-site"),
        ("Sec-Fetch-Site", "same-site"),
        ("Sec-Fetch-Site", "same-origin"),
        ("Host", rebound.as_str()),
    ];
    let accept = ("Accept", "application/nostr+json");
    let gets = async |method: &str, topic: &str, headers: &[(&str, &str)]| {
        let path = format!("/topic/{topic}");
        let answer = http::request(&gateway.relay, method, &path, headers).await;
        (answer.status, answer.body.replace(topic, "NAME"))
    };
    for page in pages {
        for method in ["GET", "HEAD", "OPTIONS", "POST"] {
            for headers in [&[page][..], &[page, accept]] {
                let nowhere = gets(method, "nowhere", headers).await;
                assert_eq!(nowhere.0, 404);
                for topic in ["diary", "den"] {
                    let got = gets(method, topic, headers).await;
                    assert_eq!(got, nowhere, "{method} {topic} {headers:?}");
                }
            }
        }
        // The same holds for websockets without an Origin header.
        let nowhere = opens("nowhere", &[page]).await;
        for topic in ["diary", "den"] {
            assert_eq!(opens(topic, &[page]).await, nowhere, "{page:?} {topic}");
        }
        for topic in ["town", "family"] {
            assert_eq!(gets("GET", topic, &[page]).await.0, 200, "{page:?} {topic}");
            assert_eq!(opens(topic, &[page]).await.0, 101, "{page:?} {topic}");
        }
    }
    // A user who types the address, and programs that use the relay's own names.
    let port = gateway.relay.rsplit_once(':').unwrap().1;
    let (localhost, other) = (format!("localhost:{port}"), format!("[::1]:{port}"));
    for header in [("Sec-Fetch-Site", "none"), ("Host", &localhost), ("Host", &other)] {
        for topic in ["town", "family", "diary", "den"] {
            assert_eq!(gets("GET", topic, &[header]).await.0, 200, "{header:?} {topic}");
            assert_eq!(opens(topic, &[header]).await.0, 101, "{header:?} {topic}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_web_page_without_origin_header_is_untrusted() {
    for page in [("Host", "evil.example"), ("Sec-Fetch-Site", "cross-site")] {
        let home = Home::start().await;
        let url = home.gateway.url();
        let mut root = RawClient::try_connect_with(&url, &[page]).await.ok().unwrap();
        home.sees_nothing_on_the_root(&mut root).await;
        let mut topic = RawClient::try_connect_with(&home.topic(), &[page]).await.ok().unwrap();
        home.is_refused_at_the_topic(&mut topic, "auth-required").await;
    }
}

/// Its clients may come through a proxy that sends no forwarding header.
#[tokio::test(flavor = "multi_thread")]
async fn the_configured_url_is_not_local() {
    let gateway = GatewayBuilder::new(GATEWAY, "named")
        .topics(&[])
        .set("relay", "url", r#""wss://relay.example.org""#)
        .table("[[private_topic]]\nname = \"diary\"")
        .open_access()
        .start()
        .await;
    for (host, status) in [
        ("localhost", 200),
        ("relay.example.org", 404),
        ("relay.example.org:443", 404),
        ("relay.example.org.evil.example", 404),
        ("evil.example", 404),
    ] {
        let got = http::request(&gateway.relay, "GET", "/topic/diary", &[("Host", host)]).await;
        assert_eq!(got.status, status, "{host}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_topic_is_visible_to_its_readers_only() {
    let home = Home::start().await;
    let (root_url, topic_url) = (home.gateway.url(), home.topic());
    // A local program.
    let mut root = RawClient::connect(&root_url).await;
    let mut topic = RawClient::connect(&topic_url).await;
    home.sees_everything(&mut root, &mut topic).await;
    // A trusted web page.
    let mut root = RawClient::connect_from_page(&root_url, FRIEND).await;
    let mut topic = RawClient::connect_from_page(&topic_url, FRIEND).await;
    home.sees_everything(&mut root, &mut topic).await;
    // A reader, on any web page.
    let mut root = RawClient::connect_from_page(&root_url, EVIL).await;
    let mut topic = RawClient::connect_from_page(&topic_url, EVIL).await;
    for client in [&mut root, &mut topic] {
        client.authenticate(&home.reader, &root_url).await;
    }
    home.sees_everything(&mut root, &mut topic).await;
    // Not even local programs can read private messages of others there.
    let dm = message(4, &Keys::generate(), &Keys::generate());
    topic.publish_accepted(&dm).await;
    let mut local = RawClient::connect(&topic_url).await;
    assert!(local.stored_ids(&[json!({"ids": [dm.id.to_hex()]})]).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_also_in_a_public_topic_is_public() {
    let home = Home::start().await;
    RawClient::connect(&home.gateway.topic_url("town")).await.publish_accepted(&home.secret).await;
    let mut page = RawClient::connect_from_page(&home.gateway.url(), EVIL).await;
    let ids = [json!({"ids": [home.secret.id.to_hex()]})];
    assert_eq!(page.stored_ids(&ids).await, [home.secret.id.to_hex()]);
    assert_eq!(page.count(&ids).await, 1);
}

/// A gateway with two private topics and a public one.
struct Two {
    gateway: Gateway,
    /// A reader of both private topics, of the first, and of the second.
    readers: [Keys; 3],
}

impl Two {
    async fn start(name: &str) -> Self {
        let readers = [Keys::generate(), Keys::generate(), Keys::generate()];
        let [both, one, two] = readers.each_ref().map(|keys| keys.public_key().to_hex());
        let gateway = GatewayBuilder::new(GATEWAY, name)
            .topics(&["town"])
            .table(&format!(
                "[[private_topic]]\nname = \"family\"\nreaders = [{both:?}, {one:?}]\n\
                 [[private_topic]]\nname = \"friends\"\nreaders = [{both:?}, {two:?}]\n\
                 [[route]]\nfilter = {{ kinds = [30000] }}\ntopics = [\"family\", \"friends\"]"
            ))
            .start()
            .await;
        Self { gateway, readers }
    }

    async fn at(&self, topic: &str) -> RawClient {
        RawClient::connect(&self.gateway.topic_url(topic)).await
    }

    async fn at_root(&self, author: &Keys) -> RawClient {
        RawClient::connect_as(&self.gateway.url(), &[author]).await
    }

    /// Clients with a live subscription on `/`: readers of both topics, of the first, the second, and none.
    async fn watching(&self) -> [RawClient; 4] {
        let [both, one, two] = &self.readers;
        let mut clients = Vec::new();
        for keys in [Some(both), Some(one), Some(two), None] {
            let mut client = RawClient::connect_from_page(&self.gateway.url(), EVIL).await;
            if let Some(keys) = keys {
                client.authenticate(keys, &self.gateway.url()).await;
            }
            client.clear_buffer();
            client.req("live", &[json!({"limit": 0})]).await;
            clients.push(client);
        }
        clients.try_into().ok().unwrap()
    }
}

/// Checks that exactly the expected clients get the event, and nothing else.
async fn is_news_for(clients: &mut [RawClient; 4], expected: [bool; 4], event: &Event) {
    for (n, (client, expected)) in clients.iter_mut().zip(expected).enumerate() {
        if expected {
            assert_eq!(client.live("live").await["id"], event.id.to_hex(), "{n}");
        }
        client.expect_silence().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_becomes_public_is_delivered_to_new_readers() {
    let two = Two::start("public").await;
    let mut clients = two.watching().await;
    let keys = Keys::generate();
    let passing = events::event(&keys, 20_001, "passing", &[], events::now());
    for event in [events::note(&keys, "a step at a time"), passing] {
        two.at("family").await.publish_accepted(&event).await;
        is_news_for(&mut clients, [true, true, false, false], &event).await;
        two.at("friends").await.publish_accepted(&event).await;
        is_news_for(&mut clients, [false, false, true, false], &event).await;
        two.at("town").await.publish_accepted(&event).await;
        is_news_for(&mut clients, [false, false, false, true], &event).await;
        two.at_root(&keys).await.publish_accepted(&event).await;
        is_news_for(&mut clients, [false; 4], &event).await;
    }
    // A copy on `/` is no deliberate act.
    let passing = events::event(&keys, 20_001, "passing too", &[], events::now());
    for event in [events::note(&keys, "for all"), passing] {
        two.at("family").await.publish_accepted(&event).await;
        is_news_for(&mut clients, [true, true, false, false], &event).await;
        two.at_root(&keys).await.publish_accepted(&event).await;
        is_news_for(&mut clients, [false; 4], &event).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_in_two_private_topics_is_delivered_to_all_readers() {
    let two = Two::start("each").await;
    let mut clients = two.watching().await;
    let keys = Keys::generate();
    let event = events::event(&keys, 30_000, "both", &[&["d", "x"]], events::now());
    two.at_root(&keys).await.publish_accepted(&event).await;
    is_news_for(&mut clients, [true, true, true, false], &event).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_profile_stays_public_after_entering_a_private_topic() {
    let two = Two::start("stays").await;
    let keys = Keys::generate();
    let profile = |text: &str, ago| events::event(&keys, 0, text, &[], events::now() - ago);
    let first = profile("first", 20);
    two.at_root(&keys).await.publish_accepted(&first).await;
    two.at("family").await.publish_accepted(&first).await;
    let mut clients = two.watching().await;
    let second = profile("second", 10);
    two.at_root(&keys).await.publish_accepted(&second).await;
    is_news_for(&mut clients, [true; 4], &second).await;
    let [.., page] = &mut clients;
    assert_eq!(page.stored_ids(&[json!({"kinds": [0]})]).await, [second.id.to_hex()]);
    let mut family = two.at("family").await;
    assert_eq!(family.stored_ids(&[json!({"kinds": [0]})]).await, [second.id.to_hex()]);

    // A profile does not become private by the version that it replaces.
    let other = Keys::generate();
    let at = |text: &str, ago| events::event(&other, 0, text, &[], events::now() - ago);
    family.publish_accepted(&at("private", 20)).await;
    let newer = at("newer", 10);
    two.at_root(&other).await.publish_accepted(&newer).await;
    let [.., page] = &mut clients;
    page.wait_for(|message| message[2]["id"] == newer.id.to_hex(), "the new profile").await;
    assert_eq!(
        family.stored_ids(&[json!({"authors": [other.public_key().to_hex()]})]).await,
        [newer.id.to_hex()]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_version_of_a_public_event_stays_private() {
    let two = Two::start("new-version").await;
    let keys = Keys::generate();
    let profile = |text: &str, ago| events::event(&keys, 0, text, &[], events::now() - ago);
    let public = profile("public", 20);
    two.at("town").await.publish_accepted(&public).await;
    let mut clients = two.watching().await;
    let private = profile("for the family", 10);
    two.at("family").await.publish_accepted(&private).await;
    is_news_for(&mut clients, [true, true, false, false], &private).await;
    let [.., page] = &mut clients;
    assert_eq!(page.stored_ids(&[json!({"kinds": [0]})]).await, [public.id.to_hex()]);
    assert_eq!(
        two.at("town").await.stored_ids(&[json!({"kinds": [0]})]).await,
        [public.id.to_hex()]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_restricted_kind_is_hidden_from_queries_and_search() {
    let gateway = GatewayBuilder::new(GATEWAY, "guarded").start().await;
    let (alice, bob, eve) = (Keys::generate(), Keys::generate(), Keys::generate());
    let mut at_bob = RawClient::connect_as(&gateway.url(), &[&bob]).await;
    let mut at_eve = RawClient::connect_as(&gateway.url(), &[&eve]).await;
    let mut anonymous = RawClient::connect(&gateway.url()).await;
    // Kind 21059 is ephemeral, so it is never stored.
    for (kind, stored) in [(4, 1), (1_059, 1), (21_059, 0)] {
        anonymous.publish_accepted(&message(kind, &alice, &bob)).await;
        let by_kind = json!({"kinds": [kind]});
        for (client, expected) in [(&mut at_bob, stored), (&mut at_eve, 0)] {
            let one = std::slice::from_ref(&by_kind);
            assert_eq!(client.stored_ids(one).await.len(), expected, "{kind}");
            assert_eq!(client.count(one).await as usize, expected, "{kind}");
            let found = client.negentropy(&by_kind, &[]).await.unwrap();
            assert_eq!(found.only_there.len(), expected, "{kind}");
        }
        for question in [by_kind, json!({"kinds": [kind], "search": "secret"})] {
            let one = std::slice::from_ref(&question);
            for reason in [
                anonymous.refused_req("q", one).await,
                anonymous.refused_count("q", one).await,
                anonymous.negentropy(&question, &[]).await.unwrap_err(),
            ] {
                assert!(reason.starts_with("auth-required: "), "{question}: {reason}");
            }
        }
    }

    // When this note is found, the earlier events have been indexed, too.
    let note = events::note(&alice, "no secret");
    anonymous.publish_accepted(&note).await;
    let words = [json!({"search": "secret"})];
    nostr_gateway_tests::poll_until(
        "the note's words",
        nostr_gateway_tests::REPLY_TIMEOUT,
        async || (!anonymous.stored_ids(&words).await.is_empty()).then_some(()),
    )
    .await;
    let among_others = json!({"search": "secret", "kinds": [1, 4, 1_059, 21_059]});
    for question in [words[0].clone(), among_others] {
        for client in [&mut at_bob, &mut at_eve, &mut anonymous] {
            let one = std::slice::from_ref(&question);
            assert_eq!(client.stored_ids(one).await, [note.id.to_hex()], "{question}");
            assert_eq!(client.count(one).await, 1, "{question}");
            let found = client.negentropy(&question, &[]).await.unwrap();
            assert_eq!(found.only_there, [note.id.to_hex()], "{question}");
        }
    }
}

/// Publishing an event again must not reveal whether it is or was stored.
#[tokio::test(flavor = "multi_thread")]
async fn republishing_does_not_reveal_stored_events() {
    // With public topics, the text of an OK would depend on the kind of the event.
    let home = Home::with_public_topics(&[]).await;
    let (url, keys, reader) = (home.gateway.url(), &home.keys, &home.reader);
    let delete = |keys: &Keys, event: &Event| {
        events::event(keys, 5, "", &[&["e", &event.id.to_hex()]], events::now())
    };
    let profile = |text: &str, ago| events::event(keys, 0, text, &[], events::now() - ago);
    let (dm, wrap) = (message(4, keys, reader), message(1_059, keys, reader));
    let (passing, deleted_dm) = (message(21_059, keys, reader), message(4, reader, keys));
    let deleted = events::event(keys, 1, "regretted", &[], events::now() - 1);
    let (old, new) = (profile("old", 20), profile("new", 10));
    let request = delete(reader, &deleted_dm);

    let mut local = RawClient::connect_as(&url, &[reader]).await;
    let mut family = RawClient::connect(&home.topic()).await;
    for event in [&dm, &wrap, &passing, &deleted_dm, &request] {
        local.publish_accepted(event).await;
    }
    for event in [&deleted, &new] {
        family.publish_accepted(event).await;
    }
    local.publish_accepted(&delete(keys, &deleted)).await;

    let mut page = RawClient::connect_from_page(&url, EVIL).await;
    let fresh = page.publish(&home.another("new")).await;
    assert_eq!(fresh, (true, String::new()));
    assert_eq!(page.publish(&message(4, &Keys::generate(), reader)).await, fresh);
    for event in [&dm, &wrap, &passing, &deleted_dm, &request, &deleted, &old, &home.secret] {
        assert_eq!(page.publish(event).await, fresh, "kind {}: {}", event.kind, event.content);
        // A forged copy is always reported as such.
        let mut forged = events::value(event);
        forged["sig"] = "00".repeat(64).into();
        page.send(&json!(["EVENT", forged])).await;
        let (accepted, reason) = page.ok(&event.id.to_hex()).await;
        assert!(!accepted && reason.starts_with("invalid: "), "kind {}: {reason}", event.kind);
    }

    // Clients that may read the event get the real answer.
    page.authenticate(reader, &url).await;
    for event in [&dm, &wrap, &passing, &request] {
        let (accepted, reason) = page.publish(event).await;
        assert!(accepted && reason.starts_with("duplicate: "), "kind {}: {reason}", event.kind);
    }
    page.publish_rejected(&deleted_dm, "blocked").await;
    family.publish_rejected(&deleted, "blocked").await;
    family.publish_rejected(&profile("between", 15), "replaced").await;
    // No deleted event is stored again.
    for event in [&deleted, &deleted_dm] {
        let ids = [json!({"ids": [event.id.to_hex()]})];
        assert!(page.stored_ids(&ids).await.is_empty() && family.stored_ids(&ids).await.is_empty());
    }
}
