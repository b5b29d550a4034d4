//! Fetches the files of a plugin. When that happens does not depend on the plugin, so it reveals nothing.

use std::{
    fs,
    io::{self, Write},
    path::Path,
    time::Duration,
};

use futures_util::future::join_all;
use nostr_gateway_pipeline::http::parse_url;
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::{
    backoff::{Backoff, with_jitter},
    files,
};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

use super::{BackgroundWork, Work, on_own_thread};
use crate::wasm::{bindings::nostr_gateway::plugin::log::Level, capabilities::downloads::path};

const INTERVAL_S: u64 = 3_600;
/// After a failed request. It doubles up to the interval.
const MIN_BACKOFF: Duration = Duration::from_secs(10);

impl Work {
    pub(super) async fn run_downloads(&self) {
        let (urls, turn) = (
            self.plugin.manifest.urls().filter(|_| self.plugin.shared.downloads.is_some()),
            Mutex::default(),
        );
        join_all(Vec::from_iter(
            (1..).zip(urls).map(|(number, url)| self.follow(number, url, &turn)),
        ))
        .await;
    }

    async fn follow(&self, number: u32, url: &str, turn: &Mutex<()>) {
        let interval_s = self.plugin.manifest.download_interval_s.unwrap_or(INTERVAL_S);
        let interval = Duration::from_secs(interval_s);
        let mut backoff = Backoff::new(MIN_BACKOFF, interval);
        // The path may contain a token.
        let shown = parse_url(url)
            .map(|url| format!("file {number} from {}", url.authority()))
            .unwrap_or_default();
        loop {
            let (body, fetched_at) = (self.plugin.download(url).await, Instant::now());
            let pause = if body.is_ok() {
                backoff.reset();
                interval
            } else {
                with_jitter(backoff.next_delay())
            };
            let (work, url, turn) = (self.clone(), url.to_owned(), turn.lock().await);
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
            drop(turn);
            sleep_until(fetched_at + pause).await;
        }
    }

    /// Returns whether the file has changed.
    fn apply(&self, url: &str, body: &[u8]) -> Result<bool, String> {
        let (shared, id) = (&self.gateway.shared, &self.entry.id);
        if !self
            .plugin
            .replace_download(url, body, shared.workers(), &self.entry.spares)
            .map_err(|error| error.to_string())?
        {
            return Ok(false);
        }
        shared.request_retry(id, Some(Filter::default()));
        if let Some(Err(error)) = path(&shared.services, id, url).map(|file| self.save(&file, body))
        {
            self.log_failure(format!("cannot save a download: {error}"));
        }
        Ok(true)
    }

    /// Also deletes the copies of URLs that are no longer set.
    fn save(&self, file: &Path, body: &[u8]) -> io::Result<()> {
        let used = Vec::from_iter(
            self.plugin
                .manifest
                .urls()
                .filter_map(|url| path(&self.gateway.shared.services, &self.entry.id, url)),
        );
        let folder = file.with_file_name("");
        fs::create_dir_all(&folder)?;
        for old in fs::read_dir(folder)?.flatten().filter(|old| !used.contains(&old.path())) {
            fs::remove_file(old.path())?;
        }
        files::replace(file, |draft| {
            fs::File::create(draft).and_then(|mut file| file.write_all(body).map(|()| file))
        })
    }
}
