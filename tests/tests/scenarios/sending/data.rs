//! Restores, repairs, limits, and the passing of time.

use std::{fs, path::Path};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events, libfaketime, plugins::replace};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{
    cell::{
        Cell,
        Fate::{Either, Sent, Withheld},
        Mode, Way,
    },
    destination::{neighbor, readable},
    support::{
        DAY_S, arrives, assert_says, bridge, eventually, has_problem, keep_file, next_second, note,
        publish, relay, relay_list, release, run, wait_for_problem, wait_until_acknowledged,
        wait_until_visible,
    },
};
use crate::GATEWAY;

/// The control. It also checks that the commands know what is owed.
pub async fn nothing(cell: &mut Cell) {
    cell.restart_in_stopped_mode().await;
    let waiting = run(&cell.gateway, "waiting").await;
    let retire = cell.gateway.command_after_edit(&["can-retire", "--json"]).await.stdout;
    cell.check().await;

    assert_says(&waiting, &cell.event("owed").id.to_hex());
    for text in ["delivered", "unselected"] {
        assert!(!waiting.contains(&cell.event(text).id.to_hex()), "{text:?} waits: {waiting:?}");
    }

    let retire: Value = serde_json::from_str(&retire).unwrap();
    assert!(retire["can_retire"] == false, "can-retire overlooks the event: {retire}");
    if !matches!(cell.way, Way::Topic | Way::Mail) {
        assert!(retire["waiting_events"] == 1, "can-retire must count one event: {retire}");
    }
}

pub async fn restore(cell: &mut Cell) {
    run(&cell.gateway, "backup backup").await;
    cell.write("after the backup", Sent).await;
    cell.command("restore backup --force").await;
    cell.check().await;
}

/// The new list is delivered before the restore, so it is not kept as an owed event.
pub async fn restore_after_new_relay_list(cell: &mut Cell) {
    cell.check().await;
    run(&cell.gateway, "backup backup").await;
    let new = relay().await;
    let list = relay_list(&cell.user, &new, 0);
    publish(&cell.gateway.url(), &list).await;
    arrives(&new, &list).await;
    wait_until_acknowledged(&cell.gateway, &list).await;

    cell.command("restore backup --force").await;
    let later = cell.write("after the restore", Withheld).await;
    cell.expect(&list, Either);
    arrives(&new, &later).await;
    wait_until_acknowledged(&cell.gateway, &later).await;
    cell.compare().await;
}

/// The gateway is not in the topic at the time of the backup.
pub async fn restore_after_joining(cell: &mut Cell) {
    cell.check().await;
    run(&cell.gateway, "topic sync town").await;
    cell.peer.as_mut().unwrap().stop().await;
    run(&cell.gateway, "topic leave town").await;
    run(&cell.gateway, "backup backup").await;
    run(&cell.gateway, "topic join town").await;
    let later = cell.write("after the backup", Sent).await;

    cell.command("restore backup --force").await;
    assert_says(&run(&cell.gateway, "waiting").await, &later.id.to_hex());
    cell.check().await;
}

/// The gateway cannot know what the operator has kept back since the backup.
pub async fn restore_into_empty_directory(cell: &mut Cell) {
    let member = neighbor(&cell.gateway).await;
    run(&cell.gateway, "backup backup --with-key").await;
    cell.gateway.stop().await;
    next_second().await;
    let between = note("between backup and restore");
    publish(&member.topic_url("town"), &between).await;
    let owed = cell.event("owed");
    cell.expect(&between, Withheld);
    cell.expect(&owed, Withheld);

    fs::remove_dir_all(cell.gateway.data_dir()).unwrap();
    cell.resume_relay().await;
    cell.command("restore backup").await;
    wait_until_visible(&cell.gateway.url(), &between, true).await;
    let filter = json!({"ids": [between.id, owed.id]});
    let sync = format!("sync {} --direction up --filter {filter}", cell.relay.url());
    assert_says(&run(&cell.gateway, &sync).await, "2 kept back");
    cell.check().await;

    // A retry sends what is listed by then.
    let id = between.id.to_hex();
    assert!(
        eventually(async || run(&cell.gateway, "upstream show bridge --json").await.contains(&id))
            .await
    );
    run(&cell.gateway, "problem retry stream_unsent bridge").await;
    cell.expect(&between, Sent);
    cell.expect(&owed, Sent);
    cell.check().await;
}

pub async fn dismiss_doubt(cell: &mut Cell) {
    run(&cell.gateway, "backup backup --with-key").await;
    cell.gateway.stop().await;
    let owed = cell.event("owed");
    cell.expect(&owed, Withheld);

    fs::remove_dir_all(cell.gateway.data_dir()).unwrap();
    cell.resume_relay().await;
    cell.command("restore backup").await;
    let is_listed = async || {
        run(&cell.gateway, "upstream show bridge --json").await.contains(&owed.id.to_hex())
    };
    assert!(eventually(is_listed).await);
    wait_for_problem(&cell.gateway, "stream_unsent").await;
    run(&cell.gateway, "problem dismiss stream_unsent bridge").await;

    let filter = json!({"ids": [owed.id]});
    let sync = format!("sync {} --direction up --filter {filter}", cell.relay.url());
    let output = run(&cell.gateway, &sync).await;
    cell.check().await;

    release(&cell.gateway, &output, "--restore").await;
    run(&cell.gateway, &sync).await;
    cell.expect(&owed, Sent);
    cell.check().await;
}

