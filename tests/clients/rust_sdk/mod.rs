//! The checks for nostr-sdk in Rust.

mod inbox;
mod parties;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nostr_gateway_tests::REPLY_TIMEOUT;
use nostr_relay_builder::prelude::{MemoryDatabase, MemoryDatabaseOptions};
use nostr_sdk::prelude::*;
use tokio::{
    io::{AsyncBufReadExt, BufReader, Lines, Stdin},
    time::{sleep, timeout},
};

use inbox::{Got, Inbox};
use parties::{Parties, by, event, wrap_for};

/// How long to wait for messages that must not arrive.
const SILENCE: Duration = Duration::from_millis(500);

/// Runs all checks against the gateway at this URL.
pub async fn run(url: &str) {
    let mut sdk = Sdk { url, input: BufReader::new(tokio::io::stdin()).lines() };
    let parties = Parties::new();
    report("publish", sdk.publish().await);
    report("forged", sdk.forged().await);
    report("subscribe", sdk.subscribe().await);
    report("page back", sdk.page_back().await);
    report("topic", sdk.topic().await);
    report("restart", sdk.comes_back_after("restart").await);
    report("crash", sdk.comes_back_after("crash").await);
    report("auth", sdk.auth(&parties).await);
    report("auth live", sdk.auth_live(&parties).await);
    report("stranger", sdk.stranger(&parties).await);
    report("count", sdk.count().await);
    report("count guarded", sdk.count_guarded(&parties).await);
    report("search", sdk.search().await);
    report("negentropy", sdk.negentropy().await);
    report("negentropy guarded", sdk.negentropy_guarded(&parties).await);
}

fn report(check: &str, result: Result<()>) {
    match result {
        Ok(()) => println!("ok {check}"),
        Err(error) => println!("not ok {check}: {}", format!("{error:#}").replace('\n', " ")),
    }
}

struct Sdk<'a> {
    url: &'a str,
    /// Answers of the test runner.
    input: Lines<BufReader<Stdin>>,
}

