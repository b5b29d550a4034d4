//! The one list of problems, which `status`, `doctor`, the page, metrics and health checks show.
//!
//! Each part reports its own as a [`ProblemSource`]. The list adds what no part can know: since when a problem
//! has lasted, whether that is long enough to mention it, and whether the machine is simply offline.

pub mod clock;
mod list;
mod lists;
mod saved;
mod secrets;
mod settings;

use std::{path::Path, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::{sync::Mutex, time::Instant};

pub use list::Internet;
pub use lists::MissingLists;
pub use secrets::SecretsMonitor;
pub use settings::{SharedDrafts, TunnelWarning};

use crate::{
    clock::unix_now,
    pipeline::{
        StoreError,
        problems::{Problem, ProblemCode, ProblemSource, Resolution},
    },
    relay::HealthCheck,
};
use list::ProblemList;
use saved::ProblemFile;

/// The parts are also asked when no one looks, so that a problem has its true start.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The first check ends after this time at the latest. A relay may take 15 seconds to fail, and is listed 20 later.
const MAX_FIRST_CHECK: Duration = Duration::from_secs(40);
/// Anyone can request a health check, so such requests share a list for this long.
const MAX_PUBLIC_AGE: Duration = Duration::from_secs(1);
/// Even a code would tell visitors that there are private topics, owners or plugins.
const PUBLIC_TEXT: &str = "the gateway has a serious problem; `nostr-gateway status` shows it\n";

/// Asks the parts of a running gateway for their problems.
pub struct Problems {
    sources: Vec<Arc<dyn ProblemSource>>,
    internet: Box<dyn Fn() -> Internet + Send + Sync>,
    /// Locked while the parts are asked, so that an older report never replaces a newer one.
    list: Mutex<ProblemList>,
    file: Mutex<ProblemFile>,
    started_at: Instant,
}

impl Problems {
    pub fn new(
        data_dir: &Path,
        sources: Vec<Arc<dyn ProblemSource>>,
        internet: impl Fn() -> Internet + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (file, started_at) = (ProblemFile::read(data_dir), Instant::now());
        Arc::new(Self {
            sources,
            internet: Box::new(internet),
            list: Mutex::new(ProblemList::after_restart(file.content().to_vec(), started_at)),
            file: Mutex::new(file),
            started_at,
        })
    }

    /// Whether the gateway has just started, and a serious problem may still be missing from the last list.
    pub async fn is_checking(&self) -> bool {
        self.started_at.elapsed() < MAX_FIRST_CHECK
            && (self.sources.iter().any(|source| source.is_checking())
                || self.list.lock().await.may_become_serious(Instant::now()))
    }

    /// The problem that keeps the whole gateway from working. Does not block.
    pub fn outage(&self) -> Option<Problem> {
        self.sources.iter().find_map(|source| source.outage())
    }

    /// The current problems, serious ones first.
    pub async fn list(&self) -> Vec<Problem> {
        self.list_within(Duration::ZERO).await
    }

    async fn list_within(&self, max_age: Duration) -> Vec<Problem> {
        let mut list = self.list.lock().await;
        if list.updated_at().is_none_or(|at| at.elapsed() >= max_age) {
            let reported = self.ask_sources().await;
            list.update(reported, (self.internet)(), Instant::now(), unix_now());
            self.file.lock().await.save(list.to_saved()).await;
        }
        list.entries().to_vec()
    }

    async fn ask_sources(&self) -> Vec<Problem> {
        let reports = join_all(self.sources.iter().map(|source| source.problems())).await;
        // Afterwards, because a query may just have found damage.
        let mut problems = Vec::from_iter(self.sources.iter().filter_map(|source| source.outage()));
        let is_explained = !problems.is_empty();
        for report in reports {
            match report {
                Ok(reported) => problems.extend(reported),
                Err(_) if is_explained => {}
                Err(error) => problems.push(unreadable(&error)),
            }
        }
        problems
    }

    /// Why a health check on the relay's port fails, if it does.
    pub async fn public_health(&self, check: HealthCheck) -> Option<String> {
        if let Some(outage) = self.outage() {
            return Some(format!("{outage}\n"));
        }
        if check == HealthCheck::Basic {
            return None;
        }
        let problems = self.list_within(MAX_PUBLIC_AGE).await;
        problems.iter().any(Problem::is_serious).then(|| PUBLIC_TEXT.to_owned())
    }

    /// The same for the admin listener, which names the problems.
    pub async fn admin_health(&self, check: HealthCheck) -> Option<String> {
        if check == HealthCheck::Basic {
            return self.public_health(check).await;
        }
        let serious = self.list().await.into_iter().filter(Problem::is_serious);
        let text = String::from_iter(serious.map(|one| format!("{}: {one}\n", one.code.name())));
        (!text.is_empty()).then_some(text)
    }

    /// Retries or dismisses a listed problem. Returns false if it does not allow that.
    pub async fn resolve(
        &self,
        problem: &Problem,
        resolution: Resolution,
    ) -> Result<bool, StoreError> {
        if !problem.is_dismissible {
            return Ok(false);
        }
        for source in &self.sources {
            if source.resolve(problem, resolution).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Keeps the list current, until this is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.list().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

fn unreadable(error: &StoreError) -> Problem {
    let effect = format!("the database cannot be read, so other problems may be missing: {error}");
    Problem::new(ProblemCode::StoreFailing, "", effect)
        .remedy("see the log, and check the disk", "doctor")
}
