//! Runs the scenarios that need the whole machine, because they measure times or depend on speed. Each is
//! implemented in the module of its subject, and listed here.
//!
//! The test harness runs tests in the order of their names, and this module is the first. So these scenarios
//! run one after the other before all others. If they were among the others, each would have to wait for the
//! longest running one, while no new one could start.

macro_rules! alone {
    ($($subject:ident: $($scenario:ident),+;)+) => { $(
        mod $subject { $(
            #[tokio::test(flavor = "multi_thread")]
            async fn $scenario() {
                let _alone = crate::MACHINE.write().await;
                crate::$subject::$scenario().await;
            }
        )+ }
    )+ };
}

alone! {
    inbox: messages_arrive_during_a_flood;
    plugin_authoring: plugin_test_provides_kv_and_lookup;
    bench: a_late_joiner_transfers_little_more_than_its_events;
    bridge_misbehaving_relays:
        a_flooding_relay_is_throttled,
        misbehaving_relays_are_shown_and_do_not_delay_others;
    discovery:
        mdns_neighbors_connect_within_a_second,
        neighbors_connect_in_1s_directly_and_5s_over_dht,
        partition_heals_within_seconds;
    fair_queries: a_web_page_with_long_queries_does_not_delay_other_clients;
    internet: a_neighbor_that_reads_nothing_is_disconnected;
    plugin_host:
        endless_lookups_do_not_delay_others,
        misbehaving_plugins_are_stopped_and_do_not_delay_others;
    plugins: each_event_is_checked_once_while_plugins_change;
    plugin_programs:
        a_changed_program_is_reloaded,
        a_program_checks_a_whole_burst,
        a_slow_program_delays_only_its_own_events,
        an_import_through_a_program_does_not_delay_others;
    load_and_faults:
        a_frozen_neighbor_is_dropped_and_catches_up_later,
        a_gossip_only_node_receives_all_fitting_events_under_load,
        a_hostile_neighbor_does_not_disrupt_others,
        five_gateways_converge_within_seconds_after_a_steady_load;
    search:
        a_burst_is_searchable_within_seconds,
        the_index_lags_at_most_a_second;
    plugin_web_of_trust: a_large_web_of_trust_loads_incrementally;
    sync: partitioned_gateways_converge;
    tools_export: a_large_export_does_not_delay_clients;
}
