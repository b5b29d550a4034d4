//! Asks plugins whether events may be sent to other relays. Runs on its own thread: plugins may be slow, and
//! the pipeline's threads are needed for incoming events.

use std::{
    io, panic,
    sync::{Arc, OnceLock},
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use nostr_gateway_pipeline::{Context, Direction, Origin, Policy, PolicyWorker, Withheld};
use nostr_gateway_protocol::{
    Event, EventId, Prefix, Reason, TopicName, VerifiedEvent, kinds::Class,
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// Checks pending or running, over all streams.
const MAX_ASKED: usize = 64;
/// How often the idle thread checks whether the policy has changed.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Gets each event that a plugin has rejected, and the id of that plugin. Must not block.
type OnRejected = Arc<dyn Fn(EventId, String) + Send + Sync>;

/// Access to the policy, shared by all streams. The thread starts with the first check and ends with this.
pub struct EgressPolicy {
    policy: Arc<dyn Policy>,
    on_rejected: OnRejected,
    checks: OnceLock<Sender<EgressCheck>>,
    permits: Arc<Semaphore>,
}

struct EgressCheck {
    event: Arc<Event>,
    stream: Arc<str>,
    topics: Vec<TopicName>,
    /// As in the event log.
    origin: Arc<str>,
    reply: oneshot::Sender<Result<(), Withheld>>,
    /// Held until the check is done, even if the caller has stopped waiting.
    _permit: OwnedSemaphorePermit,
}

impl EgressPolicy {
    pub fn new(
        policy: Arc<dyn Policy>,
        on_rejected: impl Fn(EventId, String) + Send + Sync + 'static,
    ) -> Self {
        Self {
            policy,
            on_rejected: Arc::new(on_rejected),
            checks: OnceLock::new(),
            permits: Arc::new(Semaphore::new(MAX_ASKED)),
        }
    }

    /// The first of these plugins that is missing or disabled.
    pub fn missing_plugin(&self, plugins: &[String]) -> Option<String> {
        self.policy.missing_plugin(plugins)
    }

    /// Checks whether the stream may send the event to other relays. Waits while too many checks are pending.
    ///
    /// # Errors
    /// When the event is withheld, with the reason.
    pub async fn check(
        &self,
        event: &Arc<Event>,
        stream: &Arc<str>,
        topics: Vec<TopicName>,
        origin: &Arc<str>,
    ) -> Result<(), Withheld> {
        if !self.policy.has_plugins_for(Direction::ToUpstream(stream)) {
            return Ok(());
        }
        let check_failed = || Withheld::Because(Reason::error("the plugin check failed"));
        let Ok(permit) = self.permits.clone().acquire_owned().await else {
            return Err(check_failed());
        };
        let (reply, answer) = oneshot::channel();
        let (event, stream, origin) = (event.clone(), stream.clone(), origin.clone());
        let check = EgressCheck { event, stream, topics, origin, reply, _permit: permit };
        let checks = match self.checks() {
            Ok(checks) => checks,
            Err(error) => {
                tracing::error!("no thread for plugin checks: {error}; nothing is sent to relays");
                return Err(check_failed());
            }
        };
        // Never blocks: the channel has as many slots as there are permits.
        if checks.send(check).is_err() {
            return Err(check_failed());
        }
        answer.await.unwrap_or_else(|_| Err(check_failed()))
    }

    fn checks(&self) -> io::Result<&Sender<EgressCheck>> {
        if let Some(checks) = self.checks.get() {
            return Ok(checks);
        }
        let (sender, receiver) = crossbeam_channel::bounded(MAX_ASKED);
        let policy = self.policy.clone();
        let on_rejected = self.on_rejected.clone();
        tasks::thread("upstream-policy", move || answer(&receiver, &*policy, &on_rejected))?;
        // Another stream may have been first; the thread of the second sender then ends at once.
        Ok(self.checks.get_or_init(|| sender))
    }
}

/// Answers checks until all senders are gone.
fn answer(checks: &Receiver<EgressCheck>, policy: &dyn Policy, on_rejected: &OnRejected) {
    let mut worker = policy.worker();
    loop {
        let check = match checks.recv_timeout(IDLE_CHECK_INTERVAL) {
            Ok(check) => check,
            Err(RecvTimeoutError::Timeout) => {
                worker.refresh();
                continue;
            }
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if check.reply.is_closed() {
            // The caller has stopped waiting: the stream ended, or the sync was cancelled.
            continue;
        }
        // If a plugin panics, only this event gets no answer; the thread continues.
        let evaluate = panic::AssertUnwindSafe(|| evaluate(&mut *worker, &check, on_rejected));
        match panic::catch_unwind(evaluate) {
            // Fails if the stream has ended, which needs no answer.
            Ok(verdict) => drop(check.reply.send(verdict)),
            Err(_) => {
                tracing::error!("a plugin check panicked; please report this bug");
                worker = policy.worker();
            }
        }
    }
}

fn evaluate(
    worker: &mut dyn PolicyWorker,
    check: &EgressCheck,
    on_rejected: &OnRejected,
) -> Result<(), Withheld> {
    // Stored events were verified before.
    let broken = |_| Withheld::Because(Reason::error("the store contains an invalid event"));
    let event = VerifiedEvent::from_store(check.event.json()).map_err(broken)?;
    let (origin, topics) = (Origin::of_log_name(&check.origin), &check.topics[..]);
    let direction = Direction::ToUpstream(&check.stream);
    let context = Context { direction, origin: &origin, topics, received_at: unix_now() };
    let Err(withheld) = worker.check_outbound(&event, &context) else { return Ok(()) };

    // A plugin that fails has decided nothing, and an ephemeral event is never offered again.
    let has_failed =
        matches!(&withheld, Withheld::Because(reason) if reason.prefix == Prefix::Error);
    if !has_failed
        && event.class() != Class::Ephemeral
        && let Some(plugin) = worker.take_rejecting_plugin()
    {
        on_rejected(event.id, plugin);
    }
    Err(withheld)
}

#[cfg(test)]
mod tests {
    use std::sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    };

    use nostr_gateway_pipeline::Decision;
    use nostr_gateway_protocol::test_events::Author;
    use parking_lot::Mutex;

    use super::*;

    /// Blocks until the test lets it continue.
    struct Slow {
        go_on: Arc<Mutex<mpsc::Receiver<()>>>,
        asked: Arc<AtomicUsize>,
    }

    impl Policy for Slow {
        fn worker(&self) -> Box<dyn PolicyWorker> {
            Box::new(Self { go_on: self.go_on.clone(), asked: self.asked.clone() })
        }

        fn has_plugins_for(&self, _: Direction<'_>) -> bool {
            true
        }
    }

    impl PolicyWorker for Slow {
        fn evaluate(&mut self, _: &VerifiedEvent, _: &Context<'_>) -> Decision {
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
            self.asked.fetch_add(1, Ordering::SeqCst);
            self.go_on.lock().recv().unwrap();
            Ok(context.topics.to_vec())
        }
    }

    /// Streams that end, and syncs that are cancelled, leave pending checks behind.
    #[tokio::test]
    async fn abandoned_checks_are_skipped_and_block_no_others() {
        let (let_go, go_on) = mpsc::sync_channel(2);
        let asked = Arc::new(AtomicUsize::new(0));
        let policy = Slow { go_on: Arc::new(Mutex::new(go_on)), asked: asked.clone() };
        let egress = Arc::new(EgressPolicy::new(Arc::new(policy), |_, _| ()));
        let event = Author::new(1).verified(1, 1, &[], "").shared().clone();
        let ask = || {
            let (egress, event) = (egress.clone(), event.clone());
            async move { egress.check(&event, &"s".into(), Vec::new(), &"client".into()).await }
        };
        // Abandoned while it is running; later checks wait for it.
        let mut first = Box::pin(ask());
        while asked.load(Ordering::SeqCst) == 0 {
            let waiting = tokio::time::timeout(Duration::from_millis(1), &mut first).await;
            assert!(waiting.is_err());
        }
        drop(first);
        // Twice as many as there are permits: those without one wait, and block no thread.
        for _ in 0..2 * MAX_ASKED {
            let given_up = tokio::time::timeout(Duration::from_millis(1), ask()).await;
            assert!(given_up.is_err());
        }
        let wanted = tasks::spawn_owned("asking", ask());
        for _ in 0..2 {
            let_go.send(()).unwrap();
        }
        assert_eq!(wanted.await, Some(Ok(())));
        assert_eq!(asked.load(Ordering::SeqCst), 2, "the first and the last");
    }
}
