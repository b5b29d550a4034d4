//! Crosses rules with sources, and with running and stopped streams. After a rule is lifted, the gateway has all that a
//! new one would fetch.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::{
    Context, Decision, Direction, EventWriter, Policy, PolicyWorker, Removal, Withheld,
    rights::moderation::{Change, RuleList},
    sending::SendStore,
};
use nostr_gateway_protocol::{EventId, PublicKey, Reason, TopicName, VerifiedEvent};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::{task::spawn_blocking, time::sleep};

use super::{
    Gateway, Relay,
    context::{bridge, complete},
    events, in_no_time,
    scripted::Script,
};

const DAY_S: u64 = 86_400;
const WORD: &str = "gardening";
const PLUGIN: &str = "blocklist";
/// Enough for a stream to notice a change, and much less than any periodic look-back.
const REACTION_TIME: Duration = Duration::from_secs(20);

/// Rejects [`WORD`] while it is on.
#[derive(Clone, Default)]
struct Blocklist(Arc<AtomicBool>);

impl Policy for Blocklist {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(self.clone())
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        true
    }
}

impl PolicyWorker for Blocklist {
    fn evaluate(&mut self, event: &VerifiedEvent, _: &Context<'_>) -> Decision {
        if self.0.load(Ordering::Relaxed) && event.json().contains(WORD) {
            Decision::Reject(Reason::blocked("a listed word"))
        } else {
            Decision::Accept
        }
    }

    fn take_rejecting_plugin(&mut self) -> Option<String> {
        Some(PLUGIN.to_owned())
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        true
    }

