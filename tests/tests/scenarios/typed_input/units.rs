//! Tests how sizes, durations, dates, keys and URLs are read.

use std::fs;

use nostr_gateway_tests::{CommandResult, ScriptedRelay, events, poll_until, scripted::Script};
use nostr_sdk::{Keys, ToBech32};
use toml_edit::DocumentMut;

use super::{
    DAY_S, TIMEOUT, Table, arguments, builder, contents, has_problem, output, publish, run, stdout,
};

/// 30.44 days.
const MONTH_S: u64 = 2_630_016;
/// 365.25 days.
const YEAR_S: u64 = 31_557_600;

/// Reads a number from the output of `config show`.
fn shown(result: &CommandResult, section: &str, key: &str) -> Option<u64> {
    let config: DocumentMut = result.stdout.parse().ok()?;
    let section = config.get(section)?;
    section.get(0).unwrap_or(section).get(key)?.as_integer()?.try_into().ok()
}

/// Gives each value in the file, in a variable and to `config set`. `None` expects a refusal.
async fn check_settings(rows: &[(&str, &str, Option<u64>)]) {
    let mut stopped = builder().start().await;
    stopped.interrupt().await;

    let mut table = Table::default();
    for &(setting, typed, expected) in rows {
        let (section, key) = setting.split_once('.').unwrap();
        let toml =
            if typed.parse::<u64>().is_ok() { typed.to_owned() } else { format!("'{typed}'") };
        let variable = format!("NOSTR_GATEWAY_{section}__{key}").to_uppercase();

        let in_file = builder().set(section, key, &toml).command(&["config", "show"]).await;
        let in_variable = builder().env(&variable, typed).command(&["config", "show"]).await;
        let mut set = stopped.command(&["config", "set", setting, typed]).await;
        if set.code == Some(0) {
            set = run(&stopped, "config show").await;
        }

        for (source, result) in [("file", in_file), ("variable", in_variable), ("config set", set)]
        {
            let row = format!("{source}: {setting} {typed}");
            table.exits(&row, &result, if expected.is_some() { 0 } else { 2 }, &[]);
            if result.code == Some(0) {
                table.equal(&row, shown(&result, section, key), expected);
            }
        }
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_take_units() {
    check_settings(&[
        ("storage.max_bytes", "500MB", Some(500_000_000)),
        ("storage.max_bytes", "1.5 GiB", Some(1_610_612_736)),
        ("files.others_bytes", "2gb", Some(2_000_000_000)),
        ("limits.max_past_s", "6m", Some(360)),
        ("limits.max_past_s", "6mo", Some(6 * MONTH_S)),
        ("limits.max_past_s", "1y", Some(YEAR_S)),
        ("limits.max_past_s", "2 weeks", Some(14 * DAY_S)),
        ("discovery.timeout_ms", "2s", Some(2_000)),
        ("plugins.budget_ms", "250ms", Some(250)),
        ("budget.history_days", "2 weeks", Some(14)),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_keep_plain_numbers_and_refuse_wrong_units() {
    check_settings(&[
        ("storage.max_bytes", "500000000", Some(500_000_000)),
        ("limits.max_past_s", "30", Some(30)),
        ("plugins.budget_ms", "30", Some(30)),
        ("budget.history_days", "7", Some(7)),
        ("storage.max_bytes", "2 weeks", None),
        ("storage.max_bytes", "99999999999 TB", None),
        ("limits.max_past_s", "500MB", None),
        // Above the setting's range.
        ("plugins.budget_ms", "2h", None),
        // Rounding these down to 0 would lift the limit.
        ("budget.history_days", "6m", None),
        ("limits.max_past_s", "100ms", None),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_rules_take_units() {
    for builder in [
        builder().table("[[retention]]\nmax_age_s = '1y'\nmax_bytes = '500MB'"),
        builder().env("NOSTR_GATEWAY_RETENTION", "[{ max_age_s = '1y', max_bytes = '500MB' }]"),
    ] {
        let result = builder.command(&["config", "show"]).await;
        result.assert_success();
        assert_eq!(shown(&result, "retention", "max_age_s"), Some(YEAR_S));
        assert_eq!(shown(&result, "retention", "max_bytes"), Some(500_000_000));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flags_take_ages_and_dates() {
    let (gateway, keys, now) = (builder().start().await, Keys::generate(), events::now());
    let rows = [
        ("2020-12-01", 1_606_780_800),
        ("1y", now - YEAR_S),
        ("6mo", now - 6 * MONTH_S),
        ("90d", now - 90 * DAY_S),
        ("2 weeks", now - 14 * DAY_S),
        ("60m", now - 3_600),
    ];
    let times = Vec::from_iter(rows.iter().flat_map(|(_, time)| [time - 900, time + 900]));
    let notes = Vec::from_iter(times.iter().map(|&time| events::event(&keys, 1, "", &[], time)));
    publish(&gateway, "town", &notes).await;

    let mut table = Table::default();
    for (typed, cutoff) in rows {
        let older = times.iter().filter(|&&time| time < cutoff).count();

        let line = format!("delete --dry-run --older-than '{typed}'");
        let result = run(&gateway, &line).await;
        let count = result.stdout.split_whitespace().find_map(|word| word.parse().ok());
        table.check(&line, count == Some(older), &older.to_string(), &result);

        let relay = ScriptedRelay::start(Script::default()).await;
        let line = format!("sync {} --direction up --since '{typed}'", relay.url());
        table.exits(&line, &run(&gateway, &line).await, 0, &[]);
        table.equal(&line, relay.ids().len(), times.len() - older);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn since_refuses_a_small_number_and_accepts_unix_seconds() {
    let (gateway, relay) = (builder().start().await, ScriptedRelay::start(Script::default()).await);

    let mut table = Table::default();
    for (typed, code) in [("1606780800", 0), ("30", 2), ("2020-13-01", 2)] {
        let line = format!("sync {} --since {typed}", relay.url());
        table.exits(&line, &run(&gateway, &line).await, code, &[]);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_without_a_scheme_gets_one() {
    let (gateway, relay) = (builder().start().await, ScriptedRelay::start(Script::default()).await);
    let mut table = Table::default();

    // `config show` connects to nothing.
    for (typed, url) in [
        ("ws://relay.invalid", "ws://relay.invalid"),
        ("relay.invalid", "wss://relay.invalid"),
        ("relay.invalid:7777/nostr", "wss://relay.invalid:7777/nostr"),
        ("localhost.invalid", "wss://localhost.invalid"),
        ("localhost:7777", "ws://localhost:7777"),
        ("[::1]:7777", "ws://[::1]:7777"),
    ] {
        let line = format!("config show --upstream {typed}");
        let result = builder().default_sharing("town").command(&arguments(&line)).await;
        table.exits(&line, &result, 0, &[url]);
    }

    let address = relay.url().replace("ws://", "");
    let bring = format!("owner bring {}", Keys::generate().public_key());
    for command in ["sync", &bring, "upstream add --topic town"] {
        let line = format!("{command} {address}");
        table.exits(&line, &run(&gateway, &line).await, 0, &[]);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_nsec_is_refused_and_never_echoed() {
    let (gateway, relay) = (builder().start().await, ScriptedRelay::start(Script::default()).await);
    stdout(&gateway, "topic create den --private").await;
    let nsec = Keys::generate().secret_key().to_bech32().unwrap();
    let secret = &nsec[5..25];

    let mut results = Vec::new();
    for row in [
        "owner add NSEC",
        "owner add nostr:NSEC",
        "owner remove NSEC",
        "owner bring NSEC RELAY",
        "inbox on NSEC",
        "timeline on NSEC --relay RELAY",
        "upstream add RELAY --topic town --follow NSEC",
        "ban NSEC",
        "allow NSEC",
        "where NSEC",
        "topic allow den NSEC",
        "topic invite den --moderator NSEC",
        r#"scan {"authors":["NSEC"]}"#,
        "config set relay.owners NSEC",
        "status NSEC",
        "topic join NSEC",
    ] {
        let line = row.replace("NSEC", &nsec).replace("RELAY", &relay.url());
        results.push((row, run(&gateway, &line).await));
    }
    let list = format!("['{nsec}']");
    for (row, builder) in [
        ("file", builder().set("relay", "owners", &list)),
        ("variable", builder().env("NOSTR_GATEWAY_RELAY__OWNERS", &list)),
    ] {
        results.push((row, builder.command(&["config", "show"]).await));
    }

    let mut table = Table::default();
    for (row, result) in results {
        let is_met = matches!(result.code, Some(1 | 2)) && !output(&result).contains(secret);
        table.check(row, is_met, "a refusal without the key", result);
    }
    let audit = fs::read_to_string(gateway.data_dir().join("audit.jsonl")).unwrap();
    table.check("audit file", !audit.contains(secret), "no key", &audit);
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_size_limit_below_an_empty_database_removes_nothing() {
    const CODE: &str = "size_limit_too_small";
    let (mut gateway, keys) = (builder().start().await, Keys::generate());
    publish(&gateway, "town", &[events::note(&keys, "first")]).await;
    gateway.interrupt().await;

    let mut gateway =
        gateway.restart_with(|builder| builder.set("storage", "max_bytes", "500")).await;
    poll_until(CODE, TIMEOUT, async || {
        assert_eq!(contents(&gateway, "export").await, ["first"]);
        has_problem(&gateway, CODE).await.then_some(())
    })
    .await;
    publish(&gateway, "town", &[events::note(&keys, "second")]).await;
    gateway.interrupt().await;

    let gateway =
        gateway.restart_with(|builder| builder.set("storage", "max_bytes", "'500MB'")).await;
    assert_eq!(contents(&gateway, "export").await, ["first", "second"]);
    assert!(!has_problem(&gateway, CODE).await);
}
