//! Tests each way out against each change, in a running and in a stopped gateway.
//!
//! A cell delivers one event, cuts its destination off, and publishes an event that is then owed. It applies the
//! change, and lets the destination return. What was meant must arrive or be reported, and nothing else may arrive.

mod cell;
mod data;
mod destination;
mod edits;
mod moderation;
mod relays;
mod support;
mod tools;

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream};

use cell::{
    Cell,
    Fate::{Sent, Withheld},
    Mode::{self, Running, Stopped},
    Way::{self, Inbox, Mail, Outbox, Stream, Topic},
};
use edits::By::{Command, File};
use moderation::{
    Action::{Ban, Delete, Hide},
    Original, Source,
};

/// Cells mostly wait for retries, but each has up to two gateways.
const MAX_CELLS_IN_FLIGHT: usize = 5;

struct Row {
    way: Way,
    mode: Mode,
    name: &'static str,
    change: fn(&mut Cell) -> LocalBoxFuture<'_, ()>,
}

/// Declares a test for each group of rows. A row has one cell for each of its modes.
macro_rules! table {
    ($($(#[$attribute:meta])* $test:ident {
        $($way:ident, $($mode:ident)|+, $module:ident::$change:ident($($argument:expr)?);)+
    })+) => {$(
        #[tokio::test(flavor = "multi_thread")]
        $(#[$attribute])*
        async fn $test() {
            let mut rows = Vec::new();
            $(rows.extend([$($mode),+].map(|mode| Row {
                way: $way,
                mode,
                name: concat!(stringify!($change) $(, "/", stringify!($argument))?),
                change: |cell| $module::$change(cell $(, $argument)?).boxed_local(),
            }));)+
            check(rows).await;
        }
    )+};
}

table! {
    owed_events_are_listed_and_arrive {
        Inbox,  Running | Stopped, data::nothing();
        Mail,   Running | Stopped, data::nothing();
        Outbox, Running | Stopped, data::nothing();
        Stream, Running | Stopped, data::nothing();
        Topic,  Running | Stopped, data::nothing();
    }
    an_edit_of_the_file_keeps_what_is_owed {
        Stream, Running | Stopped, edits::replace_url(File);
        Stream, Running | Stopped, edits::add_url(File);
        Stream, Running | Stopped, edits::narrow_filter(File);
        Stream, Running | Stopped, edits::widen_filter(File);
        Stream, Running | Stopped, edits::lengthen_history(File);
        Stream, Running | Stopped, edits::receive_only(File);
    }
    upstream_edit_keeps_what_is_owed {
        Stream, Running | Stopped, edits::replace_url(Command);
        Stream, Running | Stopped, edits::replace_url_by_earlier();
        Stream, Running | Stopped, edits::add_url(Command);
        Stream, Running | Stopped, edits::narrow_filter(Command);
        Stream, Running | Stopped, edits::widen_filter(Command);
        Stream, Running | Stopped, edits::lengthen_history(Command);
        Stream, Running | Stopped, edits::receive_only(Command);
    }
    an_interruption_keeps_what_is_owed {
        Stream, Running | Stopped, edits::pause();
        Stream, Running | Stopped, edits::remove_and_add(File);
        Stream, Running | Stopped, edits::remove_and_add(Command);
        Outbox, Running | Stopped, edits::replace_relay_list();
        Outbox,           Stopped, edits::switch_outbox_off();
    }
    fetched_events_are_selected_by_their_date {
        Stream, Running | Stopped, edits::member_returns();
        Stream, Running | Stopped, edits::member_returns_after_receive_only();
    }
    leaving_a_topic_names_what_is_owed {
        Mail,   Running,           edits::leave_for_good();
        Outbox, Running | Stopped, edits::leave_and_join();
        Stream, Running | Stopped, edits::leave_and_join();
        Topic,  Running | Stopped, edits::leave_and_join();
    }
    a_restore_keeps_what_is_owed {
        Inbox,  Running | Stopped, data::restore();
        Mail,   Running | Stopped, data::restore();
        Outbox, Running | Stopped, data::restore();
        Stream, Running | Stopped, data::restore();
        Topic,  Running | Stopped, data::restore();
        Stream, Running | Stopped, data::restore_without_fetched();
        Outbox, Running | Stopped, data::restore_after_new_relay_list();
        Topic,  Running | Stopped, data::restore_after_joining();
    }
    a_restore_sends_nothing_that_was_kept_back {
        Stream, Running | Stopped, moderation::restore_after(Ban);
        Stream, Running | Stopped, moderation::restore_after(Delete);
        Stream, Running | Stopped, moderation::restore_after(Hide);
        Stream,           Stopped, data::restore_into_empty_directory();
        Outbox,           Stopped, data::restore_outbox_into_empty_directory();
    }
    what_follows_a_restore_sends_nothing_that_was_kept_back {
        Stream,           Stopped, data::import_previous_data(1);
        Stream,           Stopped, data::import_previous_data(2);
        Stream,           Stopped, data::import_what_another_stream_owes();
        Stream,           Stopped, data::dismiss_doubt();
        Stream,           Stopped, data::write_after_profile_in_doubt();
    }
    a_repair_changes_nothing_about_sending {
        Inbox,            Stopped, data::repair();
        Mail,             Stopped, data::repair();
        Outbox,           Stopped, data::repair();
        Stream,           Stopped, data::repair();
        Topic,            Stopped, data::repair();
        Stream,           Stopped, moderation::repair_after_hiding();
    }
    a_limit_takes_owed_events_last_and_says_so {
        Inbox,  Running | Stopped, data::limit_below_owed();
        Mail,   Running | Stopped, data::limit_below_owed();
        Outbox, Running | Stopped, data::limit_below_owed();
        Stream, Running | Stopped, data::limit_below_owed();
        Topic,  Running | Stopped, data::limit_below_owed();
        Mail,             Stopped, data::limit_above_owed();
        Stream,           Stopped, data::limit_above_owed();
        Topic,            Stopped, data::limit_above_owed();
    }
    a_member_gets_what_a_limit_has_passed_over {
        Mail,             Stopped, data::limit_passes_owed("den");
        Topic,            Stopped, data::limit_passes_owed("town");
    }
    a_ban_cancels_sending_and_says_so {
        Inbox,  Running | Stopped, moderation::destroy(Ban);
        Mail,   Running | Stopped, moderation::destroy(Ban);
        Outbox, Running | Stopped, moderation::destroy(Ban);
        Stream, Running | Stopped, moderation::destroy(Ban);
        Topic,  Running | Stopped, moderation::destroy(Ban);
    }
    delete_cancels_sending_and_says_so {
        Inbox,  Running | Stopped, moderation::destroy(Delete);
        Mail,   Running | Stopped, moderation::destroy(Delete);
        Outbox, Running | Stopped, moderation::destroy(Delete);
        Stream, Running | Stopped, moderation::destroy(Delete);
        Topic,  Running | Stopped, moderation::destroy(Delete);
    }
    a_decision_sends_what_was_kept_back {
        Stream, Running | Stopped, moderation::hide_and_unhide();
        Stream, Running | Stopped, moderation::ban_and_unban();
        Stream, Running | Stopped, moderation::withdraw_report();
        Stream, Running,           moderation::withdraw_report_of_owners_note();
    }
    peers_get_hidden_events {
        Mail,   Running | Stopped, moderation::hide_from_clients();
        Topic,  Running | Stopped, moderation::hide_from_clients();
    }
    switching_a_plugin_off_sends_nothing {
        Stream, Running | Stopped, moderation::hiding_plugin("disable");
        Stream, Running | Stopped, moderation::hiding_plugin("remove");
        Stream, Running | Stopped, moderation::rejecting_plugin("disable");
        Stream, Running | Stopped, moderation::rejecting_plugin("remove");
        Stream, Running | Stopped, moderation::reinstall_plugin(Source::Peer);
        Stream, Running | Stopped, moderation::reinstall_plugin(Source::Relay);
    }
    narrowing_a_plugin_sends_nothing {
        Stream, Running | Stopped, moderation::narrow_hiding_plugin("topics=garden");
        Stream, Running,           moderation::narrow_hiding_plugin("origins=upstream");
        Stream, Running | Stopped, moderation::narrow_rejecting_plugin();
        Stream, Running,           moderation::take_plugin_from_stream();
        Stream, Running | Stopped, moderation::move_router_behind_plugin();
    }
    a_way_around_a_plugin_sends_nothing {
        Stream, Running,           moderation::import_past_plugin();
        Stream, Running | Stopped, moderation::add_stream_without_plugin(Source::Peer);
        Stream, Running,           moderation::add_stream_without_plugin(Source::Relay);
        Stream, Running,           moderation::fetch_for_other_topic(Sent);
        Stream, Running,           moderation::fetch_for_other_topic(Withheld);
        Stream, Running,           moderation::disable_for_note_of_two_topics();
        Stream, Running,           moderation::take_word_off_blocklist();
    }
    what_a_plugin_has_held_or_withheld_waits_for_a_decision {
        Stream, Running | Stopped, moderation::holding_plugin(Source::Peer);
        Stream, Running,           moderation::holding_plugin(Source::Import);
        Stream, Running | Stopped, moderation::outgoing_plugin();
    }
    losing_a_moderator_or_a_report_sends_nothing {
        Stream, Running | Stopped, moderation::remove_report(Delete);
        Stream, Running | Stopped, moderation::remove_report_of_dropped_note();
        Stream, Running,           moderation::drop_moderator_of_dropped_note();
        Stream, Running,           moderation::drop_moderator();
        Stream, Running | Stopped, moderation::ban_moderator();
        Stream, Running | Stopped, moderation::remove_used_list(Ban);
        Stream, Running | Stopped, moderation::remove_used_list(Delete);
    }
    a_new_owners_hidden_events_wait_for_a_decision {
        Stream, Running | Stopped, moderation::add_owner_of_hidden_note();
        Stream, Running | Stopped, moderation::add_owner_of_reported_note();
        Stream, Running | Stopped, moderation::add_owner_of_reposted_note(Original::Inside);
        Stream, Running,           moderation::add_owner_of_reposted_note(Original::InsideUnsigned);
        Stream, Running,           moderation::add_owner_of_reposted_note(Original::Stored);
    }
    #[ignore = "needs faketime"]
    a_month_off_keeps_what_is_owed {
        Inbox,            Stopped, data::month_off();
        Mail,             Stopped, data::month_off();
        Outbox, Running | Stopped, data::month_off();
        Stream, Running | Stopped, data::month_off();
        Topic,  Running | Stopped, data::month_off();
    }
}

/// Runs all cells, and lists those that fail.
async fn check(rows: Vec<Row>) {
    let results = stream::iter(&rows).map(failure).buffer_unordered(MAX_CELLS_IN_FLIGHT);
    let mut failures = Vec::from_iter(results.collect::<Vec<_>>().await.into_iter().flatten());
    failures.sort();

    let list = failures.join("\n");
    assert!(failures.is_empty(), "{} of {} cells fail:\n{list}", failures.len(), rows.len());
}

/// Runs one cell, unless its name lacks the text in `SENDING_CELL`.
async fn failure(row: &Row) -> Option<String> {
    let name = format!("{:?}/{}/{:?}", row.way, row.name, row.mode);
    if std::env::var("SENDING_CELL").is_ok_and(|text| !name.contains(&text)) {
        return None;
    }

    let cell = async {
        let mut cell = Cell::start(&name, row.way, row.mode).await;
        (row.change)(&mut cell).await;
        assert!(cell.is_checked, "the change must end with a check of the destination");
    };
    let panic = AssertUnwindSafe(cell).catch_unwind().await.err()?;

    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    Some(format!("cell {name}: {}", text.unwrap_or_default()))
}
