//! Tests a timeline: where it reads, what it remembers, and what it never asks for.

mod context;
mod deletions;
mod lists;
mod network;
mod pace;

use std::time::Duration;

use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    Gateway, Relay,
    context::aged,
    events,
    scripted::{OnConnect, OnReq, Script},
};

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;

fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

/// The stream that `timeline on` writes.
fn timeline(owner: &Keys, index: &str) -> Value {
    json!({
        "name": "t", "follow": [hex(owner)], "local": true, "context": true, "history": "30d",
        "filter": {"kinds": [1, 3, 6, 7, 16, 20, 21, 22, 1_068, 1_111, 9_802, 30_023]},
        "max_relays": 100, "discover": [index], "fallback": [index], "allow_private_relays": true,
    })
}

/// Waits until all relays have been chosen, visited and read. Returns the status of the following.
async fn settled(gateway: &Gateway) -> Value {
    sleep(Duration::from_secs(5)).await;
    loop {
        let (_, report) = gateway.streams.show("t").unwrap();
        if !report.status.is_fetching() {
            // That part of the status is renewed each second.
            sleep(Duration::from_secs(2)).await;
            return gateway.status("t")["follow"].take();
        }
        assert!(events::now() - report.since < 40 * DAY_S, "{}", json!(report));
        sleep(Duration::from_secs(1)).await;
    }
}

/// An owner with a relay, and an index relay with all lists.
struct Scene {
    gateway: Gateway,
    owner: Keys,
    index: Relay,
    own: Relay,
    /// The tags of the follow list.
    follows: Vec<Vec<String>>,
    stream: Value,
}

impl Scene {
    fn new(gateway: Gateway) -> Self {
        let [index, own] = [(); 2].map(|()| Relay::empty());
        let owner = Keys::generate();
        index.store(&aged(&owner, 10_002, &[&["r", &own.url()]], 40 * DAY_S));
        let stream = timeline(&owner, &index.url());
        Self { gateway, owner, index, own, follows: Vec::new(), stream }
    }

    /// Someone with this relay list; each relay has a mark, or `""`.
    fn stranger(&self, relays: &[(&Relay, &str)]) -> Keys {
        let keys = Keys::generate();
        let urls = Vec::from_iter(relays.iter().map(|(relay, _)| relay.url()));
        let tags = Vec::from_iter(urls.iter().zip(relays).map(|(url, (_, mark))| ["r", url, mark]));
        if !tags.is_empty() {
            let tags = Vec::from_iter(tags.iter().map(|tag| &tag[..]));
            self.index.store(&aged(&keys, 10_002, &tags, 40 * DAY_S));
        }
        keys
    }

    fn friend(&mut self, relays: &[&Relay]) -> Keys {
        self.friend_with_marks(&Vec::from_iter(relays.iter().map(|relay| (*relay, ""))))
    }

    fn friend_with_marks(&mut self, relays: &[(&Relay, &str)]) -> Keys {
        let keys = self.stranger(relays);
        self.follows.push(vec!["p".to_owned(), hex(&keys)]);
        keys
    }

    fn follow_list(&self, age_s: u64) -> Event {
        let tags = Vec::from_iter(
            self.follows.iter().map(|tag| Vec::from_iter(tag.iter().map(String::as_str))),
        );
        aged(&self.owner, 3, &Vec::from_iter(tags.iter().map(Vec::as_slice)), age_s)
    }

    async fn start(&self) -> Value {
        self.index.store(&self.follow_list(35 * DAY_S));
        self.resume().await
    }

    async fn resume(&self) -> Value {
        self.gateway.apply(std::slice::from_ref(&self.stream)).await;
        settled(&self.gateway).await
    }

    async fn restart(&self) -> Value {
        self.gateway.apply(&[]).await;
        self.resume().await
    }
}

/// Stores a note of this age at a relay.
fn note_at(relay: &Relay, author: &Keys, age_s: u64) -> Event {
    let note = aged(author, 1, &[], age_s);
    relay.store(&note);
    note
}

fn is_open(follow: &Value, relay: &Relay) -> bool {
    follow["relays"].as_array().unwrap().iter().any(|open| open["url"] == relay.url())
}

