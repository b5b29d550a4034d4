//! What is known of one relay, whichever part of the gateway has found it out.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::traits::store::upstream::SavedLimit;
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer};
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, watch},
    time::Instant,
};

use super::{
    Access, Priority, Reached, Services,
    client::NoticeKind,
    connect::Connections,
    limits::{LIMIT_TTL, LearnedLimits, Limit},
    pacing::{Lane, Pacing},
    read::{
        counts::CountFaults,
        known_events::KnownEvents,
        read_budget::ReadMeter,
        refusal::{is_rate_limit, wording},
        silent_limits::TrustedLengths,
    },
    send::{losses::LostEvents, refused_sends::RefusedSends, send_window::SendWindow},
};

/// Longer than the longest delay between two attempts.
const UNUSED_AFTER: Duration = Duration::from_secs(2 * 3_600);
/// Requests that look for limits: at once, and per second.
const PROBE_ALLOWANCE: (f64, f64) = (100.0, 1.0 / 60.0);
const MAX_HARMLESS_NOTICES: usize = 8;
/// Begins the saved name of a length that the relay has served.
const MATCHED: &str = "matched ";

/// One relay. [`Self::connect`] leads to everything else.
pub struct RemoteRelay {
    /// In normal form.
    pub(super) url: Arc<str>,
    pub(super) services: Arc<Services>,
    pub(super) connections: Connections,
    pub(super) pacing: Pacing,
    pub(super) meter: Mutex<ReadMeter>,
    /// Held for a request while the relay has a read budget.
    pub(super) reading: tokio::sync::Mutex<()>,
    pub(super) send_window: SendWindow,
    /// Its path is dialed with a slash at the end.
    pub(super) has_final_slash: AtomicBool,
    /// It has refused an event for lack of authentication.
    pub(super) demands_auth: AtomicBool,
    pub(super) lost_events: Mutex<LostEvents>,
    /// By [`Access::identity`].
    identities: Mutex<HashMap<String, Arc<Mutex<Treatment>>>>,
    /// The wordings of NOTICEs that it sends along with good answers.
    harmless_notices: Mutex<VecDeque<String>>,
    /// Set once the saved limits are read.
    loaded: OnceCell<()>,
    unsaved: Mutex<Vec<SavedLimit>>,
    limits_changed: watch::Sender<()>,
    /// Changes when it lets us connect, accepts events again, or the network changes.
    retry_now: watch::Sender<()>,
}

/// How a relay treats one identity. It may allow an authenticated key more, or less.
pub(super) struct Treatment {
    pub limits: LearnedLimits,
    pub trusted_lengths: TrustedLengths,
    pub refused_sends: RefusedSends,
    pub known_events: Arc<Mutex<KnownEvents>>,
    pub count_faults: CountFaults,
    /// Bounds the requests that look for limits.
    pub probes: Pacer,
}

impl RemoteRelay {
    pub(super) fn new(url: Arc<str>, services: Arc<Services>) -> Self {
        Self {
            url,
            services,
            connections: Connections::new(),
            pacing: Pacing::new(),
            meter: Mutex::new(ReadMeter::new()),
            reading: tokio::sync::Mutex::default(),
            send_window: SendWindow::default(),
            has_final_slash: AtomicBool::new(false),
            demands_auth: AtomicBool::new(false),
            lost_events: Mutex::default(),
            identities: Mutex::default(),
            harmless_notices: Mutex::default(),
            loaded: OnceCell::new(),
            unsaved: Mutex::default(),
            limits_changed: watch::Sender::new(()),
            retry_now: watch::Sender::new(()),
        }
    }

    /// The limits that it has shown to work on these terms, by name.
    pub fn learned_limits(&self, access: &Access) -> BTreeMap<String, usize> {
        let mut all: Vec<(Limit, usize)> =
            self.treatment(&access.identity()).lock().limits.all().collect();
        all.extend(self.max_connections().map(|max| (Limit::Connections, max)));
        all.extend(self.read_budget().map(|max| (Limit::ReadBytes, max)));

        let mut named = Vec::from_iter(all.into_iter().map(|(limit, max)| (limit.name(), max)));
        if access.is_secondary {
            named.extend(self.pacing.narrowed_allowance().map(|max| ("filters_per_minute", max)));
        }
        named.into_iter().map(|(name, max)| (name.to_owned(), max)).collect()
    }

    /// Whether the last attempt to connect got no answer at all.
    pub fn is_unreachable(&self) -> bool {
        self.connections.is_unreachable()
    }

    /// Whether it has refused an event for lack of authentication.
    pub fn demands_auth(&self) -> bool {
        self.demands_auth.load(Ordering::Relaxed)
    }

    /// Changes when a limit is learned, or another stream shares a connection.
    pub fn limits_changed(&self) -> watch::Receiver<()> {
        self.limits_changed.subscribe()
    }

    /// Changes when waiting for this relay may be over early, because another part has reached it.
    pub fn retry_now(&self) -> watch::Receiver<()> {
        self.retry_now.subscribe()
    }

    pub(super) fn report_reached(&self) {
        self.retry_now.send_replace(());
        // Fails if nothing waits.
        let _ = self.services.reached.send(Reached::Relay(self.url.clone()));
    }

    /// Lets one refused event be sent at once, because the relay may have been restarted.
    pub(super) fn allow_probe(&self) {
        for treatment in self.identities.lock().values() {
            treatment.lock().refused_sends.allow_probe(Instant::now());
        }
    }

