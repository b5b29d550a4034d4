//! Runs one seeded sequence of clients, moderation and a bridge against a single gateway, and against three replicas
//! that are killed in turns. Every kind of reader must get the same answers from all.

use std::collections::BTreeMap;

use nostr_gateway_tests::{Gateway, RawClient, ReferenceRelay, events, free_port, poll_until};
use nostr_sdk::{Event, Keys};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::json;

use super::{
    NAME, SOON, add, bridge, kill, replica, rules, server, start_first, visitor, wait_until_ready,
};

const STEPS: usize = 90;
/// Every so many steps, a replica is killed, or returns.
const STEPS_PER_FAULT: usize = 15;
/// A replaceable kind. A profile would follow its author's notes into topics, at a time that no client can tell.
const INTERESTS: u16 = 10_015;
const PAGE: &str = "https://client.example.org";

#[derive(Debug)]
enum Step {
    Publish { path: &'static str, author: usize, event: Box<Event> },
    Command(Vec<String>),
}

struct Sequence {
    random: StdRng,
    users: Vec<Keys>,
    published: Vec<(usize, Event)>,
    /// The bans and hidings, each with the command that undoes it.
    undoings: Vec<Vec<String>>,
    /// Each event is a second newer than the one before, and none is older than the bridge.
    time: u64,
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

impl Sequence {
    fn next(&mut self) -> Step {
        let author = self.random.random_range(0..self.users.len());
        let other = self.users.choose(&mut self.random).unwrap().public_key().to_hex();
        let earlier = self.published.choose(&mut self.random).cloned();
        let Some((its_author, earlier)) = earlier else { return self.publish(author, "", 1, &[]) };
        let id = earlier.id.to_hex();

        match self.random.random_range(0..20) {
            0..=2 => self.publish(author, "", 1, &[]),
            3 => self.publish(author, "topic/cats", 1, &[]),
            4 => self.publish(author, "", 1, &[&["e", &id]]),
            5 => self.publish(author, "", INTERESTS, &[]),
            6 => self.publish(author, "", 30_023, &[&["d", "article"]]),
            7 => self.publish(author, "", 31_234, &[&["d", "draft"]]),
            8 => self.publish(author, "", 4, &[&["p", &other]]),
            9 => self.publish(author, "", 1, &[&["-"]]),
            10 | 11 => self.publish(its_author, "", 5, &[&["e", &id]]),
            12 => Step::Publish { path: "topic/cats", author: its_author, event: earlier.into() },
            13 => Step::Publish { path: "", author: its_author, event: earlier.into() },
            14 => self.moderate(&["ban", &other], &["unban", &other]),
            15 => self.moderate(&["ban", "--event", &id], &["unban", "--event", &id]),
            16 => self.moderate(&["hide", &id], &["unhide", &id]),
            17 => Step::Command(words(&["delete", "--yes", &json!({"ids": [id]}).to_string()])),
            _ => {
                self.undoings.pop().map_or_else(|| self.publish(author, "", 1, &[]), Step::Command)
            }
        }
    }

    fn publish(&mut self, author: usize, path: &'static str, kind: u16, tags: &[&[&str]]) -> Step {
        self.time += 1;
        let event = events::event(&self.users[author], kind, "{}", tags, self.time);
        self.published.push((author, event.clone()));
        Step::Publish { path, author, event: event.into() }
    }

