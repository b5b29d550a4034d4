//! Fetches the files of a plugin on a schedule, and saves the last good copy of each.
//!
//! A running plugin can change neither the URLs nor the times. So it cannot use downloads to reveal any event.

use std::{
    fs,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use futures_util::future::join_all;
use nostr_gateway_pipeline::traits::plugins::http::parse_url;
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::{
    backoff::{Backoff, with_jitter},
    filesystem,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

use super::{BackgroundWork, Work, on_own_thread};
use crate::wasm::{bindings::nostr_gateway::plugin::log::Level, capabilities::downloads::path};

const INTERVAL_S: u64 = 3_600;
/// The delay after a failed request. It doubles up to the interval.
const MIN_BACKOFF: Duration = Duration::from_secs(10);

impl Work {
    pub(super) async fn run_downloads(&self) {
        if self.plugin.shared.downloads.is_none() {
            return;
        }
        // A new copy replaces the plugin's whole set of files, so only one is applied at a time.
        let applying = Mutex::default();
        let mut downloads = Vec::new();
        for (number, url) in (1..).zip(self.plugin.manifest.urls()) {
            downloads.push(self.keep_current(number, url, &applying));
        }
        join_all(downloads).await;
    }

    async fn keep_current(&self, number: u32, url: &str, applying: &Mutex<()>) {
        let interval_s = self.plugin.manifest.download_interval_s.unwrap_or(INTERVAL_S);
        let interval = Duration::from_secs(interval_s);
        let mut backoff = Backoff::new(MIN_BACKOFF, interval);
        // Logs show only the host, because the path may contain a token.
        let shown = parse_url(url)
            .map(|url| format!("file {number} from {}", url.authority()))
            .unwrap_or_default();
        loop {
            let body = self.plugin.download(url).await;
            let fetched_at = Instant::now();
            let pause = if body.is_ok() {
                backoff.reset();
                interval
            } else {
                with_jitter(backoff.next_delay())
            };
            let guard = applying.lock().await;
            let work = self.clone();
            let url = url.to_owned();
            let apply = move || work.apply(&url, &body.map_err(|error| error.to_string())?);
            match on_own_thread(apply).await.flatten() {
                Ok(has_changed) => {
                    self.entry.health.clear_failure(&BackgroundWork::Download(number));
                    if has_changed {
                        let text = format!("uses a new copy of {shown}");
                        let _ = self.plugin.shared.log.write(Level::Info, &text);
                    }
                }
                Err(why) => self.record_failure(
                    BackgroundWork::Download(number),
                    format!("{shown}: {why}; the last good copy stays, if there is one"),
                ),
            }
            drop(guard);
            sleep_until(fetched_at + pause).await;
        }
    }

    /// Gives the plugin a fetched copy, and saves it if the plugin starts with it. Returns whether the file has changed.
    pub(super) fn apply(&self, url: &str, body: &[u8]) -> Result<bool, String> {
        let shared = &self.gateway.shared;
        let id = &self.entry.id;
        let replaced =
            self.plugin.replace_download(url, body, shared.workers(), &self.entry.spares);
        let has_changed = replaced.map_err(|error| error.to_string())?;
        if !has_changed {
            return Ok(false);
        }
        // With the new file, the plugin may accept any event that it has refused.
        shared.request_retry(id, Some(Filter::default()));
        if let Some(file) = path(&shared.services, id, url)
            && let Err(error) = self.save(&file, body)
        {
            self.log_failure(format!("cannot save a download: {error}"));
        }
        Ok(true)
    }

    /// Also deletes the copies of URLs that are no longer set.
    fn save(&self, file: &Path, body: &[u8]) -> io::Result<()> {
        let path_of = |url| path(&self.gateway.shared.services, &self.entry.id, url);
        let used = Vec::from_iter(self.plugin.manifest.urls().filter_map(path_of));
        let folder = file.with_file_name("");
        fs::create_dir_all(&folder)?;
        for old in fs::read_dir(folder)?.flatten().filter(|old| !used.contains(&old.path())) {
            fs::remove_file(old.path())?;
        }
        filesystem::replace(file, |draft| {
            let mut draft = fs::File::create(draft)?;
            draft.write_all(body)?;
            Ok(draft)
        })
    }
}