    pub(crate) fn network_changed(&self) {
        self.connections.network_changed();
        self.retry_now.send_replace(());
    }

    pub(super) fn was_used_lately(&self) -> bool {
        self.connections.used_at().elapsed() < UNUSED_AFTER
    }

    pub(super) fn treatment(&self, identity: &str) -> Arc<Mutex<Treatment>> {
        let create = || {
            let (burst, per_second) = PROBE_ALLOWANCE;
            Arc::new(Mutex::new(Treatment {
                limits: LearnedLimits::new(),
                trusted_lengths: TrustedLengths::default(),
                refused_sends: RefusedSends::new(),
                known_events: Arc::default(),
                count_faults: CountFaults::default(),
                probes: Pacer::new(per_second, burst, Instant::now()),
            }))
        };
        self.identities.lock().entry(identity.to_owned()).or_insert_with(create).clone()
    }

    /// Connections are counted before authentication, so this limit is the same for all identities.
    pub(super) fn max_connections(&self) -> Option<usize> {
        self.treatment("").lock().limits.get(Limit::Connections)
    }

    /// Bytes are counted by address, so this limit is the same for all identities, too.
    pub fn read_budget(&self) -> Option<usize> {
        self.treatment("").lock().limits.get(Limit::ReadBytes)
    }

    /// How often the relay has cut an answer, on any connection.
    pub fn cuts(&self) -> u64 {
        self.meter.lock().cuts()
    }

    /// When the read budget allows a request.
    pub(super) fn reading_due(&self, priority: Priority) -> Instant {
        let budget = self.read_budget();
        let mut meter = self.meter.lock();
        meter.set_budget(budget);
        meter.due(priority)
    }

    /// Records a limit for so long. [`Self::save_limits`] makes it last.
    pub(super) fn learn(&self, identity: &str, limit: Limit, max: usize, ttl: Duration) {
        let expires_at = unix_now() + ttl.as_secs();
        self.treatment(identity).lock().limits.set(limit, max, expires_at);
        if !ttl.is_zero() {
            let url = &*self.url;
            let limit = limit.name();
            tracing::info!(url, limit, max, "the relay has a limit that it does not announce");
        }
        self.unsaved.lock().push(SavedLimit {
            identity: identity.to_owned(),
            name: limit.name().to_owned(),
            max: max as u64,
            expires_at,
        });
        self.report_limits_changed();
    }

    /// Records that a filter has returned an event. It is saved like a limit, so that a restart need not test
    /// hundreds of relays again.
    pub(super) fn record_match(&self, identity: &str, filter: &Filter) {
        let longer = self.treatment(identity).lock().trusted_lengths.record_match(filter);
        self.unsaved.lock().extend(longer.into_iter().map(|(limit, len)| SavedLimit {
            identity: identity.to_owned(),
            name: format!("{MATCHED}{}", limit.name()),
            max: len as u64,
            expires_at: unix_now() + LIMIT_TTL.as_secs(),
        }));
    }

    pub(super) fn report_limits_changed(&self) {
        self.limits_changed.send_replace(());
    }

    /// Saves new limits. If that fails, they are learned again after a restart.
    pub(super) async fn save_limits(&self) {
        let limits = std::mem::take(&mut *self.unsaved.lock());
        if !limits.is_empty()
            && let Err(error) =
                self.services.store.save_relay_limits(self.url.clone(), limits).await
        {
            tracing::warn!(url = &*self.url, %error, "cannot save the limits of a relay");
        }
    }

    /// Reads the limits of earlier runs, the first time.
    pub(super) async fn load_limits(&self) {
        let load = async || {
            // The store logs why it fails, and the limits are learned again.
            let saved = self.services.store.relay_limits(self.url.clone()).await;
            for SavedLimit { identity, name, max, expires_at } in saved.unwrap_or_default() {
                let Ok(max) = usize::try_from(max) else { continue };
                let treatment = self.treatment(&identity);
                if let Some(limit) = Limit::named(&name) {
                    treatment.lock().limits.set(limit, max, expires_at);
                } else if let Some(limit) = name.strip_prefix(MATCHED).and_then(Limit::named)
                    && expires_at > unix_now()
                {
                    treatment.lock().trusted_lengths.restore(limit, max);
                }
            }
        };
        self.loaded.get_or_init(load).await;
    }

    /// Records that the relay has refused a message for its rate.
    pub(super) fn record_objection(&self, lane: Lane, sent_at: Instant) {
        if let Some(pause) = self.pacing.record_objection(lane, sent_at) {
            tracing::debug!(url = &*self.url, ?lane, ?pause, "the relay limits the rate; pausing");
        }
    }

    /// Classifies a NOTICE on any connection, and pauses if it objects to the rate.
    pub(super) fn read_notice(&self, text: &str) -> NoticeKind {
        if self.harmless_notices.lock().contains(&wording(text)) {
            NoticeKind::Harmless
        } else if is_rate_limit(text) {
            self.record_objection(Lane::All, Instant::now());
            self.send_window.record_rate_limit();
            NoticeKind::RateLimit
        } else {
            NoticeKind::Unclear
        }
    }

    pub(super) fn ignore_notice(&self, text: &str) {
        let mut harmless = self.harmless_notices.lock();
        harmless.truncate(MAX_HARMLESS_NOTICES - 1);
        harmless.push_front(wording(text));
    }
}
