//! Fetches a file for a plugin, and starts instances with the new copy. A copy with which they fail is not used.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::traits::plugins::http::{self, HttpError};
use parking_lot::Mutex;

use crate::wasm::{call_error::CallError, instance::Instance, plugin::Plugin};

const MAX_BYTES: usize = 8 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

impl Plugin {
    pub async fn download(&self, url: &str) -> Result<Vec<u8>, HttpError> {
        http::download(&*self.shared.http, url, MAX_BYTES, TIMEOUT).await
    }

    /// Starts `count` instances with a new copy of a file, puts them into `spares`, and then switches to that copy.
    /// Returns whether the file has changed. Runs plugin code.
    ///
    /// # Errors
    /// When the plugin fails to start with the new copy.
    pub fn replace_download(
        self: &Arc<Self>,
        url: &str,
        body: &[u8],
        count: usize,
        spares: &Mutex<Vec<Instance>>,
    ) -> Result<bool, CallError> {
        let Some(downloads) = &self.shared.downloads else { return Ok(false) };
        let mut files = downloads.load_full();
        if let Some(Some(present)) = files.get(url)
            && **present == *body
        {
            return Ok(false);
        }
        Arc::make_mut(&mut files).insert(url.to_owned(), Some(body.into()));
        // At least one, because starting it is the check of the file.
        let started =
            (0..count.max(1)).map(|_| Instance::with_files(self, &self.shared, Arc::clone(&files)));
        *spares.lock() = started.collect::<Result<_, _>>()?;
        downloads.store(files);
        Ok(true)
    }
}
