//! Tests that a command does what the user meant, or says what it understood.

mod filters;
mod guesses;
mod preview_delete;
mod previews;
mod topic_names;
mod units;
mod without_preview;

use std::{fmt::Debug, fs, time::Duration};

use nostr_gateway_tests::{CommandResult, Gateway, GatewayBuilder, RawClient, poll_until};
use nostr_sdk::{Event, JsonUtil};

use crate::GATEWAY;

const TIMEOUT: Duration = Duration::from_secs(60);
const DAY_S: u64 = 86_400;

/// Collects the failed rows of a table, so that one run shows all of them.
#[derive(Default)]
struct Table {
    failures: Vec<String>,
}

impl Table {
    fn check(&mut self, row: &str, is_met: bool, expected: &str, actual: impl Debug) {
        if !is_met {
            self.failures.push(format!("`{row}`: expected {expected}, got {actual:?}"));
        }
    }

    fn equal<T: Debug + PartialEq>(&mut self, row: &str, actual: T, expected: T) {
        self.check(row, actual == expected, &format!("{expected:?}"), actual);
    }

    fn contains(&mut self, row: &str, text: &str, fragments: &[&str]) {
        let has_all = fragments.iter().all(|fragment| text.contains(fragment));
        self.check(row, has_all, &format!("{fragments:?}"), text);
    }

    /// Checks the exit code, and that each fragment is on one of the two streams.
    fn exits(&mut self, row: &str, result: &CommandResult, code: i32, fragments: &[&str]) {
        self.check(row, result.code == Some(code), &format!("exit code {code}"), result);
        if result.code == Some(code) {
            self.contains(row, &output(result), fragments);
        }
    }

    /// Checks for success, with nothing on standard error but the line that names the data directory.
    fn succeeds_quietly(&mut self, row: &str, result: &CommandResult) {
        let is_quiet = result.stderr.lines().all(|line| line.starts_with("using the gateway"));
        self.check(row, result.code == Some(0) && is_quiet, "success without a preview", result);
    }

    #[track_caller]
    fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
    }
}

/// Configures a gateway in the public topic `town`. It logs only errors, because log lines could pass for a preview.
fn builder() -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).env("RUST_LOG", "error")
}

/// Splits a command line at spaces. Text in single quotes is one argument.
fn arguments(line: &str) -> Vec<&str> {
    let parts = line.split('\'').enumerate();
    parts
        .flat_map(
            |(n, part)| if n % 2 == 1 { vec![part] } else { part.split_whitespace().collect() },
        )
        .collect()
}

/// Runs a command line. Earlier changes to the configuration file stay.
async fn run(gateway: &Gateway, line: &str) -> CommandResult {
    gateway.command_after_edit(&arguments(line)).await
}

/// Runs a command line that must succeed, and returns its standard output.
async fn stdout(gateway: &Gateway, line: &str) -> String {
    let result = run(gateway, line).await;
    assert_eq!(result.code, Some(0), "{line}: {result:?}");
    result.stdout.trim().to_owned()
}

fn output(result: &CommandResult) -> String {
    format!("{}{}", result.stdout, result.stderr)
}

/// Writes a file into the working directory of the gateway's commands.
fn write_file(gateway: &Gateway, name: &str, text: &str) {
    fs::write(gateway.config_file().with_file_name(name), text).unwrap();
}

fn write_events(gateway: &Gateway, name: &str, events: &[Event]) {
    write_file(gateway, name, &Vec::from_iter(events.iter().map(Event::as_json)).join("\n"));
}

async fn publish(gateway: &Gateway, topic: &str, events: &[Event]) {
    let mut client = RawClient::connect(&gateway.topic_url(topic)).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

/// Returns the contents of the events that a command prints, sorted.
async fn contents(gateway: &Gateway, line: &str) -> Vec<String> {
    let text = stdout(gateway, line).await;
    let mut contents =
        Vec::from_iter(text.lines().map(|line| Event::from_json(line).unwrap().content));
    contents.sort();
    contents
}

async fn has_problem(gateway: &Gateway, code: &str) -> bool {
    let status = gateway.status().await;
    status["problems"].as_array().unwrap().iter().any(|problem| problem["code"] == code)
}

async fn wait_for_problem(gateway: &Gateway, code: &str) {
    poll_until(code, TIMEOUT, async || has_problem(gateway, code).await.then_some(())).await;
}
