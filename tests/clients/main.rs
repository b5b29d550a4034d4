//! Tests Nostr client libraries against the gateway binary.
//!
//! `tests/clients/run` installs the libraries of other languages and runs this program with all of them.
//! `cargo test` runs it with the Rust library only.
//!
//! Each program has its own gateway. It writes `ok CHECK`, `not ok CHECK: REASON`, or `absent CHECK` if its
//! library has no such function. With `restart` (graceful) or `crash` (`kill -9`) it requests a restart of the
//! gateway; the answer on its standard input is `restarted`. The required checks are listed here and in the
//! table of README.md: a check that did not run has failed.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

mod rust_sdk;
mod table;

use std::{
    collections::BTreeMap,
    convert::identity,
    env,
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder,
    tls::{self, Certificate},
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    task::JoinSet,
    time::Instant,
};

use table::Outcome;

/// The gateway binary, built from this tree together with this program.
static GATEWAY: nostr_gateway_tests::GatewayBinary = nostr_gateway_tests::gateway_binary!();

/// Environment variable with the folder of the Node programs, set by `tests/clients/run`.
const NODE: &str = "CLIENTS_NODE";
/// Environment variable with the Python virtual environment, set by `tests/clients/run`.
const PYTHON: &str = "CLIENTS_PYTHON";
/// With this argument, this program is the client for Rust.
const RUST_PROGRAM: &str = "--nostr-sdk-rust";

/// A topic that every gateway joins. Its name must be escaped in URLs.
const TOPIC: &str = "one two";

/// The public key of the secret key in `moderation.mjs`.
const MODERATOR: &str = "npub1nzwqkakt2cuhrlwfhme3asrvx4s0xfyadm57tkpu2a39t9hqtahs7fsn89";

/// Timeout for the program of one library.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Libraries that run at once. Many of them start a browser and several gateways. All together overload two cores,
/// so that a page needs longer to load than its timeout.
static RUNNING: Semaphore = Semaphore::const_new(4);

/// These mostly wait, and take the longest. They start first, so that the others run beside them.
const SLOWEST: [&str; 3] = ["page", "page-people", "tasks"];

