//! Notices that the next start could not open the secrets. A running gateway has read them once, and goes on.

use std::{path::PathBuf, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;

use crate::{
    app::Reload,
    pipeline::{
        SecretLocation, StoreError,
        problems::{Problem, ProblemCode, ProblemSource},
    },
    plugins::package::folders::Stamp,
    secrets::{self, config::SecretsConfig},
    tasks,
};

#[derive(Clone)]
pub struct SecretsMonitor {
    data_dir: PathBuf,
    location: SecretLocation,
    reload: Arc<Reload>,
    /// A passphrase takes long to try, so only changed files are checked again.
    last: Arc<Mutex<Option<Checked>>>,
}

struct Checked {
    inputs: (SecretsConfig, Vec<Stamp>),
    fault: Option<String>,
}

impl SecretsMonitor {
    pub fn new(data_dir: PathBuf, location: SecretLocation, reload: Arc<Reload>) -> Self {
        Self { data_dir, location, reload, last: Arc::default() }
    }

    /// Why the next start would fail, or have a new identity.
    pub async fn fault(&self) -> Option<String> {
        let monitor = self.clone();
        tasks::blocking(move || monitor.check()).await.ok()?
    }

    fn check(&self) -> Option<String> {
        let config = self.reload.next_secrets();
        let files = secrets::watched_files(&config, &self.data_dir);
        let inputs = (config, files.iter().map(|file| Stamp::of_file(file)).collect());

        let mut last = self.last.lock();
        if last.as_ref().is_none_or(|checked| checked.inputs != inputs) {
            let probed = secrets::probe_next_start(&inputs.0, &self.data_dir, self.location);
            *last = Some(Checked { inputs, fault: probed.err().map(|error| error.to_string()) });
        }
        last.as_ref()?.fault.clone()
    }
}

impl ProblemSource for SecretsMonitor {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problem = |fault: String| {
            let effect = format!("the next start cannot open this gateway's secrets: {fault}");
            Problem::new(ProblemCode::SecretsUnreadable, "", effect).remedy(
                "before the gateway stops, put that right, or save them with `backup --with-key`; then check",
                "doctor",
            )
        };
        self.fault().map(move |fault| Ok(Vec::from_iter(fault.map(problem)))).boxed()
    }
}
