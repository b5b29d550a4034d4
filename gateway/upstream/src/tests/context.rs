//! Tests streams with `context`: what they bring and send, their limits, and what they reveal.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::{Context, Decision, Direction, Policy, PolicyWorker, Withheld};
use nostr_gateway_protocol::{Reason, TopicName, VerifiedEvent, context::MAX_ANSWERS};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Gateway, Relay, events, gateway::PRIVATE_TOPIC, scripted::Script, stream};

const OLD_S: u64 = 90 * 86_400;
const CATS: &[&str] = &["t", "cats"];

pub fn aged(keys: &Keys, kind: u16, tags: &[&[&str]], age_s: u64) -> Event {
    events::event(keys, kind, "", tags, events::now() - age_s)
}

pub fn answer(keys: &Keys, kind: u16, to: &Event, age_s: u64) -> Event {
    aged(keys, kind, &[&["e", &to.id.to_hex()], &["p", &to.pubkey.to_hex()]], age_s)
}

/// A note with the hashtag, its context, and events that are one step further.
pub struct Thread {
    pub note: Event,
    context: Vec<Event>,
    pub unrelated: Vec<Event>,
}

impl Thread {
    pub fn new(age_s: u64) -> Self {
        let [author, asker, fan, other] = [(); 4].map(|()| Keys::generate());
        let grandparent = aged(&other, 1, &[], OLD_S + 1);
        let parent = answer(&asker, 1, &grandparent, OLD_S);
        let note = aged(&author, 1, &[CATS, &["e", &parent.id.to_hex()]], age_s);
        let reply = answer(&fan, 1, &note, age_s);
        let mut unrelated = Vec::from([&parent, &reply].map(|to| answer(&other, 7, to, age_s)));
        unrelated.extend([
            grandparent,
            aged(&other, 0, &[], OLD_S),
            answer(&other, 5, &note, age_s),
        ]);
        let mut context = Vec::from([&author, &asker, &fan].map(|keys| aged(keys, 0, &[], OLD_S)));
        context.extend([parent, reply, aged(&fan, 1_111, &[&["E", &note.id.to_hex()]], age_s)]);
        Self { note, context, unrelated }
    }

    pub fn wanted(&self) -> Vec<Event> {
        self.context.iter().chain([&self.note]).cloned().collect()
    }
}

pub fn bridge(relay: &Relay, mut settings: Value) -> Value {
    settings["context"] = true.into();
    settings.as_object_mut().unwrap().entry("filter").or_insert(json!({"#t": ["cats"]}));
    stream("s", relay, settings)
}

/// Waits until the stream says that it has all context.
pub async fn complete(gateway: &Gateway) -> Value {
    let is_complete = |relay: &Value| {
        relay["catch_up"]["completed_at"].is_u64() && relay["context"]["complete"] == true
    };
    gateway.wait_for_relay("s", is_complete).await
}

#[tokio::test(start_paused = true)]
async fn stored_notes_get_their_context_when_it_is_turned_on_and_after_a_pause() {
    let (gateway, threads) = (Gateway::start().await, [86_400, 20 * 86_400].map(Thread::new));
    let mut wanted = Vec::from_iter(threads.iter().flat_map(Thread::wanted));
    let relay = Relay::new(Script::default(), &wanted);
    gateway.apply(&[stream("s", &relay, json!({"filter": {"#t": ["cats"]}}))]).await;
    gateway.has_exactly("town", &threads.each_ref().map(|thread| thread.note.clone())).await;
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    complete(&gateway).await;
    gateway.has_exactly("town", &wanted).await;

    gateway.apply(&[]).await;
    sleep(Duration::from_secs(10 * 86_400)).await;
    wanted.push(answer(&Keys::generate(), 1, &threads[0].note, 9 * 86_400));
    relay.store(wanted.last().unwrap());
    wanted.push(answer(&Keys::generate(), 1, &threads[1].note, 9 * 86_400));
    relay.store(wanted.last().unwrap());
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    complete(&gateway).await;
    gateway.has_exactly("town", &wanted).await;
}

