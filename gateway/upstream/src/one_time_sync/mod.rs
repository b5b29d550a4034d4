//! Synchronizes with one relay once (`nostr-gateway sync URL`): transfers the events that one side lacks, and
//! saves no progress.

mod publish;
mod reconcile;
mod requests;
mod transfer;

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use nostr_gateway_pipeline::{
    EventReader, Ingest, Outcome, PrivateTopics, StoreError, Target, UpstreamStore,
    sending::SendStore,
};
use nostr_gateway_protocol::{EventId, Filter, TopicName};
use nostr_gateway_sys::{pacer::Pacer, plural::pluralize, tasks::Tasks};
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use url::Url;

use super::{
    backfill::BackfillError,
    config::SYNC_NAME,
    relays::{
        Access, Connection, Purpose, RelayClientError, RelayClientOptions, Relays, RequestFailure,
    },
};
use crate::receive::{
    intake::{Intake, IntakeSource},
    refused_events::RefusedEvents,
    seen::SeenEvents,
};

/// Maximum number of events on each side in one run. A filter or a time range splits a larger sync.
const MAX_EVENTS: usize = 2_000_000;
/// How long to wait for the connection to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a challenge (NIP-42) before the first request, if authentication is allowed.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(1);

/// What to synchronize.
#[derive(Debug, Clone)]
pub struct SyncRequest {
    pub url: Url,
    /// From the relay to the gateway.
    pub down: bool,
    /// From the gateway to the relay.
    pub up: bool,
    /// Without `limit` and `search`.
    pub filter: Filter,
    /// Topic that receives the relay's events, and the only one whose events are sent. If absent, events from
    /// the relay are routed, and all public events may be sent.
    pub topic: Option<TopicName>,
    /// Only count the differences.
    pub dry_run: bool,
    /// Without a topic, events from the relay are not routed, but stay local.
    pub local: bool,
}

/// What a run works with.
#[derive(Clone)]
pub struct SyncServices {
    pub ingest: Ingest,
    pub reader: Arc<dyn EventReader>,
    pub sending: Arc<dyn SendStore>,
    pub receipts: Arc<dyn UpstreamStore>,
    pub private: PrivateTopics,
    pub options: RelayClientOptions,
    pub relays: Relays,
}

/// Progress of a run, and its final result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SyncCounts {
    /// `negentropy` (NIP-77) or `paging`; `None` until it is known.
    pub by: Option<Cow<'static, str>>,
    /// Matching public events in the gateway.
    pub here: u64,
    /// Events that only the relay has. With paging, only a dry run counts them; otherwise they are stored as
    /// they come.
    pub missing_here: u64,
    /// Events that only the gateway has, and that may be sent.
    pub missing_there: u64,
    /// Events received from the relay.
    pub received: u64,
    pub added: u64,
    pub known: u64,
    /// Refused by limits, bans or plugins of this gateway; `reasons` counts why.
    pub refused: u64,
    /// Refused events that may be accepted later, because a plugin or the store failed.
    pub undecided: u64,
    pub reasons: BTreeMap<String, u64>,
    /// Accepted by the relay.
    pub sent: u64,
    /// Not stored by the relay, because it keeps another version.
    pub superseded: u64,
    /// Not accepted by the relay; `reasons_there` counts why.
    pub not_taken: u64,
    pub reasons_there: BTreeMap<String, u64>,
    /// Events that were not sent or accepted, but may be later, because the relay failed or did not answer,
    /// or a plugin of this gateway failed.
    pub undecided_there: u64,
    /// With paging: seconds of which the relay may not have returned all events.
    pub cut_seconds: u64,
    /// Events that the relay lists (NIP-77) or counts (NIP-45), but does not send.
    pub withheld: u64,
    /// Events that are never shared, like protected and expired ones, or that a plugin withheld.
    pub stayed: u64,
    pub left_out: LeftOut,
    /// The gateway was to authenticate (NIP-42), but the relay has not asked for that, or not accepted it.
    pub unauthenticated: bool,
}

/// The matching events that are not offered to the relay, by cause. It may have some of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LeftOut {
    /// Copies and old events, which are sent only if the filter names their authors.
    pub local: u64,
    pub hidden: u64,
    /// Messages, drafts, protected events, and those of private topics.
    pub private: u64,
    /// The relay lacks these. `upstream release` lets them go.
    pub kept_back: u64,
    /// So many events match that only those that are kept back were counted.
    pub is_partial: bool,
    /// The command line that sends the owners' local events, if they have any.
    pub owners_command: Option<String>,
    /// The command lines that let go what is kept back.
    pub release_commands: Vec<String>,
}

/// The figures of a running sync.
#[derive(Debug, Clone, Default)]
pub struct SharedSyncCounts(Arc<Mutex<SyncCounts>>);

/// Distinct reasons that are counted; the others are counted together.
const MAX_REASONS: usize = 50;

impl SharedSyncCounts {
    pub fn stats(&self) -> SyncCounts {
        self.change().clone()
    }

    pub fn set_left_out(&self, left_out: LeftOut) {
        self.change().left_out = left_out;
    }