impl Sdk<'_> {
    /// Creates a connected client with an event database. It authenticates with these keys when requested.
    async fn client(&self, keys: Option<&Keys>) -> Result<(Client, Relay)> {
        self.client_at(self.url, keys).await
    }

    async fn client_at(&self, url: &str, keys: Option<&Keys>) -> Result<(Client, Relay)> {
        let database =
            MemoryDatabase::with_opts(MemoryDatabaseOptions { events: true, max_events: None });
        let mut builder = Client::builder().database(database);
        if let Some(keys) = keys {
            builder = builder.signer(keys.clone());
        }
        let client = builder.build();
        // The default interval is ten seconds. The library resubscribes only if the subscription dates from
        // an earlier second than the new connection, so the interval must exceed one second.
        let options = RelayOptions::new()
            .retry_interval(Duration::from_millis(1_500))
            .adjust_retry_interval(false);
        client.pool().add_relay(url, options).await?;
        let connected = client.try_connect(REPLY_TIMEOUT).await;
        ensure!(connected.failed.is_empty(), "cannot connect: {:?}", connected.failed);
        let relay = client.relay(url).await?;
        Ok((client, relay))
    }

    /// URL of a topic that the gateway has joined.
    fn topic_url(&self) -> String {
        format!("{}topic/one%20two", self.url)
    }

    /// Publishes over a separate connection without authentication.
    async fn send(&self, events: &[&Event]) -> Result<()> {
        let (client, relay) = self.client(None).await?;
        for event in events {
            relay.send_event(event).await?;
        }
        client.shutdown().await;
        Ok(())
    }

    async fn publish(&mut self) -> Result<()> {
        let (client, relay) = self.client(None).await?;
        let note = event(&Keys::generate(), 1, "Grüße 👋🏽 \u{7} \"q\" \\", &[&["t", "a"]], 0);
        let output = client.send_event(&note).await?;
        ensure!(output.success.len() == 1, "refused: {:?}", output.failed);
        let found = fetch(&relay, Filter::new().id(note.id)).await?;
        ensure!(found == vec![note.clone()], "{found:?} is stored");
        relay.send_event(&note).await.context("a duplicate")?;
        client.shutdown().await;
        Ok(())
    }

    async fn forged(&mut self) -> Result<()> {
        let (client, relay) = self.client(None).await?;
        let note = event(&Keys::generate(), 1, "forged", &[], 0);
        let mut forged = note.clone();
        forged.sig = event(&Keys::generate(), 1, "another", &[], 0).sig;
        match relay.send_event(&forged).await {
            Ok(_) => bail!("it was accepted"),
            Err(error) => ensure!(error.to_string().contains("invalid: "), "{error}"),
        }
        ensure!(fetch(&relay, Filter::new().id(note.id)).await?.is_empty(), "it was stored");
        relay.send_event(&note).await.context("the real one")?;
        client.shutdown().await;
        Ok(())
    }

    async fn subscribe(&mut self) -> Result<()> {
        let keys = Keys::generate();
        let (old, older) = (event(&keys, 1, "old", &[], 100), event(&keys, 1, "older", &[], 200));
        self.send(&[&older, &old]).await?;
        let (client, _) = self.client(None).await?;
        let mut inbox = Inbox::of(&client);
        client.subscribe(by(&keys), None).await?;
        inbox.until(|got| *got == Got::Eose).await?;
        let stored = [Got::Event(old.id), Got::Event(older.id), Got::Eose];
        ensure!(inbox.all == stored, "{:?}", inbox.all);
        let live = event(&keys, 1, "live", &[], 0);
        let others = event(&Keys::generate(), 1, "somebody else's", &[], 0);
        self.send(&[&others, &event(&keys, 7, "+", &[], 0), &live]).await?;
        inbox.event(&live).await?;
        inbox.silence().await;
        ensure!(inbox.all.len() == 4, "{:?}", inbox.all);
        client.shutdown().await;
        Ok(())
    }

    async fn page_back(&mut self) -> Result<()> {
        let keys = Keys::generate();
        let notes: Vec<Event> = (1..=12).map(|n| event(&keys, 1, "paged", &[], n * 60)).collect();
        self.send(&notes.iter().collect::<Vec<_>>()).await?;

        let (client, relay) = self.client(None).await?;
        let mut filter = by(&keys).limit(5);
        for expected in [&notes[..5], &notes[5..10], &notes[10..], &[]] {
            // Shorter than the library's timeout, so that only EOSE can end a page.
            let page = timeout(REPLY_TIMEOUT / 2, fetch(&relay, filter.clone())).await;
            let page = page.context("no EOSE")??;
            ensure!(page == expected, "{filter:?} finds {page:?}");

            if let Some(oldest) = page.last() {
                filter = filter.until(oldest.created_at - Duration::from_secs(1));
            }
        }

        client.shutdown().await;
        Ok(())
    }

    async fn topic(&mut self) -> Result<()> {
        let keys = Keys::generate();
        let (inside, outside) =
            (event(&keys, 1, "inside", &[], 0), event(&keys, 1, "outside", &[], 0));
        let (everything, root) = self.client(None).await?;
        let (topic, relay) = self.client_at(&self.topic_url(), None).await?;
        relay.send_event(&inside).await?;
        root.send_event(&outside).await?;
        let found = fetch(&relay, by(&keys)).await?;
        ensure!(found == vec![inside], "{found:?} is in the topic");
        ensure!(fetch(&root, by(&keys)).await?.len() == 2, "not all is in the root");
        topic.shutdown().await;
        everything.shutdown().await;
        Ok(())
    }

    async fn comes_back_after(&mut self, how: &str) -> Result<()> {
        let keys = Keys::generate();
        let before = event(&keys, 1, "before", &[], 100);
        self.send(&[&before]).await?;
        let (client, relay) = self.client(None).await?;
        let mut inbox = Inbox::of(&client);
        client.subscribe(by(&keys), None).await?;
        inbox.event(&before).await?;
        println!("{how}");
        let answer = self.input.next_line().await?;
        ensure!(answer.as_deref() == Some("restarted"), "the runner said {answer:?}");
        // The library resubscribes by itself.
        let during_outage = event(&keys, 1, "meanwhile", &[], 50);
        self.send(&[&during_outage]).await?;
        inbox.event(&during_outage).await?;
        let live = event(&keys, 1, "live", &[], 0);
        self.send(&[&live]).await?;
        inbox.event(&live).await?;
        // Acknowledged events are still stored.
        let found = fetch(&relay, Filter::new().id(before.id)).await?;
        ensure!(found == vec![before], "{found:?} is stored");
        client.shutdown().await;
        Ok(())
    }

    async fn auth(&mut self, parties: &Parties) -> Result<()> {
        self.send(&[&parties.wrap, &parties.direct]).await?;
        let (anonymous, relay) = self.client(None).await?;
        anonymous.automatic_authentication(false);
        match fetch(&relay, parties.wrapped()).await {
            Ok(events) => bail!("leaked {events:?}"),
            Err(error) => ensure!(error.to_string().contains("auth-required: "), "{error}"),
        }
        anonymous.shutdown().await;
        // The library authenticates and repeats the request by itself.
        let (client, relay) = self.client(Some(&parties.me)).await?;
        let found = fetch(&relay, parties.wrapped()).await?;
        ensure!(found == vec![parties.wrap.clone()], "{found:?}");
        let found = fetch(&relay, Filter::new().id(parties.direct.id)).await?;
        ensure!(found == vec![parties.direct.clone()], "{found:?}");
        client.shutdown().await;
        // Authentication with the URL of a topic in the `relay` tag.
        let (client, relay) = self.client_at(&self.topic_url(), Some(&parties.me)).await?;
        let found = fetch(&relay, parties.wrapped()).await.context("at the topic")?;
        ensure!(found.is_empty(), "{found:?} is in a public topic");
        client.shutdown().await;
        // The author of a direct message may read it, too.
        let (client, relay) = self.client(Some(&parties.from)).await?;
        let sent =
            Filter::new().kind(Kind::EncryptedDirectMessage).author(parties.from.public_key());
        let found = fetch(&relay, sent).await?;
        ensure!(found == vec![parties.direct.clone()], "{found:?}");
        client.shutdown().await;
        Ok(())
    }

    async fn auth_live(&mut self, parties: &Parties) -> Result<()> {
        let (client, _) = self.client(Some(&parties.me)).await?;
        let mut inbox = Inbox::of(&client);
        // The library registers a subscription after sending it. If the relay refuses it at once, the library
        // may not repeat it, so the application must.
        for _ in 0..2 {
            client.subscribe(parties.wrapped(), None).await?;
            let stored = Got::Event(parties.wrap.id);
            if timeout(Duration::from_secs(3), inbox.until(|got| *got == stored)).await.is_ok() {
                break;
            }
        }
        inbox.event(&parties.wrap).await?;
        let live = wrap_for(&parties.me, "live");
        self.send(&[&wrap_for(&Keys::generate(), "not mine"), &live]).await?;
        inbox.event(&live).await?;
        let mine = [Got::Event(parties.wrap.id), Got::Event(live.id)];
        let not_mine =
            inbox.all.iter().find(|got| matches!(got, Got::Event(_)) && !mine.contains(got));
        ensure!(not_mine.is_none(), "{not_mine:?}");
        client.shutdown().await;
        Ok(())
    }

    async fn stranger(&mut self, parties: &Parties) -> Result<()> {
        let stranger = Keys::generate();
        let to_stranger = wrap_for(&stranger, "to the stranger");
        self.send(&[&to_stranger]).await?;
        for keys in [None, Some(&stranger)] {
            let (client, relay) = self.client(keys).await?;
            client.automatic_authentication(keys.is_some());
            if keys.is_some() {
                let own = Filter::new().kind(Kind::GiftWrap).pubkey(stranger.public_key());
                let found = fetch(&relay, own).await?;
                ensure!(found == vec![to_stranger.clone()], "{found:?}");
            }
            let mut inbox = Inbox::of(&client);
            let ids = Filter::new().ids([parties.wrap.id, parties.direct.id]);
            let direct = Filter::new().kind(Kind::EncryptedDirectMessage);
            for filter in [parties.wrapped(), ids, direct, Filter::new().limit(100)] {
                client.subscribe(filter, None).await?;
            }
            inbox.silence().await;
            let live = wrap_for(&parties.me, "live");
            let seen = event(&Keys::generate(), 1, "for all", &[], 0);
            self.send(&[&live, &seen]).await?;
            inbox.event(&seen).await?;
            inbox.silence().await;
            for secret in [&parties.wrap, &parties.direct, &live] {
                let got = Got::Event(secret.id);
                ensure!(!inbox.all.contains(&got), "a stranger received {secret:?}");
            }
            client.shutdown().await;
        }
        Ok(())
    }

    async fn count(&mut self) -> Result<()> {
        let keys = Keys::generate();
        for (content, tag) in [("a", "0"), ("b", "1"), ("c", "1")] {
            self.send(&[&event(&keys, 1, content, &[&["t", tag]], 0)]).await?;
        }
        let (client, relay) = self.client(None).await?;
        for (filter, expected) in
            [(by(&keys), 3), (by(&keys).hashtag("1"), 2), (by(&keys).hashtag("2"), 0)]
        {
            let count = counted(&relay, &filter).await?;
            ensure!(count == expected, "{filter:?} has {count}");
        }
        client.shutdown().await;
        Ok(())
    }

    async fn count_guarded(&mut self, parties: &Parties) -> Result<()> {
        let (client, relay) = self.client(None).await?;
        // The library ignores CLOSED here, so a refusal appears as a timeout. See also `counted`.
        for _ in 0..3 {
            let count = relay.count_events(parties.wrapped(), SILENCE).await;
            ensure!(matches!(count, Ok(0) | Err(_)), "leaked {count:?}");
        }
        client.shutdown().await;
        let (client, relay) = self.client(Some(&parties.me)).await?;
        let held = fetch(&relay, parties.wrapped()).await?.len();
        let count = counted(&relay, &parties.wrapped()).await?;
        ensure!(count == held && count > 0, "{count} of {held}");
        client.shutdown().await;
        Ok(())
    }

    async fn search(&mut self) -> Result<()> {
        let keys = Keys::generate();
        let found = event(&keys, 1, "A purple ostrich sings at midnight", &[], 0);
        let other = event(&keys, 1, "A green heron sleeps", &[], 0);
        self.send(&[&found, &other]).await?;
        let (client, relay) = self.client(None).await?;
        // The search index may lag slightly.
        for _ in 0..50 {
            if !fetch(&relay, by(&keys).search("ostrich")).await?.is_empty() {
                break;
            }
            sleep(Duration::from_millis(100)).await;
        }
        // NIP-50: unsupported extensions are ignored.
        for (text, expected) in [
            ("purple ostrich", vec![found.clone()]),
            ("ostrich language:en", vec![found]),
            ("walrus", vec![]),
        ] {
            let events = fetch(&relay, by(&keys).search(text)).await?;
            ensure!(events == expected, "{text:?} finds {} events", events.len());
        }
        client.shutdown().await;
        Ok(())
    }

    async fn negentropy(&mut self) -> Result<()> {
        let keys = Keys::generate();
        let notes = |count: u64, what: &str| -> Vec<Event> {
            (0..count).map(|n| event(&keys, 1, &format!("{what} {n}"), &[], n * 7)).collect()
        };
        let (both, theirs, ours) = (notes(150, "both"), notes(40, "theirs"), notes(130, "ours"));
        self.send(&both.iter().chain(&theirs).collect::<Vec<_>>()).await?;
        let (client, relay) = self.client(None).await?;
        for event in both.iter().chain(&ours) {
            client.database().save_event(event).await?;
        }
        let options = SyncOptions::new().direction(SyncDirection::Both);
        let output = client.sync(by(&keys), &options).await?;
        ensure!(output.failed.is_empty(), "{:?}", output.failed);
        ensure!(output.send_failures.is_empty(), "{:?}", output.send_failures);
        let received = sorted(output.received.iter().copied());
        ensure!(received == sorted(theirs.iter().map(|e| e.id)), "{} received", received.len());
        let sent = sorted(output.sent.iter().copied());
        ensure!(sent == sorted(ours.iter().map(|e| e.id)), "{} sent", sent.len());
        let all = fetch(&relay, by(&keys).limit(500)).await?;
        ensure!(all.len() == 320, "the relay has {}", all.len());
        let again = client.sync(by(&keys), &options).await?;
        ensure!(again.local.is_empty() && again.remote.is_empty(), "{again:?}");
        client.shutdown().await;
        Ok(())
    }

    async fn negentropy_guarded(&mut self, parties: &Parties) -> Result<()> {
        let (client, relay) = self.client(None).await?;
        client.automatic_authentication(false);
        let dry = SyncOptions::new().dry_run();
        match relay.sync(parties.wrapped(), &dry).await {
            Ok(output) => ensure!(output.remote.is_empty(), "leaked {:?}", output.remote),
            Err(error) => ensure!(error.to_string().contains("auth-required: "), "{error}"),
        }
        // A filter without kinds reveals nothing, either.
        let to_me = Filter::new().pubkey(parties.me.public_key());
        let output = relay.sync(to_me, &dry).await?;
        ensure!(output.remote.is_empty(), "leaked {:?}", output.remote);
        client.shutdown().await;
        // The library does not authenticate when a sync is refused, so it must have done so before.
        let (client, relay) = self.client(Some(&parties.me)).await?;
        let held = fetch(&relay, parties.wrapped()).await?;
        client.database().wipe().await?;
        let output = relay.sync(parties.wrapped(), &dry).await?;
        let expected = sorted(held.iter().map(|event| event.id));
        ensure!(sorted(output.remote.iter().copied()) == expected, "{:?}", output.remote);
        client.shutdown().await;
        Ok(())
    }
}

/// Fetches the stored events for a filter, in the order of NIP-01.
async fn fetch(relay: &Relay, filter: Filter) -> Result<Vec<Event>> {
    let events = relay.fetch_events(filter, REPLY_TIMEOUT, ReqExitPolicy::ExitOnEOSE).await?;
    Ok(events.to_vec())
}

async fn counted(relay: &Relay, filter: &Filter) -> Result<usize> {
    // The library starts listening after sending, so it may miss an immediate answer.
    for _ in 0..5 {
        if let Ok(count) = relay.count_events(filter.clone(), Duration::from_secs(1)).await {
            return Ok(count);
        }
    }
    bail!("no answer to COUNT {filter:?}")
}

fn sorted(ids: impl Iterator<Item = EventId>) -> Vec<EventId> {
    let mut ids: Vec<EventId> = ids.collect();
    ids.sort();
    ids
}
