//! The gateway of a test: a store in a temporary folder, the pipeline, and one plugin.

use std::{path::Path, sync::Arc};

use tempfile::TempDir;
use tokio::runtime::{self, Runtime};

use super::CommandFailure;
use crate::{
    clock,
    config::Config,
    metrics::Metrics,
    pipeline::{
        EventWriter, Ingest, JoinedTopics, Moderation, PrivateTopics, Routes, Routing, StartIngest,
        event::refusals::Refusals,
    },
    plugins::{
        HostServices,
        package::install::Package,
        test_run::{
            self, Mode, TestCase, TestGateway, TestQuery, TestResults, TestRun, TestedPlugin,
        },
    },
    protocol::{OwnUrls, limits::Limits},
    store::{
        Store, StoreSetup,
        config::{Durability, StorageConfig},
    },
};

/// Runs a plugin on `cases`, which are not empty, in a store below `scratch` that has the events of `stored`.
pub fn run(
    scratch: &Path,
    package: &Package,
    mode: Mode,
    stored: &[TestCase],
    cases: &[TestCase],
) -> Result<TestResults, CommandFailure> {
    let dir = TempDir::new_in(scratch)?;
    let runtime = runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let config =
        StorageConfig { search: false, durability: Durability::Normal, ..StorageConfig::default() };
    let opening = Store::open(dir.path(), &config, StoreSetup::default(), Arc::default());
    let store = Arc::new(runtime.block_on(opening)?);

    let results = run_in_store(package, mode, stored, cases, &store, &runtime);
    runtime.block_on(store.close());
    results
}

fn run_in_store(
    package: &Package,
    mode: Mode,
    stored: &[TestCase],
    cases: &[TestCase],
    store: &Arc<Store>,
    runtime: &Runtime,
) -> Result<TestResults, CommandFailure> {
    for case in stored {
        if let TestQuery::Event { event, arrival } = &case.query {
            clock::simulate(case.now);
            test_run::store_directly(&**store, event, arrival)?;
        }
    }

    clock::simulate(cases[0].now);
    let (joined, private) = (JoinedTopics::default(), PrivateTopics::default());
    let services = HostServices {
        lookup: store.clone(),
        owners: store.owners().clone(),
        budgets: store.budgets(),
        retries: store.retries(),
        private: private.clone(),
        ..HostServices::none()?
    };
    let plugin = TestedPlugin::start(package, services, joined.clone())?;

    // A line may set its time of arrival, and leave `created_at` at its default.
    let limits = Limits { max_future_s: u64::MAX, ..Limits::from(&Config::default().limits) };

    let moderation = Moderation::load(Box::new(store.moderation()), private.rights().clone());
    let ingest = Ingest::start_for_plugin_test(StartIngest {
        limits,
        moderation: Arc::new(runtime.block_on(moderation)?),
        routing: Arc::new(Routing::new(Routes::default(), joined, private)),
        own_urls: OwnUrls::default(),
        writer: store.clone(),
        policy: plugin.policy(),
        metrics: Arc::<Metrics>::default(),
        refusals: Refusals::default(),
    })?;

    let expiring = store.clone();
    let gateway = TestGateway {
        ingest: ingest.clone(),
        store: store.clone(),
        remove_expired: Box::new(move || expiring.remove_expired()),
        runtime: runtime.handle().clone(),
    };
    let results = TestRun::run(plugin, gateway, mode, stored, cases);
    runtime.block_on(ingest.stop());
    Ok(results?)
}