#[tokio::test(start_paused = true)]
async fn a_later_version_replaces_an_article_although_it_lacks_the_hashtag() {
    for (age_s, is_away) in [(3_600, false), (3_600, true), (20 * 86_400, true)] {
        let (gateway, author) = (Gateway::start().await, Keys::generate());
        let for_sale = aged(&author, 30_402, &[&["d", "bike"], CATS], age_s);
        let relay = Relay::new(Script::default(), std::slice::from_ref(&for_sale));
        let streams = [bridge(&relay, json!({}))];
        gateway.apply(&streams).await;
        complete(&gateway).await;
        gateway.has_exactly("town", &[for_sale]).await;

        if is_away {
            gateway.apply(&[]).await;
            sleep(Duration::from_secs(2 * 86_400)).await;
        }
        let sold = aged(&author, 30_402, &[&["d", "bike"]], 0);
        relay.publish(&sold);
        relay.publish(&aged(&author, 30_402, &[&["d", "other"]], 0));
        gateway.apply(&streams).await;
        gateway.has_exactly("town", &[sold]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_old_note_gets_its_context_although_the_stream_stops_before_it_could_ask() {
    for age_s in [2 * 86_400, 20 * 86_400] {
        let gateway = Gateway::start().await;
        let [unasked, unseen] = [age_s; 2].map(Thread::new);
        let relay =
            Relay::new(Script::default(), &[&unasked.context[..], &unseen.context].concat());
        let streams = [bridge(&relay, json!({}))];
        gateway.apply(&streams).await;
        complete(&gateway).await;

        relay.go_offline();
        gateway.publish(std::slice::from_ref(&unasked.note)).await;
        gateway.apply(&[]).await;
        gateway.publish(std::slice::from_ref(&unseen.note)).await;
        relay.go_online();
        gateway.apply(&streams).await;
        gateway.has_exactly("town", &[unasked.wanted(), unseen.wanted()].concat()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reactions_are_limited_and_displace_no_reply() {
    let (gateway, thread, fan) = (Gateway::start().await, Thread::new(5_000), Keys::generate());
    let reactions = Vec::from_iter((0..1_200).map(|n| answer(&fan, 7, &thread.note, n)));
    let relay =
        Relay::new(Script::default(), &[thread.wanted(), reactions[10..].to_vec()].concat());
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    complete(&gateway).await;
    reactions[..10].iter().for_each(|reaction| relay.publish(reaction));
    gateway.wait_for_relay("s", |relay| relay["context"]["over_limit"] == 10).await;
    assert_eq!(gateway.ids("town", json!({"kinds": [7]})).await.len(), MAX_ANSWERS);
    gateway.has_matching("town", json!({"kinds": [0, 1, 1_111]}), &thread.wanted()).await;
}

#[tokio::test(start_paused = true)]
async fn the_daily_limit_outlives_a_restart_and_ends_with_the_day() {
    let gateway = Gateway::start().await;
    sleep(Duration::from_secs(86_400 - events::now() % 86_400)).await;
    let wanted = Vec::from_iter((0..10).flat_map(|n| Thread::new(n).wanted()));
    let relay = Relay::new(Script::default(), &wanted);
    let config = [bridge(&relay, json!({"rates": {"context_bytes_per_day": 40_000}}))];
    let mut counts = Vec::new();
    for _ in 0..2 {
        gateway.apply(&config).await;
        sleep(Duration::from_secs(60)).await;
        let status = gateway.status("s")["relays"][0]["context"].clone();
        assert!(
            status["problem"].to_string().contains("daily limit") && status["complete"] == false,
            "{status}"
        );
        counts.push(gateway.ids("town", json!({})).await.len());
        gateway.apply(&[]).await;
    }
    assert!(counts[0] == counts[1] && (40..55).contains(&counts[0]), "{counts:?}");
    sleep(Duration::from_secs(86_400)).await;
    gateway.apply(&config).await;
    gateway.has_exactly("town", &wanted).await;
}

#[tokio::test(start_paused = true)]
async fn the_notes_of_a_private_topic_are_not_named_to_the_relay() {
    let gateway = Gateway::with_topics(&[PRIVATE_TOPIC]).await;
    let [public, early, late] = [60, 60, 0].map(Thread::new);
    let relay = Relay::new(Script::default(), &public.wanted());
    gateway.import(PRIVATE_TOPIC, std::slice::from_ref(&early.note)).await;
    gateway.apply(&[bridge(&relay, json!({"topics": [PRIVATE_TOPIC]}))]).await;
    assert_eq!(complete(&gateway).await["context"]["new"], public.context.len());
    gateway.import(PRIVATE_TOPIC, std::slice::from_ref(&late.note)).await;
    sleep(Duration::from_secs(60)).await;
    let requests = json!(relay.counts().requests).to_string();
    for event in [early.wanted(), late.wanted()].concat() {
        assert!(
            !requests.contains(&event.id.to_hex()) && !requests.contains(&event.pubkey.to_hex())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn articles_that_name_each_other_and_a_deleted_answer_come_to_rest() {
    let (gateway, [ann, bob]) = (Gateway::start().await, [(); 2].map(|()| Keys::generate()));
    let address = |keys: &Keys| format!("30023:{}:x", keys.public_key().to_hex());
    let [first, second] = [(&ann, &bob), (&bob, &ann)]
        .map(|(own, other)| aged(own, 30_023, &[&["d", "x"], &["a", &address(other)]], 60));
    let comment = aged(&bob, 1_111, &[&["A", &address(&ann)]], OLD_S);
    let all = [first.clone(), second.clone(), comment.clone()];
    let relay = Relay::new(Script::default(), &all);
    gateway
        .apply(&[bridge(&relay, json!({"filter": {"authors": [ann.public_key().to_hex()]}}))])
        .await;
    gateway.has_exactly("town", &all).await;
    let deletion = answer(&bob, 5, &comment, 0);
    relay.publish(&deletion);
    gateway.has_exactly("town", &[first, second, deletion]).await;
    complete(&gateway).await;
    let requests = relay.counts().requests.len();
    sleep(Duration::from_secs(1_000)).await;

    // Only the quiet subscriptions are tested and renewed.
    let later = relay.counts().requests.split_off(requests);
    assert!(later.len() <= 27 && later.iter().all(|request| request[2]["limit"] == 1), "{later:?}");
}

#[tokio::test(start_paused = true)]
async fn a_deletion_enters_the_topic_only_when_its_target_appears() {
    let (gateway, author) = (Gateway::start().await, Keys::generate());
    let [note, other] = [&[CATS][..], &[]].map(|tags| aged(&author, 1, tags, 60));
    let requests = [&note, &other].map(|target| answer(&author, 5, target, 0));
    let relay = Relay::new(Script::default(), &requests);
    gateway.apply(&[stream("s", &relay, json!({"filter": {"#t": ["cats"]}}))]).await;
    gateway.wait_for("s", |status| status["new"] == 2).await;
    gateway.has_exactly("town", &[]).await;
    relay.publish(&note);
    gateway.has_exactly("town", &requests[..1]).await;
}

#[tokio::test(start_paused = true)]
async fn answers_and_their_profiles_are_sent_once_in_any_order() {
    let (gateway, [ann, bob, eve]) = (Gateway::start().await, [(); 3].map(|()| Keys::generate()));
    let (note, chat) = (aged(&Keys::generate(), 1, &[CATS], 60), aged(&eve, 1, &[], 0));
    let profiles = [&ann, &bob, &eve].map(|keys| aged(keys, 0, &[], OLD_S));
    let (early, late) = (answer(&ann, 1, &note, 0), answer(&bob, 7, &note, 0));
    let relay = Relay::empty();
    gateway.apply(&[bridge(&relay, json!({"direction": "both"}))]).await;
    complete(&gateway).await;
    gateway
        .publish(
            &[&profiles[0], &profiles[2], &early, &chat, &answer(&eve, 7, &chat, 0)]
                .map(Event::clone),
        )
        .await;
    assert_eq!(relay.events_when_quiet(Duration::from_secs(5)).await, 0);
    relay.publish(&note);
    relay.has_exactly(&[&note, &early, &profiles[0]].map(Event::clone)).await;
    gateway.publish(&[late.clone(), profiles[1].clone()]).await;
    relay.has_exactly(&[&note, &early, &late, &profiles[0], &profiles[1]].map(Event::clone)).await;
    assert_eq!(relay.events_when_quiet(Duration::from_secs(5)).await, 4);
}

#[tokio::test(start_paused = true)]
async fn a_members_reply_in_an_old_thread_gets_its_answers() {
    let (gateway, [author, member]) = (Gateway::start().await, [(); 2].map(|()| Keys::generate()));
    let mut all = vec![aged(&author, 1, &[CATS], 20 * 86_400)];
    let relay = Relay::new(Script::default(), &all);
    let config = [bridge(&relay, json!({"direction": "both"}))];
    gateway.apply(&config).await;
    complete(&gateway).await;
    let chat = aged(&member, 1, &[], 0);
    all.extend([answer(&member, 1, &all[0], 0), answer(&member, 1, &chat, 0), chat]);
    gateway.publish(&all[1..]).await;
    relay.has_exactly(&all[..2]).await;
    for (kind, during) in [(1, &config[..]), (7, &[])] {
        gateway.apply(during).await;
        all.push(answer(&author, kind, &all[1], 0));
        relay.publish(all.last().unwrap());
        gateway.apply(&config).await;
        gateway.has_exactly("town", &all).await;
    }
    assert!(!json!(relay.counts().requests).to_string().contains(&all[2].id.to_hex()));
}

#[tokio::test(start_paused = true)]
async fn answers_during_a_refused_subscription_are_fetched() {
    let (gateway, thread, fan) = (Gateway::start().await, Thread::new(5_000), Keys::generate());
    let relay = Relay::new(Script::default(), &thread.wanted());
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    complete(&gateway).await;
    sleep(Duration::from_secs(10)).await;
    let missed = Vec::from_iter((0..50).map(|n| answer(&fan, 7, &thread.note, n)));
    missed.iter().for_each(|event| relay.store(event));
    relay.close_subscriptions("rate-limited: slow down");
    gateway.has_exactly("town", &[thread.wanted(), missed].concat()).await;
}

/// Fails on profiles while the flag is set.
#[derive(Clone)]
pub(super) struct FailingPlugin(pub Arc<AtomicBool>);

impl Policy for FailingPlugin {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(self.clone())
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }
}

impl PolicyWorker for FailingPlugin {
    fn evaluate(&mut self, event: &VerifiedEvent, _: &Context<'_>) -> Decision {
        if event.kind == 0 && self.0.load(Ordering::SeqCst) {
            return Decision::Reject(Reason::error("the plugin failed"));
        }
        Decision::Accept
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

#[tokio::test(start_paused = true)]
async fn context_arrives_soon_after_a_short_failure_of_a_plugin() {
    let is_failing = Arc::new(AtomicBool::new(true));
    let gateway = Gateway::with_policy(FailingPlugin(is_failing.clone())).await;
    let thread = Thread::new(5_000);
    let relay = Relay::new(Script::default(), &thread.wanted());
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    gateway.wait_for_relay("s", |relay| relay["context"]["problem"].is_string()).await;

    is_failing.store(false, Ordering::SeqCst);
    let recovered_at = Instant::now();
    complete(&gateway).await;
    assert!(recovered_at.elapsed() < Duration::from_secs(30), "{:?}", recovered_at.elapsed());
    gateway.has_exactly("town", &thread.wanted()).await;
}