    fn check_outbound(
        &mut self,
        _: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld> {
        Ok(context.topics.to_vec())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Word,
    BannedAuthor,
    /// The ban comes after the event, and removes it.
    LaterBan,
    BannedEvent,
    BannedKind,
}

struct Scene {
    gateway: Gateway,
    blocklist: Blocklist,
    rules: AtomicI64,
    relay: Relay,
    /// What the rules are against: a note of the stream, or a reply to one.
    subject: Event,
    others: Vec<Event>,
}

impl Scene {
    async fn new(script: Script, is_context: bool) -> Self {
        let (author, cats) = (Keys::generate(), ["t", "cats"]);
        let at = |days: u64| events::now() - days * DAY_S;
        let others =
            Vec::from([3, 12, 25].map(|days| events::event(&author, 1, "", &[&cats], at(days))));
        let parent = others[2].id.to_hex();
        let tag = if is_context { ["e", &parent] } else { cats };
        let subject = events::event(&Keys::generate(), 1_111, WORD, &[&tag], at(20));

        let blocklist = Blocklist::default();
        let relay = Relay::new(script, &[&others[..], std::slice::from_ref(&subject)].concat());
        let gateway = Gateway::with_policy(blocklist.clone()).await;
        Self { gateway, blocklist, rules: AtomicI64::new(0), relay, subject, others }
    }

    fn stream(&self) -> Value {
        bridge(&self.relay, json!({}))
    }

    async fn run(&self) {
        self.gateway.apply(&[self.stream()]).await;
        sleep(REACTION_TIME).await;
        complete(&self.gateway).await;
    }

    async fn set(&self, rule: Rule, applies: bool) {
        let (author, id) = (self.subject.pubkey.to_hex(), self.subject.id.to_hex());
        let list = |item: &str, list| {
            if applies {
                Change::moving(item, None, list, "")
            } else {
                Change::taking(item, &[list])
            }
        };
        match rule {
            Rule::Word => {
                self.blocklist.0.store(applies, Ordering::Relaxed);
                self.change_plugins(true).await;
            }
            Rule::BannedAuthor | Rule::LaterBan => self.gateway.set_banned(&author, applies).await,
            Rule::BannedEvent => self.gateway.change_rules(list(&id, RuleList::BannedEvents)).await,
            Rule::BannedKind => {
                self.gateway.change_rules(list("1111", RuleList::DisallowedKinds)).await
            }
        }
        if rule == Rule::LaterBan && applies {
            self.remove(Removal::Author {
                key: PublicKey::parse(&author).unwrap(),
                keep: Arc::new([]),
                keeps_requests_to_vanish: false,
            })
            .await;
        }
    }

    /// Does what a gateway does when a plugin's files have changed.
    async fn change_plugins(&self, is_enabled: bool) {
        self.gateway.setup.ingest.policy_changes()();
        let (store, rules) =
            (self.gateway.store.clone(), self.rules.fetch_add(1, Ordering::Relaxed));
        let enforced = is_enabled.then(|| (PLUGIN.to_owned(), String::new())).into_iter().collect();
        spawn_blocking(move || store.set_rules_fingerprint(rules, enforced))
            .await
            .unwrap()
            .unwrap();
    }

    async fn remove(&self, removal: Removal) {
        let store = self.gateway.store.clone();
        assert_eq!(spawn_blocking(move || store.remove(removal)).await.unwrap().unwrap(), 1);
    }

    async fn has_subject(&self) -> bool {
        self.gateway.count_stored(std::slice::from_ref(&self.subject)).await == 1
    }

    /// The pages that were requested since this position, without probes and tests.
    fn pages_since(&self, position: usize) -> Vec<Value> {
        let requests = self.relay.counts().requests.split_off(position);
        requests
            .into_iter()
            .map(|request| request[2].clone())
            .filter(|filter| filter["limit"] != 1)
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_rule_has_kept_away_returns_when_it_is_lifted() {
    use Rule::*;
    let mut missing = Vec::new();
    for rule in [Word, BannedAuthor, LaterBan, BannedEvent, BannedKind] {
        for (source, script) in [
            ("pages", Script::default()),
            ("NIP-77", Script::with_negentropy()),
            ("context", Script::default()),
        ] {
            for is_stopped in [false, true] {
                let scene = Scene::new(script.clone(), source == "context").await;
                if rule == LaterBan {
                    scene.run().await;
                }
                scene.set(rule, true).await;
                scene.run().await;
                assert!(!scene.has_subject().await, "{rule:?}, {source}");

                if is_stopped {
                    scene.gateway.apply(&[]).await;
                }
                scene.set(rule, false).await;
                scene.run().await;
                if !scene.has_subject().await {
                    missing.push((rule, source, is_stopped));
                }
                scene.gateway.apply(&[]).await;
            }
        }
    }
    assert_eq!(missing, []);
}

#[tokio::test(start_paused = true)]
async fn only_the_time_of_the_refused_events_is_fetched_and_only_once() {
    let scene = Scene::new(Script::default(), false).await;
    scene.set(Rule::Word, true).await;
    scene.run().await;

    // A change that lifts nothing must not lose the record.
    for (applies, is_fetched) in [(true, true), (false, true), (false, false)] {
        let position = scene.relay.counts().requests.len();
        scene.set(Rule::Word, applies).await;
        scene.run().await;
        assert_eq!(scene.has_subject().await, !applies);

        let mut pages = scene.pages_since(position);
        pages.retain(|filter| filter["#t"].is_array() && filter["until"].is_u64());
        pages.retain(|filter| filter["until"].as_u64() < Some(events::now() - DAY_S));
        let at = scene.subject.created_at.as_secs();
        let is_near = |time: &Value| time.as_u64().is_some_and(|time| time.abs_diff(at) <= 2);
        assert!(
            pages.iter().all(|filter| is_near(&filter["since"]) && is_near(&filter["until"])),
            "{pages:?}"
        );
        assert_eq!(!pages.is_empty(), is_fetched);
    }
}

#[tokio::test(start_paused = true)]
async fn what_the_operator_has_deleted_stays_away() {
    let scene = Scene::new(Script::default(), false).await;
    let twin = events::event(
        &Keys::generate(),
        1,
        "",
        &[&["t", "cats"]],
        scene.subject.created_at.as_secs(),
    );
    scene.relay.store(&twin);
    scene.set(Rule::Word, true).await;
    scene.run().await;
    scene.remove(Removal::Events(vec![EventId::parse(&twin.id.to_hex()).unwrap()])).await;

    scene.set(Rule::Word, false).await;
    scene.run().await;
    assert!(scene.has_subject().await);
    assert_eq!(scene.gateway.count_stored(&[twin]).await, 0);
}

#[tokio::test(start_paused = true)]
async fn what_returns_past_a_disabled_plugin_is_kept_back_also_without_a_sending_stream() {
    for is_context in [false, true] {
        let scene = Scene::new(Script::default(), is_context).await;
        scene.set(Rule::Word, true).await;
        scene.run().await;

        scene.blocklist.0.store(false, Ordering::Relaxed);
        scene.change_plugins(false).await;
        scene.run().await;
        assert!(scene.has_subject().await);

        let id = |event: &Event| EventId::parse(&event.id.to_hex()).unwrap();
        let all = scene.others.iter().chain([&scene.subject]).map(id).collect();
        let kept = in_no_time(scene.gateway.store.kept_back_among(all)).await.unwrap();
        assert_eq!(kept, [id(&scene.subject)].into());
    }
}

#[tokio::test(start_paused = true)]
async fn the_answers_to_what_returns_past_a_disabled_plugin_are_kept_back_too() {
    let scene = Scene::new(Script::default(), false).await;
    let parent = scene.subject.id.to_hex();
    let reply =
        events::event(&Keys::generate(), 1, WORD, &[&["e", &parent]], events::now() - DAY_S);
    scene.relay.store(&reply);
    scene.set(Rule::Word, true).await;
    scene.run().await;

    scene.blocklist.0.store(false, Ordering::Relaxed);
    scene.change_plugins(false).await;
    scene.run().await;
    let id = EventId::parse(&reply.id.to_hex()).unwrap();
    let kept = in_no_time(scene.gateway.store.kept_back_among(vec![id])).await.unwrap();
    assert_eq!(kept, [id].into());
}
