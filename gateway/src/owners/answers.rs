//! Ends the waits of answers that may be private: when the answered event arrives, or the restored private topics
//! have their history. Time never ends them.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use nostr_gateway_sys::tasks;
use tokio::time::sleep;

use super::OwnerService;
use crate::{
    pipeline::{
        Audience, Awaited, EventReader, EventWriter, LocalReason, Origin, StoreError,
        problems::{Problem, ProblemCode, argument},
    },
    plural::pluralize,
    protocol::{Event, kinds, references},
    store::owners::deferred_sharing::DeferredEvent,
};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Added to the interval for each answer, so that many answers cannot keep a core busy.
const INTERVAL_PER_ANSWER: Duration = Duration::from_millis(2);

impl OwnerService {
    /// Runs until the gateway stops.
    pub(super) async fn answer_loop(self: Arc<Self>) {
        let mut log = self.setup.store.head();
        let rounds = async {
            loop {
                log.mark_unchanged();
                // The store logs why it fails.
                let answers = self.check_answers().await.unwrap_or(1);
                sleep(CHECK_INTERVAL + INTERVAL_PER_ANSWER * answers).await;
                if answers == 0 && log.changed().await.is_err() {
                    break;
                }
            }
        };
        self.setup.tasks.token().run_until_cancelled(rounds).await;
    }

    /// Makes the answers due whose waits have ended. Returns the number of those that it has checked.
    async fn check_answers(&self) -> Result<u32, StoreError> {
        let answers = self.setup.store.waiting_answers(None).await?;
        let mut changes = Vec::new();
        for answer in &answers {
            let awaited = self.still_awaited(answer).await?;
            if awaited != answer.sharing.awaits {
                changes.push((answer.id, awaited));
            }
        }
        if !changes.is_empty() {
            self.setup.store.set_awaited(changes).await?;
            self.clients_changed.notify_one();
        }
        Ok(u32::try_from(answers.len()).unwrap_or(u32::MAX))
    }

    async fn still_awaited(&self, answer: &DeferredEvent) -> Result<Option<Awaited>, StoreError> {
        let Some(stored) = self.setup.store.locate(answer.id).await? else { return Ok(None) };
        let will_be_shared = matches!(
            answer.sharing.then,
            Audience::Public | Audience::Private | Audience::Local(LocalReason::NewAuthor)
        );
        // `share` or a member's copy may have placed it.
        if !will_be_shared || !matches!(stored.placement.audience, Audience::Local(_)) {
            return Ok(None);
        }
        if answer.sharing.awaits == Some(Awaited::Target) {
            let store = self.setup.store.clone();
            let event = stored.event.clone();
            let related = tasks::blocking(move || store.related(&event, &Origin::Import)).await;
            if related.map_err(|_| StoreError::Closed)??.lacks_target(&self.setup.routing.private) {
                return Ok(Some(Awaited::Target));
            }
        }
        if self.setup.routing.private.is_catching_up() && self.names_unknown(&stored.event).await {
            return Ok(Some(Awaited::History));
        }
        Ok(None)
    }

    /// Whether an event answers one that is not stored, or that still waits itself.
    pub(super) async fn names_unknown(&self, event: &Event) -> bool {
        let named = if kinds::is_list_or_profile(event.kind) {
            BTreeSet::new()
        } else {
            references::of(event)
        };
        let Ok(stored) = self.setup.store.referenced(named.clone()).await else { return true };
        named.iter().any(|name| {
            stored
                .of(name)
                .iter()
                .all(|event| event.placement.audience == Audience::Local(LocalReason::Waiting))
        })
    }

    pub(super) async fn answer_problems(&self) -> Result<Vec<Problem>, StoreError> {
        let answers = self.setup.store.waiting_answers(None).await?;
        // Their number in words, and since when the oldest has waited.
        let summary = |awaited: Awaited| {
            let mut waiting = answers.iter().filter(|one| one.sharing.awaits == Some(awaited));
            let oldest = waiting.next()?;
            Some((pluralize(waiting.count() as u64 + 1, "answer is", "answers are"), oldest.since))
        };
        let mut problems = Vec::new();
        if let Some((count, since)) = summary(Awaited::Target) {
            let effect = format!(
                "{count} not shared, because the answered events have not arrived, and may be private"
            );
            let remedy =
                "bring a member online, or make an answer public with `share ID`; to see them";
            let problem = Problem::new(ProblemCode::TargetMissing, "", effect);
            problems.push(problem.since(since).remedy(remedy, "waiting"));
        }
        if let Some((count, since)) = summary(Awaited::History) {
            for topic in self.setup.routing.private.catching_up() {
                let effect = format!(
                    "{count} not shared until the restored topic {topic} has caught up with a member, \
                     because the answered events may be private ones"
                );
                let problem = Problem::new(ProblemCode::AnswersWaiting, topic.as_str(), effect);
                problems.push(problem.since(since).remedy(
                    "if no member will come online, check them with `waiting`, and make them public",
                    format!("topic confirm --share-answers {}", argument(topic.as_str())),
                ));
            }
        }
        Ok(problems)
    }
}
