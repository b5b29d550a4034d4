//! Capability `log`: writes to the gateway's log. The number and length of lines are limited, so that a
//! plugin cannot fill the disk.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::{
    log_target::LogTarget,
    recent::{LogAction, Recent},
    sanitize::one_line,
    trace::Trace,
    wasm::{
        bindings::nostr_gateway::plugin::log::{self, Level},
        call_error::CallError,
    },
};

impl Capability {
    pub const LOG: Self = Self {
        name: "log",
        needs_grant: false,
        is_pure: true,
        host: None,
        link: Some(|interface| {
            log::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

/// Maximum lines of one plugin in each [`WINDOW`], for all its instances together.
const LINES: u32 = 20;
const WINDOW: Duration = Duration::from_secs(1);

/// Maximum length of a line, in bytes.
const LINE_BYTES: usize = 1_024;

/// Writes log lines of a plugin, and of the gateway about the plugin.
pub struct PluginLog {
    target: LogTarget,
    window: Mutex<Window>,
    pub recent: Recent,
    pub trace: Trace,
}

struct Window {
    started_at: Instant,
    lines: u32,
    dropped: u64,
}

impl PluginLog {
    /// Create only one per id, because its log target lives for ever.
    pub fn new(id: &str) -> Self {
        let target = LogTarget::new(id);
        Self {
            target,
            recent: Recent::default(),
            trace: Trace::default(),
            window: Mutex::new(Window { started_at: Instant::now(), lines: 0, dropped: 0 }),
        }
    }

    /// Like [`Self::print`], and keeps the line for `plugin log`.
    pub fn write(&self, level: Level, message: &str) -> bool {
        self.recent.add_text(LogAction::Output, one_line(message, LINE_BYTES));
        self.print(level, message)
    }

    /// Writes one line, or drops it if the limit is reached. Returns whether it was written.
    pub fn print(&self, level: Level, message: &str) -> bool {
        let level = match level {
            Level::Trace => tracing::Level::TRACE,
            Level::Debug => tracing::Level::DEBUG,
            Level::Info => tracing::Level::INFO,
            Level::Warn => tracing::Level::WARN,
            Level::Error => tracing::Level::ERROR,
        };
        // Lines of a disabled level do not count towards the limit.
        if !self.target.is_enabled(level) {
            return false;
        }
        let Some(dropped) = self.admit(Instant::now()) else { return false };
        if dropped > 0 {
            let text = format!("the plugin wrote too many lines; dropped {dropped}");
            self.target.write(tracing::Level::WARN, &text);
        }
        self.target.write(level, &one_line(message, LINE_BYTES));
        true
    }

    /// Returns the number of lines dropped before this one, or `None` if this one must be dropped too.
    fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.window.lock();
        if now.duration_since(window.started_at) >= WINDOW {
            window.started_at = now;
            window.lines = 0;
        }
        if window.lines == LINES {
            window.dropped += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.dropped))
    }
}

impl log::Host for Host {
    fn write(&mut self, level: Level, message: String) {
        if level == Level::Error && message.starts_with("uncaught ") {
            self.uncaught = Some(CallError::trap(&message));
        }
        self.shared.log.write(level, &message);
    }

    fn report_problem(&mut self, message: String) {
        self.problem = Some(one_line(&message, LINE_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_lines_are_dropped_and_counted() {
        let log = PluginLog::new("x");
        let start = Instant::now();
        let admitted = (0..10_000).filter(|_| log.admit(start).is_some()).count();
        assert_eq!(admitted, LINES as usize);
        assert_eq!(log.admit(start + WINDOW), Some(10_000 - u64::from(LINES)));
        assert_eq!(log.admit(start + WINDOW), Some(0));
    }
}
