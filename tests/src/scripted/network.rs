//! A seeded model of the public network: an owner, the people they follow, and the relays that these list.
//!
//! The shares of offline, paid and restricted relays among the entries of relay lists, and of authors without a
//! list, were measured by nostrability/outbox in February 2026. The other numbers are assumptions.

use std::rc::Rc;

use nostr_sdk::{Event, Keys, SecretKey};
use serde_json::json;

use super::{Document, OnConnect, OnReq, Script, ScriptedRelay};
use crate::events;

const DAY: u64 = 86_400;
const HISTORY_S: u64 = 29 * DAY;
const FAILED_WRITES: f64 = 0.1;
const WITHOUT_LIST: f64 = 0.04;
/// Of the relays that work: those that are strfry, which counts no filters.
const STRFRY: f64 = 0.5;
/// Of these: those that offer NIP-45.
const WITH_COUNT: f64 = 0.75;
const NOTES_PER_AUTHOR: usize = 10;
/// Each kind of relay, and its share of the entries in relay lists.
const SHARES: [(RelayKind, f64); 5] = [
    (RelayKind::Keeps, 0.35),
    (RelayKind::Prunes, 0.20),
    (RelayKind::Offline, 0.34),
    (RelayKind::Lapsed, 0.07),
    (RelayKind::Restricted, 0.04),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RelayKind {
    Keeps,
    /// It keeps a week.
    Prunes,
    /// Half of them close each connection, and half never answer.
    Offline,
    /// It is paid, and has taken nothing for three weeks.
    Lapsed,
    /// It refuses all requests.
    Restricted,
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// From 0 to 1.
    fn share(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// An index whose probability falls with its rank (Zipf's law).
    fn popular(&mut self, len: usize) -> usize {
        ((len + 1) as f64).powf(self.share()) as usize - 1
    }

    fn keys(&mut self) -> Keys {
        let bytes = [(); 4].map(|()| self.next().to_be_bytes()).concat();
        Keys::new(SecretKey::from_slice(&bytes).unwrap())
    }
}

struct Author {
    keys: Keys,
    /// Indexes of `Network::relays`.
    relays: Vec<usize>,
}

/// What [`Network::write`] has put on relays that would give it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Written {
    pub notes: u64,
    pub reactions: u64,
    pub bytes: u64,
}

pub struct Network {
    pub owner: Keys,
    /// The first is the index relay, which has all lists and profiles. The second is the owner's.
    pub relays: Vec<Rc<ScriptedRelay>>,
    /// The events of the last 29 days.
    pub history: Written,
    kinds: Vec<RelayKind>,
    authors: Vec<Author>,
    fans: Vec<Keys>,
    random: Random,
}

const INDEX: usize = 0;
const OWNERS: usize = 1;
const FIRST_LISTED: usize = 2;

impl Network {
    /// The relays are in memory, until the caller starts them.
    pub fn new(seed: u64, follows: usize, listed_relays: usize) -> Self {
        let mut random = Random(seed);
        let kinds = [vec![RelayKind::Keeps; FIRST_LISTED], relay_kinds(listed_relays)].concat();
        let relays =
            kinds.iter().map(|kind| ScriptedRelay::in_memory(script(*kind, &mut random), &[]));
        let mut network = Self {
            relays: relays.map(Rc::new).collect(),
            owner: random.keys(),
            history: Written::default(),
            kinds,
            authors: Vec::new(),
            fans: (0..follows).map(|_| random.keys()).collect(),
            random,
        };
        (0..follows).for_each(|_| network.add_author());
        network.store_lists();
        let now = events::now();
        for _ in 0..follows * NOTES_PER_AUTHOR {
            let created_at = now - network.random.next() % HISTORY_S;
            let mut history = network.history;
            network.write(created_at, &mut history);
            network.history = history;
        }
        network
    }

    pub fn index(&self) -> &ScriptedRelay {
        &self.relays[INDEX]
    }

    /// The bytes of all events that the relays have sent.
    pub fn bytes_sent(&self) -> u64 {
        self.relays.iter().map(|relay| relay.counts().event_bytes_sent).sum()
    }

    /// The filters of all REQs, and the reconciliations, that the relays have received.
    pub fn requests(&self) -> u64 {
        let counts = self.relays.iter().map(|relay| relay.counts());
        counts.map(|counts| counts.filters + counts.verb("NEG-OPEN")).sum()
    }

    fn add_author(&mut self) {
        let mut relays = Vec::new();
        if self.random.share() >= WITHOUT_LIST {
            for _ in 0..2 + self.random.next() % 4 {
                relays.push(FIRST_LISTED + self.random.popular(self.relays.len() - FIRST_LISTED));
            }
            relays.sort_unstable();
            relays.dedup();
        }
        self.authors.push(Author { keys: self.random.keys(), relays });
    }

    fn store_lists(&self) {
        let store = |keys: &Keys, kind: u16, name: &str, values: Vec<String>| {
            let tags = Vec::from_iter(values.iter().map(|value| [name, value]));
            let tags = Vec::from_iter(tags.iter().map(|tag| &tag[..]));
            let age = 40 * DAY + u64::from(keys.public_key().as_bytes()[0]) * DAY + u64::from(kind);
            let content = if kind == 0 { r#"{"name":"someone"}"# } else { "" };
            self.index().store(&events::event(keys, kind, content, &tags, events::now() - age));
        };
        let urls = |relays: &[usize]| relays.iter().map(|at| self.relays[*at].url()).collect();
        let followed = self.authors.iter().map(|author| author.keys.public_key().to_hex());
        store(&self.owner, 3, "p", followed.collect());
        store(&self.owner, 10_002, "r", urls(&[OWNERS]));
        for author in self.authors.iter().filter(|author| !author.relays.is_empty()) {
            store(&author.keys, 10_002, "r", urls(&author.relays));
        }
        for keys in self.authors.iter().map(|author| &author.keys).chain(&self.fans) {
            store(keys, 0, "", Vec::new());
        }
    }

    /// Publishes a note, and half of the time a reaction to it. A few authors write most notes.
    pub fn write(&mut self, created_at: u64, written: &mut Written) {
        let author = (self.random.share().powi(2) * self.authors.len() as f64) as usize;
        let keys = &self.authors[author].keys;
        let content = format!("note {:x} {}", self.random.next(), "word ".repeat(30));
        let note = events::event(keys, 1, &content, &[], created_at);
        if !self.publish(author, &note, written) {
            return;
        }
        written.notes += 1;
        if self.random.share() < 0.5 {
            let fan = &self.fans[self.random.popular(self.fans.len())];
            let tags: [&[&str]; 2] = [&["e", &note.id.to_hex()], &["p", &note.pubkey.to_hex()]];
            let reaction = events::event(fan, 7, "+", &tags, created_at);
            written.reactions += u64::from(self.publish(author, &reaction, written));
        }
    }

    /// Sends an event to an author's relays; without a list, to the owner's. Returns whether any would give it.
    fn publish(&mut self, author: usize, event: &Event, written: &mut Written) -> bool {
        let age = events::now().saturating_sub(event.created_at.as_secs());
        let listed = &self.authors[author].relays[..];
        let mut is_given = false;
        for relay in if listed.is_empty() { &[OWNERS] } else { listed } {
            let is_kept = match self.kinds[*relay] {
                RelayKind::Keeps => true,
                RelayKind::Prunes => age < 7 * DAY,
                RelayKind::Lapsed => age > 21 * DAY,
                RelayKind::Offline | RelayKind::Restricted => false,
            };
            if self.random.share() >= FAILED_WRITES && is_kept {
                self.relays[*relay].publish(event);
                is_given = true;
            }
        }
        if is_given {
            written.bytes += events::json(event).len() as u64;
        }
        is_given
    }
}

/// Gives each relay, the most popular first, the kind that is furthest below its share. Large relays prune.
fn relay_kinds(count: usize) -> Vec<RelayKind> {
    let mut missing = SHARES;
    let mut kinds = Vec::new();
    for rank in 1..=count {
        let popularity = (1.0 + 1.0 / rank as f64).ln() / ((count + 1) as f64).ln();
        let furthest = missing.iter_mut().max_by(|a, b| {
            let is_first = |kind: RelayKind| rank == 1 && kind == RelayKind::Prunes;
            is_first(a.0).cmp(&is_first(b.0)).then(a.1.total_cmp(&b.1))
        });
        let (kind, share) = furthest.unwrap();
        *share -= popularity;
        kinds.push(*kind);
    }
    kinds
}

fn script(kind: RelayKind, random: &mut Random) -> Script {
    let mut script = Script::default();
    let chance = random.share();
    match kind {
        RelayKind::Offline if chance < 0.5 => script.connect = OnConnect::HangUp,
        RelayKind::Offline => script.connect = OnConnect::Silent,
        RelayKind::Restricted => script.req = OnReq::Closed("restricted: members only".to_owned()),
        _ if chance < STRFRY * WITH_COUNT => script = Script::counting_strfry(),
        _ if chance < STRFRY => script.document = Document::Json(json!({"software": "strfry"})),
        _ => {}
    }
    script
}
