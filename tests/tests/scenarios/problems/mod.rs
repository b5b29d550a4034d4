//! Tests the list of problems. The table below has a scene for each code, which causes the fault, finds it in the
//! list, applies the printed remedy, and sees it end.

mod agreement;
mod backups;
mod files;
mod machine;
mod owners;
mod plugins;
mod quiet;
mod replicas;
mod restarts;
mod storage;
mod streams;
pub mod support;
mod topics;
mod unsent;
mod waiting;

use nostr_gateway::pipeline::problems::ProblemCode;

/// Declares a test for each scene. A scene must return the proof for exactly the codes of its row.
macro_rules! table {
    ($($(#[$attribute:meta])* $module:ident::$scene:ident => $($code:ident),+;)+) => {
        const COVERED: &[ProblemCode] = &[$($(ProblemCode::$code),+),+];
        $(
            #[tokio::test(flavor = "multi_thread")]
            $(#[$attribute])*
            async fn $scene() {
                let ended = $module::$scene().await.map(|ended| ended.code());
                assert_eq!(ended, [$(ProblemCode::$code),+]);
            }
        )+
    };
}

table! {
    storage::a_damaged_database_is_repaired => DatabaseDamaged;
    storage::a_size_limit_is_raised => SizeLimitReached;
    storage::a_size_limit_is_accepted => SizeLimitReached;
    storage::a_tiny_size_limit_removes_nothing => SizeLimitTooSmall;
    storage::the_files_of_the_secrets_are_put_back => SecretsUnreadable, SecretsUnreadable;
    #[ignore = "needs root"]
    storage::a_filling_disk_is_freed => DiskLow, DiskFull;
    #[ignore = "needs strace"]
    storage::a_failing_disk_recovers => StoreFailing, AccessUnsaved;
    #[ignore = "needs root"]
    backups::a_daily_backup_waits_for_space => BackupFailed;
    backups::a_daily_backup_with_unreadable_secrets_displaces_none => BackupFailed;
    backups::an_incomplete_daily_backup_never_has_the_name_of_a_good_one => BackupFailed;

    #[ignore = "needs faketime"]
    machine::a_wrong_clock_is_set => ClockWrong;
    machine::certificates_are_renewed => TlsFailing, CertificateExpiring;
    machine::the_port_for_phones_is_freed => PhonePortClosed;
    machine::a_tunnel_gets_its_own_port => TunnelDetected;
    machine::friends_get_private_drafts => DraftsShared;
    machine::a_configuration_is_corrected_and_applied => ConfigInvalid, RestartNeeded;
    #[ignore = "needs root, ip and nft"]
    machine::a_missing_address_appears => AddressMissing;
    quiet::an_offline_machine_has_one_line => Offline;

    #[ignore = "needs faketime"]
    topics::a_second_gateway_gets_its_own_identity => DuplicateIdentity;
    topics::a_topic_without_its_secret_is_left => TopicFailed;
    #[ignore = "needs faketime"]
    topics::a_moved_topic_and_its_answers_are_confirmed => TopicPaused, AnswersWaiting;
    topics::a_guest_is_confirmed_on_a_new_machine => AccessUnconfirmed;
    topics::an_answer_gets_its_target_or_is_shared => TargetMissing, TargetMissing;
    topics::a_removed_gateway_leaves_the_topic => TopicNotAccepted;
    topics::the_relay_of_a_mailbox_returns => MailboxFailing;
    replicas::a_replica_is_made_equal_and_then_lost => ReplicasDiffer, ReplicaCatchingUp, ReplicaAlone;

    files::own_files_get_room_and_a_damaged_one_is_uploaded_again => FilesOverQuota, FilesMissing;
    #[ignore = "needs faketime"]
    files::the_files_of_a_removed_member_go_last => FilesOrphaned;

    owners::a_restored_outbox_gets_its_owner_back => OutboxWithoutOwner;
    owners::an_outbox_gets_a_list_and_a_usable_relay => OutboxWithoutRelay, OutboxWithoutRelay;
    owners::an_own_relay_returns => DeliveryWaiting;
    owners::a_refusing_relay_is_replaced => DeliveryWaiting;
    owners::failed_deliveries_are_retried_or_dismissed => DeliveryFailed, DeliveryFailed;
    owners::a_message_waits_for_a_day_and_fails_after_a_week => DeliveryWaiting, DeliveryFailed;
    owners::an_inbox_gets_a_card => InboxClosed;
    owners::shrunk_lists_are_restored_or_dismissed => ListShrunk, ListShrunk;

    streams::a_stream_gets_its_topic => StreamStopped;
    streams::the_relay_of_a_stream_returns => StreamAway;
    streams::a_membership_is_renewed => StreamRefused;
    streams::a_relay_stops_dropping_events => StreamRefused, StreamUnsent;
    streams::a_single_refused_event_is_a_warning => StreamRefused;
    streams::a_crowded_second_is_dismissed => StreamIncomplete;
    #[ignore = "needs faketime"]
    streams::a_rate_limit_ends => StreamLagging;
    streams::a_timeline_gets_its_follow_list => FollowListMissing;

    unsent::refused_events_are_retried_or_dismissed => StreamUnsent, StreamUnsent;
    unsent::lost_events_are_retried_or_dismissed => RelayLostEvents, RelayLostEvents;
    unsent::removed_events_are_dismissed => UnsentRemoved;

    plugins::a_plugin_is_mended => PluginDown, PluginUpdateRefused, PluginFailing;
    plugins::a_blocklist_gets_its_list => PluginIneffective, DownloadFailing;
    plugins::a_mute_list_is_fetched => PluginListMissing;
    plugins::a_list_is_corrected => PluginWarning;
    plugins::a_private_address_is_granted => PrivateAddress;
    plugins::a_timer_gets_its_counter_back => JobFailing;
    plugins::a_full_review_queue_is_worked_off => QueueFull;
    plugins::old_held_events_are_decided => ReviewWaiting, JobWaiting;
}

/// The endpoint closes only at shutdown, or when a task inside iroh ends. Nothing outside the process causes that.
const EXEMPT: ProblemCode = ProblemCode::EndpointClosed;

#[test]
fn every_code_has_a_scene() {
    let missing = ProblemCode::ALL.iter().filter(|code| !COVERED.contains(code));
    assert_eq!(Vec::from_iter(missing), [&EXEMPT]);
}