    fn change(&self) -> MutexGuard<'_, SyncCounts> {
        self.0.lock()
    }

    /// Counts an event from the relay.
    fn record(&self, outcome: &Outcome) {
        let mut stats = self.change();
        stats.received += 1;
        match outcome {
            Outcome::Stored(_) | Outcome::Ephemeral => stats.added += 1,
            Outcome::AddedToTopic(_) | Outcome::Duplicate => stats.known += 1,
            Outcome::Shadowed => {
                stats.refused += 1;
                count(&mut stats.reasons, "blocked: rejected by a plugin".to_owned());
            }
            Outcome::Refused(_, reason) | Outcome::Forged(reason) => {
                stats.undecided += u64::from(!outcome.is_settled());
                stats.refused += 1;
                count(&mut stats.reasons, reason.to_string());
            }
        }
    }
}

fn count(reasons: &mut BTreeMap<String, u64>, reason: String) {
    let reason = if reasons.len() < MAX_REASONS || reasons.contains_key(&reason) {
        reason
    } else {
        "other reasons".to_owned()
    };
    *reasons.entry(reason).or_default() += 1;
}

/// Why a sync ended early. What was transferred before is kept.
#[derive(Debug, thiserror::Error)]
pub enum RelaySyncError {
    #[error("cannot connect to {url}: {error}")]
    Unreachable { url: Box<Url>, error: RelayClientError },
    #[error("the connection ended: {0}")]
    Client(#[from] RelayClientError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "more than {MAX_EVENTS} events match, here or on the relay; split the sync with --since or a \
         narrower --filter"
    )]
    TooMany,
    #[error("the relay refuses everything: {0}")]
    RefusesAll(String),
    #[error("nearly all events from the relay are forged")]
    MostlyForged,
    #[error("the relay closed the request: {0}")]
    Closed(String),
    #[error("incomplete: the relay did not send all of its events: {0}")]
    Incomplete(String),
    #[error("NIP-77 reconciliation failed: {0}")]
    ReconcileFailed(String),
    #[error("the relay is rate-limiting: {0}; run the same command later to continue")]
    RateLimited(String),
    #[error(
        "incomplete: {events} could not be decided (reasons above); fix the cause and run it again"
    )]
    Undecided { events: u64 },
    #[error(
        "incomplete: the relay may have more events than it returned for {seconds} of the timestamps; \
         fetch them with a narrower --filter"
    )]
    Truncated { seconds: u64 },
    #[error("incomplete: the relay has rejected {events} of the events (reasons above)")]
    Rejected { events: u64 },
}

impl From<BackfillError> for RelaySyncError {
    fn from(error: BackfillError) -> Self {
        match error {
            BackfillError::Unanswered(RequestFailure::RateLimited(why)) => Self::RateLimited(why),
            BackfillError::Unanswered(RequestFailure::Closed(why)) => Self::Closed(why),
            BackfillError::Unanswered(RequestFailure::Notice(text)) => {
                Self::Closed(format!("notice: {text}"))
            }
            BackfillError::Compare(why) | BackfillError::RateLimited(why) => {
                Self::ReconcileFailed(why)
            }
            BackfillError::Client(error) => Self::Client(error),
            BackfillError::Store(error) => Self::Store(error),
            error => Self::Incomplete(error.to_string()),
        }
    }
}

/// Synchronizes both sides as `wanted` says.
///
/// # Errors
/// When the relay cannot be reached, does not answer in time, or refuses; or the database fails.
pub async fn run(
    parts: SyncServices,
    wanted: SyncRequest,
    counts: SharedSyncCounts,
) -> Result<(), RelaySyncError> {
    let tasks = Tasks::new();
    let result = connect_and_sync(&parts, &wanted, &counts, &tasks).await;
    tasks.stop(CLOSE_TIMEOUT).await;
    result?;
    let stats = counts.stats();
    match (stats.undecided + stats.undecided_there, stats.cut_seconds) {
        (0, 0) if stats.not_taken > 0 => Err(RelaySyncError::Rejected { events: stats.not_taken }),
        (0, 0) => Ok(()),
        (0, seconds) => Err(RelaySyncError::Truncated { seconds }),
        (events, _) => Err(RelaySyncError::Undecided { events }),
    }
}

