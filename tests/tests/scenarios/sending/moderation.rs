//! Changes that keep events back, and those that must or must not send them later.

use nostr_gateway_tests::events;
use nostr_sdk::{Event, Keys};

use super::{
    cell::{
        Cell,
        Fate::{Sent, Withheld},
        Way,
    },
    support::{assert_says, keep_file, note, release, run, wait_until_visible},
};

#[derive(Clone, Copy)]
pub enum Action {
    Ban,
    Delete,
    Hide,
}

impl Action {
    fn command(self, way: Way, event: &Event) -> String {
        match self {
            // An owner's key cannot be banned.
            Self::Ban if way == Way::Outbox => format!("ban {} --event", event.id),
            Self::Ban => format!("ban {}", event.pubkey),
            Self::Delete => format!(r#"delete {{"ids":["{}"]}} --yes"#, event.id),
            Self::Hide => format!("hide {}", event.id),
        }
    }
}

pub async fn destroy(cell: &mut Cell, action: Action) {
    let event = cell.write("destroyed", Withheld).await;
    let line = action.command(cell.way, &event);
    cell.stop_in_stopped_mode().await;
    let control = run(&cell.gateway, &action.command(cell.way, &cell.event("unselected"))).await;
    let preview = run(&cell.gateway, &(line.replace(" --yes", "") + " --dry-run")).await;
    let output = cell.command(&line).await;
    cell.check().await;

    assert_says(&preview, "not sent yet");
    assert_says(&output, "not sent yet");
    assert!(!control.contains("not sent yet"), "an unselected event is owed: {control:?}");
}

pub async fn hide_and_unhide(cell: &mut Cell) {
    let hidden = cell.write("hidden", Withheld).await;
    cell.command(&format!("hide {}", hidden.id)).await;
    cell.check().await;

    cell.command(&format!("unhide {}", hidden.id)).await;
    cell.expect(&hidden, Sent);
    cell.check().await;
}

pub async fn hide_from_clients(cell: &mut Cell) {
    cell.command(&format!("hide {}", cell.event("owed").id)).await;
    cell.check().await;
}

pub async fn ban_and_unban(cell: &mut Cell) {
    let banned = note("banned");
    cell.resume_relay().await;
    cell.command(&format!("ban {}", banned.pubkey)).await;
    let _member = cell.member_with(&banned, Withheld).await;
    cell.check().await;

    cell.command(&format!("unban {}", banned.pubkey)).await;
    cell.synchronize().await;
    cell.expect(&banned, Sent);
    cell.check().await;
}

/// One note is in the backup, and a member brings a later one back.
pub async fn restore_after(cell: &mut Cell, action: Action) {
    let earlier = cell.write("in the backup", Withheld).await;
    run(&cell.gateway, "backup backup").await;
    let later = note("after the backup");
    let _member = cell.member_with(&later, Withheld).await;
    wait_until_visible(&cell.gateway.url(), &later, true).await;
    for event in [&earlier, &later] {
        run(&cell.gateway, &action.command(cell.way, event)).await;
    }

    cell.resume_relay().await;
    let output = cell.command("restore backup --force").await;
    cell.synchronize().await;
    cell.check().await;

    release(&cell.gateway, &output, "--restore").await;
    cell.expect(&earlier, Sent);
    cell.expect(&later, Sent);
    cell.check().await;
}

async fn report(cell: &mut Cell) -> (Event, Event) {
    report_by(cell, &cell.user.clone()).await
}

/// Lets a key moderate the topic, and report an owed note. Returns the note and the report.
async fn report_by(cell: &mut Cell, moderator: &Keys) -> (Event, Event) {
    run(&cell.gateway, "plugin add moderators --grant kv,lookup,hiding,known-authors").await;
    run(&cell.gateway, &format!("topic moderators town --add {}", moderator.public_key())).await;
    let reported = cell.write("reported", Withheld).await;
    let tags: &[&[&str]] =
        &[&["e", &reported.id.to_hex(), "spam"], &["p", &reported.pubkey.to_hex()]];
    let report = events::event(moderator, 1_984, "report", tags, cell.now());

    cell.publish(&report, Withheld).await;
    wait_until_visible(&cell.gateway.topic_url("town"), &reported, false).await;
    (reported, report)
}

pub async fn withdraw_report(cell: &mut Cell) {
    let (reported, report) = report(cell).await;
    cell.restart_in_stopped_mode().await;
    cell.check().await;

    let tags: &[&[&str]] = &[&["e", &report.id.to_hex()], &["k", "1984"]];
    cell.publish(&events::event(&cell.user, 5, "withdrawal", tags, cell.now()), Withheld).await;
    cell.expect(&reported, Sent);
    cell.check().await;
}

pub async fn repair_after_hiding(cell: &mut Cell) {
    report(cell).await;
    let hidden = cell.write("hidden", Withheld).await;
    run(&cell.gateway, &format!("hide {}", hidden.id)).await;
    cell.resume_relay().await;
    cell.command("repair").await;
    cell.check().await;
}

pub async fn hiding_plugin(cell: &mut Cell, verb: &str) {
    let (reported, _) = report(cell).await;
    cell.check().await;

    let output = cell.command(&format!("plugin {verb} moderators")).await;
    stays_until_released(cell, &reported, &output, "moderators").await;
}

/// The key goes on moderating another topic.
pub async fn drop_moderator(cell: &mut Cell) {
    let (reported, _) = report(cell).await;
    let key = cell.user.public_key();
    run(&cell.gateway, "topic join garden").await;
    run(&cell.gateway, &format!("topic moderators garden --add {key}")).await;

    let output = cell.command(&format!("topic moderators town --remove {key}")).await;
    stays_until_released(cell, &reported, &output, "moderators").await;
}

pub async fn ban_moderator(cell: &mut Cell) {
    let moderator = Keys::generate();
    let (reported, _) = report_by(cell, &moderator).await;
    cell.command(&format!("ban {}", moderator.public_key())).await;
    wait_until_visible(&cell.gateway.topic_url("town"), &reported, true).await;

    let output = run(&cell.gateway, "upstream show bridge").await;
    stays_until_released(cell, &reported, &output, "moderators").await;
}

pub async fn rejecting_plugin(cell: &mut Cell, verb: &str) {
    cell.gateway.stop().await;
    cell.gateway.configure(|builder| keep_file(builder).blocklist(&[], &["rejected"]));
    cell.resume_relay().await;
    cell.gateway.resume().await;
    let rejected = note("rejected");
    let _member = cell.member_with(&rejected, Withheld).await;
    cell.check().await;

    let output = cell.command(&format!("plugin {verb} blocklist")).await;
    cell.synchronize().await;
    stays_until_released(cell, &rejected, &output, "blocklist").await;
}

async fn stays_until_released(cell: &mut Cell, event: &Event, output: &str, plugin: &str) {
    wait_until_visible(&cell.gateway.topic_url("town"), event, true).await;
    cell.check().await;

    release(&cell.gateway, output, &format!("--plugin {plugin}")).await;
    cell.expect(event, Sent);
    cell.check().await;
}
