//! Tests the preview of commands that destroy or publish: on the command line, the control socket and the page.

use std::{fs, net::UdpSocket, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, http, poll_until,
    scripted::{OnEvent, Script},
};
use nostr_sdk::Keys;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use super::{
    TIMEOUT, Table, builder, contents, publish, run, stdout, wait_for_problem, write_events,
};
use crate::{GATEWAY, common::tools_export::write_database, plugin_review::with_plugin};

/// Only the passing of time shows that a round does not come.
const PAST_FIRST_RETENTION_ROUND: Duration = Duration::from_secs(6);

/// The events that a command touches: all, those of owners, and private ones.
type Counts = [u64; 3];

fn counts_of(preview: &Value) -> Counts {
    ["count", "of_owners", "private"].map(|name| preview["events"][name].as_u64().unwrap_or(0))
}

/// Reads the state that a dry run must not change.
async fn snapshot(gateway: &Gateway) -> Value {
    let status = gateway.status().await;
    let topics = status["topics"].as_array().unwrap().iter().map(|topic| &topic["name"]);
    json!({
        "events": stdout(gateway, "export").await,
        "config": fs::read_to_string(gateway.config_file()).unwrap(),
        "audit": fs::read_to_string(gateway.data_dir().join("audit.jsonl")).unwrap_or_default(),
        "topics": Vec::from_iter(topics),
    })
}

/// Runs a command as a dry run in both formats, and then for real. Checks the counts, if the row has any.
async fn check_preview(table: &mut Table, gateway: &Gateway, line: &str, counts: Option<Counts>) {
    let before = snapshot(gateway).await;
    let text = run(gateway, &format!("{line} --dry-run")).await;
    let json = run(gateway, &format!("{line} --dry-run --json")).await;
    table.equal(line, &snapshot(gateway).await, &before);

    let real = run(gateway, line).await;
    table.exits(&format!("for real: {line}"), &real, 0, &[]);
    table.check(line, snapshot(gateway).await != before, "a change without --dry-run", &real);

    table.exits(line, &text, 0, &[]);
    if text.code != Some(0) {
        return;
    }

    let preview: Value = serde_json::from_str(&json.stdout).unwrap_or_default();
    let action = preview["action"].as_str().unwrap_or_default();
    let has_counts = |events: &Value| {
        ["count", "of_owners", "private"].iter().all(|field| events[field].is_u64())
    };
    let is_preview = !action.is_empty()
        && preview.get("events").is_some_and(|events| events.is_null() || has_counts(events))
        && preview["notes"].as_array().is_some_and(|notes| notes.iter().all(Value::is_string));
    table.check(line, is_preview, "action, events and notes", &json);
    table.succeeds_quietly(line, &json);

    let mut fragments = vec![action.to_lowercase()];
    if let Some(counts) = counts {
        table.equal(line, counts_of(&preview), counts);
        let named = counts.into_iter().zip(["event", "of owners", "private"]);
        fragments.extend(named.filter(|(n, _)| *n > 0).map(|(n, name)| format!("{n} {name}")));
    }
    let fragments = Vec::from_iter(fragments.iter().map(String::as_str));
    table.contains(
        &format!("stdout of the dry run: {line}"),
        &text.stdout.to_lowercase(),
        &fragments,
    );
    table.contains(&format!("stderr: {line}"), &real.stderr.to_lowercase(), &fragments);
}

async fn check_previews(gateway: &Gateway, rows: &[(&str, Option<Counts>)]) {
    let mut table = Table::default();
    for &(line, counts) in rows {
        check_preview(&mut table, gateway, line, counts).await;
    }
    table.finish();
}

