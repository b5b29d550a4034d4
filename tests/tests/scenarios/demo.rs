//! Runs `nostr-gateway demo` as a newcomer would: beside their own settings, in a terminal, and with interruptions.

use std::{fs, path::Path, process::Command, time::Duration};

use nostr_gateway_tests::{Child, Network, REPLY_TIMEOUT, RawClient, events, http, poll_until};
use nostr_sdk::Keys;
use tempfile::TempDir;

use crate::{GATEWAY, obsolete_copies::has};

const DEMO_TIMEOUT: Duration = Duration::from_secs(180);
const README: &str = include_str!("../../../README.md");

/// A run of the demo, whose home and temporary folder are one empty folder.
struct Demo {
    process: Child,
    home: TempDir,
}

impl Demo {
    fn start(mut command: Command) -> Self {
        let home = tempfile::tempdir().unwrap();
        command.current_dir(&home).env("HOME", home.path()).env("TMPDIR", home.path());
        // Each of these would break the demo if it applied.
        command.env("NOSTR_GATEWAY_CONFIG", "missing.toml");
        command.env("NOSTR_GATEWAY_DATA_DIR", "own");
        command.env("NOSTR_GATEWAY_DISCOVERY__DHT", "false");
        Self { process: Child::spawn("demo", command), home }
    }

    fn with_pipes(mut program: Command) -> Self {
        program.arg("demo");
        Self::start(program)
    }

    async fn line_with(&self, text: &str) -> String {
        self.process.stdout_line(DEMO_TIMEOUT, |line| line.contains(text)).await
    }

    /// The ids of its gateways' processes and their commands, whose data directory ends with this name.
    fn processes(&self, name: &str) -> Vec<String> {
        let prefix = format!("NOSTR_GATEWAY_DATA_DIR={}", self.home.path().display());
        let mut found = Vec::new();
        for process in fs::read_dir("/proc").unwrap().flatten() {
            let variables = fs::read_to_string(process.path().join("environ")).unwrap_or_default();
            if variables.split('\0').any(|text| text.starts_with(&prefix) && text.ends_with(name)) {
                found.push(process.file_name().into_string().unwrap());
            }
        }
        found
    }

    async fn assert_no_processes(&self) {
        let have_ended = async || self.processes("").is_empty().then_some(());
        poll_until("the demo's processes have ended", REPLY_TIMEOUT, have_ended).await;
    }

    async fn assert_ends_cleanly(&mut self, code: i32) {
        assert_eq!(self.process.exit(DEMO_TIMEOUT).await.code(), Some(code));
        self.assert_no_processes().await;
        let left = Vec::from_iter(fs::read_dir(&self.home).unwrap());
        assert!(left.is_empty(), "{left:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn it_prints_what_the_readme_shows_and_stays_on_loopback() {
    let network = Network::create();
    let host = network.add("demo", 2, 3);
    // With a route, a packet for any address would be counted. IPv6 makes the kernel send packets of its own.
    let router = network.host(1).to_string();
    let route = ["route", "replace", "default", "via", &router];
    assert!(host.command(Path::new("ip")).args(route).status().unwrap().success());
    host.nft(
        "table inet wire { counter wire { }\n chain out { type filter hook output priority 0; \
         oifname != lo meta l4proto != ipv6-icmp counter name wire drop; udp dport 53 counter name wire; }\n}\n",
    );

    let mut demo = Demo::with_pipes(host.command(Path::new(GATEWAY.as_str())));
    demo.assert_ends_cleanly(0).await;
    assert_eq!(host.traffic().packets, 0);

    // Ports and times differ.
    let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let printed = format!("```text\n{}\n```", demo.process.stdout().join("\n"));
    assert!(without_digits(README).contains(&without_digits(&printed)), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs script"]
async fn in_a_terminal_it_serves_clients_until_ctrl_c() {
    let mut terminal = Command::new("script");
    terminal.args([
        "--quiet",
        "--return",
        "--command",
        &format!("exec '{}' demo", GATEWAY.as_str()),
        "/dev/null",
    ]);
    let mut demo = Demo::start(terminal);
    let url = async |text| demo.line_with(text).await.split_whitespace().last().unwrap().to_owned();

    let note = events::note(&Keys::generate(), "my own");
    RawClient::connect(&url("  A  ws://").await).await.publish_accepted(&note).await;
    let at_c = url("  C  ws://").await;
    poll_until("C has the note", DEMO_TIMEOUT, async || has(&at_c, &note).await.then_some(()))
        .await;

    let link = url("#token=").await;
    let address = link.split('/').nth(2).unwrap();
    let page = http::request(address, "GET", "/", &[("Accept", "text/html")]).await;
    assert!(page.body.contains("<html"), "{page:?}");

    demo.process.write_line("\x03").await;
    demo.assert_ends_cleanly(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signal_in_the_middle_leaves_no_gateway_running() {
    for signal in ["INT", "HUP", "KILL"] {
        let mut demo = Demo::with_pipes(Command::new(GATEWAY.as_str()));
        demo.line_with("found each other").await;
        assert!(demo.processes("").len() >= 3);
        demo.process.signal(signal);
        match signal {
            "KILL" => demo.assert_no_processes().await,
            _ => demo.assert_ends_cleanly(130).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_fails_if_a_gateway_dies() {
    let mut demo = Demo::with_pipes(Command::new(GATEWAY.as_str()));
    demo.line_with("found each other").await;
    Command::new("kill").arg("-KILL").args(demo.processes("/B")).status().unwrap();

    demo.line_with("FAILED").await;
    demo.assert_ends_cleanly(1).await;
    assert!(!demo.process.stdout().concat().contains("All steps worked"));
}
