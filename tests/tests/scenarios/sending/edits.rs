//! Changes of a stream's settings, of the outbox, and of topics.

use nostr_gateway_tests::events;
use nostr_sdk::{Event, Keys};

use super::{
    cell::{
        Cell,
        Fate::{Sent, Withheld},
        Way,
    },
    support::{
        DAY_S, arrives, assert_says, bridge, next_second, note, publish, relay, relay_list, run,
        wait_for_problem, wait_until_visible,
    },
};

#[derive(Clone, Copy)]
pub enum By {
    File,
    Command,
}

/// Changes the stream with these flags, or by replacing text of the file.
async fn edit(cell: &mut Cell, by: By, flags: &str, old: &str, new: &str) {
    match by {
        By::File => cell.edit_file(old, new).await,
        By::Command => drop(cell.command(&format!("upstream edit bridge {flags}")).await),
    }
    assert_says(&cell.config(), "# our relay");
}

async fn set_direction(cell: &mut Cell, by: By, old: &str, new: &str) {
    edit(cell, by, &format!("--direction {new}"), &format!("'{old}'"), &format!("'{new}'")).await;
}

fn of_kind(kind: u16, text: &str) -> Event {
    events::event(&Keys::generate(), kind, text, &[], events::now())
}

pub async fn replace_url(cell: &mut Cell, by: By) {
    let old = cell.relay.url();
    cell.move_to(relay().await);
    let new = cell.relay.url();
    edit(cell, by, &format!("--url {new}"), &old, &new).await;
    cell.check().await;
}

/// The new address has been a second relay of the stream, from a time when the event was already owed.
pub async fn replace_url_by_earlier(cell: &mut Cell) {
    let old = cell.relay.url();
    cell.move_to(relay().await);
    let new = cell.relay.url();
    for urls in [format!("{old} --url {new}"), old, new] {
        cell.command(&format!("upstream edit bridge --url {urls}")).await;
    }
    cell.check().await;
}

/// The first relay gets the new events of the second, but not its archive.
pub async fn add_url(cell: &mut Cell, by: By) {
    let (second, archived) = (relay().await, cell.sign("archived", cell.now() - 10 * DAY_S));
    second.store(&archived);
    cell.expect(&archived, Withheld);

    let (old, new) = (cell.relay.url(), second.url());
    edit(cell, by, &format!("--url {old} --url {new}"), &old, &format!("{old}', '{new}")).await;
    wait_until_visible(&cell.gateway.url(), &archived, true).await;
    let live = note("at the second relay");
    second.publish(&live);
    cell.expect(&live, Sent);

    let ours = cell.write("for both", Sent).await;
    cell.check().await;
    arrives(&second, &ours).await;
    assert!(!second.ids().contains(&cell.event("unselected").id.to_hex()), "leaked to the second");
}

pub async fn narrow_filter(cell: &mut Cell, by: By) {
    let excluded = of_kind(1_111, "excluded while owed");
    cell.publish(&excluded, Withheld).await;
    edit(cell, by, "--kinds 1", "[1, 1111]", "[1]").await;
    cell.publish(&of_kind(1_111, "never selected"), Withheld).await;
    cell.check().await;

    wait_for_problem(&cell.gateway, "stream_unsent").await;
    run(&cell.gateway, "problem retry stream_unsent bridge").await;
    cell.expect(&excluded, Sent);
    cell.check().await;
}

