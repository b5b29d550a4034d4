//! Shows progress on standard error: a bar on a terminal, otherwise one line per phase.

use std::{fmt::Write, io::IsTerminal, time::Duration};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressState, ProgressStyle};

/// The progress of one phase. Dropping it removes the bar from the terminal.
pub struct Progress(ProgressBar);

impl Progress {
    /// A phase with this number of steps; 0 if it is unknown.
    pub fn new(what: &str, steps: u64) -> Self {
        if !std::io::stderr().is_terminal() {
            eprintln!("{what}");
            return Self::silent();
        }
        // Ten times per second, because drawing takes CPU time from a relay on the same machine.
        let target = ProgressDrawTarget::stderr_with_hz(10);
        let template = if steps == 0 {
            "{spinner} {msg} {pos} ({elapsed})"
        } else {
            "{msg} [{bar:30}] {pos}/{len} ({rate}, {eta} left)"
        };
        let style =
            ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::with_draw_target((steps > 0).then_some(steps), target);
        let style = style.with_key("rate", |state: &ProgressState, out: &mut dyn Write| {
            // If writing fails, the bar appears without the rate.
            let _ = write!(out, "{:.0}/s", state.per_sec());
        });
        bar.set_style(style.progress_chars("=> "));
        bar.set_message(what.to_owned());
        if steps == 0 {
            bar.enable_steady_tick(Duration::from_millis(200));
        }
        Self(bar)
    }

    /// A phase with this number of bytes; 0 if it is unknown.
    pub fn bytes(what: &str, bytes: u64) -> Self {
        let progress = Self::new(what, bytes);
        if bytes > 0
            && let Ok(style) =
                ProgressStyle::with_template("{msg} [{bar:30}] {bytes}/{total_bytes} ({eta} left)")
        {
            progress.0.set_style(style.progress_chars("=> "));
        }
        progress
    }

    /// A phase without steps.
    pub fn spinner(what: &str) -> Self {
        let progress = Self::new(what, 0);
        progress.0.set_style(ProgressStyle::default_spinner());
        progress
    }

    /// Shows nothing.
    pub fn silent() -> Self {
        Self(ProgressBar::hidden())
    }

    pub fn add(&self, steps: u64) {
        self.0.inc(steps);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
