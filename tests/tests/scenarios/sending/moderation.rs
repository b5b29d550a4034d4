//! Changes that keep events back, and those that must or must not send them later.

use nostr_gateway_tests::{ScriptedRelay, events};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::{
    cell::{
        Cell,
        Fate::{self, Sent, Withheld},
        Mode, Way,
    },
    destination::neighbor,
    support::{
        DAY_S, assert_says, eventually, keep_file, note, publish, relay, release, run,
        wait_until_visible,
    },
};

#[derive(Clone, Copy)]
pub enum Action {
    Ban,
    Delete,
    Hide,
}

/// From where an event arrives.
#[derive(Clone, Copy, PartialEq)]
pub enum Source {
    Import,
    Peer,
    Relay,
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

pub async fn add_owner_of_hidden_note(cell: &mut Cell) {
    let hidden = cell.write("hidden", Withheld).await;
    run(&cell.gateway, &format!("hide {}", hidden.id)).await;
    run(&cell.gateway, &format!("owner add {}", hidden.pubkey)).await;
    cell.restart_in_stopped_mode().await;
    wait_until_visible(&cell.gateway.topic_url("town"), &hidden, true).await;
    cell.check().await;

    assert_says(&run(&cell.gateway, "upstream show bridge").await, "unhide ID`");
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

async fn add_moderator(cell: &Cell, moderator: &Keys) {
    run(&cell.gateway, "plugin add moderators --grant kv,lookup,hiding,known-authors").await;
    run(&cell.gateway, &format!("topic moderators town --add {}", moderator.public_key())).await;
}

/// Lets a key moderate the topic, and report an owed note. Returns the note and the report.
async fn report_by(cell: &mut Cell, moderator: &Keys) -> (Event, Event) {
    add_moderator(cell, moderator).await;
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
    withdraw(cell, &reported, &report).await;
}

async fn withdraw(cell: &mut Cell, hidden: &Event, report: &Event) {
    cell.restart_in_stopped_mode().await;
    cell.check().await;

    let tags: &[&[&str]] = &[&["e", &report.id.to_hex()], &["k", "1984"]];
    cell.publish(&events::event(&cell.user, 5, "withdrawal", tags, cell.now()), Withheld).await;
    cell.expect(hidden, Sent);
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
    stays_as_shown(cell, &reported, "moderators").await;
}

pub async fn add_owner_of_reported_note(cell: &mut Cell) {
    let (reported, _) = report(cell).await;
    run(&cell.gateway, &format!("owner add {}", reported.pubkey)).await;
    cell.restart_in_stopped_mode().await;
    stays_as_shown(cell, &reported, "moderators").await;
}

/// Where a plugin finds the note of a repost.
#[derive(Clone, Copy)]
pub enum Original {
    Inside,
    InsideUnsigned,
    Stored,
}

/// Lets the stream send reposts. Then a moderator reports with these tags, which hides a new repost of the note.
/// Returns the repost and the report.
async fn report_reposted(
    cell: &mut Cell,
    note: &Event,
    original: Original,
    tags: &[&[&str]],
) -> (Event, Event) {
    run(&cell.gateway, "upstream edit bridge --kinds 1,6").await;
    add_moderator(cell, &cell.user).await;
    let report = events::event(&cell.user, 1_984, "report", tags, cell.now());
    cell.publish(&report, Withheld).await;

    let mut copy = json!(note);
    let content = match original {
        Original::Inside => copy.to_string(),
        Original::InsideUnsigned => {
            copy.as_object_mut().unwrap().remove("sig");
            copy.to_string()
        }
        Original::Stored => {
            publish(&cell.gateway.url(), note).await;
            String::new()
        }
    };
    let tags: &[&[&str]] = &[&["e", &note.id.to_hex()], &["p", &note.pubkey.to_hex()]];
    let repost = events::event(&Keys::generate(), 6, &content, tags, cell.now());
    cell.publish(&repost, Withheld).await;
    wait_until_visible(&cell.gateway.topic_url("town"), &repost, false).await;
    (repost, report)
}

/// Only the repost is in the topic, and the plugin evaluates that again.
pub async fn add_owner_of_reposted_note(cell: &mut Cell, original: Original) {
    let note = events::event(&Keys::generate(), 1, "original", &[], cell.now() - DAY_S);
    let author = note.pubkey.to_hex();
    let (repost, _) = report_reposted(cell, &note, original, &[&["p", &author, "spam"]]).await;

    run(&cell.gateway, &format!("owner add {author}")).await;
    cell.command("plugin apply moderators --yes").await;
    stays_as_shown(cell, &repost, "moderators").await;
}

/// The note's author was an owner all along, so the withdrawal is the moderator's decision.
pub async fn withdraw_report_of_owners_note(cell: &mut Cell) {
    let note = note("original");
    run(&cell.gateway, &format!("owner add {}", note.pubkey)).await;
    let tags: &[&[&str]] = &[&["e", &note.id.to_hex(), "spam"]];
    let (repost, report) = report_reposted(cell, &note, Original::Inside, tags).await;
    withdraw(cell, &repost, &report).await;
}

pub async fn remove_report(cell: &mut Cell, action: Action) {
    let (reported, report) = report(cell).await;
    cell.command(&action.command(cell.way, &report)).await;
    stays_as_shown(cell, &reported, "moderators").await;
}

pub async fn narrow_hiding_plugin(cell: &mut Cell, scope: &str) {
    let (reported, _) = report(cell).await;
    cell.command(&format!("plugin set moderators {scope}")).await;
    stays_as_shown(cell, &reported, "moderators").await;
}

/// Adds a stream that fetches this note from another relay.
async fn add_source(
    cell: &mut Cell,
    event: &Event,
    name: &str,
    topic: &str,
    keys: &str,
) -> ScriptedRelay {
    let source = relay().await;
    source.store(event);
    cell.expect(event, Withheld);
    let url = source.url();
    cell.append(&format!(
        "[[upstream]]\nname = '{name}'\nurls = ['{url}']\ntopics = ['{topic}']\n{keys}\n"
    ));
    run(&cell.gateway, "config reload").await;
    source
}

/// Adds the stream `source`, and returns once it has refused this note.
async fn refuse_from_relay(cell: &mut Cell, event: &Event, keys: &str) -> ScriptedRelay {
    let source = add_source(cell, event, "source", "town", keys).await;
    wait_until_refused(cell, event).await;
    source
}

async fn wait_until_refused(cell: &Cell, event: &Event) {
    let is_refused =
        async || run(&cell.gateway, "refused --json").await.contains(&event.id.to_hex());
    assert!(eventually(is_refused).await, "the note is not refused");
}

/// Lets a stream with `drop_hidden` refuse a note for the report "of a key".
async fn drop_note(cell: &mut Cell) -> (Event, ScriptedRelay) {
    report(cell).await;
    let dropped = note("dropped");
    let tags: &[&[&str]] = &[&["p", &dropped.pubkey.to_hex(), "spam"]];
    cell.publish(&events::event(&cell.user, 1_984, "of a key", tags, cell.now()), Withheld).await;
    let source = refuse_from_relay(cell, &dropped, "drop_hidden = true").await;
    (dropped, source)
}

pub async fn remove_report_of_dropped_note(cell: &mut Cell) {
    let (dropped, _source) = drop_note(cell).await;
    cell.command(&Action::Delete.command(cell.way, &cell.event("of a key"))).await;
    cell.gateway.stop().await;
    cell.gateway.resume().await;
    stays_as_shown(cell, &dropped, "moderators").await;
}

pub async fn drop_moderator_of_dropped_note(cell: &mut Cell) {
    let (dropped, _source) = drop_note(cell).await;
    run(&cell.gateway, &format!("topic moderators town --remove {}", cell.user.public_key())).await;
    cell.gateway.stop().await;
    cell.gateway.resume().await;
    wait_until_visible(&cell.gateway.topic_url("town"), &dropped, true).await;
    cell.check().await;
}

/// Restarts the gateway with a blocklist for the word "rejected".
async fn add_blocklist(cell: &mut Cell) {
    cell.gateway.stop().await;
    cell.gateway.configure(|builder| keep_file(builder).blocklist(&[], &["rejected"]));
    cell.resume_relay().await;
    cell.gateway.resume().await;
}

pub async fn narrow_rejecting_plugin(cell: &mut Cell) {
    add_blocklist(cell).await;
    let rejected = note("rejected");
    let _member = cell.member_with(&rejected, Withheld).await;
    cell.check().await;

    cell.command("plugin set blocklist topics=garden").await;
    cell.synchronize().await;
    stays_as_shown(cell, &rejected, "blocklist").await;
}

pub async fn take_plugin_from_stream(cell: &mut Cell) {
    add_blocklist(cell).await;
    let rejected = note("rejected");
    let _source = refuse_from_relay(cell, &rejected, "plugins = ['blocklist']").await;

    run(&cell.gateway, "plugin add moderators --grant kv,lookup,hiding,known-authors").await;
    cell.edit_file("plugins = ['blocklist']", "plugins = ['moderators']").await;
    stays_as_shown(cell, &rejected, "blocklist").await;
}

/// The blocklist checks only `town`, so it sees the note only if the router runs first.
pub async fn move_router_behind_plugin(cell: &mut Cell) {
    let rules = "rules = [{ tags = { t = ['kitten'] }, topics = ['town'] }]";
    cell.gateway.stop().await;
    cell.gateway
        .configure(|builder| keep_file(builder).install_shipped_plugin("topic-router", rules, &[]));
    add_blocklist(cell).await;
    run(&cell.gateway, "topic join garden").await;
    run(&cell.gateway, "plugin set blocklist topics=town").await;
    let rejected = events::event(&Keys::generate(), 1, "rejected", &[&["t", "kitten"]], cell.now());
    let _source = add_source(cell, &rejected, "source", "garden", "").await;
    wait_until_refused(cell, &rejected).await;

    cell.command("plugin set topic-router order=200").await;
    stays_as_shown(cell, &rejected, "blocklist").await;
}

pub async fn add_stream_without_plugin(cell: &mut Cell, first: Source) {
    add_blocklist(cell).await;
    run(&cell.gateway, "plugin add moderators --grant kv,lookup,hiding,known-authors").await;
    let rejected = note("rejected");
    if first == Source::Peer {
        cell.member_with(&rejected, Withheld).await.stop().await;
        if cell.mode == Mode::Stopped {
            // Any change of the rules makes the gateway fetch refused events of members again.
            cell.command("plugin config blocklist words+=other").await;
        }
    } else {
        refuse_from_relay(cell, &rejected, "").await;
    }

    let _source = add_source(cell, &rejected, "second", "town", "plugins = ['moderators']").await;
    stays_as_shown(cell, &rejected, "blocklist").await;
}

/// The note was rejected for `garden`. It goes from `town` to the relay only if the plugin is not for `town`.
pub async fn fetch_for_other_topic(cell: &mut Cell, fate: Fate) {
    add_blocklist(cell).await;
    run(&cell.gateway, "topic join garden").await;
    run(&cell.gateway, "plugin add moderators --grant kv,lookup,hiding,known-authors").await;
    if fate == Sent {
        run(&cell.gateway, "plugin set blocklist topics=garden").await;
    }
    let rejected = note("rejected");
    let _first = add_source(cell, &rejected, "first", "garden", "").await;
    wait_until_refused(cell, &rejected).await;

    let _second = add_source(cell, &rejected, "second", "town", "plugins = ['moderators']").await;
    wait_until_visible(&cell.gateway.topic_url("town"), &rejected, true).await;
    cell.expect(&rejected, fate);
    cell.check().await;
}

pub async fn import_past_plugin(cell: &mut Cell) {
    add_blocklist(cell).await;
    run(&cell.gateway, "plugin set blocklist origins=upstream").await;
    let rejected = note("rejected");
    let _source = refuse_from_relay(cell, &rejected, "").await;

    import(cell, &rejected).await;
    stays_as_shown(cell, &rejected, "blocklist").await;
}

async fn import(cell: &Cell, event: &Event) {
    let file = cell.gateway.config_file().with_file_name("events.jsonl");
    std::fs::write(&file, json!(event).to_string()).unwrap();
    run(&cell.gateway, &format!("import --topic town {}", file.display())).await;
}

/// The note is stored for a topic that the plugin does not check.
pub async fn disable_for_note_of_two_topics(cell: &mut Cell) {
    add_blocklist(cell).await;
    run(&cell.gateway, "topic join garden").await;
    run(&cell.gateway, "plugin set blocklist topics=town").await;
    let rejected = note("rejected");
    let _first = add_source(cell, &rejected, "first", "garden", "").await;
    wait_until_visible(&cell.gateway.topic_url("garden"), &rejected, true).await;
    let _source = refuse_from_relay(cell, &rejected, "").await;

    run(&cell.gateway, "plugin disable blocklist").await;
    let _second = add_source(cell, &rejected, "second", "town", "").await;
    stays_as_shown(cell, &rejected, "blocklist").await;
}

/// The control: the plugin is asked again, and lets the note pass.
pub async fn take_word_off_blocklist(cell: &mut Cell) {
    add_blocklist(cell).await;
    let rejected = note("rejected");
    let _source = refuse_from_relay(cell, &rejected, "").await;

    run(&cell.gateway, "plugin config blocklist words=other").await;
    let _second = add_source(cell, &rejected, "second", "town", "").await;
    cell.expect(&rejected, Sent);
    cell.check().await;
}

pub async fn outgoing_plugin(cell: &mut Cell) {
    add_blocklist(cell).await;
    run(&cell.gateway, "plugin set blocklist directions=to-upstream").await;
    let rejected = cell.write("rejected", Withheld).await;
    cell.check().await;

    let output = cell.command("plugin disable blocklist").await;
    let filter = json!({"ids": [rejected.id]});
    run(&cell.gateway, &format!("sync {} --direction up --filter {filter}", cell.relay.url()))
        .await;
    stays_until_released(cell, &rejected, &output, "blocklist").await;
}

/// The held note arrives again once the plugin is off.
pub async fn holding_plugin(cell: &mut Cell, again: Source) {
    run(&cell.gateway, &format!("owner add {}", cell.user.public_key())).await;
    let tags: &[&[&str]] = &[&["p", &Keys::generate().public_key().to_hex()]];
    cell.publish(&events::event(&cell.user, 3, "follows", tags, cell.now()), Withheld).await;
    run(&cell.gateway, "plugin add web-of-trust --grant lookup").await;
    run(&cell.gateway, "plugin config web-of-trust unknown=hold").await;

    let held = note("held");
    let mut member = neighbor(&cell.gateway).await;
    publish(&member.topic_url("town"), &held).await;
    cell.expect(&held, Withheld);
    let is_held =
        async || run(&cell.gateway, "review list --json").await.contains(&held.id.to_hex());
    assert!(eventually(is_held).await, "the note is not held");

    if again == Source::Import {
        member.stop().await;
    }
    cell.command("plugin disable web-of-trust").await;
    if again == Source::Import {
        import(cell, &held).await;
        member.resume().await;
    }
    cell.synchronize().await;
    wait_until_visible(&cell.gateway.topic_url("town"), &held, true).await;

    // The note still waits for its review, so a member's later note has to show that the stream has passed it.
    let marker = note("after the held note");
    publish(&member.topic_url("town"), &marker).await;
    cell.expect(&marker, Sent);
    cell.resume_relay().await;
    cell.compare().await;

    run(&cell.gateway, &format!("review approve {}", held.id)).await;
    cell.expect(&held, Sent);
    cell.check().await;
}

pub async fn rejecting_plugin(cell: &mut Cell, verb: &str) {
    add_blocklist(cell).await;
    let rejected = note("rejected");
    let _member = cell.member_with(&rejected, Withheld).await;
    cell.check().await;

    let output = cell.command(&format!("plugin {verb} blocklist")).await;
    cell.synchronize().await;
    stays_until_released(cell, &rejected, &output, "blocklist").await;
}

/// The new installation has no words, and accepts the note.
pub async fn reinstall_plugin(cell: &mut Cell, source: Source) {
    add_blocklist(cell).await;
    let rejected = note("rejected");
    let _source = match source {
        Source::Peer => (Some(cell.member_with(&rejected, Withheld).await), None),
        _ => (None, Some(refuse_from_relay(cell, &rejected, "").await)),
    };
    cell.check().await;

    cell.stop_in_stopped_mode().await;
    let output = run(&cell.gateway, "plugin remove blocklist").await;
    cell.command("plugin add blocklist").await;
    if source == Source::Peer {
        cell.synchronize().await;
    }
    stays_until_released(cell, &rejected, &output, "blocklist").await;
}

pub async fn remove_used_list(cell: &mut Cell, action: Action) {
    let curator = Keys::generate();
    let list = events::event(&curator, 10_000, "list", &[&["word", "muted"]], cell.now());
    cell.publish(&list, Withheld).await;
    run(&cell.gateway, "plugin add blocklist --grant lookup").await;
    run(&cell.gateway, &format!("plugin config blocklist mute_lists={}", curator.public_key()))
        .await;
    let muted = note("muted");
    let _source = refuse_from_relay(cell, &muted, "").await;

    cell.command(&action.command(cell.way, &list)).await;
    cell.gateway.stop().await;
    cell.gateway.resume().await;
    let _second = add_source(cell, &muted, "second", "town", "").await;
    stays_as_shown(cell, &muted, "blocklist").await;
}

/// For a change after which `upstream show` names the command that releases the event.
async fn stays_as_shown(cell: &mut Cell, event: &Event, plugin: &str) {
    wait_until_visible(&cell.gateway.topic_url("town"), event, true).await;
    let output = run(&cell.gateway, "upstream show bridge").await;
    stays_until_released(cell, event, &output, plugin).await;
}

async fn stays_until_released(cell: &mut Cell, event: &Event, output: &str, plugin: &str) {
    wait_until_visible(&cell.gateway.topic_url("town"), event, true).await;
    cell.check().await;

    release(&cell.gateway, output, &format!("--plugin {plugin}")).await;
    cell.expect(event, Sent);
    cell.check().await;
}