#[tokio::test(start_paused = true)]
async fn the_relay_that_has_the_posts_is_read_live_also_after_a_restart() {
    let mut scene = Scene::new(Gateway::start().await);
    scene.stream["relays_per_author"] = 1.into();
    let [lapsed, free] = [(); 2].map(|()| Relay::empty());
    let ann = scene.friend(&[&lapsed, &free]);
    let notes = [note_at(&lapsed, &ann, 20 * DAY_S), note_at(&free, &ann, DAY_S)];
    let follow = scene.start().await;
    assert_eq!(scene.gateway.count_stored(&notes).await, 2);
    assert!(is_open(&follow, &free) && !is_open(&follow, &lapsed), "{follow}");

    let sent = || lapsed.counts().events_sent + free.counts().events_sent;
    let before = sent();
    let follow = scene.restart().await;
    assert!(is_open(&follow, &free) && !is_open(&follow, &lapsed), "{follow}");
    let relays = scene.gateway.status("t")["relays"].as_array().unwrap().clone();
    let at_free = relays.iter().find(|relay| relay["url"] == free.url()).unwrap();
    assert_eq!(at_free["received"], 1, "only from the live subscription");
    assert!(sent() - before <= 5, "and one for the probe of each of the four connections");
    assert_eq!(follow["polled"]["count"], 0);
}

#[tokio::test(start_paused = true)]
async fn visits_stay_within_max_relays_and_find_late_notes_daily() {
    let mut scene = Scene::new(Gateway::start().await);
    scene.stream["max_relays"] = 3.into();
    let relays = [(); 8].map(|()| Relay::empty());
    let friends = relays.each_ref().map(|relay| scene.friend(&[relay]));
    let write =
        |age_s| Vec::from_iter(relays.iter().zip(&friends).map(|(at, by)| note_at(at, by, age_s)));
    let notes = write(DAY_S);
    let older = write(2 * DAY_S);
    // A copy at the owner's relay does not make its author live.
    notes.iter().for_each(|note| scene.own.store(note));
    let count_connected = async {
        loop {
            let all = relays.iter().chain([&scene.own]);
            assert!(all.filter(|relay| relay.counts().open > 0).count() <= 3);
            sleep(Duration::from_millis(50)).await;
        }
    };
    let follow = tokio::select! {
        follow = scene.start() => follow,
        () = count_connected => unreachable!(),
    };
    assert_eq!(scene.gateway.count_stored(&older).await, 8);
    assert_eq!(follow["polled"]["count"], 7, "{follow}");

    let mut late = Vec::new();
    for (relay, friend) in relays.iter().zip(&friends) {
        late.push(aged(friend, 1, &[], 2 * HOUR_S));
        relay.publish(late.last().unwrap());
    }
    sleep(Duration::from_secs(DAY_S)).await;
    scene.gateway.has_stored(&late).await;
}

#[tokio::test(start_paused = true)]
async fn authors_without_a_list_are_found_and_those_without_posts_are_named() {
    let mut scene = Scene::new(Gateway::start().await);
    let [popular, hinted] = [(); 2].map(|()| Relay::empty());
    let dead = Relay::new(Script { connect: OnConnect::HangUp, ..Script::default() }, &[]);
    let [listed, lost] = [&popular, &dead].map(|relay| scene.friend(&[relay]));
    let [neighbor, ordinary, remote] = [(); 3].map(|()| scene.friend(&[]));
    scene.follows.last_mut().unwrap().push(hinted.url());
    let notes =
        [(&popular, &listed), (&scene.own, &neighbor), (&popular, &ordinary), (&hinted, &remote)]
            .map(|(relay, author)| note_at(relay, author, DAY_S));
    let follow = scene.start().await;
    assert_eq!(scene.gateway.count_stored(&notes).await, 4);
    assert_eq!(follow["not_found"], json!({"count": 1, "keys": [hex(&lost)]}));
    assert!(is_open(&follow, &hinted), "{follow}");
}

