//! Runs a blocking secret store on its own thread, one call after the other. Callers have a timeout, because
//! a locked keyring may wait for its user for ever.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Secret, SecretError, SecretLocation, SecretStore, traits::secrets::check_secret,
};
use nostr_gateway_sys::tasks;
use tokio::{sync::oneshot, time::timeout};

use super::SecretsError;

/// Maximum number of waiting calls. Further ones fail.
const QUEUE: usize = 256;

/// A blocking store. It lives on one thread, so its calls never run at the same time.
pub(super) trait Backend: 'static {
    fn storage_location() -> SecretLocation;
    /// Its name in error messages.
    fn called() -> &'static str;
    /// The likely reason for a timeout.
    fn timeout_hint() -> &'static str;
    fn get(&mut self, name: &str) -> Result<Option<Secret>, SecretsError>;
    fn set(&mut self, name: &str, secret: &Secret) -> Result<(), SecretsError>;
    fn delete(&mut self, name: &str) -> Result<(), SecretsError>;
    /// All names, in order.
    fn names(&mut self) -> Vec<String>;
}

type Job<B> = Box<dyn FnOnce(&mut B) + Send>;

/// Handle of the thread, which ends when the handle is dropped.
pub(super) struct Worker<B> {
    jobs: Sender<Job<B>>,
    pub limit: Duration,
}

impl<B: Backend> Worker<B> {
    /// Starts the thread and opens the store on it.
    ///
    /// If opening exceeds the limit, the thread is left alone and ends when the store responds.
    pub async fn start(
        limit: Duration,
        open: impl FnOnce() -> Result<B, SecretsError> + Send + 'static,
    ) -> Result<Self, SecretsError> {
        let (jobs, queue) = bounded(QUEUE);
        let (opened, is_open) = oneshot::channel();
        let body = move || match open() {
            Ok(backend) => {
                if opened.send(Ok(())).is_ok() {
                    work(backend, &queue);
                }
            }
            // The receiver is gone if the caller has timed out.
            Err(error) => drop(opened.send(Err(error))),
        };
        let place = std::path::PathBuf::from(B::called());
        tasks::thread(format!("secrets-{}", B::storage_location().as_str()), body)
            .map_err(|source| SecretsError::Io { path: place, action: "open", source })?;
        answer::<B, _>(limit, is_open).await?;
        Ok(Self { jobs, limit })
    }

    /// Runs a function with the store. Skips it if the caller has timed out before its turn.
    pub async fn call<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut B) -> Result<T, SecretsError> + Send + 'static,
    ) -> Result<T, SecretsError> {
        let (reply, answered) = oneshot::channel();
        let job: Job<B> = Box::new(move |backend| {
            if !reply.is_closed() {
                // The receiver is gone if the caller has timed out meanwhile.
                drop(reply.send(work(backend)));
            }
        });
        self.jobs.try_send(job).map_err(|error| match error {
            TrySendError::Full(_) => SecretsError::Busy(B::called()),
            TrySendError::Disconnected(_) => SecretsError::Ended(B::called()),
        })?;
        answer::<B, _>(self.limit, answered).await
    }

    async fn named<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&mut B, &str) -> Result<T, SecretsError> + Send + 'static,
    ) -> Result<T, SecretError> {
        check_secret(name, None)?;
        let name = name.to_owned();
        Ok(self.call(move |backend| work(backend, &name)).await?)
    }
}

fn work<B>(mut backend: B, queue: &Receiver<Job<B>>) {
    for job in queue {
        job(&mut backend);
    }
}

async fn answer<B: Backend, T>(
    limit: Duration,
    reply: oneshot::Receiver<Result<T, SecretsError>>,
) -> Result<T, SecretsError> {
    match timeout(limit, reply).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(SecretsError::Ended(B::called())),
        Err(_) => Err(SecretsError::Timeout { what: B::called(), limit, why: B::timeout_hint() }),
    }
}

impl<B: Backend> SecretStore for Worker<B> {
    fn location(&self) -> SecretLocation {
        B::storage_location()
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Secret>, SecretError>> {
        Box::pin(self.named(name, |backend, name| backend.get(name)))
    }

    fn set<'a>(&'a self, name: &'a str, secret: Secret) -> BoxFuture<'a, Result<(), SecretError>> {
        Box::pin(async move {
            check_secret(name, Some(&secret))?;
            self.named(name, move |backend, name| backend.set(name, &secret)).await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), SecretError>> {
        Box::pin(self.named(name, |backend, name| backend.delete(name)))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, SecretError>> {
        Box::pin(async move {
            let prefix = prefix.to_owned();
            let named = move |backend: &mut B| {
                let mut names = backend.names();
                names.retain(|name| name.starts_with(&prefix));
                Ok(names)
            };
            Ok(self.call(named).await?)
        })
    }
}
