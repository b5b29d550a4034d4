//! Sends random sequences of events through all ways in, and compares every way out with a model.
//!
//! The matches on [`Origin`], [`Target`], [`Role`] and [`WayOut`] have no wildcard, so a new way does not
//! compile until the model has it.

mod model;

use std::{collections::BTreeSet, sync::Arc};

use futures_util::StreamExt;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use serde_json::Value;

use super::gateway_core::GatewayCore;
use crate::{
    audit::Actor,
    clock::unix_now,
    commands::{
        AnyCommand, Gateway, Line, Reply,
        events::{Export, Import, Scan, Share},
    },
    config::Config,
    data_dir::DataDir,
    pipeline::{
        Audience, Candidate, EventReader, IdSet, Identity, LocalReason, LogEntry, Lookup,
        LookupBudget, Origin, PeerId, Placement, Role, ScanItem, Scope, SharingRule, Span, Target,
        Viewer, WayOut, WriterId,
        config::PrivateTopicConfig,
        replicas::is_copied,
        rights::{Right, RightsChange},
    },
    protocol::{Event, Filter, TopicName, kinds::TopicPart, test_events::Author},
};
use model::{Client, Kind, Known, Level, PRIVATE, PUBLIC, Topic, Way};

const SEEDS: u64 = 12;
const STEPS: usize = 120;

fn name(topic: Topic) -> TopicName {
    TopicName::new(topic).unwrap()
}

struct World {
    core: GatewayCore,
    commands: Arc<Gateway>,
    /// The ways in that were used.
    used: BTreeSet<&'static str>,
}

impl World {
    async fn start(data_dir: &DataDir) -> Self {
        let mut config = Config::default();
        (config.topics.join, config.topics.default) = (PUBLIC.map(name).into(), vec![name("town")]);
        let private =
            |topic| PrivateTopicConfig { name: name(topic), readers: Vec::new(), replicas: false };
        config.private_topic = PRIVATE.map(private).into();
        let core = GatewayCore::start(
            &config,
            data_dir,
            Default::default(),
            Arc::default(),
            super::Activity::Full,
        )
        .await
        .unwrap();
        for (topic, site) in [("family", "Allowed"), ("family", "Author"), ("friends", "Author")] {
            let right = Right::Site(name(topic), site.to_owned());
            core.rights.change(RightsChange::grant(right)).await.unwrap();
        }
        let rule_editor = core.rule_editor(None);
        let commands =
            Arc::new(Gateway::new(data_dir.path().to_owned(), &config, core.clone(), rule_editor));
        Self { core, commands, used: BTreeSet::new() }
    }

    fn viewer(&self, client: Client) -> Viewer {
        let site = format!("{client:?}");
        let writer = Some(WriterId::of(&site));
        let identity = match client {
            Client::Program => Role::Program.into(),
            Client::Phone => Identity { role: Role::Remote, writer, site: None, is_visitor: false },
            _ => Identity { role: Role::Page, writer, site: Some(site.into()), is_visitor: false },
        };
        let keys = (client == Client::Author).then(|| Author::new(1).pubkey());
        Viewer::new(identity, keys.into_iter().collect(), &self.core.private)
    }

    async fn run(&self, command: Box<dyn AnyCommand>) -> Vec<Value> {
        let Reply::Lines(lines) = command.execute(self.commands.clone(), Actor::Operator).await
        else {
            return Vec::new();
        };
        let events = lines.collect::<Vec<_>>().await.into_iter().flat_map(|line| match line {
            Line::Progress(mut step) => {
                step["events"].as_array_mut().map(std::mem::take).unwrap_or_default()
            }
            _ => Vec::new(),
        });
        events.map(|line| serde_json::from_str(line.as_str().unwrap()).unwrap()).collect()
    }