#[tokio::test(start_paused = true)]
async fn a_visit_to_a_relay_for_members_takes_few_requests() {
    let mut scene = Scene::new(Gateway::start().await);
    scene.stream["relays_per_author"] = 1.into();
    let home = Relay::empty();
    let closed = Relay::new(Script::on_req(OnReq::Closed("restricted: members only".into())), &[]);
    scene.friend(&[&home]);
    scene.friend(&[&home, &closed]);
    let follow = scene.start().await;
    assert_eq!(follow["visits"], json!({"relays": 1, "pending": 0, "failed": 1}));
    assert_eq!(closed.counts().verb("REQ"), 4);
}

#[tokio::test(start_paused = true)]
async fn only_pages_that_the_relay_may_have_cut_are_sampled() {
    for takes_oldest in [false, true] {
        let mut scene = Scene::new(Gateway::start().await);
        let home = Relay::new(Script { max_limit: 30, ..Script::default() }, &[]);
        home.change(|script| script.habits.takes_oldest = takes_oldest);
        scene.start().await;
        // Each new follow has a query of its own. The first shows how much the relay returns.
        let mut pages = 0;
        for count in [40, 40, 20] {
            let friend = scene.friend(&[&home]);
            let notes = Vec::from_iter((1..=count).map(|n| note_at(&home, &friend, n * HOUR_S)));
            scene.own.publish(&scene.follow_list(0));
            settled(&scene.gateway).await;
            assert_eq!(scene.gateway.count_stored(&notes).await, notes.len());
            pages = count_pages(&home, &friend);
        }
        assert!(takes_oldest || pages == 2, "{pages} filters for a short history");
    }
}

/// How many filters have asked a relay for the stored notes of this author alone.
fn count_pages(relay: &Relay, author: &Keys) -> usize {
    let requests = relay.counts().requests;
    let filters = requests.iter().flat_map(|request| &request.as_array().unwrap()[2..]);
    let is_page = |filter: &&Value| {
        filter["authors"] == json!([hex(author)]) && filter["kinds"][0] == 1 && filter["limit"] != 1
    };
    filters.filter(is_page).count()
}

#[tokio::test(start_paused = true)]
async fn deletions_of_an_unfollowed_author_still_arrive() {
    for away in [Duration::ZERO, Duration::from_secs(35 * DAY_S)] {
        let mut scene = Scene::new(Gateway::start().await);
        let home = Relay::empty();
        let [_, former] = [(); 2].map(|()| scene.friend(&[&home]));
        let notes = [DAY_S, 2 * DAY_S].map(|age_s| note_at(&home, &former, age_s));
        scene.start().await;
        assert_eq!(scene.gateway.count_stored(&notes).await, 2);

        scene.follows.pop();
        scene.own.publish(&scene.follow_list(0));
        sleep(Duration::from_secs(DAY_S + HOUR_S)).await;
        scene.gateway.apply(&[]).await;

        let [deletion, unrelated] = [&notes[0], &aged(&former, 1, &[], 9)]
            .map(|target| aged(&former, 5, &[&["e", &target.id.to_hex()]], 0));
        let unwanted = [unrelated, aged(&former, 1, &[], 0)];
        unwanted.iter().chain([&deletion]).for_each(|event| home.store(event));
        sleep(away).await;
        scene.resume().await;
        assert_eq!(scene.gateway.count_stored(&notes).await, 1, "after {away:?}");
        assert_eq!(scene.gateway.count_stored(&unwanted).await, 0);
        scene.gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unbanned_author_is_read_again_from_open_and_visited_relays() {
    let mut scene = Scene::new(Gateway::start().await);
    let [open, visited] = [(); 2].map(|()| Relay::empty());
    let ann = scene.friend(&[&open, &visited]);
    let fan = Keys::generate();
    let mention = aged(&fan, 1, &[&["p", &hex(&scene.owner)]], 9 * DAY_S);
    scene.own.store(&mention);
    let notes = [note_at(&open, &ann, DAY_S), note_at(&visited, &ann, 20 * DAY_S), mention];
    for keys in [&ann, &fan] {
        scene.gateway.set_banned(&hex(keys), true).await;
    }
    scene.start().await;
    assert_eq!(scene.gateway.count_stored(&notes).await, 0);
    for keys in [&ann, &fan] {
        scene.gateway.set_banned(&hex(keys), false).await;
    }
    scene.gateway.has_stored(&notes).await;
}
