//! The parts of a gateway that streams need: pipeline and store, without plugins.

use std::sync::Arc;

use nostr_gateway_pipeline::{
    Candidate, Context, Decision, Direction, Ingest, JoinedTopics, MemorySecrets, Moderation,
    Origin, Outcome, Policy, PolicyWorker, PrivateTopics, Role, Routes, Routing, ScanItem, Scope,
    StartIngest, Target, Withheld,
    config::LimitsConfig,
    event::hiding::{Hide, HidingChange, HidingStore, Selection},
    metrics::Metrics,
    rights::{Ban, RightsChange, RightsWriter, moderation::Change},
};
use nostr_gateway_protocol::{Filter, PublicKey, TopicName, VerifiedEvent, limits::Limits};
use nostr_gateway_store::{StorageConfig, Store, StoreSetup};
use nostr_gateway_sys::{clock, tasks::Tasks};
use nostr_sdk::Event;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{events, eventually, in_no_time, paused_time::Instantaneous, relay};
use crate::{
    EgressPolicy, Intake, RelayClientOptions, Relays, StartStreams, StreamSetup, Streams,
    UpstreamConfig,
};

/// The topic of this name is private.
pub const PRIVATE_TOPIC: &str = "den";

pub struct Gateway {
    rights: RightsWriter,
    pub streams: Arc<Streams>,
    pub setup: Arc<StreamSetup>,
    pub store: Arc<Store>,
    _data_dir: TempDir,
}

impl Gateway {
    /// Starts a gateway in the topic `town`, without streams.
    pub async fn start() -> Self {
        Self::with_topics(&["town"]).await
    }

    pub async fn with_topics(names: &[&str]) -> Self {
        Self::with_limits(names, Limits::from(&LimitsConfig::default())).await
    }

    pub async fn with_limits(names: &[&str], limits: Limits) -> Self {
        Self::new(names, limits, Arc::new(NoPlugins)).await
    }

    /// Starts a gateway in the topic `town`, with a policy for incoming events.
    pub async fn with_policy(policy: impl Policy) -> Self {
        Self::new(&["town"], Limits::from(&LimitsConfig::default()), Arc::new(policy)).await
    }

    async fn new(names: &[&str], limits: Limits, policy: Arc<dyn Policy>) -> Self {
        clock::follow_tokio();
        let data_dir = tempfile::tempdir().unwrap();
        let metrics = Arc::<Metrics>::default();
        let config = StorageConfig::default();
        let (private, public): (Vec<TopicName>, Vec<TopicName>) =
            names.iter().copied().map(topic).partition(|name| name.as_str() == PRIVATE_TOPIC);
        let joined = JoinedTopics::new(public);
        let private =
            PrivateTopics::new(private.into_iter().map(|name| (name, Vec::<PublicKey>::new())));
        let setup = StoreSetup { private: private.clone(), ..Default::default() };
        let store = Store::open(data_dir.path(), &config, setup, metrics.clone()).await.unwrap();
        let store = Arc::new(store);
        let mut options = RelayClientOptions::new(limits.max_event_bytes);
        options.connector = Some(relay::connect);
        let rights =
            RightsWriter::load(private.rights().clone(), store.rights_tables(), Default::default());
        let rights = in_no_time(Box::pin(rights)).await.unwrap();
        let moderation = Moderation::load(Box::new(store.moderation()), private.rights().clone());
        let moderation = in_no_time(Box::pin(moderation)).await.unwrap();
        let ingest = Ingest::start(StartIngest {
            limits,
            moderation: Arc::new(moderation),
            routing: Arc::new(Routing::new(Routes::default(), joined.clone(), private.clone())),
            own_urls: Default::default(),
            writer: store.clone(),
            policy,
            metrics: metrics.clone(),
            refusals: Default::default(),
        })
        .unwrap();
        let egress = Arc::new(EgressPolicy::new(Arc::new(NoPlugins), |_, _| ()));
        let tables = Arc::new(Instantaneous(Arc::new(store.upstream_tables())));
        let setup = Arc::new(StreamSetup {
            relays: Relays::new(tables.clone(), egress.clone()),
            intake: Intake::new(ingest.clone(), metrics.clone()),
            ingest,
            options,
            reader: Arc::new(Instantaneous(store.clone())),
            store: tables,
            sending: Arc::new(Instantaneous(store.clone())),
            follows: Arc::new(Instantaneous(Arc::new(store.follow_groups()))),
            own_urls: Default::default(),
            secrets: Arc::new(MemorySecrets::default()),
            key_turn: Default::default(),
            private: private.clone(),
            metrics: metrics.clone(),
        });
        let streams = Streams::new(StartStreams {
            setup: setup.clone(),
            store: setup.store.clone(),
            egress,
            scopes: Default::default(),
            joined,
            private,
            metrics,
            tasks: Tasks::new(),
        });
        Self { rights, streams, setup, store, _data_dir: data_dir }
    }

    /// Applies these `[[upstream]]` tables.
    pub async fn apply(&self, streams: &[Value]) {
        let configs: Vec<UpstreamConfig> =
            serde_json::from_str(&json!(streams).to_string()).unwrap();
        self.streams.apply(&configs).await.unwrap();
    }

    /// Bans an author, or lifts the ban.
    pub async fn set_banned(&self, author: &str, is_banned: bool) {
        let ban = Ban::Key(PublicKey::parse(author).unwrap());
        let change = if is_banned {
            RightsChange::Ban(ban, String::new())
        } else {
            RightsChange::Unban(ban)
        };
        in_no_time(Box::pin(self.rights.change(change))).await.unwrap();
    }

