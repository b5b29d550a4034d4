//! Follows a problem from its listing to its end, and moves a gateway through time.

use std::{fs, path::PathBuf, time::Duration};

use nostr_gateway::pipeline::problems::{Problem, ProblemCode};
use nostr_gateway_tests::{
    CommandResult, Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, libfaketime,
    plugins::replace, poll_until, scripted::Script,
};
use nostr_sdk::{Event, Keys};
use tokio::time::{Instant, sleep};

use crate::common::sharing::{builder, npub};

/// A fault must be listed within this time, and its end, too.
pub const MINUTE: Duration = Duration::from_secs(60);
pub const HOUR_S: i64 = 3_600;
pub const DAY_S: i64 = 24 * HOUR_S;
/// `/status` asks all parts, and the scenes poll it for many seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub async fn problems(gateway: &Gateway) -> Vec<Problem> {
    serde_json::from_value(gateway.status().await["problems"].take()).unwrap()
}

pub async fn codes(gateway: &Gateway) -> Vec<ProblemCode> {
    problems(gateway).await.iter().map(|problem| problem.code).collect()
}

/// Polls the list until `select` returns a value. A timeout shows the last list.
async fn watch<T>(gateway: &Gateway, what: &str, select: impl Fn(&[Problem]) -> Option<T>) -> T {
    let deadline = Instant::now() + MINUTE;
    loop {
        let problems = problems(gateway).await;
        if let Some(value) = select(&problems) {
            return value;
        }
        assert!(Instant::now() < deadline, "not within a minute: {what}: {problems:#?}");
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for a problem whose effect has these words.
pub async fn listed(gateway: &Gateway, code: ProblemCode, subject: &str, words: &str) -> Listed {
    let what = format!("{} of {subject:?} is listed with {words:?}", code.name());
    let is_wanted =
        |one: &&Problem| one.code == code && one.subject == subject && one.effect.contains(words);
    let problem = watch(gateway, &what, |all| all.iter().find(is_wanted).cloned()).await;
    assert!(!problem.remedy.is_empty(), "{problem:?}");
    Listed { problem, was_command_run: false }
}

/// Waits for a problem with any subject, which must be serious.
pub async fn listed_as_serious(gateway: &Gateway, code: ProblemCode) -> Listed {
    let listed = listed_with_any_subject(gateway, code).await;
    assert!(listed.problem.is_serious(), "{:?}", listed.problem);
    listed
}

pub async fn listed_with_any_subject(gateway: &Gateway, code: ProblemCode) -> Listed {
    let what = format!("{} is listed", code.name());
    let problem =
        watch(gateway, &what, |all| all.iter().find(|one| one.code == code).cloned()).await;
    assert!(!problem.remedy.is_empty(), "{problem:?}");
    Listed { problem, was_command_run: false }
}

/// A problem that the gateway has listed.
pub struct Listed {
    pub problem: Problem,
    was_command_run: bool,
}

impl Listed {
    /// The arguments of the printed command, as a shell splits them. The caller must run them.
    pub fn take_arguments(&mut self) -> Vec<String> {
        self.was_command_run = true;
        let line = self.problem.command.strip_prefix("nostr-gateway ").expect("the program");
        let (mut arguments, mut is_quoted) = (vec![String::new()], false);
        for character in line.chars() {
            match character {
                '\'' => is_quoted = !is_quoted,
                ' ' if !is_quoted => arguments.push(String::new()),
                _ => arguments.last_mut().unwrap().push(character),
            }
        }
        arguments
    }

    /// Fills in a placeholder of the printed command, such as `NPUB`.
    pub fn fill(&mut self, placeholder: &str, value: &str) -> &mut Self {
        assert!(self.problem.command.contains(placeholder), "{:?}", self.problem);
        self.problem.command = self.problem.command.replace(placeholder, value);
        self
    }

    pub async fn try_command(&mut self, gateway: &Gateway) -> CommandResult {
        let arguments = self.take_arguments();
        gateway.command_after_edit(&Vec::from_iter(arguments.iter().map(String::as_str))).await
    }

    /// Runs the printed command, which must succeed, and returns its output.
    pub async fn run_command(&mut self, gateway: &Gateway) -> String {
        let result = self.try_command(gateway).await;
        // `doctor` also fails when it has found the cause.
        let is_diagnosis = self.problem.command == "nostr-gateway doctor"
            && result.code == Some(1)
            && result.stdout.starts_with("health");
        assert!(result.code == Some(0) || is_diagnosis, "{:?}: {result:?}", self.problem);
        result.stdout
    }

    /// Waits until this problem has ended, whatever else is listed.
    pub async fn ends_first(self, gateway: &Gateway) -> Ended {
        let Problem { code, subject, command, .. } = &self.problem;
        assert!(self.was_command_run, "the scene has not run `{command}`");
        let is_other = |one: &Problem| one.code != *code || one.subject != *subject;
        let what = format!("{} ends", code.name());
        watch(gateway, &what, |all| all.iter().all(is_other).then_some(())).await;
        Ended(*code)
    }

    /// Waits until this problem has ended, and no other is left.
    pub async fn ends(self, gateway: &Gateway) -> Ended {
        let ended = self.ends_first(gateway).await;
        watch(gateway, "the list is empty", |all| all.is_empty().then_some(())).await;
        ended
    }
}

/// Proves that a problem was listed, that its command was run, and that it has ended.
pub struct Ended(ProblemCode);

impl Ended {
    pub fn code(&self) -> ProblemCode {
        self.0
    }
}

/// Runs a command that must succeed, and keeps what earlier ones have written to the configuration file.
pub async fn run(gateway: &Gateway, line: &str) -> String {
    let result = gateway.command_after_edit(&Vec::from_iter(line.split(' '))).await;
    result.assert_success();
    result.stdout
}

pub async fn publish(gateway: &Gateway, event: &Event) {
    RawClient::connect(&gateway.url()).await.publish_accepted(event).await;
}

pub async fn relay() -> ScriptedRelay {
    ScriptedRelay::start(Script::default()).await
}

/// A relay that refuses connections until it is restarted.
pub async fn stopped_relay() -> ScriptedRelay {
    let mut relay = relay().await;
    relay.stop();
    relay
}

pub async fn arrives(relay: &ScriptedRelay, event: &Event) {
    let has_it = async || relay.ids().contains(&event.id.to_hex()).then_some(());
    poll_until("the relay has the event", MINUTE, has_it).await;
}

pub fn relay_list(keys: &Keys, relays: &[&ScriptedRelay]) -> Event {
    let tags = Vec::from_iter(relays.iter().map(|relay| ["r".to_owned(), relay.url()]));
    let tags = Vec::from_iter(tags.iter().map(|[name, url]| [name.as_str(), url.as_str()]));
    let tags = Vec::from_iter(tags.iter().map(<[_; 2]>::as_slice));
    events::event(keys, 10_002, "", &tags, events::now() - 60)
}

/// A gateway in the topic `town` that sends the events of this owner to relays on loopback.
pub fn with_outbox(owner: &Keys) -> GatewayBuilder {
    builder("A")
        .set("relay", "owners", &format!("['{}']", npub(owner)))
        .set("outbox", "enabled", "true")
        .set("outbox", "allow_private_relays", "true")
}

/// Restarts the gateway as if it had run for so many more seconds, in which its held events and deliveries waited.
pub async fn after_running_for(mut gateway: Gateway, seconds: i64) -> Gateway {
    assert!(gateway.interrupt().await.success());
    let sql = format!(
        "UPDATE review_queue SET received_at = received_at - {seconds}; \
         UPDATE deliveries SET queued_at = queued_at - {seconds}, due_at = 0"
    );
    let database = rusqlite::Connection::open(gateway.data_dir().join("gateway.db")).unwrap();
    database.execute_batch(&sql).unwrap();
    drop(database);
    gateway.restart().await
}

/// The clock of a gateway, which can be set while it runs. Needs faketime.
pub struct Clock(PathBuf);

impl Clock {
    /// Controls only the time of day, as NTP does.
    pub fn of_day(builder: GatewayBuilder) -> (GatewayBuilder, Self) {
        Self::with_timers(builder.env("FAKETIME_DONT_FAKE_MONOTONIC", "1"))
    }

    /// Also controls the monotonic clock, so that moving ahead skips a long wait.
    pub fn with_timers(builder: GatewayBuilder) -> (GatewayBuilder, Self) {
        let clock = Self(builder.config_file().with_file_name("clock"));
        clock.set_ahead(0);
        let builder = builder
            .env("LD_PRELOAD", &libfaketime())
            .env("FAKETIME_TIMESTAMP_FILE", clock.0.to_str().unwrap())
            // A jump must not take effect later, when it would time out a request.
            .env("FAKETIME_NO_CACHE", "1")
            .env("FAKETIME_FORCE_MONOTONIC_FIX", "0")
            .env("NO_FAKE_STAT", "1");
        (builder, clock)
    }

    pub fn set_ahead(&self, seconds: i64) {
        replace(&self.0, format!("{seconds:+}\n").as_bytes());
    }
}

/// Writes a backup beside the configuration file, and returns its path.
pub async fn backup(gateway: &Gateway, flags: &str) -> String {
    let file = gateway.config_file().with_file_name("backup").display().to_string();
    run(gateway, format!("backup {file} {flags}").trim()).await;
    assert!(fs::exists(&file).unwrap());
    file
}