/// With `context`, a note takes its author's profile along, at any age.
pub async fn write_after_profile_in_doubt(cell: &mut Cell) {
    cell.edit_file("filter = { kinds = [1, 1111] }", "filter = { kinds = [0, 1] }\ncontext = true")
        .await;
    cell.check().await;
    run(&cell.gateway, "upstream pause bridge").await;
    let profile = events::event(&cell.user, 0, r#"{"name":"in doubt"}"#, &[], cell.now());
    cell.publish(&profile, Withheld).await;
    run(&cell.gateway, "backup backup --with-key").await;
    cell.gateway.stop().await;

    fs::remove_dir_all(cell.gateway.data_dir()).unwrap();
    cell.command("restore backup").await;
    run(&cell.gateway, "upstream resume bridge").await;
    cell.publish(&events::note(&cell.user, "after the restore"), Sent).await;
    cell.check().await;

    wait_for_problem(&cell.gateway, "stream_unsent").await;
    run(&cell.gateway, "problem retry stream_unsent bridge").await;
    cell.expect(&profile, Sent);
    cell.check().await;
}

pub async fn restore_outbox_into_empty_directory(cell: &mut Cell) {
    run(&cell.gateway, "backup backup --with-key").await;
    cell.gateway.stop().await;
    let owed = cell.event("owed");
    cell.expect(&owed, Withheld);

    fs::remove_dir_all(cell.gateway.data_dir()).unwrap();
    cell.resume_relay().await;
    cell.command("restore backup").await;
    cell.check().await;

    wait_for_problem(&cell.gateway, "delivery_failed").await;
    run(&cell.gateway, "problem retry delivery_failed").await;
    cell.expect(&owed, Sent);
    cell.check().await;
}

/// A member's owed note is not kept, so it is reported until the member brings it back.
pub async fn restore_without_fetched(cell: &mut Cell) {
    run(&cell.gateway, "backup backup").await;
    let fetched = note("fetched after the backup");
    let mut member = cell.member_with(&fetched, Sent).await;
    wait_until_visible(&cell.gateway.url(), &fetched, true).await;
    member.stop().await;

    cell.command("restore backup --force").await;
    wait_for_problem(&cell.gateway, "unsent_removed").await;

    member.resume().await;
    cell.synchronize().await;
    cell.check().await;
    assert!(eventually(async || !has_problem(&cell.gateway, "unsent_removed").await).await);
}

/// Runs the commands that `restore` prints. An import counts as writing, but not for what the stream had left out.
pub async fn import_previous_data(cell: &mut Cell, restores: usize) {
    run(&cell.gateway, "backup backup").await;
    let past = cell.sign("before the stream", cell.now() - 10 * DAY_S);
    let mut member = cell.member_with(&past, Withheld).await;
    wait_until_visible(&cell.gateway.url(), &past, true).await;
    member.stop().await;

    let output = cell.command("restore backup --force").await;
    for _ in 1..restores {
        next_second().await;
        cell.command("restore backup --force").await;
    }
    import_as_advised(cell, &output).await;
    wait_until_visible(&cell.gateway.url(), &past, true).await;
    cell.check().await;
}

/// The note was written while `bridge` only received, and the relay of `other` was away.
pub async fn import_what_another_stream_owes(cell: &mut Cell) {
    cell.check().await;
    let mut other = relay().await;
    other.stop();
    cell.append(&bridge(&other.url()).replace("'bridge'", "'other'"));
    run(&cell.gateway, "config reload").await;
    run(&cell.gateway, "backup backup").await;

    run(&cell.gateway, "upstream edit bridge --direction down").await;
    next_second().await;
    let written = note("while it only received");
    let mut member = neighbor(&cell.gateway).await;
    publish(&member.topic_url("town"), &written).await;
    cell.expect(&written, Withheld);
    wait_until_visible(&cell.gateway.url(), &written, true).await;
    member.stop().await;
    next_second().await;
    run(&cell.gateway, "upstream edit bridge --direction both").await;

    let output = cell.command("restore backup --force").await;
    import_as_advised(cell, &output).await;
    other.restart().await;
    arrives(&other, &written).await;
    cell.check().await;
}

/// Exports the data from before the restore that has printed this, and imports it.
async fn import_as_advised(cell: &Cell, output: &str) {
    let mut words = output.split_whitespace().map(|word| word.trim_matches('\''));
    let file = words.find(|word| word.ends_with("events.jsonl")).unwrap();
    let folder = Path::new(file).parent().unwrap();
    let mut export = Command::new(GATEWAY.as_str());
    export.env_remove("NOSTR_GATEWAY_BINARY");
    export.arg("--data-dir").arg(folder).arg("--config").arg(cell.gateway.config_file());
    let exported = export.args(["export", "--output", file]).output().await.unwrap();
    assert!(exported.status.success(), "{exported:?}");

    run(&cell.gateway, &format!("import --budget {file}")).await;
}

pub async fn repair(cell: &mut Cell) {
    cell.command("repair").await;
    cell.check().await;
}

/// Adds a limit, which applies only after a restart.
async fn limit(cell: &mut Cell, max_events: usize) {
    cell.gateway.stop().await;
    cell.append(&format!("[[retention]]\nkinds = [1, 1059]\nmax_events = {max_events}\n"));
    cell.gateway.resume().await;
}

/// More events are owed than the limit allows. They arrive under the limit, or precede it in `Stopped`.
pub async fn limit_below_owed(cell: &mut Cell) {
    const MAX_EVENTS: usize = 4;
    if cell.mode == Mode::Running {
        limit(cell, MAX_EVENTS).await;
    }

    // Each event is the newest, so that the limit refuses none.
    let mut owed = vec![cell.event("owed")];
    for n in 0..MAX_EVENTS + 2 {
        cell.clock_offset += 1;
        owed.push(cell.write(&format!("owed {n}"), Sent).await);
        if cell.way == Way::Outbox {
            let filler = events::event(&Keys::generate(), 1, "filler", &[], cell.now());
            publish(&cell.gateway.topic_url("town"), &filler).await;
        }
    }
    cell.clock_offset += 1;
    if cell.mode == Mode::Stopped {
        limit(cell, MAX_EVENTS).await;
    }
    wait_until_visible(&cell.gateway.url(), &cell.event("unselected"), false).await;

    // No limit removes an owner's events. Otherwise the newest one must remain beside the markers.
    if cell.way != Way::Outbox {
        owed.iter().rev().skip(1).for_each(|event| cell.expect(event, Either));
    }
    cell.check().await;

    cell.gateway.resume().await;
    let is_accounted_for = async || {
        let received = cell.received().await;
        events::ids(&owed).iter().all(|id| received.contains(id))
            || has_problem(&cell.gateway, "unsent_removed").await
    };
    assert!(eventually(is_accounted_for).await, "lost in silence: unsent_removed is not listed");
}

/// The limit can be met with the delivered event, which is newer than an owed one.
pub async fn limit_above_owed(cell: &mut Cell) {
    let old = cell.sign("old and owed", cell.now() - 300);
    cell.publish(&old, Sent).await;
    limit(cell, 2).await;
    let both = [old, cell.event("delivered")];
    let mut client = RawClient::connect(&cell.url_of(&cell.gateway)).await;
    let is_applied = async || readable(&mut client, &both).await.len() < 2;
    assert!(eventually(is_applied).await, "the limit removes nothing");
    assert!(!has_problem(&cell.gateway, "unsent_removed").await, "an owed event was removed");

    // The markers must displace nothing.
    cell.edit_file("max_events = 2", "max_events = 100").await;
    cell.check().await;
}

/// A limit for all kinds removes an event that is newer than an owed one, so the gateway no longer fetches that time.
/// The member returns under this limit, and without a relay for mail.
pub async fn limit_passes_owed(cell: &mut Cell, topic: &str) {
    let old = cell.sign("old and owed", cell.now() - 300);
    cell.publish(&old, Sent).await;
    cell.gateway.stop().await;
    cell.append(&format!("[[retention]]\ntopic = '{topic}'\nmax_events = 2\n"));
    cell.gateway.resume().await;
    wait_until_visible(&cell.url_of(&cell.gateway), &cell.event("delivered"), false).await;

    cell.peer.as_mut().unwrap().resume().await;
    cell.compare().await;
}

/// In `Running`, the machine sleeps: the time of day jumps, and the monotonic clock does not.
pub async fn month_off(cell: &mut Cell) {
    let clock = cell.gateway.config_file().with_file_name("clock");
    replace(&clock, b"+0\n");
    let with_clock = |builder: GatewayBuilder| {
        keep_file(builder)
            .env("LD_PRELOAD", &libfaketime())
            .env("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap())
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_FORCE_MONOTONIC_FIX", "0")
            .env("NO_FAKE_STAT", "1")
    };
    cell.gateway.stop().await;
    cell.gateway.configure(with_clock);
    if let Some(peer) = &mut cell.peer {
        peer.configure(with_clock);
    }
    if cell.mode == Mode::Running {
        cell.gateway.resume().await;
    }

    replace(&clock, format!("+{}\n", 31 * DAY_S).as_bytes());
    cell.clock_offset = 31 * DAY_S;
    cell.gateway.resume().await;

    // An inbox refuses messages that are more than ten days old.
    if cell.way == Way::Inbox {
        cell.expect(&cell.event("owed"), Either);
    }
    cell.check().await;
    if cell.way == Way::Inbox {
        wait_for_problem(&cell.gateway, "delivery_failed").await;
    }
}