    async fn send(&mut self, event: &Event, way: Way, random: &mut StdRng) {
        let client = |client| Origin::Client {
            connection: 1,
            address: [127, 0, 0, 1].into(),
            viewer: Arc::new(self.viewer(client)),
        };
        let only = |topic| Target::Topics(vec![name(topic)]);
        let import = |events: String, topic: Option<Topic>| -> Box<dyn AnyCommand> {
            Box::new(Import {
                events,
                first: 1,
                budget: false,
                topics: topic.map(|topic| vec![name(topic)]),
            })
        };
        // Commands make their own candidates; these are only counted.
        let (origin, target, command) = match way {
            Way::Root(from, is_local) => {
                let local = is_local.then_some(LocalReason::Old);
                (
                    client(from),
                    Target::Routed(SharingRule { local, ..SharingRule::default() }),
                    None,
                )
            }
            Way::Url(from, topic) => (client(from), only(topic), None),
            Way::Peer(from) => {
                let (topic, peer) = (name(from), PeerId([1; 32]));
                let origin = match random.random_range(0..3) {
                    0 => Origin::Gossip { topic, peer },
                    1 => Origin::Fetch { topic, peer },
                    _ => Origin::Sync { topic, peer },
                };
                (origin, only(from), None)
            }
            Way::Found(found_in) => {
                let (topic, peer) = (name(found_in.unwrap_or("town")), PeerId([1; 32]));
                let target = Target::Found(found_in.into_iter().map(name).collect());
                (Origin::Fetch { topic, peer }, target, None)
            }
            Way::Stream(topic) => {
                (Origin::Upstream { stream: "s".into(), url: "ws://r".into() }, only(topic), None)
            }
            Way::Import(topic) => {
                (Origin::Import, Target::ROUTED, Some(import(event.json().to_string(), topic)))
            }
            Way::Marked(topic) => {
                let line = event.json().replacen(
                    '{',
                    &format!(r#"{{"private":[{{"topic":"{topic}"}}],"#),
                    1,
                );
                let marked = Target::Marked(Placement::private(Vec::new()));
                (
                    Origin::Import,
                    marked,
                    Some(import(line, [None, Some("town")].choose(random).copied().flatten())),
                )
            }
            Way::Share(topic) => {
                let command: Box<dyn AnyCommand> =
                    Box::new(Share { id: event.id.to_string(), topic: Some(name(topic)) });
                (client(Client::Program), Target::Shared(name(topic)), Some(command))
            }
            Way::Approve(topic) => {
                let audience =
                    if PUBLIC.contains(&topic) { Audience::Public } else { Audience::Private };
                let approved = Target::Approved(Placement::new(audience, vec![name(topic)]));
                (Origin::of_log_name("client").by_operator(), approved, None)
            }
            Way::Release => (
                Origin::of_log_name("client"),
                Target::Released { topics: vec![name("town")], is_trusted: true },
                None,
            ),
        };
        self.used.insert(match origin {
            Origin::Client { .. } => "client",
            Origin::Gossip { .. } => "gossip",
            Origin::Fetch { .. } => "fetch",
            Origin::Sync { .. } => "sync",
            Origin::Import => "import",
            Origin::Upstream { .. } => "upstream",
        });
        self.used.insert(match target {
            Target::Routed(_) => "routed",
            Target::Topics(_) => "topics",
            Target::Found(_) => "found",
            Target::Marked(_) | Target::Restored(_) => "marked",
            Target::Shared(_) => "shared",
            Target::Successor(_) => unreachable!("only the pipeline submits successors"),
            Target::Released { .. } => "released",
            Target::Approved(_) => "approved",
            Target::Copied(_) => "copied",
        });
        match command {
            Some(command) => drop(self.run(command).await),
            None => drop(
                self.core.ingest.submit(Candidate { event: event.clone(), origin, target }).await,
            ),
        }
    }

    /// Whether the viewer finds the event. A query, a count and a reconciliation must agree.
    async fn finds(&self, viewer: Viewer, scope: Scope, filter: &Filter) -> bool {
        let (store, viewer) = (&self.core.store, Arc::new(viewer));
        let mut scan = store.scan(vec![filter.clone()], scope.clone(), viewer.clone());
        let is_found = matches!(scan.next().await, Some(ScanItem::Events(_)));
        let count =
            store.count(vec![filter.clone()], scope.clone(), viewer.clone()).await.unwrap().count;
        let IdSet::All(ids) = store.ids(filter.clone(), scope, viewer, 9).await.unwrap() else {
            panic!()
        };
        assert_eq!((count, ids.len()), (is_found.into(), is_found.into()));
        is_found
    }

    async fn check_readers(&self, event: &Event, kind: Kind, known: &Known, filter: &Filter) {
        for client in Client::ALL {
            let reads = known.is_read_by(kind, client);
            assert_eq!(
                self.finds(self.viewer(client), Scope::All, filter).await,
                reads,
                "{client:?}"
            );
        }
        let roles =
            [Role::Operator, Role::Relay { gets_local: false }, Role::Relay { gets_local: true }];
        for role in roles {
            let reads = match role {
                Role::Operator => true,
                Role::Relay { gets_local } => {
                    known.level == Level::Public
                        || gets_local && known.level == Level::Local && kind == Kind::Note
                }
                Role::Program | Role::Page | Role::Remote => {
                    unreachable!("clients have these roles")
                }
            };
            assert_eq!(self.finds(role.into(), Scope::All, filter).await, reads, "{role:?}");
        }
        let until = std::time::Instant::now() + std::time::Duration::from_secs(3_600);
        let by_plugin =
            self.core.store.event(&event.id, &mut LookupBudget::new(1_000, until)).unwrap();
        let is_open =
            known.level == Level::Public || known.level == Level::Local && kind != Kind::Draft;
        assert_eq!(by_plugin.is_some(), is_open, "a plugin");
    }

    async fn check_topics_and_files(&self, event: &Event, known: &Known, filter: &Filter) {
        let span = Span { from: event.created_at, until: event.created_at };
        for topic in PUBLIC.into_iter().chain(PRIVATE) {
            let (store, is_in) = (&self.core.store, known.topics.contains(topic));
            let fetched = store.fetch(name(topic), vec![event.id]).await.unwrap();
            let offered = store.topic_ids(name(topic), TopicPart::Rest, span, 9).await.unwrap().ids;

            // Members never get a direct message, so reconciliation does not name it.
            let is_offered = is_in && !crate::protocol::kinds::is_for_parties_only(event.kind);
            assert_eq!(
                (fetched.len(), offered.len()),
                (is_in.into(), is_offered.into()),
                "{topic}"
            );
            let at_url =
                self.finds(self.viewer(Client::Program), Scope::Topic(name(topic)), filter).await;
            assert_eq!(at_url, is_in && known.level != Level::Parties, "{topic}");
        }
        let filter = format!(r#"{{"ids":["{}"]}}"#, event.id);
        let export: Box<dyn AnyCommand> =
            Box::new(Export { filter: Some(filter.clone()), topic: None });
        for command in [
            export,
            Box::new(Scan { filter, topic: None, count: false, peer: None, waiting: false }),
        ] {
            let [line] = &self.run(command).await[..] else { panic!("one line is expected") };
            let marked = line["private"].as_array().map(|marks| {
                BTreeSet::from_iter(marks.iter().map(|mark| mark["topic"].as_str().unwrap()))
            });
            assert_eq!(marked, (known.level == Level::Private).then(|| known.topics.clone()));
            assert_eq!(line["local"] == true, known.level == Level::Local && !event.is_protected());
        }
    }

    /// Checks the consumers of the log entries of one step.
    fn check_log(&self, log: &[LogEntry], kind: Kind, before: Option<&Known>, known: &Known) {
        for client in Client::ALL {
            let viewer = self.viewer(client);
            let receives = |e: &&LogEntry| {
                viewer.receives(&Scope::All, &e.event, &e.reach, e.topic.as_slice())
            };
            let (times, reads) =
                (log.iter().filter(receives).count(), known.is_read_by(kind, client));
            match before {
                // Clients had a local event, but for drafts, which are not delivered again.
                Some(before) if before.level == Level::Local => {
                    assert!(times <= reads.into(), "{client:?}")
                }
                _ => {
                    let is_new =
                        reads && before.is_none_or(|before| !before.is_read_by(kind, client));
                    assert_eq!(times, usize::from(is_new), "{client:?}");
                }
            }
        }
        for entry in log {
            let is_public = known.level == Level::Public;
            let is_for_members =
                is_public || known.level != Level::Local && !known.topics.is_empty();
            for way in [WayOut::PublicTopic, WayOut::PrivateTopic, WayOut::Replicas, WayOut::Relay]
            {
                let leaves =
                    entry.reach.audience.barred_from(way, &entry.event, unix_now()).is_none();
                let expected = match way {
                    WayOut::PublicTopic | WayOut::Relay => is_public,
                    WayOut::PrivateTopic => is_for_members && kind != Kind::Message,
                    WayOut::Replicas => {
                        is_for_members || is_copied(&entry.event, entry.reach.audience)
                    }
                };
                assert_eq!(leaves, expected, "{way:?}");
            }
        }
    }
}

fn any_way(random: &mut StdRng, kind: Kind, is_stored: bool) -> Way {
    loop {
        let client = *Client::ALL.choose(random).unwrap();
        // Private topics more often, because a public event has little left to show.
        let topics = if random.random_bool(0.6) { PRIVATE } else { PUBLIC };
        let topic = *topics.choose(random).unwrap();
        return match random.random_range(0..16) {
            0..4 => Way::Root(client, random.random()),
            4..8 if client.may_use(topic) => Way::Url(client, topic),
            8 => Way::Peer(topic),
            9 => Way::Stream(topic),
            10 => Way::Import(random.random::<bool>().then_some(topic)),
            11 if topics == PRIVATE => Way::Marked(topic),
            12 if is_stored => Way::Share(topic),
            13 if kind == Kind::Note => Way::Approve(topic),
            14 if kind == Kind::Note && is_stored => Way::Release,
            15 => Way::Found(PUBLIC.contains(&topic).then_some(topic)),
            _ => continue,
        };
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_out_follows_the_model() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = DataDir::open(&dir.path().join("data")).unwrap();
    let (mut world, author) = (World::start(&data_dir).await, Author::new(1));
    for seed in 0..SEEDS {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut events: Vec<(Event, Kind, Option<usize>, Option<Known>)> = Vec::new();
        for step in 0..STEPS {
            if events.is_empty() || random.random_bool(0.3) {
                let kinds = [
                    Kind::Note,
                    Kind::Note,
                    Kind::Note,
                    Kind::Protected,
                    Kind::Draft,
                    Kind::Message,
                ];
                let kind = *kinds.choose(random).unwrap();
                let answered = events
                    .len()
                    .checked_sub(random.random_range(1..5))
                    .filter(|_| kind != Kind::Draft);
                let parent = answered.map(|n| events[n].0.id.to_string()).unwrap_or_default();
                let (number, mark) = match kind {
                    Kind::Note => (1, "t"),
                    Kind::Protected => (1, "-"),
                    Kind::Draft => (1_234, "t"),
                    Kind::Message => (4, "t"),
                };
                let at = 1_000 * seed + step as u64;
                events.push((
                    author.sign(at, number, &[&["e", &parent], &[mark]], ""),
                    kind,
                    answered,
                    None,
                ));
            }
            let n = events.len().saturating_sub(random.random_range(1..4));
            let (event, kind, answered, before) = events[n].clone();
            let way = any_way(random, kind, before.is_some());
            let known = model::after(
                before.as_ref(),
                kind,
                answered.and_then(|n| events[n].3.as_ref()),
                way,
            );
            println!("seed {seed}, event {n}, {kind:?} to {answered:?}, by {way:?}: {known:?}");
            let head = *world.core.store.head().borrow();
            world.send(&event, way, random).await;
            let filter = Filter { ids: Some(vec![event.id]), limit: Some(9), ..Filter::default() };
            let Some(known) = known else {
                assert!(!world.finds(Role::Operator.into(), Scope::All, &filter).await);
                continue;
            };
            world.check_readers(&event, kind, &known, &filter).await;
            world.check_topics_and_files(&event, &known, &filter).await;
            let store = &world.core.store;
            for log in
                [store.recent_log_after(head).unwrap(), store.log_after(head, 99).await.unwrap()]
            {
                world.check_log(&log, kind, before.as_ref(), &known);
            }
            events[n].3 = Some(known);
        }
    }
    assert_eq!(world.used.len(), 13, "not every way in was used: {:?}", world.used);
    world.core.stop_pipeline().await;
    world.core.stop_store().await;
}