    fn moderate(&mut self, command: &[&str], undoing: &[&str]) -> Step {
        self.undoings.push(words(undoing));
        Step::Command(words(command))
    }
}

/// Returns whether the step has succeeded.
async fn perform(gateway: &Gateway, step: &Step, users: &[Keys]) -> bool {
    match step {
        Step::Publish { path, author, event } => {
            let mut client = visitor(&(gateway.url() + path), Some(&users[*author])).await;
            client.publish(event).await.0
        }
        Step::Command(words) => {
            gateway.command(&Vec::from_iter(words.iter().map(String::as_str))).await.code == Some(0)
        }
    }
}

async fn all_ids(mut client: RawClient) -> Vec<String> {
    let mut ids = client.stored_ids(&[json!({})]).await;
    ids.sort();
    ids
}

/// What each kind of reader gets at each URL, and what the operator has decided.
async fn answers(gateway: &Gateway, users: &[Keys]) -> BTreeMap<String, Vec<String>> {
    let mut answers = BTreeMap::new();
    for path in ["", "topic/town", "topic/cats"] {
        let url = gateway.url() + path;
        answers.insert(format!("visitor at /{path}"), all_ids(visitor(&url, None).await).await);
    }

    let url = gateway.url();
    answers.insert("program".into(), all_ids(RawClient::connect(&url).await).await);
    answers.insert("page".into(), all_ids(RawClient::connect_from_page(&url, PAGE).await).await);
    for (number, keys) in users.iter().enumerate() {
        answers.insert(format!("user {number}"), all_ids(visitor(&url, Some(keys)).await).await);
    }

    answers.insert("rules".into(), vec![rules(gateway).await]);
    answers
}

/// Waits until a replica answers like the single gateway, and fails with the differences otherwise.
async fn assert_agrees(
    replica: &Gateway,
    expected: &BTreeMap<String, Vec<String>>,
    users: &[Keys],
) {
    let deadline = tokio::time::Instant::now() + SOON / 2;
    poll_until("the replica agrees", SOON, async || {
        let found = answers(replica, users).await;
        if tokio::time::Instant::now() > deadline {
            expected.iter().for_each(|(reader, ids)| assert_eq!(&found[reader], ids, "{reader}"));
        }
        (found == *expected).then_some(())
    })
    .await;
}

async fn bridged(relay: &ReferenceRelay) -> Vec<String> {
    all_ids(RawClient::connect(&relay.url()).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_with_kills_answer_like_a_single_gateway() {
    let seed = std::env::var("REPLICAS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (of_single, of_replicas) =
        (ReferenceRelay::start(&[]).await, ReferenceRelay::start(&[]).await);
    let single = server("single").table(&bridge(&of_single.url())).start().await;

    // Without the DHT, machines that restart in turns find each other only at fixed ports.
    let machine = |name| {
        let bind = format!("'127.0.0.1:{}'", free_port());
        replica(name).set("endpoint", "bind", &bind).table(&bridge(&of_replicas.url()))
    };

    let first = start_first(machine("A")).await;
    let others = [add(&first, machine("B")).await, add(&first, machine("C")).await];
    let mut alive = Vec::from_iter([first].into_iter().chain(others));
    let mut dead: Option<Gateway> = None;

    let users = Vec::from_iter((1..=3).map(|n| Keys::parse(&format!("{n:064x}")).unwrap()));
    let mut sequence = Sequence {
        random: StdRng::seed_from_u64(seed),
        users: users.clone(),
        published: Vec::new(),
        undoings: Vec::new(),
        time: events::now() + 1,
    };

    for number in 1..=STEPS {
        // The last step is a request to vanish, which names only this relay.
        let step = match number {
            STEPS => sequence.publish(0, "", 62, &[&["relay", NAME]]),
            _ => sequence.next(),
        };
        let at = sequence.random.random_range(0..alive.len());
        println!("step {number} at replica {at}: {step:?}");
        let expected = perform(&single, &step, &users).await;
        assert_eq!(perform(&alive[at], &step, &users).await, expected, "the result");

        let expected = answers(&single, &users).await;
        for replica in &alive {
            assert_agrees(replica, &expected, &users).await;
        }

        // An event that is removed before a stream has sent it is not sent, so both must get that far.
        let has_sent = |stream: &serde_json::Value| stream["relays"][0]["up"]["waiting"] == 0;
        single.wait_for_stream("out", "it has sent all", SOON, has_sent).await;
        poll_until("both relays have the same events", SOON, async || {
            (bridged(&of_replicas).await == bridged(&of_single).await).then_some(())
        })
        .await;

        if number % STEPS_PER_FAULT == 0 {
            if let Some(killed) = dead.take() {
                // Without waiting: ready means that it has caught up.
                let returned = killed.restart().await;
                wait_until_ready(&returned).await;
                assert_eq!(answers(&returned, &users).await, expected);
                alive.push(returned);
            } else {
                let mut killed = alive.remove(0);
                kill(&mut killed).await;
                dead = Some(killed);
            }
        }
    }

    // A machine that joins now gets the same, and sends nothing of the past.
    let late = add(&alive[0], machine("D")).await;
    assert_eq!(answers(&late, &users).await, answers(&single, &users).await);
    assert_eq!(bridged(&of_replicas).await, bridged(&of_single).await);
    assert!(bridged(&of_single).await.len() > 10);
}
