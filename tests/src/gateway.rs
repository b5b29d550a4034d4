//! Starts the gateway binary as users do, with a data directory and a configuration file, and controls it.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    sync::Arc,
    time::Duration,
};

use nostr_sdk::Keys;
use serde_json::Value;
use tempfile::TempDir;

use crate::{Child, Namespace, Testnet, compiled_plugins, http, poll_until};

/// Includes migrations and Cranelift compilation on a busy machine.
const START: Duration = Duration::from_secs(120);

/// `doctor` waits for servers that do not answer, and `plugin add` compiles.
const COMMAND: Duration = Duration::from_secs(180);

/// Limit for draining at shutdown.
const STOP: Duration = Duration::from_secs(120);

/// Configuration of a test gateway. Everything that could reach beyond the machine is off by default.
#[derive(Clone)]
pub struct GatewayBuilder {
    name: String,
    binary: PathBuf,
    directory: Arc<TempDir>,
    /// `section`, `key` and the value in TOML.
    settings: Vec<(String, String, String)>,
    tables: String,
    environment: Vec<(String, String)>,
    arguments: Vec<String>,
    namespace: Option<Arc<Namespace>>,
    start: Duration,
    gets_compiled_plugins: bool,
}

impl GatewayBuilder {
    /// A gateway with its own data directory, without topics and discovery.
    ///
    /// The default rule for `/` applies (`docs/spec/sharing.md`): an author's first events are shared after five
    /// seconds, and old ones never. A test that expects an event to leave, or to be withheld for another reason,
    /// uses a topic's URL, [`crate::RawClient::connect_as`] or [`Gateway::add_owner`].
    pub fn new(binary: &str, name: &str) -> Self {
        let builder = Self {
            name: name.to_owned(),
            binary: binary.into(),
            directory: Arc::new(TempDir::with_prefix("nostr-gateway-test-").unwrap()),
            settings: Vec::new(),
            tables: String::new(),
            environment: Vec::new(),
            arguments: Vec::new(),
            namespace: None,
            start: START,
            gets_compiled_plugins: true,
        };
        builder
            .set("relay", "listen", r#""127.0.0.1:0""#)
            .set("admin", "listen", r#""127.0.0.1:0""#)
            .set("endpoint", "bind", r#""127.0.0.1:0""#)
            .set("endpoint", "iroh_relays", r#""disabled""#)
            // Scenarios wait less long for lost neighbors. Those in `trials/` use the default.
            .set("endpoint", "idle_timeout_s", "6")
            .set("discovery", "dht", "false")
            .set("discovery", "mdns", "false")
            // Never use the developer's keyring.
            .set("secrets", "store", r#""file""#)
            .topics(&[])
    }

    /// Joins only this topic, and makes it the default one for events on `/`.
    pub fn default_sharing(self, topic: &str) -> Self {
        self.topics(&[topic]).set("topics", "default", &list(&[topic]))
    }

    /// Switches the rule for `/` off, for tests that must share old events or those of many authors there.
    pub fn share_all(self) -> Self {
        self.set("topics", "from", r#""all""#)
            .set("relay", "store_protected", "true")
            .store_undeliverable()
    }

    /// Stores gift wraps for recipients that the gateway does not know.
    pub fn store_undeliverable(self) -> Self {
        self.set("inbox", "store_undeliverable", "true")
    }

    /// Lifts the budgets for peers, caches and web pages, for tests that move many or old events.
    pub fn without_budgets(self) -> Self {
        self.set("budget", "strangers_bytes", "0").set("budget", "clients_bytes", "0")
    }

    /// Lets clients of proxies and other machines in.
    pub fn open_access(self) -> Self {
        self.set("access", "read", "'open'").set("access", "write", "'open'")
    }

    /// Sets a key of the configuration file, replacing an earlier value. `value` is TOML.
    pub fn set(mut self, section: &str, key: &str, value: &str) -> Self {
        self.settings.retain(|(s, k, _)| (s.as_str(), k.as_str()) != (section, key));
        self.settings.push((section.to_owned(), key.to_owned(), value.to_owned()));
        self
    }

    /// Removes a key from the file, so that the environment or the default applies.
    pub fn unset(mut self, section: &str, key: &str) -> Self {
        self.settings.retain(|(s, k, _)| (s.as_str(), k.as_str()) != (section, key));
        self
    }

    /// Appends tables such as `[[upstream]]`.
    pub fn table(mut self, toml: &str) -> Self {
        let _ = writeln!(self.tables, "{toml}");
        self
    }

    /// Removes all tables.
    pub fn no_tables(mut self) -> Self {
        self.tables.clear();
        self
    }

    /// Sets the topics to join. Events published on `/` go only to topics that their tags name.
    pub fn topics(self, names: &[&str]) -> Self {
        self.set("topics", "join", &list(names)).set("topics", "default", "[]")
    }

    /// Discovers peers in this DHT.
    pub fn dht(self, testnet: &Testnet) -> Self {
        self.set("discovery", "dht", "true")
            .set("discovery", "dht_bootstrap", &list(&testnet.bootstrap))
            .set("discovery", "dht_private_addresses", "true")
    }

    /// Adds an upstream relay whose events all go to a topic.
    pub fn upstream(self, name: &str, url: &str, topic: &str) -> Self {
        self.table(&format!(
            "[[upstream]]\nname = {name:?}\nurls = [{url:?}]\ndirection = \"down\"\ntopics = [{topic:?}]"
        ))
    }

    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Adds an argument after `run`.
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.to_owned());
        self
    }

    /// Sets the start timeout, where the default is too short.
    pub fn start_within(mut self, start: Duration) -> Self {
        self.start = start;
        self
    }

    /// Leaves the cache of compiled plugins to the gateway, for tests that look at it.
    pub fn compile_own_plugins(mut self) -> Self {
        self.gets_compiled_plugins = false;
        self
    }

    /// Runs the gateway in a network namespace, where this process can reach it.
    pub fn namespace(mut self, namespace: Arc<Namespace>) -> Self {
        let any = format!(r#""{}:0""#, namespace.address());
        self.namespace = Some(namespace);
        self.set("relay", "listen", &any)
            .set("admin", "listen", &any)
            .set("endpoint", "bind", &any)
            .set("access", "read", r#""open""#)
            .set("access", "write", r#""open""#)
    }

    /// Installs a shipped plugin with this `[config]` and these grants, as a user would.
    pub fn install_shipped_plugin(self, name: &str, config: &str, grant: &[&str]) -> Self {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins").join(name);
        let folder = self.plugin_folder(name);
        for file in [&format!("{name}.wasm"), "config.schema.json"] {
            fs::copy(shipped.join(file), folder.join(file)).unwrap();
        }
        let manifest = fs::read_to_string(shipped.join("plugin.toml")).unwrap();
        let (rest, _) = manifest.split_once("\n[config]\n").expect("it has a [config]");
        fs::write(folder.join("plugin.toml"), format!("{rest}\n[config]\n{config}\n")).unwrap();
        let file = self.data_dir().join("grants.toml");
        let mut grants = fs::read_to_string(&file).unwrap_or_default();
        if !grant.is_empty() && !grants.contains(&format!("[{name}]")) {
            let _ = writeln!(grants, "[{name}]\ngrant = {}", list(grant));
            fs::write(file, grants).unwrap();
        }
        self
    }

    /// Installs the shipped blocklist plugin with these lists.
    pub fn blocklist(self, authors: &[&str], words: &[&str]) -> Self {
        let config = format!("authors = {}\nwords = {}", list(authors), list(words));
        self.install_shipped_plugin("blocklist", &config, &[])
    }

    /// Installs the shipped plugin that rotates secrets of this age, in seconds.
    pub fn rotate_by_age(self, max_age: u64) -> Self {
        self.install_shipped_plugin("rotate-by-age", &format!("max_age = {max_age}"), &[]).set(
            "plugins",
            "rotation_check_s",
            "1",
        )
    }

    /// Lets the rotation plugin exclude members that were not seen for this many seconds.
    pub fn drop_unseen_after(self, seconds: u64) -> Self {
        let file = self.plugin_folder("rotate-by-age").join("plugin.toml");
        let manifest = fs::read_to_string(&file).unwrap();
        // `[config]` is the last section.
        fs::write(file, format!("{manifest}drop_unseen_after = {seconds}\n")).unwrap();
        self
    }

    /// Creates the folder of a plugin in the data directory.
    pub fn plugin_folder(&self, id: &str) -> PathBuf {
        let folder = self.data_dir().join("plugins").join(id);
        fs::create_dir_all(&folder).unwrap();
        folder
    }

    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub fn config_file(&self) -> PathBuf {
        self.directory.path().join("config.toml")
    }

    /// Starts the gateway and waits until it is ready.
    pub async fn start(self) -> Gateway {
        let child = self.spawn();
        Gateway::ready(self, child).await
    }

    /// Starts the gateway without waiting, for starts that must fail.
    pub fn spawn(&self) -> Child {
        self.write_config();
        let mut arguments = vec!["run"];
        arguments.extend(self.arguments.iter().map(String::as_str));
        Child::spawn(format!("gateway {}", self.name), self.program(&arguments))
    }

    /// Runs another command with the same data directory and configuration, and waits for its exit.
    pub async fn command(&self, arguments: &[&str]) -> CommandResult {
        self.wait_for_exit(self.spawn_command(arguments)).await
    }

    /// Starts another command without waiting for its exit.
    pub fn spawn_command(&self, arguments: &[&str]) -> Child {
        self.write_config();
        let name = format!("{} of {}", arguments.join(" "), self.name);
        Child::spawn(name, self.program(arguments))
    }

    /// Waits for a command to exit.
    pub async fn wait_for_exit(&self, mut child: Child) -> CommandResult {
        let status = child.exit(COMMAND).await;
        let text = |lines: Vec<String>| lines.iter().map(|line| format!("{line}\n")).collect();
        CommandResult {
            code: status.code(),
            stdout: text(child.stdout()),
            stderr: text(child.stderr()),
        }
    }

    /// Replaces the file atomically and only if it changes, because a running gateway may read it at any
    /// time.
    fn write_config(&self) {
        let (file, text) = (self.config_file(), self.config_text());
        if fs::read_to_string(&file).is_ok_and(|old| old == text) {
            return;
        }
        let new = file.with_extension("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, file).unwrap();
    }

    /// Spares a command the compiling of the plugins that it will load.
    fn provide_compiled_plugins(&self, arguments: &[&str]) {
        let data_dir = self.data_dir();
        match arguments {
            ["run" | "import" | "sync", ..] => {
                compiled_plugins::provide_installed(&self.binary, &data_dir)
            }
            ["plugin", "add", source, ..] => {
                compiled_plugins::provide_added(&self.binary, source, &data_dir)
            }
            _ => {}
        }
    }

    fn program(&self, arguments: &[&str]) -> Command {
        if self.gets_compiled_plugins {
            self.provide_compiled_plugins(arguments);
        }

        let mut command = match &self.namespace {
            Some(namespace) => namespace.command(&self.binary),
            None => Command::new(&self.binary),
        };
        command.arg("--config").arg(self.config_file());
        command.arg("--data-dir").arg(self.data_dir());
        command.args(arguments);
        command.current_dir(self.directory.path());
        // Keep the developer's own settings and compiled plugins out.
        command.env("XDG_CACHE_HOME", self.directory.path().join("cache"));
        for (name, _) in std::env::vars() {
            if name.starts_with("NOSTR_GATEWAY_") {
                command.env_remove(name);
            }
        }
        command
            .env(
                "RUST_LOG",
                std::env::var("TEST_LOG").unwrap_or_else(|_| "info,nostr_gateway=debug".to_owned()),
            )
            .env("RUST_BACKTRACE", "1");
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    fn config_text(&self) -> String {
        let mut sections: Vec<&str> = self.settings.iter().map(|(s, ..)| s.as_str()).collect();
        sections.sort();
        sections.dedup();
        let mut text = String::new();
        for section in sections {
            let _ = writeln!(text, "[{section}]");
            for (_, key, value) in self.settings.iter().filter(|(s, ..)| s == section) {
                let _ = writeln!(text, "{key} = {value}");
            }
        }
        text + &self.tables
    }
}

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CommandResult {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl CommandResult {
    /// Checks that the command succeeded, and parses its output as JSON.
    pub fn json(&self) -> Value {
        assert_eq!(self.code, Some(0), "{self:?}");
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Checks that the command succeeded.
    pub fn assert_success(&self) {
        assert_eq!(self.code, Some(0), "{self:?}");
    }

    /// Checks that the command failed with this code, printed nothing, and has these words in its errors.
    pub fn assert_fails(&self, code: i32, words: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.stdout.is_empty(), "{self:?}");
        assert!(words.iter().all(|word| self.stderr.contains(word)), "{words:?}: {self:?}");
        assert!(!self.stderr.contains("panicked"), "{self:?}");
    }
}

/// A running gateway.
pub struct Gateway {
    builder: GatewayBuilder,
    child: Child,
    /// `IP:PORT` of the relay.
    pub relay: String,
    /// `IP:PORT` of the admin listener.
    pub admin: String,
    /// The endpoint id, in hexadecimal.
    pub endpoint: String,
}

impl Gateway {
    async fn ready(builder: GatewayBuilder, child: Child) -> Self {
        child.stdout_line(builder.start, |line| line == "ready").await;
        let banner = child.stdout();
        let field = |name: &str| {
            let mut values = banner.iter().filter_map(|line| line.trim_start().strip_prefix(name));
            let value = values.find(|value| value.starts_with(' '));
            value
                .unwrap_or_else(|| panic!("the banner has no {name}: {banner:?}"))
                .trim()
                .to_owned()
        };
        // A listener on all addresses is reached at the namespace's address.
        let own = builder.namespace.as_ref().map(|n| n.address().to_string());
        let address = |url: String, scheme: &str| {
            let address = url.strip_prefix(scheme).unwrap_or_else(|| panic!("{url}"));
            let (host, port) = address.trim_end_matches('/').rsplit_once(':').unwrap();
            format!("{}:{port}", own.as_deref().unwrap_or(host))
        };
        let relay = address(field("relay"), "ws://");
        let admin = address(field("admin"), "http://");
        let endpoint = field("endpoint");
        assert!(endpoint.len() == 64, "the endpoint id has 64 digits: {endpoint}");
        Self { builder, child, relay, admin, endpoint }
    }

    /// The relay's root URL.
    pub fn url(&self) -> String {
        format!("ws://{}/", self.relay)
    }

    /// The URL of a topic. `name` must be percent-encoded.
    pub fn topic_url(&self, name: &str) -> String {
        format!("ws://{}/topic/{name}", self.relay)
    }

    /// Changes the configuration file of the running gateway.
    pub fn configure(&mut self, change: impl FnOnce(GatewayBuilder) -> GatewayBuilder) {
        self.builder = change(self.builder.clone());
        self.builder.write_config();
    }

    /// Writes arbitrary text into the configuration file. The next command of the harness restores it.
    pub fn write_invalid_config(&self, text: &str) {
        fs::write(self.builder.config_file(), text).unwrap();
    }

    /// An upstream stream as `status` shows it.
    pub async fn stream(&self, name: &str) -> Value {
        let status = self.status().await;
        let mut streams = status["upstreams"].as_array().unwrap().iter();
        streams.find(|stream| stream["name"] == name).cloned().unwrap_or(Value::Null)
    }

    /// Waits until the status of a stream satisfies `is_so`.
    pub async fn wait_for_stream(
        &self,
        name: &str,
        what: &str,
        deadline: Duration,
        is_so: impl Fn(&Value) -> bool,
    ) -> Value {
        let what = format!("stream {name} of {}: {what}", self.builder.name);
        poll_until(&what, deadline, async || {
            let stream = self.stream(name).await;
            is_so(&stream).then_some(stream)
        })
        .await
    }

    /// Runs another command of the binary with the same data directory.
    pub async fn command(&self, arguments: &[&str]) -> CommandResult {
        self.builder.command(arguments).await
    }

    /// Like [`Self::command`], with these bytes on standard input.
    pub async fn command_with_input(&self, arguments: &[&str], input: &[u8]) -> CommandResult {
        let mut child = self.builder.spawn_command(arguments);
        child.end_input(input).await;
        self.builder.wait_for_exit(child).await
    }

    /// Like [`Self::command`], but keeps what earlier commands have changed in the configuration file.
    pub async fn command_after_edit(&self, arguments: &[&str]) -> CommandResult {
        self.builder
            .wait_for_exit(Child::spawn(arguments.join(" "), self.builder.program(arguments)))
            .await
    }

    pub async fn add_owner(&self, owner: &Keys) {
        self.command(&["owner", "add", &owner.public_key().to_hex()]).await.assert_success();
    }

    pub fn config_file(&self) -> PathBuf {
        self.builder.config_file()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.builder.data_dir()
    }

    pub fn control_socket(&self) -> PathBuf {
        self.builder.data_dir().join("control.sock")
    }

    /// This gateway as an entry for `discovery.peers` of other gateways.
    pub async fn as_peer(&self) -> String {
        let status = self.status().await;
        format!("{}@{}", self.endpoint, status["addresses"][0].as_str().unwrap())
    }

    /// `GET /status` of the admin listener.
    pub async fn status(&self) -> Value {
        let response = http::get(&self.admin, "/status").await;
        assert_eq!(response.status, 200, "{response:?}");
        serde_json::from_str(&response.body).unwrap()
    }

    /// The sum of a metric over all its labels. `name` may end in labels to select, as in
    /// `nostr_gateway_events_total{origin="gossip"`.
    ///
    /// # Panics
    /// If no series matches. The gateway creates its series before their first use, so the name is wrong.
    pub async fn metric(&self, name: &str) -> u64 {
        self.try_metric(name).await.unwrap_or_else(|| panic!("no series matches {name}"))
    }

    /// Like [`Self::metric`], for the series of a topic, stream or plugin that may not exist now.
    pub async fn try_metric(&self, name: &str) -> Option<u64> {
        let response = http::get(&self.admin, "/metrics").await;
        assert_eq!(response.status, 200, "{response:?}");
        let (name, labels) = name.split_once('{').unwrap_or((name, ""));
        let labels: Vec<&str> = labels.split(',').collect();
        let samples = response.body.lines().filter(|line| {
            let end = line.find(['{', ' ']).unwrap_or(line.len());
            &line[..end] == name && labels.iter().all(|label| line.contains(label))
        });
        let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value).map(|sum| sum as u64)
    }

    /// Waits until a metric has at least this value.
    pub async fn wait_for_metric(&self, name: &str, at_least: u64, deadline: Duration) {
        poll_until(
            &format!("{name} of {} ≥ {at_least}", self.builder.name),
            deadline,
            async || (self.metric(name).await >= at_least).then_some(()),
        )
        .await;
    }

    /// The status of one topic.
    pub async fn topic_status(&self, topic: &str) -> Value {
        let status = self.status().await;
        let topics = status["topics"].as_array().unwrap();
        let found = topics.iter().find(|t| t["name"] == topic).cloned();
        found.unwrap_or_else(|| panic!("the status has no topic {topic}: {status}"))
    }

    /// Waits until the topic has at least this many neighbors.
    pub async fn wait_for_neighbors(&self, topic: &str, count: usize, deadline: Duration) {
        let what = format!("{count} neighbors of {} in {topic}", self.builder.name);
        poll_until(&what, deadline, async || {
            let status = self.topic_status(topic).await;
            (status["neighbors"].as_array().unwrap().len() >= count).then_some(())
        })
        .await;
    }

    /// Waits for a log line that satisfies `wanted`.
    pub async fn log_line(&self, deadline: Duration, wanted: impl Fn(&str) -> bool) -> String {
        self.child.stderr_line(deadline, wanted).await
    }

    /// The log so far.
    pub fn log(&self) -> Vec<String> {
        self.child.stderr()
    }

    pub fn is_running(&mut self) -> bool {
        self.child.is_running()
    }

    /// Sends SIGKILL.
    pub async fn sigkill(&mut self) {
        self.child.kill().await;
    }

    /// The process id. `ip netns exec` replaces itself with the gateway, so this also holds in a namespace.
    pub fn pid(&self) -> u32 {
        self.child.pid().expect("the gateway runs")
    }

    /// The lines that it printed at the start.
    pub fn banner(&self) -> Vec<String> {
        self.child.stdout()
    }

    pub fn signal(&self, signal: &str) {
        self.child.signal(signal);
    }

    /// Waits for the exit without requesting it.
    pub async fn exit(&mut self) -> ExitStatus {
        self.child.exit(STOP).await
    }

    /// Sends SIGINT (Ctrl-C) and waits for the exit.
    pub async fn interrupt(&mut self) -> ExitStatus {
        self.signal("INT");
        self.exit().await
    }

    /// Restarts a stopped gateway at the same relay address, so that others can keep it configured.
    pub async fn restart_in_place(mut self) -> Self {
        self.builder = self.builder.set("relay", "listen", &format!("{:?}", self.relay));
        self.restart().await
    }

    /// Restarts a stopped gateway with other settings.
    pub async fn restart_with(
        mut self,
        change: impl FnOnce(GatewayBuilder) -> GatewayBuilder,
    ) -> Self {
        self.builder = change(self.builder);
        self.restart().await
    }

    /// Restarts a stopped gateway with the same data directory. The ports may differ.
    pub async fn restart(self) -> Self {
        let Self { builder, mut child, .. } = self;
        assert!(!child.is_running(), "it still runs");
        builder.start().await
    }
}

/// Formats a TOML list of strings.
fn list<S: AsRef<str>>(items: &[S]) -> String {
    let items: Vec<String> = items.iter().map(|item| format!("{:?}", item.as_ref())).collect();
    format!("[{}]", items.join(", "))
}
