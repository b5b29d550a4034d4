//! One gateway of the demo: a process of this program, with its own folder and settings.

use std::{
    cell::RefCell,
    env, fs, io,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    rc::Rc,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

use crate::{permissions::quoted, private_dht::PrivateDht};

/// Keeps a gateway on loopback, on free ports, and away from the keyring.
const SETTINGS: &str = r#"
relay.listen = ["127.0.0.1:0"]
admin.listen = "127.0.0.1:0"
endpoint.bind = "127.0.0.1:0"
endpoint.iroh_relays = "disabled"
secrets.store = "file"
plugins.rotation_check_s = 1
discovery.mdns = false
discovery.dht_private_addresses = true
"#;

/// What a system may need to start a program. Other variables could name the user's settings or proxy.
const INHERITED_VARIABLES: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", "SystemRoot"];

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_TAIL_LINES: usize = 3;

/// What the current step has done so far, a line for each action.
pub(super) type Transcript = Rc<RefCell<Vec<String>>>;

pub(super) struct Gateway {
    pub name: &'static str,
    data_dir: PathBuf,
    /// The URL of its relay, since its last start.
    pub url: String,
    process: Option<Child>,
    transcript: Transcript,
}

impl Gateway {
    pub fn new(
        name: &'static str,
        topics: &[&str],
        folder: &Path,
        dht: &PrivateDht,
        transcript: Transcript,
    ) -> io::Result<Self> {
        let data_dir = folder.join(name);
        let nodes = &dht.addresses;
        let settings =
            format!("{SETTINGS}discovery.dht_bootstrap = {nodes:?}\ntopics.join = {topics:?}\n");
        fs::write(data_dir.with_extension("toml"), settings)?;
        Ok(Self { name, data_dir, url: String::new(), process: None, transcript })
    }

    pub fn topic_url(&self, topic: &str) -> String {
        format!("{}/topic/{topic}", self.url)
    }

    /// The flags that lead a user's command to this gateway, quoted for the system's shell.
    pub fn flags(&self) -> String {
        let config = self.data_dir.with_extension("toml");
        format!("--data-dir {} --config {}", quoted(&self.data_dir), quoted(&config))
    }

    /// Starts the gateway with this command, and waits until it is ready.
    pub async fn start(&mut self, arguments: &str) -> anyhow::Result<()> {
        self.record(arguments);
        let log = fs::File::create(self.data_dir.with_extension("log"))?;
        let process = self.command(arguments)?.stdout(Stdio::piped()).stderr(log).spawn()?;
        let banner = self.process.insert(process).stdout.take().context("no standard output")?;

        let mut lines = BufReader::new(banner).lines();
        while let Some(line) = lines.next_line().await? {
            match *Vec::from_iter(line.split_whitespace()) {
                ["relay", url] => self.url = url.to_owned(),
                ["ready"] => return Ok(()),
                _ => {}
            }
        }
        bail!("{} has not started", self.name)
    }

    /// Stops the gateway as Ctrl-C does. Windows cannot send that to a single process, so it is killed there.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        let process = self.process.as_mut().context("it does not run")?;
        #[cfg(unix)]
        {
            use rustix::process::{Pid, Signal, kill_process};
            let id = process.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            kill_process(id.context("it has ended")?, Signal::INT)?;
        }
        #[cfg(not(unix))]
        process.start_kill()?;

        process.wait().await?;
        self.process = None;
        self.transcript.borrow_mut().push(format!("{}$ Ctrl-C", self.name));
        Ok(())
    }

    /// Returns when the process is gone, so that it writes nothing more.
    pub async fn kill(&mut self) {
        if let Some(process) = &mut self.process {
            // It fails if the process has ended already.
            let _ = process.kill().await;
        }
    }

    /// Runs a command that the demo shows, and returns its output.
    pub async fn run(&self, arguments: &str) -> anyhow::Result<String> {
        self.record(arguments);
        self.output(arguments).await
    }

    /// Adds a command to the transcript.
    pub fn record(&self, arguments: &str) {
        self.transcript.borrow_mut().push(format!("{}$ nostr-gateway {arguments}", self.name));
    }

    /// Runs a command without showing it.
    pub async fn output(&self, arguments: &str) -> anyhow::Result<String> {
        let output = self.command(arguments)?.output().await?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{} ({}): {}", self.name, output.status, complaint.trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Repeats `topic show` until its reply meets a condition, and returns that reply.
    pub async fn wait_for_topic(
        &self,
        topic: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        loop {
            let reply = self.output(&format!("topic show {topic} --json")).await?;
            let reply = serde_json::from_str(&reply)?;
            if condition(&reply) {
                return Ok(reply);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// How the process has ended, unless it runs or the demo has stopped it.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.try_wait().ok()?
    }

    /// Its last warnings and its end, each after a line break.
    pub fn diagnosis(&mut self) -> String {
        let log = fs::read_to_string(self.data_dir.with_extension("log")).unwrap_or_default();
        let earlier = log.lines().count().saturating_sub(LOG_TAIL_LINES);

        let mut text = String::new();
        for line in log.lines().skip(earlier) {
            text += &format!("\n  log of {}: {line}", self.name);
        }
        if let Some(status) = self.exit_status() {
            text += &format!("\n  {} has ended ({status})", self.name);
        }
        text
    }

    fn command(&self, arguments: &str) -> io::Result<Command> {
        let program = env::current_exe()?;
        let mut command = Command::new(&program);
        // Started like a plugin's program, it ends on Linux even if the demo is killed.
        #[cfg(unix)]
        command
            .arg(crate::plugins::program::COMMAND)
            .arg(std::process::id().to_string())
            .arg(&program);

        command.env_clear();
        for name in INHERITED_VARIABLES {
            command.envs(env::var_os(name).map(|value| (name, value)));
        }
        command.env("RUST_LOG", "warn");
        command.env("NOSTR_GATEWAY_CONFIG", self.data_dir.with_extension("toml"));
        command.env("NOSTR_GATEWAY_DATA_DIR", &self.data_dir);
        // The temporary files of a killed command are then deleted with the demo's folder.
        for name in ["TMPDIR", "TMP"] {
            command.envs(self.data_dir.parent().map(|folder| (name, folder)));
        }

        command.args(arguments.split(' ')).stdin(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }
}