/// Starts a gateway where an author has 3 notes in `town`, and 2 in the private topic `den`.
async fn with_notes(author: &Keys) -> Gateway {
    let gateway = builder().set("inbox", "direct", "true").start().await;
    stdout(&gateway, "topic create den --private").await;

    publish(&gateway, "town", &["a", "b", "c"].map(|text| events::note(author, text))).await;
    publish(&gateway, "den", &["d", "e"].map(|text| events::note(author, text))).await;
    gateway
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_events_and_owners_have_a_preview() {
    let (author, owner) = (Keys::generate(), Keys::generate());
    let (gateway, key) = (with_notes(&author).await, owner.public_key());
    let relay = ScriptedRelay::with_events(Script::default(), &[events::note(&owner, "far")]).await;
    let address = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    stdout(&gateway, &format!("inbox on {key} --address {address}")).await;

    let (private, hidden) = ([events::note(&owner, "private")], [events::note(&author, "hidden")]);
    publish(&gateway, "den", &private).await;
    publish(&gateway, "town", &hidden).await;
    stdout(&gateway, &format!("hide {}", hidden[0].id)).await;
    stdout(&gateway, &format!("allow {}", author.public_key())).await;
    write_events(&gateway, "new.jsonl", &[events::note(&owner, "new")]);

    let rows: &[(&str, _)] = &[
        (&format!("share {} --topic town", private[0].id), Some([1, 1, 1])),
        (&format!("unhide {}", hidden[0].id), Some([1, 0, 0])),
        (&format!("ban --event {}", hidden[0].id), Some([1, 0, 0])),
        (&format!("unallow {}", author.public_key()), Some([5, 0, 2])),
        (&format!("ban {}", author.public_key()), Some([5, 0, 2])),
        ("import new.jsonl --topic town", Some([1, 1, 0])),
        (&format!("inbox off {key}"), None),
        (&format!("owner remove {key}"), None),
        (&format!("owner bring {key} {} --topic town", relay.url()), None),
    ];
    check_previews(&gateway, rows).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_topics_have_a_preview() {
    let keys = Keys::generate();
    let (mut gateway, mut member) = tokio::join!(with_notes(&keys), builder().start());
    let relay = ScriptedRelay::start(Script::default()).await;
    let invite = stdout(&gateway, "topic invite den --for bob").await;
    stdout(&member, &format!("topic join {invite}")).await;
    poll_until("the member has the private notes", TIMEOUT, async || {
        (contents(&member, "export").await.len() == 2).then_some(())
    })
    .await;
    member.interrupt().await;

    // A restore on a new machine pauses the topic until `topic confirm`.
    stdout(&gateway, "backup saved --with-key").await;
    gateway.interrupt().await;
    let (moved, backup) = (builder(), gateway.config_file().with_file_name("saved"));
    moved.command(&["restore", backup.to_str().unwrap()]).await.assert_success();
    let gateway = moved.start().await;
    wait_for_problem(&gateway, "topic_paused").await;

    let rows = [
        "topic confirm den",
        "topic invite den",
        &format!("topic allow den {}", Keys::generate().public_key()),
        "topic remove den bob",
        "topic rotate den",
        &format!("topic mailbox den {}", relay.url()),
        "topic leave den --forget-admin-key",
    ];
    check_previews(&gateway, &rows.map(|line| (line, None))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_streams_and_settings_have_a_preview() {
    let owner = Keys::generate();
    let (gateway, relay) =
        (with_notes(&owner).await, ScriptedRelay::start(Script::default()).await);
    gateway.add_owner(&owner).await;
    let mut table = Table::default();

    let add = format!("upstream add {} --name news --direction up --history all", relay.url());
    check_preview(&mut table, &gateway, &format!("{add} --topic town"), Some([3, 3, 0])).await;

    // What waits counts, however old it is.
    stdout(&gateway, "upstream remove news").await;
    stdout(
        &gateway,
        &format!("upstream add {} --name later --direction up --topic town", relay.url()),
    )
    .await;
    publish(&gateway, "town", &[events::note(&owner, "sent")]).await;
    poll_until("the stream sends", TIMEOUT, async || {
        (gateway.stream("later").await["sent"] == 1).then_some(())
    })
    .await;
    stdout(&gateway, "upstream pause later").await;
    publish(&gateway, "town", &[events::event(&owner, 1, "old", &[], events::now() - 3_600)]).await;
    check_preview(&mut table, &gateway, "upstream resume later", Some([1, 1, 0])).await;

    for line in ["config set storage.max_bytes 500000000", "config set topics.default town"] {
        check_preview(&mut table, &gateway, line, None).await;
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_reviews_and_plugins_have_a_preview() {
    let builder = builder();
    let folder = builder.plugin_folder("ask");
    let plugin = include_bytes!("../../../../plugins/fixtures-store/fixtures-store.wasm");
    let manifest = "id = 'ask'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'ask.wasm'\n\
                    capabilities = ['log', 'kv', 'lookup']";
    fs::write(folder.join("ask.wasm"), plugin).unwrap();
    fs::write(folder.join("plugin.toml"), manifest).unwrap();
    fs::write(builder.data_dir().join("grants.toml"), "[ask]\ngrant = ['kv', 'lookup']\n").unwrap();
    let gateway = builder.start().await;

    let notes = ["hold a", "hold b", "hold c"].map(|text| events::note(&Keys::generate(), text));
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for note in &notes {
        assert!(client.publish(note).await.1.contains("held for review"));
    }

    let rows: &[(&str, _)] = &[
        (&format!("review approve {}", notes[0].id), Some([1, 0, 0])),
        (&format!("allow --event {}", notes[1].id), Some([1, 0, 0])),
        (&format!("review reject {}", notes[2].id), Some([1, 0, 0])),
        ("plugin remove ask", None),
    ];
    check_previews(&gateway, rows).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_promises_no_topic_that_was_left() {
    let gateway = with_plugin("").start().await;
    for (topic, create, leave, place) in [
        ("den", " --private", " --forget-admin-key", "the private topic den"),
        ("club", "", "", "the public topic club"),
    ] {
        stdout(&gateway, &format!("topic create {topic}{create}")).await;
        let note = events::note(&Keys::generate(), "hold this");
        RawClient::connect(&gateway.topic_url(topic))
            .await
            .publish_rejected(&note, "blocked")
            .await;

        let approve = format!("review approve {} --dry-run", note.id);
        let said = stdout(&gateway, &approve).await;
        assert!(said.contains(&format!("shares it in {place}")), "{said}");
        assert!(!said.contains("not joined"), "{said}");

        stdout(&gateway, &format!("topic leave {topic}{leave}")).await;
        let said = stdout(&gateway, &approve).await;
        let entered = if topic == "den" { place } else { "no topic" };
        assert!(said.contains(&format!("adds it to {entered}")), "{said}");
        assert!(said.contains(&format!("no other gateway gets it in {place}")), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_for_problems_have_a_preview() {
    let (owner, relay) = (Keys::generate(), ScriptedRelay::start(Script::default()).await);
    relay.change(|script| script.event = OnEvent::Refuse("invalid: not today".to_owned()));
    let builder = builder()
        .set("relay", "owners", &format!("['{}']", owner.public_key()))
        .set("outbox", "enabled", "true")
        .set("outbox", "allow_private_relays", "true");
    let gateway = builder.start().await;
    let list = events::event(&owner, 10_002, "", &[&["r", &relay.url()]], events::now());
    RawClient::connect(&gateway.url()).await.publish_accepted(&list).await;

    let mut table = Table::default();
    wait_for_problem(&gateway, "delivery_failed").await;
    check_preview(&mut table, &gateway, "problem dismiss delivery_failed", None).await;

    RawClient::connect(&gateway.url()).await.publish_accepted(&events::note(&owner, "a")).await;
    wait_for_problem(&gateway, "delivery_failed").await;
    check_preview(&mut table, &gateway, "problem retry delivery_failed", None).await;
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_of_a_size_limit_estimates_the_removed_events() {
    let (gateway, keys) =
        (builder().set("storage", "search", "false").start().await, Keys::generate());
    let notes = (0..40).map(|n| events::note(&keys, &format!("{n} {}", "x".repeat(100_000))));
    publish(&gateway, "town", &Vec::from_iter(notes)).await;

    // The notes take 4 MB.
    for (limit, expected) in
        [(500_000_000, 0..=0), (2_000_000, 15..=39), (350_000, 40..=40), (500, 0..=0)]
    {
        let line = format!("config set storage.max_bytes {limit} --dry-run --json");
        let preview = run(&gateway, &line).await.json();
        let count = preview["events"]["count"].as_u64().unwrap_or(0);
        assert!(expected.contains(&count), "{line}: {preview}");
    }
    assert_eq!(stdout(&gateway, "scan {} --count").await, "40");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_control_socket_previews_a_request() {
    let author = Keys::generate();
    let gateway = with_notes(&author).await;
    let before = snapshot(&gateway).await;

    for request in [
        json!({ "command": "ban", "key": author.public_key() }),
        json!({ "command": "delete", "filter": "{}" }),
    ] {
        let body = json!({ "command": "preview", "request": request }).to_string();
        let post =
            format!("POST /control HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let mut socket = UnixStream::connect(gateway.control_socket()).await.unwrap();
        socket.write_all(post.as_bytes()).await.unwrap();
        let mut reply = String::new();
        tokio::time::timeout(TIMEOUT, socket.read_to_string(&mut reply)).await.unwrap().unwrap();

        let preview: Value = serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(counts_of(&preview), [5, 0, 2], "{request}: {preview}");
    }
    assert_eq!(snapshot(&gateway).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_previews_only_commands_that_it_may_run() {
    let author = Keys::generate();
    let gateway = with_notes(&author).await;
    let post = async |path: &str, headers: &[(&str, &str)], body: &Value| {
        http::with_body(&gateway.relay, "POST", path, headers, &body.to_string()).await
    };
    let preview_of = |request: &Value| json!({ "command": "preview", "request": request });

    let origin = format!("http://{}", gateway.relay);
    let opened = run(&gateway, "open --json").await.json();
    let (_, token) = opened["link"].as_str().unwrap().split_once("#token=").unwrap();
    let signed_in = post("/page/sign-in", &[("Origin", &origin)], &json!({ "text": token })).await;
    let (cookie, _) = signed_in.header("set-cookie").unwrap().split_once(';').unwrap();
    let reply: Value = serde_json::from_str(&signed_in.body).unwrap();
    let key = reply["key"].as_str().unwrap();
    let session = [("Origin", origin.as_str()), ("Cookie", cookie), ("X-Session-Key", key)];

    let ban = json!({ "command": "ban", "key": author.public_key() });
    let delete = preview_of(&json!({ "command": "delete", "filter": "{}" }));
    let mut table = Table::default();
    for (row, headers, body) in
        [("without a session", &session[..1], &preview_of(&ban)), ("delete", &session[..], &delete)]
    {
        table.equal(row, post("/page/command", headers, body).await.status, 403);
    }
    let nested = post("/page/command", &session, &preview_of(&delete)).await;
    table.check("nested preview", (400..500).contains(&nested.status), "a refusal", &nested);

    let response = post("/page/command", &session, &preview_of(&ban)).await;
    let preview: Value = serde_json::from_str(&response.body).unwrap_or_default();
    table.check("ban", counts_of(&preview) == [5, 0, 2], "the counts", &response);
    assert_eq!(contents(&gateway, "export").await.len(), 5);

    assert_eq!(post("/page/command", &session, &ban).await.status, 200);
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_stream_that_is_added_again_says_that_it_catches_up() {
    let gateway = with_notes(&Keys::generate()).await;
    let relay = ScriptedRelay::start(Script::default()).await;
    let add = format!("upstream add {} --direction up --topic town", relay.url());
    stdout(&gateway, &format!("{add} --name news --history all")).await;
    poll_until("the notes are sent", TIMEOUT, async || {
        (gateway.stream("news").await["sent"] == 3).then_some(())
    })
    .await;
    stdout(&gateway, "upstream remove news").await;

    for (name, catches_up) in [("news", true), ("other", false)] {
        let said = stdout(&gateway, &format!("{add} --name {name} --dry-run")).await;
        assert_eq!(said.contains("since that one stopped"), catches_up, "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_preview_of_a_stream_says_whether_context_goes_along() {
    let gateway = with_notes(&Keys::generate()).await;
    let mut table = Table::default();

    for (name, flag, has_context) in [("plain", "", false), ("wide", "--context", true)] {
        let relay = ScriptedRelay::start(Script::default()).await;
        let add = format!("upstream add {} --name {name} --kinds 1 --topic town", relay.url());
        let add = format!("{add} --direction both {flag}");
        let mut said = vec![("add", stdout(&gateway, &format!("{add} --dry-run")).await)];
        stdout(&gateway, &add).await;
        stdout(&gateway, &format!("upstream pause {name}")).await;

        for (row, line) in [
            ("edit", format!("upstream edit {name} --kinds 1,20")),
            ("edit to receive only", format!("upstream edit {name} --direction down")),
            ("resume", format!("upstream resume {name}")),
        ] {
            said.push((row, stdout(&gateway, &format!("{line} --dry-run")).await));
        }
        let reloaded = super::output(&run(&gateway, "config reload").await);
        let about_stream = reloaded.lines().filter(|line| line.contains(&format!("stream {name}")));
        said.push(("reload", about_stream.collect()));

        for (row, text) in said {
            let is_right = !text.is_empty() && text.contains("go along") == has_context;
            table.check(&format!("{name}: {row}"), is_right, "context only if it has any", text);
        }
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_of_daily_backups_counts_those_that_go_although_they_were_off() {
    let gateway = builder().start().await;
    let folder = gateway.data_dir().join("backups");
    fs::create_dir_all(&folder).unwrap();
    for day in 1..=5 {
        write_database(&folder.join(format!("daily-2020-01-0{day}.backup")));
    }

    for (kept, deleted) in [(3, Some(3)), (5, Some(1)), (6, None)] {
        let line = format!("config set storage.daily_backups {kept} --dry-run");
        let said = stdout(&gateway, &line).await;
        let warning = deleted.map(|count| format!("deletes {count} of the 5 earlier ones"));
        assert_eq!(said.contains("earlier ones"), warning.is_some(), "{said}");
        assert!(warning.is_none_or(|warning| said.contains(&warning)), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_on_a_stopped_gateway_applies_no_retention() {
    let builder = builder();
    let mut gateway = builder.clone().start().await;
    publish(&gateway, "town", &["a", "b"].map(|text| events::note(&Keys::generate(), text))).await;
    gateway.interrupt().await;

    // The import waits for its pipe, until retention would have had its first round.
    let limited = builder.table("[[retention]]\nmax_events = 1");
    let pipe = gateway.config_file().with_file_name("pipe");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let writer = fs::File::options().read(true).write(true).open(&pipe).unwrap();
    let mut import = limited.spawn_command(&["import", "--dry-run", pipe.to_str().unwrap()]);
    import.stderr_line(TIMEOUT, |line| line.contains("using the files")).await;
    tokio::time::sleep(PAST_FIRST_RETENTION_ROUND).await;
    drop(writer);

    assert!(import.exit(TIMEOUT).await.success());
    assert_eq!(contents(&gateway, "export").await.len(), 2);

    // A sync waits as long for a relay that does not answer.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("ws://{}", silent.local_addr().unwrap());
    let mut sync = limited.spawn_command(&["sync", &url, "--dry-run", "--auth"]);
    let connection = tokio::time::timeout(TIMEOUT, silent.accept()).await.unwrap().unwrap();
    tokio::time::sleep(PAST_FIRST_RETENTION_ROUND).await;
    drop((connection, silent));

    sync.exit(TIMEOUT).await;
    assert_eq!(contents(&gateway, "export").await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_opens_something_is_not_called_harmless() {
    let gateway = with_notes(&Keys::generate()).await;
    let relay = ScriptedRelay::start(Script::default()).await;
    let bring = format!("owner bring {} {}", Keys::generate().public_key(), relay.url());

    let mut table = Table::default();
    for (line, said) in [
        ("config set relay.trusted_origins https://client.example", "read all private topics"),
        ("config set topics.tagged_also_default true", "to the default topics"),
        ("config set topics.listed town", "other gateways see"),
        ("config set access.open_drafts true", "read all drafts"),
        ("config set inbox.direct false", "sets inbox.direct to false"),
        ("config set topics.join town,den", "den is a private topic"),
        (&bring, "becomes an owner"),
        (&format!("{bring} --topic den"), "count as public"),
    ] {
        let text = stdout(&gateway, &format!("{line} --dry-run")).await;
        table.contains(line, &text, &[said]);
        table.check(line, !text.contains("anyone can read"), "no public topic", &text);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_of_a_move_of_the_secrets_names_earlier_backups() {
    let mut table = Table::default();
    for (store, change, names_backups) in [
        ("file", "secrets.store keyring", true),
        ("keyring", "secrets.store file", true),
        ("file", "secrets.key_file KEY", true),
        ("memory", "secrets.store file", false),
    ] {
        let builder =
            GatewayBuilder::new(GATEWAY, "A").set("secrets", "store", &format!("'{store}'"));
        let key = builder.config_file().with_file_name("key");
        let line = format!("config set {change} --dry-run").replace("KEY", key.to_str().unwrap());
        let preview = builder.command(&Vec::from_iter(line.split(' '))).await;

        let row = format!("{change}, from {store}");
        table.exits(&row, &preview, 0, &[]);
        table.equal(&row, preview.stdout.contains("earlier backups"), names_backups);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_says_when_the_files_of_a_key_are_no_longer_kept() {
    let (author, other) = (Keys::generate(), Keys::generate());
    let gateway = with_notes(&author).await;
    gateway.add_owner(&author).await;
    gateway.add_owner(&other).await;
    let [author, other, new] = [author, other, Keys::generate()].map(|keys| keys.public_key());
    stdout(&gateway, &format!("config set files.keep_authors {other}")).await;

    // Only private notes have files.
    let mut table = Table::default();
    for (line, evicts) in [
        (format!("owner remove {author}"), true),
        (format!("owner remove {other}"), false),
        (format!("config set files.keep_authors {new}"), true),
        ("config unset files.keep_authors".to_owned(), true),
        (format!("config set files.keep_authors {other},{new}"), false),
    ] {
        let text = stdout(&gateway, &format!("{line} --dry-run")).await;
        let is_right = text.contains("beyond files.others_bytes") == evicts;
        table.check(&line, is_right, "a warning only if files may be evicted", text);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_of_a_setting_has_the_typed_value_beside_a_variable() {
    let gateway = builder().env("NOSTR_GATEWAY_STORAGE__MAX_BYTES", "5GB").start().await;
    publish(&gateway, "town", &[events::note(&Keys::generate(), &"x ".repeat(100_000))]).await;

    let line = "config set storage.max_bytes 300kB --dry-run";
    let mut table = Table::default();
    table.contains(
        line,
        &stdout(&gateway, line).await,
        &["300.0 kB", "1 event", "NOSTR_GATEWAY_STORAGE__MAX_BYTES"],
    );
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_stream_counts_the_deletions_that_it_sends() {
    let author = Keys::generate();
    let gateway = with_notes(&author).await;
    let relay = ScriptedRelay::start(Script::default()).await;
    let deletion = events::event(&author, 5, "", &[&["e", &"ab".repeat(32)]], events::now());
    publish(&gateway, "town", &[deletion]).await;

    let add =
        format!("upstream add {} --name news --direction up --kinds 1 --history all", relay.url());
    check_previews(&gateway, &[(&add, Some([4, 0, 0]))]).await;
    let has_sent_all = async || (gateway.stream("news").await["sent"] == 4).then_some(());
    poll_until("the stream sends as many", TIMEOUT, has_sent_all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_of_a_lower_budget_estimates_the_evicted_events() {
    let (gateway, author) = (builder().start().await, Keys::generate());
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://client.example").await;
    for n in 0..10 {
        page.publish_accepted(&events::note(&author, &format!("note {n}"))).await;
    }
    let preview = async |setting: &str| {
        stdout(&gateway, &format!("config set budget.{setting} --dry-run")).await
    };

    let text = preview("clients_bytes 1").await;
    let all = "evicts about 10 of 10 events from web pages and caches, which now take ";
    let size = text.split_once(all).and_then(|(_, rest)| rest.split_once(" kB"));
    let kilobytes: f64 = size.unwrap_or_else(|| panic!("{text}")).0.parse().unwrap();

    // Three and a half events are beyond this limit.
    let text = preview(&format!("clients_bytes {:.0}", kilobytes * 650.0)).await;
    assert!(text.contains("evicts about 4 of 10 events"), "{text}");

    for harmless in ["clients_bytes 1MB", "clients_bytes 0", "strangers_bytes 1"] {
        let text = preview(harmless).await;
        assert!(!text.contains("evicts about"), "{harmless}: {text}");
    }
}