/// A client library with its test program and the required checks.
struct Library {
    name: &'static str,
    program: Program,
    required: &'static [&'static [&'static str]],
    /// Adapts the settings of its gateway.
    configure: fn(GatewayBuilder) -> GatewayBuilder,
}

impl Library {
    /// Returns the expected outcome of each check, by its title.
    fn checks(&self) -> BTreeMap<String, Outcome> {
        let required = self.required.iter().copied().flatten();
        let required = required.map(|&check| (check.to_owned(), Outcome::Passes));
        required.chain(table::cells(self.name)).collect()
    }
}

enum Program {
    /// A script in the folder [`NODE`].
    Node(&'static str),
    Python(&'static str),
    /// This program itself with this argument.
    Own(&'static str),
}

/// Checks of nostr-tools, NDK and nostr-sdk. They send gift wraps to keys that the gateway does not know.
const CHECKS: &[&str] = &[
    "publish",
    "forged",
    "subscribe",
    "topic",
    "restart",
    "crash",
    "auth",
    "auth live",
    "stranger",
    "count",
    "count guarded",
    "search",
    "negentropy",
    "negentropy guarded",
];

const LIBRARIES: &[Library] = &[
    Library {
        name: "tasks",
        program: Program::Node("tasks.mjs"),
        // All its checks are cells of the table.
        required: &[],
        configure: GatewayBuilder::store_undeliverable,
    },
    Library {
        name: "browser",
        program: Program::Node("browser.mjs"),
        required: &[&[
            "applesauce cache",
            "snort cache",
            "cache at the address",
            "only own notes are shared",
            "refusals",
            "advice",
        ]],
        configure: |builder| {
            let unlimited = ["messages_per_s", "messages_per_s_per_ip", "events_per_minute_per_ip"];
            unlimited.iter().fold(builder.default_sharing(TOPIC), |b, key| b.set("rates", key, "0"))
        },
    },
    Library {
        name: "https",
        program: Program::Node("https.mjs"),
        required: &[&["wss", "ws on loopback", "ws on another machine"]],
        configure: with_tls,
    },
    Library {
        name: "page",
        program: Program::Node("page.mjs"),
        required: &[&[
            "first visit",
            "sign in",
            "second machine",
            "private topic",
            "web client",
            "web client in a private topic",
            "markup",
            "ban",
            "plugins",
            "review",
            "restore a list",
            "another signer",
            "inbox",
            "access rules",
            "problems",
            "activity",
            "phone",
            "keyboard",
            "foreign page",
            "old links",
            "hundred topics",
            "layout",
            "stop",
        ]],
        configure: identity,
    },
    Library {
        name: "page-timeline",
        program: Program::Node("page-timeline.mjs"),
        required: &[&[
            "timeline",
            "reposts, quotes and mutes",
            "private notes",
            "offline",
            "off and many follows",
        ]],
        configure: identity,
    },
    Library {
        name: "page-first-run",
        program: Program::Node("page-first-run.mjs"),
        required: &[&[
            "a timeline, by keyboard",
            "a room",
            "joining a default topic, and leaving the others",
            "leaving the topic that a bridge uses",
            "a bridge of one hashtag",
            "the card and the drawing",
            "editing, with a preview",
            "an open form, and a change in the terminal",
            "what waits, and removal",
            "a slow relay that refuses a note",
        ]],
        configure: identity,
    },
    Library {
        name: "page-settings",
        program: Program::Node("page-settings.mjs"),
        required: &[&[
            "a note that is only here",
            "a deletion",
            "a private note",
            "the outbox",
            "pictures, by a click",
            "the name, and a writer",
            "start at login",
            "the disk limit",
            "daily backups",
            "without an extension",
        ]],
        configure: identity,
    },
    Library {
        name: "page-reading",
        program: Program::Node("page-reading.mjs"),
        required: &[&[
            "new notes wait behind a count",
            "back keeps the place",
            "mentions, and one person",
            "warnings and other kinds",
            "hashtags",
            "a room",
            "a visitor behind a proxy",
        ]],
        configure: identity,
    },
    Library {
        name: "page-members",
        program: Program::Node("page-members.mjs"),
        required: &[&["members and guests", "mailbox"]],
        configure: identity,
    },
    Library {
        name: "page-rooms",
        program: Program::Node("page-rooms.mjs"),
        required: &[&[
            "chat",
            "via a member",
            "nip29",
            "notes",
            "unread in the title",
            "allow and open",
            "a picture on an https site",
        ]],
        configure: with_tls,
    },
    Library {
        name: "page-files",
        program: Program::Node("page-files.mjs"),
        required: &[&[
            "drafts and delivery",
            "pictures without metadata",
            "kinds, reactions and unread notes",
            "a reaction that crosses a new note",
            "withdrawn reactions",
            "any file",
            "a falsified canvas",
            "a file is never a page",
            "delete",
        ]],
        configure: identity,
    },
    Library {
        name: "page-people",
        program: Program::Node("page-people.mjs"),
        required: &[&[
            "bring",
            "private conversation",
            "name a neighbor",
            "names stay text",
            "links and reactions",
            "pictures",
            "older notes and search",
            "hide and mute",
            "report as a moderator",
            "plugin forms",
            "plugin shadow mode, log and rollback",
            "numbers agree",
        ]],
        configure: identity,
    },
    Library {
        name: "nostr-tools",
        program: Program::Node("nostr-tools.mjs"),
        required: &[CHECKS, &["alive"]],
        // It expects an OK without text for a note that enters no topic.
        configure: GatewayBuilder::share_all,
    },
    Library {
        name: "nostr-tools-moderation",
        program: Program::Node("moderation.mjs"),
        required: &[&["report", "mute list", "encrypted mutes", "taking back"]],
        configure: |builder| {
            let topics = format!("topics = {{ {TOPIC:?} = [{MODERATOR:?}] }}");
            builder.set("plugins", "budget_ms", "5000").install_shipped_plugin(
                "moderators",
                &topics,
                &["kv", "lookup", "hiding", "known-authors"],
            )
        },
    },
    Library {
        name: "ndk",
        program: Program::Node("ndk.mjs"),
        required: &[CHECKS, &["alive"]],
        configure: GatewayBuilder::store_undeliverable,
    },
    Library {
        name: "old-javascript",
        program: Program::Node("old.mjs"),
        required: &[&["nostr-tools 1", "nostr-tools 1 auth", "ndk 1"]],
        configure: identity,
    },
    Library {
        name: "old-python",
        program: Program::Python("old.py"),
        required: &[&["publish"]],
        configure: identity,
    },
    Library {
        name: "nostr-sdk-rust",
        program: Program::Own(RUST_PROGRAM),
        required: &[CHECKS],
        configure: GatewayBuilder::store_undeliverable,
    },
    Library {
        name: "nostr-sdk-python",
        program: Program::Python("nostr-sdk.py"),
        required: &[CHECKS],
        configure: GatewayBuilder::store_undeliverable,
    },
];

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [program, url] = arguments.as_slice()
        && program == RUST_PROGRAM
    {
        rust_sdk::run(url).await;
        return ExitCode::SUCCESS;
    }

    for row in table::rows() {
        let is_checked = LIBRARIES.iter().any(|library| library.name == row.test);
        assert!(is_checked, "README.md names the unknown test {:?}", row.test);
    }

    // As with other tests, words select by a part of the name; options are for the standard harness.
    let words: Vec<&String> = arguments.iter().filter(|word| !word.starts_with("--")).collect();
    let installed = env::var_os(NODE).is_some() && env::var_os(PYTHON).is_some();
    let libraries = LIBRARIES
        .iter()
        .filter(|library| installed || matches!(library.program, Program::Own(_)))
        .filter(|library| {
            words.is_empty() || words.iter().any(|word| library.name.contains(*word))
        });

    let mut libraries = Vec::from_iter(libraries);
    libraries.sort_by_key(|library| !SLOWEST.contains(&library.name));

    let begin = Instant::now();
    let mut running = JoinSet::new();
    for library in libraries {
        running.spawn(run(library, RUNNING.acquire().await.unwrap()));
    }

    let (mut passed, mut failed) = (0, 0);
    // Without the libraries that `run` installs most are skipped, and a word may be meant for other tests.
    if installed && running.is_empty() {
        println!("not ok: there is no library with {words:?} in its name");
        failed += 1;
    }
    while let Some(end) = running.join_next().await {
        // The panic has already printed its reason.
        let (ok, all) = end.unwrap_or((0, 1));
        passed += ok;
        failed += all - ok;
    }
    println!(
        "test result: {}. {passed} passed; {failed} failed; 0 ignored; 0 measured; 0 filtered out; \
         finished in {:.2}s",
        if failed == 0 { "ok" } else { "FAILED" },
        begin.elapsed().as_secs_f32()
    );
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the program of one library. Returns the number of passed checks and of all checks.
async fn run(library: &'static Library, _permit: SemaphorePermit<'static>) -> (usize, usize) {
    let begin = Instant::now();
    // Restarts keep the port, so that clients can reconnect.
    let gateway = GatewayBuilder::new(GATEWAY, library.name).topics(&[TOPIC]);
    let gateway = (library.configure)(gateway).start().await;
    let (tls_url, folder) = (tls::url(&gateway), gateway.config_file().with_file_name(""));
    let mut gateway = Some(gateway);
    let url = gateway.as_ref().map(Gateway::url).unwrap();
    let mut command = library.program.command(&url);
    if let Some(tls_url) = tls_url {
        command.env("CLIENTS_TLS_URL", tls_url).env("CLIENTS_TLS_FOLDER", folder);
    }
    let mut child = Child::spawn(library.name, command);

    let mut pending = library.checks();
    let (mut passed, mut all) = (0, pending.len());
    let deadline = Instant::now() + TIMEOUT;
    let mut lines = 0;
    while let Some(line) = child.next_stdout_line(&mut lines, deadline).await {
        let name = library.name;
        if line == "restart" || line == "crash" {
            let before = gateway.take().unwrap();
            gateway = Some(come_back(before, line == "crash").await);
            child.write_line("restarted").await;
            continue;
        }

        // Libraries write other lines, too.
        let Some((outcome, check)) = Outcome::from_line(&line) else { continue };
        let title = check.split(':').next().unwrap();
        let Some(expected) = pending.remove(title) else {
            println!("not ok {name} {check} (not a check of this library, or a second time)");
            all += 1;
            continue;
        };

        passed += usize::from(outcome == expected);
        print_result(name, check, outcome, expected);
    }

    for check in pending.keys() {
        println!("not ok {} {check}: did not run", library.name);
    }
    if passed < all {
        print_output(library.name, &child, gateway.as_ref());
    }
    child.kill().await;

    let result = if passed == all { "ok" } else { "FAILED" };
    println!("{result}: client {} ({} s)", library.name, begin.elapsed().as_secs());
    (passed, all)
}

/// Stops the gateway and starts it on the same port with the same data directory.
async fn come_back(mut gateway: Gateway, by_crash: bool) -> Gateway {
    if by_crash {
        gateway.sigkill().await;
    } else {
        let status = gateway.interrupt().await;
        assert!(status.success(), "the gateway ended with {status}");
    }
    gateway.restart_in_place().await
}

fn print_result(name: &str, check: &str, outcome: Outcome, expected: Outcome) {
    match (outcome, expected) {
        (Outcome::Passes, Outcome::Passes) => println!("ok {name} {check}"),
        (Outcome::Fails, Outcome::Passes) => println!("not ok {name} {check}"),
        (Outcome::Fails, Outcome::Fails) => println!("ok {name} {check} (fails, as with strfry)"),
        (Outcome::Absent, Outcome::Absent) => println!("ok {name} {check} (no function)"),
        _ => println!("not ok {name} {check} ({outcome:?}, but README.md expects {expected:?})"),
    }
}

fn print_output(name: &str, child: &Child, gateway: Option<&Gateway>) {
    println!("---- output of {name} ----");
    for line in child.stdout().iter().chain(&child.stderr()) {
        println!("{line}");
    }
    let log = gateway.map(Gateway::log).unwrap_or_default();
    println!("---- the end of its gateway's log ----");
    for line in &log[log.len().saturating_sub(40)..] {
        println!("{line}");
    }
}

impl Program {
    fn command(&self, url: &str) -> Command {
        let installed = |variable: &str| -> PathBuf {
            env::var_os(variable).expect("main has looked for it").into()
        };
        let mut command = match self {
            Self::Node(file) => {
                let mut command = Command::new("node");
                // Node searches packages beside the program.
                command.arg(installed(NODE).join(file));
                command.env("CLIENTS_GATEWAY", GATEWAY.as_str());
                command
            }
            Self::Python(file) => {
                let mut command = Command::new(installed(PYTHON).join("bin/python"));
                command.arg("-u");
                command.arg(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("clients").join(file));
                command
            }
            Self::Own(program) => {
                let mut command = Command::new(env::current_exe().unwrap());
                command.arg(program);
                command
            }
        };
        command.arg(url);
        command
    }
}

fn with_tls(builder: GatewayBuilder) -> GatewayBuilder {
    // A page that connects by a host name needs access rules.
    let builder = builder.open_access();
    Certificate::generate().install(builder).set("tls", "listen", r#"["127.0.0.1:0"]"#)
}