pub async fn widen_filter(cell: &mut Cell, by: By) {
    cell.publish(&of_kind(7, "before the edit"), Withheld).await;
    edit(cell, by, r#"--filter {"kinds":[1,7,1111]}"#, "[1, 1111]", "[1, 7, 1111]").await;
    cell.publish(&of_kind(7, "after the edit"), Sent).await;
    cell.check().await;
}

pub async fn lengthen_history(cell: &mut Cell, by: By) {
    edit(cell, by, "--history all", "'both'", "'both'\nhistory = 'all'").await;
    cell.check().await;
}

pub async fn receive_only(cell: &mut Cell, by: By) {
    set_direction(cell, by, "both", "down").await;
    let withheld = cell.write("while only receiving", Withheld).await;
    let waiting = run(&cell.gateway, "waiting").await;
    cell.resume_relay().await;
    set_direction(cell, by, "down", "both").await;
    cell.check().await;

    assert_says(&waiting, &cell.event("owed").id.to_hex());
    assert!(!waiting.contains(&withheld.id.to_hex()), "an unselected event waits: {waiting:?}");
}

pub async fn pause(cell: &mut Cell) {
    run(&cell.gateway, "upstream pause bridge").await;
    cell.resume_relay().await;
    cell.write("while paused", Sent).await;
    cell.restart_in_stopped_mode().await;
    let waiting = run(&cell.gateway, "waiting").await;
    assert_eq!(cell.received().await, [cell.event("delivered").id.to_hex()]);

    run(&cell.gateway, "upstream resume bridge").await;
    cell.check().await;
    assert_says(&waiting, &cell.event("while paused").id.to_hex());
}

pub async fn remove_and_add(cell: &mut Cell, by: By) {
    let url = cell.relay.url();
    match by {
        By::File => {
            cell.edit_file(&bridge(&url), "# removed").await;
            cell.write("while removed", Sent).await;
            cell.resume_relay().await;
            cell.edit_file("# removed", &bridge(&url)).await;
            cell.check().await;
        }
        By::Command => {
            let output = cell.command("upstream remove bridge").await;
            cell.write("while removed", Sent).await;
            cell.resume_relay().await;
            let flags = "--name bridge --topic town --direction both --kinds 1,1111";
            cell.command(&format!("upstream add {url} {flags}")).await;
            cell.check().await;
            assert_says(&output, "not sent yet");
        }
    }
}

pub async fn replace_relay_list(cell: &mut Cell) {
    cell.restart_in_stopped_mode().await;
    cell.move_to(relay().await);
    cell.expect(&cell.event("relay list"), Withheld);
    cell.publish(&relay_list(&cell.user, &cell.relay, 0), Sent).await;
    cell.check().await;
}

pub async fn switch_outbox_off(cell: &mut Cell) {
    cell.command("config set outbox.enabled false").await;
    cell.write("while off", Withheld).await;
    cell.command("config set outbox.enabled true").await;
    cell.check().await;
}

/// A member brings a note from before the stream, and one from a pause.
pub async fn member_returns(cell: &mut Cell) {
    run(&cell.gateway, "upstream pause bridge").await;
    cell.stop_in_stopped_mode().await;
    next_second().await;
    let late = note("late");
    next_second().await;
    cell.gateway.resume().await;
    cell.resume_relay().await;
    run(&cell.gateway, "upstream resume bridge").await;

    let past = cell.sign("before the stream", cell.now() - 10 * DAY_S);
    let member = cell.member_with(&past, Withheld).await;
    publish(&member.topic_url("town"), &late).await;
    cell.expect(&late, Sent);
    wait_until_visible(&cell.gateway.url(), &past, true).await;
    cell.check().await;
}

pub async fn member_returns_after_receive_only(cell: &mut Cell) {
    set_direction(cell, By::File, "both", "down").await;
    next_second().await;
    let late = note("written while only receiving");
    next_second().await;
    cell.resume_relay().await;
    set_direction(cell, By::File, "down", "both").await;

    let _member = cell.member_with(&late, Withheld).await;
    wait_until_visible(&cell.gateway.url(), &late, true).await;
    cell.check().await;
}

pub async fn leave_and_join(cell: &mut Cell) {
    let preview = run(&cell.gateway, "topic leave town --dry-run").await;
    let output = run(&cell.gateway, "topic leave town").await;
    cell.restart_in_stopped_mode().await;
    run(&cell.gateway, "topic join town").await;
    cell.check().await;

    // The outbox does not depend on the topic.
    if cell.way != Way::Outbox {
        assert_says(&preview, "not sent yet");
        assert_says(&output, "not sent yet");
    }
}

pub async fn leave_for_good(cell: &mut Cell) {
    let output = cell.command("topic leave den --forget-admin-key").await;
    cell.expect(&cell.event("owed"), Withheld);
    cell.resume_relay().await;
    cell.check_mail().await;
    assert_says(&output, "not sent yet");
}
