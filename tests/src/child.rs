//! A child process for tests: records its output, waits with timeouts, and is killed when dropped.

use std::{
    process::{ExitStatus, Stdio},
    sync::{Arc, Mutex},
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader},
    process::{ChildStdin, Command},
    sync::watch,
    time::{Instant, timeout_at},
};

/// A line of output and its stream.
#[derive(Clone, Debug)]
struct Line {
    is_stderr: bool,
    text: String,
}

/// Everything a child has written so far.
#[derive(Clone)]
struct Output {
    lines: Arc<Mutex<Vec<Line>>>,
    /// The number of open streams. Receivers are also notified of every line.
    open: watch::Sender<usize>,
}

/// A running child process. Dropping it kills the process, and prints its output if the test has failed.
pub struct Child {
    name: String,
    process: tokio::process::Child,
    stdin: Option<ChildStdin>,
    output: Output,
}

impl Child {
    /// Starts the process. Panics if that fails.
    pub fn spawn(name: impl Into<String>, mut command: std::process::Command) -> Self {
        let name = name.into();
        // The developer's proxy cannot reach the networks of a test.
        for (variable, _) in std::env::vars_os() {
            let is_proxy = variable.to_string_lossy().to_ascii_lowercase().ends_with("_proxy");
            if is_proxy && command.get_envs().all(|(set, _)| set != variable.as_os_str()) {
                command.env_remove(variable);
            }
        }
        let mut process = Command::from(command)
            // The gateway would take it for a setting.
            .env_remove("NOSTR_GATEWAY_BINARY")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|error| panic!("{name} does not start: {error}"));
        let output = Output { lines: Arc::default(), open: watch::Sender::new(2) };
        tokio::spawn(output.clone().collect(process.stdout.take().unwrap(), false));
        tokio::spawn(output.clone().collect(process.stderr.take().unwrap(), true));
        let stdin = process.stdin.take();
        Self { name, process, stdin, output }
    }

    /// Returns the first line on standard output that satisfies `wanted`, and waits for it if necessary.
    pub async fn stdout_line(&self, deadline: Duration, wanted: impl Fn(&str) -> bool) -> String {
        self.line(deadline, "standard output", |line| !line.is_stderr && wanted(&line.text)).await
    }

    /// The same for standard error.
    pub async fn stderr_line(&self, deadline: Duration, wanted: impl Fn(&str) -> bool) -> String {
        self.line(deadline, "standard error", |line| line.is_stderr && wanted(&line.text)).await
    }

    async fn line(
        &self,
        deadline: Duration,
        stream: &str,
        wanted: impl Fn(&Line) -> bool,
    ) -> String {
        let mut open = self.output.open.subscribe();
        let search = async {
            loop {
                // Checked before the lines, so that none written before the end is missed.
                let has_ended = *open.borrow_and_update() == 0;
                let found = self.output.lines.lock().unwrap().iter().find(|l| wanted(l)).cloned();
                match found {
                    Some(line) => return Some(line.text),
                    None if has_ended => return None,
                    // The sender lives in self.output.
                    None => open.changed().await.unwrap(),
                }
            }
        };
        let why = match tokio::time::timeout(deadline, search).await {
            Ok(Some(text)) => return text,
            Ok(None) => "ended and did not write the expected line".to_owned(),
            Err(_) => format!("did not write the expected line within {deadline:?}"),
        };
        panic!("{} {why} to {stream}", self.name);
    }

    /// Returns the next line on standard output after the first `seen` ones, and increments `seen`. `None`
    /// when the child has ended or the deadline has passed.
    pub async fn next_stdout_line(&self, seen: &mut usize, deadline: Instant) -> Option<String> {
        let mut open = self.output.open.subscribe();
        loop {
            let has_ended = *open.borrow_and_update() == 0;
            if let Some(line) = self.stdout().into_iter().nth(*seen) {
                *seen += 1;
                return Some(line);
            }
            if has_ended || timeout_at(deadline, open.changed()).await.is_err() {
                return None;
            }
        }
    }

    /// All lines on standard output so far.
    pub fn stdout(&self) -> Vec<String> {
        self.output.lines(false)
    }

    /// All lines on standard error so far.
    pub fn stderr(&self) -> Vec<String> {
        self.output.lines(true)
    }

    /// Writes a line to standard input.
    pub async fn write_line(&mut self, line: &str) {
        let stdin = self.stdin.as_mut().expect("standard input is open");
        stdin.write_all(format!("{line}\n").as_bytes()).await.expect("the child reads its input");
        stdin.flush().await.expect("the child reads its input");
    }

    /// Writes to standard input without adding a newline, and closes it.
    pub async fn end_input(&mut self, input: impl AsRef<[u8]>) {
        let mut stdin = self.stdin.take().expect("standard input is open");
        stdin.write_all(input.as_ref()).await.expect("the child reads its input");
        stdin.shutdown().await.expect("the child reads its input");
    }

    /// The process id, which `exec` does not change; `None` after the end of the process.
    pub fn pid(&self) -> Option<u32> {
        self.process.id()
    }

    /// Sends a signal by its name: `INT`, `TERM`, `KILL`, `STOP`, `CONT`.
    pub fn signal(&self, signal: &str) {
        let Some(id) = self.process.id() else { return };
        let status = std::process::Command::new("sh")
            .args(["-c", "kill -s \"$0\" \"$1\"", signal, &id.to_string()])
            .status()
            .expect("a shell to send signals with");
        assert!(status.success(), "{} cannot be sent SIG{signal}", self.name);
    }

    /// Waits until the process has ended and all its output is read.
    pub async fn exit(&mut self, deadline: Duration) -> ExitStatus {
        let mut open = self.output.open.subscribe();
        let end = async {
            let status = self.process.wait().await.expect("a child can be waited for");
            open.wait_for(|open| *open == 0).await.expect("the sender lives in self.output");
            status
        };
        let Ok(status) = tokio::time::timeout(deadline, end).await else {
            panic!("{} did not end within {deadline:?}", self.name);
        };
        status
    }

    /// Whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }

    /// Kills the process and waits for its end.
    pub async fn kill(&mut self) {
        self.process.kill().await.expect("a child can be killed");
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("---- output of {} ----", self.name);
            for line in self.output.lines.lock().unwrap().iter() {
                println!("{} {}", if line.is_stderr { "2>" } else { "1>" }, line.text);
            }
        }
        // Wait for its end, because the next process may use its files and ports.
        let _ = self.process.start_kill();
        let start = Instant::now();
        while self.is_running() && start.elapsed() < Duration::from_secs(10) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Output {
    async fn collect(self, stream: impl AsyncRead + Unpin, is_stderr: bool) {
        let mut lines = BufReader::new(stream).lines();
        while let Ok(Some(text)) = lines.next_line().await {
            self.lines.lock().unwrap().push(Line { is_stderr, text });
            self.open.send_modify(|_| {});
        }
        self.open.send_modify(|open| *open -= 1);
    }

    fn lines(&self, is_stderr: bool) -> Vec<String> {
        let lines = self.lines.lock().unwrap();
        lines.iter().filter(|l| l.is_stderr == is_stderr).map(|l| l.text.clone()).collect()
    }
}
