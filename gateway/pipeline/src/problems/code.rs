//! The codes of all problems. `docs/guide/troubleshooting.md` has an entry for each.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Severity;

/// Declares [`ProblemCode`]. An entry has the variant, its released name, and its usual severity.
macro_rules! codes {
    ($($(#[doc = $help:literal])+ $variant:ident = $name:literal, $severity:ident;)+) => {
        /// The kind of a problem. Problems of equal severity are listed in this order.
        #[derive(
            Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
        )]
        pub enum ProblemCode {
            $($(#[doc = $help])+ #[serde(rename = $name)] $variant,)+
            /// A code of a later release, whose gateway has answered this program.
            #[serde(rename = "unknown", other)]
            Unknown,
        }

        impl ProblemCode {
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// The name in JSON, metrics and the manual.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                    Self::Unknown => "unknown",
                }
            }

            /// The severity, unless a part knows that the effect is small.
            pub const fn severity(self) -> Severity {
                match self {
                    $(Self::$variant => Severity::$severity,)+
                    Self::Unknown => Severity::Warning,
                }
            }
        }
    };
}

codes! {
    /// SQLite has found damage.
    DatabaseDamaged = "database_damaged", Serious;
    /// No event can be stored, because there is no space.
    DiskFull = "disk_full", Serious;
    /// No event can be stored, or the database cannot be read, for another reason.
    StoreFailing = "store_failing", Serious;
    /// The iroh endpoint has closed.
    EndpointClosed = "endpoint_closed", Serious;
    /// Another running gateway has this one's key.
    DuplicateIdentity = "duplicate_identity", Serious;
    /// Events of peers are refused to save the remaining space.
    DiskLow = "disk_low", Serious;
    /// `storage.max_bytes` removes kept events.
    SizeLimitReached = "size_limit_reached", Serious;
    /// `storage.max_bytes` is less than an empty database needs, so it is not applied.
    SizeLimitTooSmall = "size_limit_too_small", Serious;
    /// A limit has removed events before they had left the gateway.
    UnsentRemoved = "unsent_removed", Serious;
    /// The next start could not open the secrets.
    SecretsUnreadable = "secrets_unreadable", Serious;
    /// Today's backup was skipped, has failed, or is incomplete.
    BackupFailed = "backup_failed", Warning;
    /// This machine does not have an address on which the gateway should listen.
    AddressMissing = "address_missing", Serious;
    /// The clock differs from that of a server.
    ClockWrong = "clock_wrong", Serious;
    /// No server can be reached. It replaces the problems that follow from that.
    Offline = "offline", Serious;
    /// The port for `wss://` is closed, or its certificate cannot be loaded or renewed.
    TlsFailing = "tls_failing", Serious;
    /// The certificate in `tls.certificate` is about to expire.
    CertificateExpiring = "certificate_expiring", Warning;
    /// The port for phones is turned on, but the start could not open it.
    PhonePortClosed = "phone_port_closed", Serious;
    /// Clients have come through a tunnel to the port for local programs.
    TunnelDetected = "tunnel_detected", Warning;
    /// Listed keys can read each other's drafts and wallets.
    DraftsShared = "drafts_shared", Warning;
    /// The configuration file has errors.
    ConfigInvalid = "config_invalid", Warning;
    /// Changed settings are not in effect yet.
    RestartNeeded = "restart_needed", Warning;
    /// A topic cannot start.
    TopicFailed = "topic_failed", Serious;
    /// A private topic sends nothing, because its members are not confirmed.
    TopicPaused = "topic_paused", Serious;
    /// The members of a private topic refuse this gateway.
    TopicNotAccepted = "topic_not_accepted", Serious;
    /// This replica lacks events or decisions that another one has.
    ReplicaCatchingUp = "replica_catching_up", Serious;
    /// This gateway is configured as a replica, and reaches no other one.
    ReplicaAlone = "replica_alone", Warning;
    /// Replicas have different plugins or rules, so their clients get different answers.
    ReplicasDiffer = "replicas_differ", Warning;
    /// The mailbox of a private topic cannot read or write all its boxes.
    MailboxFailing = "mailbox_failing", Serious;
    /// A ban or revocation applies, but would not survive a restart.
    AccessUnsaved = "access_unsaved", Serious;
    /// Rights that a restore has brought back have no effect until the operator confirms them.
    AccessUnconfirmed = "access_unconfirmed", Serious;
    /// Answers are not shared until a restored private topic has its history.
    AnswersWaiting = "answers_waiting", Serious;
    /// Answers are not shared until the events arrive that they answer, which may be private.
    TargetMissing = "target_missing", Warning;
    /// The files of this gateway's users need more than `files.uploads_bytes`.
    FilesOverQuota = "files_over_quota", Serious;
    /// Files of this gateway's users are damaged or gone, or cannot be fetched.
    FilesMissing = "files_missing", Warning;
    /// Space is short for files that no present member is known to keep.
    FilesOrphaned = "files_orphaned", Warning;
    /// The outbox is on, but there is no owner.
    OutboxWithoutOwner = "outbox_without_owner", Serious;
    /// An owner has no usable write relay.
    OutboxWithoutRelay = "outbox_without_relay", Serious;
    /// An owner's relay or a recipient's inbox has not taken events yet.
    DeliveryWaiting = "delivery_waiting", Serious;
    /// Deliveries have ended without success.
    DeliveryFailed = "delivery_failed", Serious;
    /// An inbox is turned on, but receives nothing.
    InboxClosed = "inbox_closed", Serious;
    /// An owner's list has suddenly lost many entries.
    ListShrunk = "list_shrunk", Warning;
    /// A stream cannot run.
    StreamStopped = "stream_stopped", Serious;
    /// Relays of a stream cannot be reached.
    StreamAway = "stream_away", Serious;
    /// Relays of a stream refuse its requests, or all its events.
    StreamRefused = "stream_refused", Serious;
    /// Relays of a stream have sent only part of their events.
    StreamIncomplete = "stream_incomplete", Warning;
    /// Events have waited long for a relay of a stream.
    StreamLagging = "stream_lagging", Warning;
    /// A stream has selected events, and no longer tries to send them.
    StreamUnsent = "stream_unsent", Warning;
    /// A relay no longer returns recent events that it has accepted from a stream.
    RelayLostEvents = "relay_lost_events", Warning;
    /// A stream has found no follow list of a key that it follows.
    FollowListMissing = "follow_list_missing", Warning;
    /// A plugin is broken or in quarantine.
    PluginDown = "plugin_down", Serious;
    /// The last calls of a plugin have all failed.
    PluginFailing = "plugin_failing", Serious;
    /// A plugin lacks the settings or grants that it needs to do anything.
    PluginIneffective = "plugin_ineffective", Warning;
    /// A list that the settings of a plugin name is not stored.
    PluginListMissing = "plugin_list_missing", Warning;
    /// A host that the operator has named has a private address, which a plugin may not contact.
    PrivateAddress = "private_address", Serious;
    /// A plugin reports a flaw in its settings or downloads.
    PluginWarning = "plugin_warning", Warning;
    /// A new version of a plugin could not be loaded.
    PluginUpdateRefused = "plugin_update_refused", Warning;
    /// A job or the timer of a plugin fails.
    JobFailing = "job_failing", Warning;
    /// A file of a plugin cannot be downloaded.
    DownloadFailing = "download_failing", Warning;
    /// Events are refused, because too many wait for review or for jobs.
    QueueFull = "queue_full", Serious;
    /// Events have waited long for the operator.
    ReviewWaiting = "review_waiting", Warning;
    /// Events have waited long for the jobs of a plugin.
    JobWaiting = "job_waiting", Warning;
}

impl ProblemCode {
    /// The code with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// For how many seconds such a problem must last before it is listed. These causes often end by themselves,
    /// as when a relay restarts.
    pub const fn delay_s(self) -> u64 {
        match self {
            Self::Offline
            | Self::StreamAway
            | Self::StreamIncomplete
            | Self::InboxClosed
            | Self::TopicNotAccepted
            | Self::MailboxFailing
            | Self::JobFailing => 20,
            Self::StreamRefused
            | Self::StreamStopped
            | Self::FilesMissing
            | Self::AnswersWaiting
            | Self::TargetMissing => 10,
            _ => 0,
        }
    }
}