    /// Hides all stored events, as this plugin would.
    pub fn hide_all(&self, plugin: &str) {
        let hide = Hide {
            topic: None,
            plugin: Some(plugin.to_owned()),
            reason: "spam".to_owned(),
            by: None,
        };
        let change = |row| HidingChange {
            row,
            old: Vec::new(),
            new: vec![hide.clone()],
            undecided: Vec::new(),
        };

        let rows = self.store.select_rows(plugin, &Selection::default()).unwrap();
        self.store.change_hiding(rows.into_iter().map(change).collect()).unwrap();
    }

    pub async fn change_rules(&self, change: Change) {
        in_no_time(Box::pin(self.setup.ingest.moderation().change(change))).await.unwrap();
    }

    /// Publishes events as a client of the topic `town`.
    pub async fn publish(&self, events: &[Event]) {
        let address = [127, 0, 0, 1].into();
        let origin = Origin::Client { connection: 1, address, viewer: Arc::default() };
        self.submit("town", origin, events).await;
    }

    pub async fn import(&self, name: &str, events: &[Event]) {
        self.submit(name, Origin::Import, events).await;
    }

    async fn submit(&self, name: &str, origin: Origin, all: &[Event]) {
        let mut head = self.setup.reader.head();
        for event in all {
            let candidate = Candidate {
                event: nostr_gateway_protocol::Event::parse(&events::json(event)).unwrap(),
                origin: origin.clone(),
                target: Target::Topics(vec![topic(name)]),
            };
            let seq = match in_no_time(Box::pin(self.setup.ingest.submit(candidate))).await {
                Outcome::Stored(seq) => seq,
                Outcome::Ephemeral => 0,
                outcome => panic!("{outcome:?}"),
            };
            while *head.borrow_and_update() < seq {
                in_no_time(Box::pin(head.changed())).await.unwrap();
            }
        }
    }

    /// The sorted ids of the events in a topic that match a filter.
    pub async fn ids(&self, name: &str, filter: Value) -> Vec<String> {
        self.ids_in(Scope::Topic(topic(name)), filter).await
    }

    /// How many of these events are stored, in a topic or not.
    pub async fn count_stored(&self, all: &[Event]) -> usize {
        self.ids_in(Scope::All, json!({"ids": events::ids(all)})).await.len()
    }

    /// Waits until all these events are stored.
    pub async fn has_stored(&self, all: &[Event]) {
        eventually(async || match self.count_stored(all).await {
            count if count == all.len() => Ok(()),
            count => Err(format!("{count} of {}: {}", all.len(), json!(self.streams.status()))),
        })
        .await;
    }

    pub async fn ids_in(&self, scope: Scope, filter: Value) -> Vec<String> {
        let filter = Filter { limit: Some(10_000), ..Filter::parse(&filter.to_string()).unwrap() };
        let mut scan = self.setup.reader.scan(vec![filter], scope, Arc::new(Role::Program.into()));
        let mut ids = Vec::new();
        while let Some(item) = scan.next().await {
            match item {
                ScanItem::Events(found) => ids.extend(found.iter().map(|json| {
                    let event: Value = serde_json::from_str(json).unwrap();
                    event["id"].as_str().unwrap().to_owned()
                })),
                ScanItem::End { .. } => break,
                ScanItem::Failed(error) => panic!("{error}"),
            }
        }
        ids.sort();
        ids
    }

    /// Waits until a topic has exactly these events.
    pub async fn has_exactly(&self, name: &str, wanted: &[Event]) {
        self.has_matching(name, json!({}), wanted).await;
    }

    /// Waits until exactly these events of a topic match a filter.
    pub async fn has_matching(&self, name: &str, filter: Value, wanted: &[Event]) {
        let wanted = events::ids(wanted);
        eventually(async || {
            let ids = self.ids(name, filter.clone()).await;
            if ids == wanted {
                return Ok(());
            }
            let status = json!(self.streams.status());
            Err(format!("{name} has {} events, wanted {}: {status}", ids.len(), wanted.len()))
        })
        .await;
    }

    /// The status of a stream, as in `upstream list --json`.
    pub fn status(&self, name: &str) -> Value {
        let (_, report) = self.streams.show(name).unwrap();
        json!(report)
    }

    /// Waits until the status of a stream meets a condition, and returns it.
    pub async fn wait_for(&self, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(async || {
            let status = self.status(name);
            if condition(&status) { Ok(status) } else { Err(status.to_string()) }
        })
        .await
    }

    /// The same for the first relay of a stream.
    pub async fn wait_for_relay(&self, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let status = self.wait_for(name, |status| condition(&status["relays"][0])).await;
        status["relays"][0].clone()
    }
}

pub fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

pub struct NoPlugins;

impl Policy for NoPlugins {
    fn worker(&self) -> Box<dyn PolicyWorker> {
        Box::new(Self)
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }
}

impl PolicyWorker for NoPlugins {
    fn evaluate(&mut self, _: &VerifiedEvent, _: &Context<'_>) -> Decision {
        Decision::Accept
    }

    fn has_plugins_for(&self, _: Direction<'_>) -> bool {
        false
    }

    fn check_outbound(
        &mut self,
        _: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld> {
        Ok(context.topics.to_vec())
    }
}