async fn connect_and_sync(
    parts: &SyncServices,
    wanted: &SyncRequest,
    counts: &SharedSyncCounts,
    tasks: &Tasks,
) -> Result<(), RelaySyncError> {
    let client = connect(parts, wanted, tasks).await?;
    let source = source(parts, wanted, counts);
    let run = SyncRun {
        parts,
        wanted,
        filter: &wanted.filter,
        counts,
        tasks,
        client: &client,
        source: &source,
        accepted: &Mutex::default(),
    };

    // Requests go first, so that what they delete is not transferred. A rule against them must not cost the rest.
    let (mut have, refusal) = match run.compare_requests().await {
        Err(RelaySyncError::Closed(why)) => (Vec::new(), Some(why)),
        have => (have?, None),
    };
    let requests = HashSet::<EventId>::from_iter(have.iter().copied());
    have.extend(run.compare().await?.into_iter().filter(|id| !requests.contains(id)));

    let malformed = run.client.stats().malformed;
    if malformed > 0 {
        let reason = "invalid: the message is malformed or too long".to_owned();
        counts.change().reasons.insert(reason, malformed);
    }
    let refused_values = run.client.refused_values(&wanted.filter);
    if wanted.up {
        let have = run.without_kept_back(have).await?;
        counts.change().missing_there = have.len() as u64;
        if !wanted.dry_run {
            let published = run.publish(have).await;
            run.save_accepted().await?;
            published?;
        }
    }
    counts.change().unauthenticated = parts.options.auth.is_some() && !client.is_authenticated();
    if wanted.down && refused_values > 0 {
        let values = pluralize(refused_values as u64, "value", "values");
        return Err(RelaySyncError::Incomplete(format!("it refuses {values} of the filter")));
    }
    match refusal {
        Some(why) => {
            Err(RelaySyncError::Incomplete(format!("it refuses a request for deletions: {why}")))
        }
        None => Ok(()),
    }
}

async fn connect(
    parts: &SyncServices,
    wanted: &SyncRequest,
    tasks: &Tasks,
) -> Result<Connection, RelaySyncError> {
    let is_private = wanted.topic.as_ref().is_some_and(|topic| parts.private.contains(topic));
    let access = Access { is_private, ..Access::new(parts.options.clone()) };
    let relay = parts.relays.get(wanted.url.as_str());
    let client = relay.connect(&access, Purpose::Command, tasks).await.map_err(|unavailable| {
        RelaySyncError::Unreachable { url: Box::new(wanted.url.clone()), error: unavailable.error }
    })?;
    if access.options.auth.is_some() {
        // Many relays send a challenge only when they refuse something.
        let _ = timeout(CHALLENGE_TIMEOUT, client.authenticated()).await;
    }
    Ok(client)
}

/// The relay, as a source of events like those of streams.
fn source(parts: &SyncServices, wanted: &SyncRequest, counts: &SharedSyncCounts) -> IntakeSource {
    let counts = counts.clone();
    IntakeSource {
        // The metrics count only the events of streams.
        intake: Intake::new(parts.ingest.clone(), Arc::default()),
        reader: parts.reader.clone(),
        stream: SYNC_NAME.into(),
        url: wanted.url.as_str().trim_end_matches('/').into(),
        topics: wanted.topic.iter().cloned().collect(),
        target: match &wanted.topic {
            Some(topic) => Target::Topics(vec![topic.clone()]),
            None if wanted.local => Target::FETCHED,
            None => Target::ROUTED,
        },
        demand: None,
        sync_filter: Some(wanted.filter.clone()),
        context: None,
        seen: SeenEvents::new(0),
        taken: Default::default(),
        observer: Box::new(move |outcome| counts.record(outcome)),
        refusals: Arc::new(RefusedEvents::new()),
        latest_posts: None,
        private: parts.private.clone(),
        rate_limit: Pacer::with_rate(0).into(),
        too_early: Default::default(),
        waiting: Default::default(),
    }
}

/// One run, on an open connection.
#[derive(Clone, Copy)]
struct SyncRun<'r> {
    parts: &'r SyncServices,
    wanted: &'r SyncRequest,
    /// What is compared now: the wanted events, or the requests to delete them.
    filter: &'r Filter,
    counts: &'r SharedSyncCounts,
    tasks: &'r Tasks,
    client: &'r Connection,
    source: &'r IntakeSource,
    /// Sent events that are not recorded yet, each with whether it is an owner's.
    accepted: &'r Mutex<Vec<(EventId, bool)>>,
}

impl SyncRun<'_> {
    /// Fetches what is missing here, if that is wanted. Returns the events that the relay lacks.
    async fn compare(&self) -> Result<Vec<EventId>, RelaySyncError> {
        // strfry's reconciliation leaves out what needs authentication, even after that. It may ask for that at any time.
        let may_be_incomplete = || self.wanted.down && self.client.is_authenticated();

        // Relays must learn nothing about a private topic, not even its ids.
        if self.client.announced().negentropy && self.source.is_public() && !may_be_incomplete() {
            match self.reconcile().await {
                Ok(_) if may_be_incomplete() => {
                    tracing::debug!("authenticated during the reconciliation; paging again")
                }
                Err(RelaySyncError::ReconcileFailed(why)) => {
                    tracing::debug!(why, "the relay cannot reconcile; paging instead");
                }
                have => return have,
            }
        }
        self.page().await
    }

    /// Removes ids that need not be fetched, and counts the others.
    async fn count_missing(&self, mut need: Vec<EventId>) -> Result<Vec<EventId>, RelaySyncError> {
        // Events that the operator deleted would be refused.
        let mut removed = self.parts.reader.operator_deleted_ids(need.clone()).await?;
        removed.sort_unstable();
        need.retain(|id| removed.binary_search(id).is_err());
        if let Some(topic) = &self.wanted.topic {
            // Some may be in the topic without being public.
            need = self.parts.reader.missing(topic.clone(), need).await?;
        }
        self.counts.change().missing_here += need.len() as u64;
        Ok(need)
    }
}
